"""Quorum and synchronisation: services agree in phases, and at most one partition serves.

Corosync:    exec/sync.c, exec/votequorum.c; votequorum(5).
"""

from collections.abc import Collection
from typing import Final

from unisono._base.ids import MS, NodeId
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.checkers.history import CompanionsChecker
from unisono.testing._simulator.trace import (
    Booted,
    Claimed,
    Crashed,
    Delivered,
    Faulted,
    Installed,
    Process,
    Reconfigured,
    Ring,
    RoundHeard,
    RoundSent,
    Synced,
)


class _Exchange:
    """The synchronisation of one process in one view."""

    __slots__ = ("heard", "members", "ring", "sent", "seq")

    def __init__(self, record: Installed) -> None:
        self.ring = record.ring
        self.members = record.members
        self.sent = 0
        self.heard: dict[NodeId, int] = {}
        self.seq = 0


class SyncBarrier(Checker):
    """Fires on a round that begins, or a synchronisation that ends, before its time or apart.

    Rounds are counted from what is sent and delivered: the n+1st message of a process must come
    after the nth of every member. All end at the same place of the order. Corosync:
    exec/sync.c (sync_barrier_handler): a service is activated when the barriers of all members
    were delivered.
    """

    name = "sync barrier"
    properties = (
        ("P20", "a service is activated when all members' messages of its phase are delivered"),
    )

    def __init__(self) -> None:
        self._exchanges: dict[Process, _Exchange] = {}
        self._ends: dict[Ring, tuple[Process, int]] = {}

    def on_installed(self, record: Installed) -> None:
        """A regular view begins an exchange, a transitional one ends it."""
        if record.regular:
            self._exchanges[record.who] = _Exchange(record)
        else:
            self._exchanges.pop(record.who, None)

    def on_delivered(self, record: Delivered) -> None:
        """Remember the place."""
        exchange = self._exchanges.get(record.who)
        if exchange is not None:
            exchange.seq = record.seq

    def on_round_heard(self, fact: RoundHeard) -> None:
        """One member is through with one more round."""
        exchange = self._exchanges.get(fact.who)
        if exchange is not None and exchange.ring == fact.ring:
            exchange.heard[fact.origin] = exchange.heard.get(fact.origin, 0) + 1

    def on_round_sent(self, fact: RoundSent) -> None:
        """Everybody must be through with the round before."""
        exchange = self._exchanges.get(fact.who)
        if exchange is not None and exchange.ring == fact.ring:
            self._check(fact.time, fact.who, exchange, f"begins round {exchange.sent + 1}")
            exchange.sent += 1

    def on_synced(self, record: Synced) -> None:
        """Everybody must be through with the last round, and end at one place."""
        exchange = self._exchanges.get(record.who)
        if exchange is None:
            raise self.fail(record.time, f"without a regular view: {record}")
        self._check(record.time, record.who, exchange, "ends")
        other, seq = self._ends.setdefault(exchange.ring, (record.who, exchange.seq))
        if seq != exchange.seq:
            raise self.fail(
                record.time,
                f"{record.who} ends the synchronisation of {exchange.ring} behind message"
                f" {exchange.seq}, {other} did behind {seq}",
            )

    def _check(self, time: int, who: Process, exchange: _Exchange, what: str) -> None:
        for node in exchange.members:
            rounds = exchange.heard.get(node, 0)
            if rounds < exchange.sent:
                raise self.fail(
                    time,
                    f"{who} {what} of the synchronisation of {exchange.ring}, but node {node} was"
                    f" heard {rounds} times of {exchange.sent}",
                )


class CommonSettings(CompanionsChecker[str]):
    """Fires when one of two that stayed together went on with settings that the other has not.

    One that comes with other settings than the rest may get theirs where they agree. Nothing is
    asked of processes that part, or crash before the next view, nor in the company of Corosync,
    where every node reloads for itself.
    """

    name = "common settings"
    properties = (("R1", "processes that move together take the same settings in the same order"),)

    def __init__(self) -> None:
        super().__init__()
        self._all_unisono: set[Process] = set()
        self._held: dict[Process, str] = {}

    def on_booted(self, record: Booted) -> None:
        """It begins with what its file says."""
        self._held[record.who] = record.settings

    def on_synced(self, record: Synced) -> None:
        """From here on it is known who is Unisono."""
        if record.all_unisono:
            self._all_unisono.add(record.who)

    def on_reconfigured(self, record: Reconfigured) -> None:
        """Keep what was taken since the last regular view."""
        self._held[record.who] = record.what
        if record.who in self._all_unisono:
            self.log(record.who, record.what)

    def on_installed(self, record: Installed) -> None:
        """It is not known any more who the others are; the log begins with what it has."""
        super().on_installed(record)
        if record.regular:
            self._all_unisono.discard(record.who)
            self.log(record.who, self._held.get(record.who, ""))

    def judge(
        self,
        time: int,
        way: tuple[Ring, Ring],
        one: tuple[Process, list[str]],
        two: tuple[Process, list[str]],
    ) -> None:
        """Every difference counts, but for what they came with."""
        shorter, longer = sorted((one[1], two[1]), key=len)
        if one[1][1:] != two[1][1:] and longer[-len(shorter) :] != shorter:
            raise self.fail(
                time,
                f"{one[0]} had {one[1]} and {two[0]} had {two[1]} on the way from {way[0]} to"
                f" {way[1]}",
            )


