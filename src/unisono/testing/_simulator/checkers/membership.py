"""Membership: views are unique, consistent, and in the end one for all who live.

See also:    Moser, Amir et al., "Extended Virtual Synchrony", specification 2 (configuration
             changes); Totem paper, termination of membership.
"""

from unisono._base.ids import NodeId
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.trace import (
    Booted,
    Calmed,
    Crashed,
    Delivered,
    Installed,
    Process,
    Ring,
    Synced,
)


class UniqueViews(Checker):
    """Fires on a ring id with two member sets, or that does not grow.

    A node that lost its store may use an id again; its epoch tells the two apart. See extended
    virtual synchrony, specification 2 (configuration changes).
    """

    name = "unique views"
    properties = (("P3", "one ring id names one set of members; ids grow at each process"),)

    def __init__(self) -> None:
        self._members: dict[Ring, frozenset[NodeId]] = {}
        self._highest: dict[NodeId, int] = {}

    def on_booted(self, record: Booted) -> None:
        """A daemon with its store starts above every ring that it ever installed."""
        node = record.who.node
        if not record.kept:
            self._highest.pop(node, None)
        elif record.ring_seq <= self._highest.get(node, -1):
            raise self.fail(
                record.time,
                f"{record.who} starts with ring sequence {record.ring_seq}, although it has"
                f" installed {self._highest[node]}",
            )

    def on_installed(self, record: Installed) -> None:
        """Compare with everybody's and with one's own earlier views."""
        who, members = record.who, frozenset(record.members)
        if len(members) != len(record.members):
            raise self.fail(record.time, f"a member is listed twice: {record}")
        if not record.regular:
            return
        if record.ring.rep not in members:
            raise self.fail(record.time, f"the representative is no member: {record}")
        known = self._members.setdefault(record.ring, members)
        if known != members:
            raise self.fail(
                record.time,
                f"ring {record.ring} has members {sorted(known)} elsewhere, here: {record}",
            )
        if record.ring.seq <= self._highest.get(who.node, -1):
            raise self.fail(
                record.time, f"{who} had installed {self._highest[who.node]} before: {record}"
            )
        self._highest[who.node] = record.ring.seq


class SelfInclusion(Checker):
    """Fires on a view without oneself, or with company before the first view.

    Before its first view a process has no company, and its transitional view may be empty. See
    extended virtual synchrony, specification 2 (configuration changes).
    """

    name = "self inclusion"
    properties = (("P4", "a process is a member of every configuration that it installs"),)

    def __init__(self) -> None:
        self._has_view: set[Process] = set()

    def on_installed(self, record: Installed) -> None:
        """Look for oneself."""
        who = record.who
        alone: tuple[NodeId, ...] = (who.node,)
        if record.regular:
            self._has_view.add(who)
        elif who not in self._has_view:
            if record.members not in ((), alone):
                raise self.fail(record.time, f"the first view has company from before: {record}")
            return
        if who.node not in record.members:
            raise self.fail(record.time, f"{who} installs a view without itself: {record}")


class _Moves:
    """Who came to each ring, from which one and with whom."""

    def __init__(self) -> None:
        self._moves: dict[Ring, dict[Process, tuple[Ring | None, frozenset[NodeId]]]] = {}

    def contradiction(
        self, who: Process, ring: Ring, before: Ring | None, together: frozenset[NodeId]
    ) -> str:
        """What speaks against it, of all that is known; empty if nothing does."""
        moves = self._moves.setdefault(ring, {})
        for other, (other_before, other_together) in moves.items():
            if before is not None and before == other_before:
                is_wrong = together != other_together or other.node not in together
            else:
                is_wrong = other.node in together or who.node in other_together
            if is_wrong:
                return (
                    f"{who} comes from {before} with {sorted(together)}, {other} came from"
                    f" {other_before} with {sorted(other_together)}"
                )
        moves[who] = (before, together)
        return ""


class TransitionalViews(Checker):
    """Fires when a transitional view is missing, doubled, wrong, or not the same at all.

    A process that never installs the next regular view says nothing about its company. See
    extended virtual synchrony, specification 2; corosync totem_config_change.
    """

    name = "transitional views"
    properties = (
        ("P5", "one transitional view before each regular one, of those who come together"),
    )

    def __init__(self) -> None:
        self._regular: dict[Process, Installed] = {}
        self._pending: dict[Process, Installed] = {}
        self._moves = _Moves()

    def on_installed(self, record: Installed) -> None:
        """Follow the alternation; compare at each regular view."""
        if record.regular:
            self._on_regular(record)
        else:
            self._on_transitional(record)

    def _on_transitional(self, record: Installed) -> None:
        who, members = record.who, frozenset(record.members)
        if who in self._pending:
            raise self.fail(record.time, f"two transitional views in a row: {record}")
        self._pending[who] = record
        before = self._regular.get(who)
        if before is None:
            return
        old = frozenset(before.members)
        if not members <= old:
            raise self.fail(
                record.time, f"not all were members of the old ring {sorted(old)}: {record}"
            )
        if frozenset(record.left) != old - members:
            raise self.fail(
                record.time, f"left should be {sorted(old - members)}, it says: {record}"
            )

    def _on_regular(self, record: Installed) -> None:
        who, members = record.who, frozenset(record.members)
        transitional = self._pending.pop(who, None)
        if transitional is None:
            raise self.fail(record.time, f"no transitional view precedes: {record}")
        together = frozenset(transitional.members)
        if transitional.ring != record.ring:
            raise self.fail(
                record.time, f"the transitional view announced {transitional.ring}: {record}"
            )
        if not together <= members:
            raise self.fail(record.time, f"members {sorted(together - members)} got lost: {record}")
        if frozenset(record.joined) != members - together:
            raise self.fail(
                record.time, f"joined should be {sorted(members - together)}, it says: {record}"
            )
        before = self._regular.get(who)
        self._regular[who] = record
        text = self._moves.contradiction(
            who, record.ring, before.ring if before else None, together
        )
        if text:
            raise self.fail(record.time, f"{text}: {record}")


