"""Checkers for service synchronisation, configuration reloads and quorum under link cuts.

See Corosync's exec/sync.c and exec/votequorum.c, and votequorum(5).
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
    """The progress of one process's sync in one view."""

    __slots__ = ("heard", "members", "ring", "sent", "seq")

    def __init__(self, record: Installed) -> None:
        self.ring = record.ring
        self.members = record.members
        self.sent = 0
        self.heard: dict[NodeId, int] = {}
        self.seq = 0


class SyncBarrier(Checker):
    """Detects a sync round that starts, or a sync that ends, before its barrier is complete.

    A process may send its message for round n + 1 only after delivering every member's message for
    round n, and all members must finish at the same position in the total order. In Corosync's
    exec/sync.c (sync_barrier_handler), a service is likewise activated once all members' barriers
    have been delivered.
    """

    name = "sync barrier"
    properties = (
        (
            "P20",
            "a service is activated only after all members' messages for its phase are delivered",
        ),
    )

    def __init__(self) -> None:
        self._exchanges: dict[Process, _Exchange] = {}
        self._ends: dict[Ring, tuple[Process, int]] = {}

    def on_installed(self, record: Installed) -> None:
        """Start tracking a sync on a regular view, and abandon it on a transitional one."""
        if record.regular:
            self._exchanges[record.who] = _Exchange(record)
        else:
            self._exchanges.pop(record.who, None)

    def on_delivered(self, record: Delivered) -> None:
        exchange = self._exchanges.get(record.who)
        if exchange is not None:
            exchange.seq = record.seq

    def on_round_heard(self, fact: RoundHeard) -> None:
        """Count a completed round for the message's origin."""
        exchange = self._exchanges.get(fact.who)
        if exchange is not None and exchange.ring == fact.ring:
            exchange.heard[fact.origin] = exchange.heard.get(fact.origin, 0) + 1

    def on_round_sent(self, fact: RoundSent) -> None:
        """Check that all members have completed the previous round."""
        exchange = self._exchanges.get(fact.who)
        if exchange is not None and exchange.ring == fact.ring:
            self._check(fact.time, fact.who, exchange, f"started round {exchange.sent + 1}")
            exchange.sent += 1

    def on_synced(self, record: Synced) -> None:
        """Check that all members completed the last round and finish at the same position."""
        exchange = self._exchanges.get(record.who)
        if exchange is None:
            raise self.fail(record.time, f"sync completed outside a regular view: {record}")
        self._check(record.time, record.who, exchange, "reached the end")
        other, seq = self._ends.setdefault(exchange.ring, (record.who, exchange.seq))
        if seq != exchange.seq:
            raise self.fail(
                record.time,
                f"{record.who} finished the sync of {exchange.ring} after message {exchange.seq}, "
                f"but {other} finished after {seq}",
            )

    def _check(self, time: int, who: Process, exchange: _Exchange, what: str) -> None:
        for node in exchange.members:
            rounds = exchange.heard.get(node, 0)
            if rounds < exchange.sent:
                raise self.fail(
                    time,
                    f"{who} {what} of the sync of {exchange.ring}, but node {node} had completed "
                    f"only {rounds} of {exchange.sent} rounds",
                )


class CommonSettings(CompanionsChecker[str]):
    """Detects processes that made the same view change but applied different settings.

    A process that joins with different settings may adopt those of the others during sync.
    Processes that move to different views or crash are not compared, and neither are rings with
    Corosync members, on which each node reloads independently.
    """

    name = "common settings"
    properties = (("R1", "processes that move together apply the same settings in the same order"),)

    def __init__(self) -> None:
        super().__init__()
        self._all_unisono: set[Process] = set()
        self._held: dict[Process, str] = {}

    def on_booted(self, record: Booted) -> None:
        self._held[record.who] = record.settings

    def on_synced(self, record: Synced) -> None:
        """Note whether the ring consists entirely of Unisono members."""
        if record.all_unisono:
            self._all_unisono.add(record.who)

    def on_reconfigured(self, record: Reconfigured) -> None:
        """Log the new settings if the ring consists entirely of Unisono members."""
        self._held[record.who] = record.what
        if record.who in self._all_unisono:
            self.log(record.who, record.what)

    def on_installed(self, record: Installed) -> None:
        """On a regular view, start a new log with the process's current settings."""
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
        """Compare two logs, ignoring the settings with which each process joined."""
        shorter, longer = sorted((one[1], two[1]), key=len)
        if one[1][1:] != two[1][1:] and longer[-len(shorter) :] != shorter:
            raise self.fail(
                time,
                f"{one[0]} applied {one[1]} but {two[0]} applied {two[1]} between {way[0]} and "
                f"{way[1]}",
            )