TIMEOUTS_NS: Final = 2_200 * MS
"""Token and consensus time-out of a ring with a token time-out of a second."""


class SingleQuorum(Checker):
    """Fires when two processes on different rings said for too long that they are quorate.

    Judged by what the daemons tell their clients; for runs in which the network alone is at
    fault: a process that stands still cannot take anything back. Corosync:
    exec/votequorum.c, whose node goes on being quorate while it has no ring.
    """

    name = "single quorum"
    properties = (
        ("single quorum", "no two rings are quorate for longer than token and consensus time-out"),
    )

    def __init__(self, limit_ns: int = TIMEOUTS_NS) -> None:
        self._limit_ns = limit_ns
        self._rings: dict[Process, Ring] = {}
        self._quorate: set[Process] = set()
        self._since: dict[frozenset[Process], int] = {}
        """Since when two processes have been quorate on different rings."""

    def on_installed(self, record: Installed) -> None:
        """It may be with others now, or no longer."""
        if record.regular:
            self._rings[record.who] = record.ring
            self._compare(record.time)

    def on_claimed(self, fact: Claimed) -> None:
        """What its clients hear from now on."""
        if fact.quorate:
            self._quorate.add(fact.who)
        else:
            self._quorate.discard(fact.who)
        self._compare(fact.time)

    def on_crashed(self, record: Crashed) -> None:
        """It says nothing any more."""
        self._quorate.discard(record.who)
        self._compare(record.time)

    def conclude(self, time: int) -> None:
        """What still lasts has lasted until now."""
        self._compare(time)

    def _compare(self, time: int) -> None:
        before, self._since = self._since, {}
        for one in self._quorate:
            for other in self._quorate:
                if self._rings[one] == self._rings[other]:
                    continue
                pair = frozenset((one, other))
                self._since[pair] = before.get(pair, time)
        for pair, since in before.items():
            if time - since > self._limit_ns:
                rings = ", ".join(f"{who} on {self._rings[who]}" for who in sorted(pair))
                raise self.fail(time, f"both quorate for {(time - since) / MS:g} ms: {rings}")


PATIENCE = 3
"""The times of a token and a consensus time-out within which a majority has to serve."""


class StandingMajority(Checker):
    """Fires at the end unless one quorate ring has stood since soon after the last fault.

    For runs over the secure transport in which some pairs are cut and nothing else is wrong,
    and a majority without a cut pair is left. See knet, which calls a node down that it cannot
    ask; corosync#659, #760 where it can.
    """

    name = "standing majority"
    properties = (
        ("standing majority", "a majority that hears each other serves, and its ring stays"),
    )

    def __init__(
        self, limit_ns: int = TIMEOUTS_NS, cut: Collection[tuple[NodeId, NodeId]] = ()
    ) -> None:
        """`cut`: the pairs that do not hear each other both ways."""
        self._limit_ns = PATIENCE * limit_ns
        self._cut = cut
        self._begun = 0
        self._views: dict[Process, tuple[Ring, frozenset[NodeId]]] = {}
        self._serves_since: dict[Process, int] = {}
        """Who is quorate, and since when on the ring that it has now."""

    def on_faulted(self, record: Faulted) -> None:
        """From now on time counts."""
        self._begun = record.time

    def on_installed(self, record: Installed) -> None:
        """The services have to agree anew."""
        self._serves_since.pop(record.who, None)
        if record.regular:
            self._views[record.who] = record.ring, frozenset(record.members)

    def on_claimed(self, fact: Claimed) -> None:
        """They do, or have lost their ring."""
        if fact.quorate:
            self._serves_since.setdefault(fact.who, fact.time)
        else:
            self._serves_since.pop(fact.who, None)

    def conclude(self, time: int) -> None:
        """Look for the ring."""
        if not any(map(self._stands, set(self._views.values()))):
            found = "; ".join(
                f"{who} {'serves' if who in self._serves_since else 'does not serve'} on {ring}"
                f" of {sorted(members)} since {self._serves_since.get(who, 0) / MS:g} ms"
                for who, (ring, members) in sorted(self._views.items())
            )
            raise self.fail(
                time, f"no majority since {self._begun / MS:g} ms, the last fault: {found}"
            )

    def _stands(self, view: tuple[Ring, frozenset[NodeId]]) -> bool:
        """Whether all its members serve on it, in time, and hear each other."""
        members = view[1]
        standing = {
            who.node
            for who, since in self._serves_since.items()
            if self._views[who] == view and since <= self._begun + self._limit_ns
        }
        return standing == members and not any(members.issuperset(pair) for pair in self._cut)