class TransitionalAgreement(Checker):
    """Fires when companions disagree about where they come from, or about who is with them.

    A process that never announces that transitional view says nothing about its company. See
    extended virtual synchrony, specification 2 (configuration changes).
    """

    name = "transitional agreement"
    properties = (
        ("P6", "all members of a transitional view have the same view before and after it"),
    )

    def __init__(self) -> None:
        self._regular: dict[Process, Ring] = {}
        self._moves = _Moves()

    def on_installed(self, record: Installed) -> None:
        """Compare with all who announced that they go to the same regular view."""
        who = record.who
        if record.regular:
            self._regular[who] = record.ring
            return
        before, together = self._regular.get(who), frozenset(record.members)
        text = self._moves.contradiction(who, record.ring, before, together)
        if text:
            raise self.fail(record.time, f"{text}: {record}")


class ConfigurationConsistency(Checker):
    """Fires when a process agrees in a view, or leaves it, with one who never installed it.

    A member that was cut off before it could install a view is asked for nothing, unless others
    say that it came along, or agreed with it. See extended virtual synchrony, specification 2.1
    to 2.4 (configuration changes).
    """

    name = "configuration consistency"
    properties = (
        ("P15", "members that agree in a view, or go on from it together, have installed it"),
    )

    def __init__(self) -> None:
        self._view: dict[Process, Installed] = {}
        self._installed: dict[Ring, set[NodeId]] = {}

    def on_crashed(self, record: Crashed) -> None:
        """What is over is forgotten."""
        self._view.pop(record.who, None)

    def on_installed(self, record: Installed) -> None:
        """A transitional view names those who come along from the last regular one."""
        if record.regular:
            self._view[record.who] = record
            self._installed.setdefault(record.ring, set()).add(record.who.node)
            return
        view = self._view.get(record.who)
        if view is not None:
            self._check(record.time, view.ring, record.members, f"as one who comes along: {record}")

    def on_synced(self, record: Synced) -> None:
        """To agree takes all members."""
        view = self._view[record.who]
        self._check(record.time, view.ring, view.members, f"but it has agreed: {record}")

    def _check(self, time: int, ring: Ring, members: tuple[NodeId, ...], text: str) -> None:
        strangers = [node for node in members if node not in self._installed[ring]]
        if strangers:
            raise self.fail(time, f"node {strangers[0]} never installed {ring}, {text}")


class _Standing:
    """Where one live process stands."""

    __slots__ = ("last", "members", "ring", "synced")

    def __init__(self) -> None:
        self.ring: Ring | None = None
        self.members: frozenset[NodeId] = frozenset()
        self.synced = False
        self.last = 0

    def __str__(self) -> str:
        return (
            f"ring {self.ring} of {sorted(self.members)},"
            f" {'synced' if self.synced else 'not synced'},"
            f" delivered up to {self.last}"
        )


class Liveness(Checker):
    """Fires at the end when the live nodes are not in one synced view with equal deliveries.

    `settled` is decided from the trace; the runner may stop as soon as it holds. See extended
    virtual synchrony, specification 2.4; Totem paper, termination of membership.
    """

    name = "liveness"
    properties = (
        ("P15", "when all is calm, every live process is in the view that the others are in"),
        ("P16", "when all is calm, all live processes come to one view in bounded time"),
    )

    def __init__(self) -> None:
        self._live: dict[Process, _Standing] = {}
        self._calm: Calmed | None = None

    def on_booted(self, record: Booted) -> None:
        """One more that must come along."""
        self._live[record.who] = _Standing()

    def on_crashed(self, record: Crashed) -> None:
        """One less."""
        self._live.pop(record.who, None)

    def on_installed(self, record: Installed) -> None:
        """A transitional view ends the agreement; a regular one begins anew."""
        standing = self._live[record.who]
        standing.synced = False
        if record.regular:
            standing.ring = record.ring
            standing.members = frozenset(record.members)
            standing.last = 0

    def on_synced(self, record: Synced) -> None:
        """This process's services agree."""
        self._live[record.who].synced = True

    def on_delivered(self, record: Delivered) -> None:
        """All members of the last ring must come to the same place."""
        self._live[record.who].last = record.seq

    def on_calmed(self, record: Calmed) -> None:
        """From here on time counts."""
        self._calm = record

    @property
    def settled(self) -> bool:
        """Whether all live processes are in one synced view."""
        standings = list(self._live.values())
        if not standings:
            return True
        first = standings[0]
        if first.ring is None or len(first.members) != len(standings):
            return False
        together = all(each.synced and each.ring == first.ring for each in standings)
        return together and first.members == {who.node for who in self._live}

    @property
    def level(self) -> bool:
        """Whether all live processes have delivered up to the same place."""
        return len({standing.last for standing in self._live.values()}) <= 1

    def conclude(self, time: int) -> None:
        """After a calm, everything must have settled."""
        if self._calm is not None and not (self.settled and self.level):
            lines = "; ".join(f"{who}: {standing}" for who, standing in self._live.items())
            raise self.fail(
                time, f"not settled {(time - self._calm.time) / 1e6:.0f} ms after the calm: {lines}"
            )