TIMEOUTS_NS: Final = 2_200 * MS
"""The sum of the token and consensus timeouts when the token timeout is one second."""


class SingleQuorum(Checker):
    """Detects two processes on different rings that both report quorum for too long.

    It uses the quorum state that daemons report to their clients. It applies only to runs with
    network faults alone, since a paused process cannot retract its report. In Corosync's
    exec/votequorum.c, by contrast, a node remains quorate while it has no ring.
    """

    name = "single quorum"
    properties = (
        (
            "single quorum",
            "two rings are never both quorate for longer than the token and consensus timeouts",
        ),
    )

    def __init__(self, limit_ns: int = TIMEOUTS_NS) -> None:
        self._limit_ns = limit_ns
        self._rings: dict[Process, Ring] = {}
        self._quorate: set[Process] = set()
        self._since: dict[frozenset[Process], int] = {}
        """For each pair of processes that are quorate on different rings, the time this began."""

    def on_installed(self, record: Installed) -> None:
        if record.regular:
            self._rings[record.who] = record.ring
            self._compare(record.time)

    def on_claimed(self, fact: Claimed) -> None:
        if fact.quorate:
            self._quorate.add(fact.who)
        else:
            self._quorate.discard(fact.who)
        self._compare(fact.time)

    def on_crashed(self, record: Crashed) -> None:
        self._quorate.discard(record.who)
        self._compare(record.time)

    def conclude(self, time: int) -> None:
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
                raise self.fail(
                    time,
                    f"two rings were quorate for {(time - since) / MS:g} ms (limit "
                    f"{self._limit_ns / MS:g} ms): {rings}",
                )


PATIENCE = 3
"""The time a majority has to form a stable ring, in multiples of token plus consensus timeout."""


class StandingMajority(Checker):
    """Detects the lack of a quorate ring that formed soon after the last fault and stayed up.

    It applies to secure-transport runs in which link cuts are the only faults and a fully connected
    majority remains. Compare knet, which declares a node down if it gets no reply from it, and
    corosync issues 659 and 760.
    """

    name = "standing majority"
    properties = (("standing majority", "a fully connected majority forms a stable, quorate ring"),)

    def __init__(
        self, limit_ns: int = TIMEOUTS_NS, cut: Collection[tuple[NodeId, NodeId]] = ()
    ) -> None:
        """Create the checker. `cut` lists the node pairs that lack two-way connectivity."""
        self._limit_ns = PATIENCE * limit_ns
        self._cut = cut
        self._begun = 0
        self._views: dict[Process, tuple[Ring, frozenset[NodeId]]] = {}
        self._serves_since: dict[Process, int] = {}
        """For each quorate process, the time at which it became quorate on its current ring."""

    def on_faulted(self, record: Faulted) -> None:
        self._begun = record.time

    def on_installed(self, record: Installed) -> None:
        self._serves_since.pop(record.who, None)
        if record.regular:
            self._views[record.who] = record.ring, frozenset(record.members)

    def on_claimed(self, fact: Claimed) -> None:
        if fact.quorate:
            self._serves_since.setdefault(fact.who, fact.time)
        else:
            self._serves_since.pop(fact.who, None)

    def conclude(self, time: int) -> None:
        if not any(map(self._stands, set(self._views.values()))):
            found = "; ".join(
                f"{who} {'quorate' if who in self._serves_since else 'inquorate'} on {ring} of "
                f"{sorted(members)} since {self._serves_since.get(who, 0) / MS:g} ms"
                for who, (ring, members) in sorted(self._views.items())
            )
            raise self.fail(
                time, f"no stable majority after the last fault at {self._begun / MS:g} ms: {found}"
            )

    def _stands(self, view: tuple[Ring, frozenset[NodeId]]) -> bool:
        """Return True if the view's members are fully connected and all became quorate in time."""
        members = view[1]
        standing = {
            who.node
            for who, since in self._serves_since.items()
            if self._views[who] == view and since <= self._begun + self._limit_ns
        }
        return standing == members and not any(members.issuperset(pair) for pair in self._cut)
