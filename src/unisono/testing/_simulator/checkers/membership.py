"""Checkers for membership: views are unique and consistent, and eventually converge.

See Moser, Amir et al., "Extended Virtual Synchrony", specification 2 (configuration changes), and
termination of membership in the Totem paper.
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
    """Detects a ring ID that names two different memberships or fails to increase.

    A node that lost its storage may reuse an ID; `Ring.epoch` distinguishes the two uses. See
    extended virtual synchrony, specification 2 (configuration changes).
    """

    name = "unique views"
    properties = (("P3", "a ring ID identifies one membership, and IDs increase at each process"),)

    def __init__(self) -> None:
        self._members: dict[Ring, frozenset[NodeId]] = {}
        self._highest: dict[NodeId, int] = {}

    def on_booted(self, record: Booted) -> None:
        """Check that the stored ring sequence exceeds that of every ring the node has installed."""
        node = record.who.node
        if not record.kept:
            self._highest.pop(node, None)
        elif record.ring_seq <= self._highest.get(node, -1):
            raise self.fail(
                record.time,
                f"{record.who} started with ring sequence {record.ring_seq}, but had already "
                f"installed {self._highest[node]}",
            )

    def on_installed(self, record: Installed) -> None:
        """Check the view against earlier views of this process and of all others."""
        who, members = record.who, frozenset(record.members)
        if len(members) != len(record.members):
            raise self.fail(record.time, f"a member is listed twice: {record}")
        if not record.regular:
            return
        if record.ring.rep not in members:
            raise self.fail(record.time, f"the representative is not a member: {record}")
        known = self._members.setdefault(record.ring, members)
        if known != members:
            raise self.fail(
                record.time,
                f"ring {record.ring} was already installed with members {sorted(known)}: {record}",
            )
        if record.ring.seq <= self._highest.get(who.node, -1):
            raise self.fail(
                record.time,
                f"{who} had already installed ring sequence {self._highest[who.node]}: {record}",
            )
        self._highest[who.node] = record.ring.seq


class SelfInclusion(Checker):
    """Detects a view that does not include the process that installs it.

    The very first transitional view may be empty, and must not contain any other node. See extended
    virtual synchrony, specification 2 (configuration changes).
    """

    name = "self inclusion"
    properties = (("P4", "a process is a member of every configuration that it installs"),)

    def __init__(self) -> None:
        self._has_view: set[Process] = set()

    def on_installed(self, record: Installed) -> None:
        who = record.who
        alone: tuple[NodeId, ...] = (who.node,)
        if record.regular:
            self._has_view.add(who)
        elif who not in self._has_view:
            if record.members not in ((), alone):
                raise self.fail(
                    record.time, f"the first transitional view contains other nodes: {record}"
                )
            return
        if who.node not in record.members:
            raise self.fail(record.time, f"{who} is not a member of its own view: {record}")


class _Moves:
    """The previous ring and transitional members of each process that entered each ring."""

    def __init__(self) -> None:
        self._moves: dict[Ring, dict[Process, tuple[Ring | None, frozenset[NodeId]]]] = {}

    def contradiction(
        self, who: Process, ring: Ring, before: Ring | None, together: frozenset[NodeId]
    ) -> str:
        """Record a view change and return how it conflicts with earlier ones, or "" if not."""
        moves = self._moves.setdefault(ring, {})
        for other, (other_before, other_together) in moves.items():
            if before is not None and before == other_before:
                is_wrong = together != other_together or other.node not in together
            else:
                is_wrong = other.node in together or who.node in other_together
            if is_wrong:
                return (
                    f"{who} came from {before} with {sorted(together)}, but {other} came from "
                    f"{other_before} with {sorted(other_together)}"
                )
        moves[who] = (before, together)
        return ""


class TransitionalViews(Checker):
    """Detects transitional views that are missing, repeated, incorrect or inconsistent.

    A process is compared with others only once it installs the following regular view. See extended
    virtual synchrony, specification 2, and Corosync's totem_config_change.
    """

    name = "transitional views"
    properties = (
        ("P5", "each regular view follows one transitional view of the members that move together"),
    )

    def __init__(self) -> None:
        self._regular: dict[Process, Installed] = {}
        self._pending: dict[Process, Installed] = {}
        self._moves = _Moves()

    def on_installed(self, record: Installed) -> None:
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
                record.time, f"some members were not in the old ring {sorted(old)}: {record}"
            )
        if frozenset(record.left) != old - members:
            raise self.fail(record.time, f"expected left={sorted(old - members)}: {record}")

    def _on_regular(self, record: Installed) -> None:
        who, members = record.who, frozenset(record.members)
        transitional = self._pending.pop(who, None)
        if transitional is None:
            raise self.fail(
                record.time, f"regular view without a preceding transitional view: {record}"
            )
        together = frozenset(transitional.members)
        if transitional.ring != record.ring:
            raise self.fail(
                record.time,
                f"the transitional view announced a different ring, {transitional.ring}: {record}",
            )
        if not together <= members:
            raise self.fail(
                record.time,
                f"transitional members {sorted(together - members)} are missing: {record}",
            )
        if frozenset(record.joined) != members - together:
            raise self.fail(record.time, f"expected joined={sorted(members - together)}: {record}")
        before = self._regular.get(who)
        self._regular[who] = record
        text = self._moves.contradiction(
            who, record.ring, before.ring if before else None, together
        )
        if text:
            raise self.fail(record.time, f"{text}: {record}")


class TransitionalAgreement(Checker):
    """Detects members of a transitional view that disagree on its members or previous ring.

    Only processes that install the transitional view are compared. See extended virtual synchrony,
    specification 2 (configuration changes).
    """

    name = "transitional agreement"
    properties = (
        ("P6", "all members of a transitional view have the same view before and after it"),
    )

    def __init__(self) -> None:
        self._regular: dict[Process, Ring] = {}
        self._moves = _Moves()

    def on_installed(self, record: Installed) -> None:
        """Compare a transitional view with the others that lead to the same regular view."""
        who = record.who
        if record.regular:
            self._regular[who] = record.ring
            return
        before, together = self._regular.get(who), frozenset(record.members)
        text = self._moves.contradiction(who, record.ring, before, together)
        if text:
            raise self.fail(record.time, f"{text}: {record}")


class ConfigurationConsistency(Checker):
    """Detects a process that syncs in, or moves on from, a view that a peer never installed.

    A member may be partitioned before it installs a view. That is legal unless the others complete
    the sync with it or include it in their next transitional view. See extended virtual synchrony,
    specifications 2.1 to 2.4 (configuration changes).
    """

    name = "configuration consistency"
    properties = (
        ("P15", "members that sync in a view, or move on from it together, have installed it"),
    )

    def __init__(self) -> None:
        self._view: dict[Process, Installed] = {}
        self._installed: dict[Ring, set[NodeId]] = {}

    def on_crashed(self, record: Crashed) -> None:
        self._view.pop(record.who, None)

    def on_installed(self, record: Installed) -> None:
        """Check that all members of a transitional view installed the previous regular view."""
        if record.regular:
            self._view[record.who] = record
            self._installed.setdefault(record.ring, set()).add(record.who.node)
            return
        view = self._view.get(record.who)
        if view is not None:
            self._check(
                record.time, view.ring, record.members, f"but is in the transitional view: {record}"
            )

    def on_synced(self, record: Synced) -> None:
        """Check that all members installed the view, since a sync needs every one of them."""
        view = self._view[record.who]
        self._check(record.time, view.ring, view.members, f"but the sync completed: {record}")

    def _check(self, time: int, ring: Ring, members: tuple[NodeId, ...], text: str) -> None:
        strangers = [node for node in members if node not in self._installed[ring]]
        if strangers:
            raise self.fail(time, f"node {strangers[0]} never installed {ring}, {text}")


class _Standing:
    """The current view and delivery progress of one live process."""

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
    """Detects live nodes that fail to converge on one synced view with the same deliveries.

    The runner may end a run as soon as `settled` is true. See extended virtual synchrony,
    specification 2.4, and termination of membership in the Totem paper.
    """

    name = "liveness"
    properties = (
        ("P15", "once faults stop, all live processes are in the same view"),
        ("P16", "once faults stop, all live processes converge on one view in bounded time"),
    )

    def __init__(self) -> None:
        self._live: dict[Process, _Standing] = {}
        self._calm: Calmed | None = None

    def on_booted(self, record: Booted) -> None:
        self._live[record.who] = _Standing()

    def on_crashed(self, record: Crashed) -> None:
        self._live.pop(record.who, None)

    def on_installed(self, record: Installed) -> None:
        """Mark the process as unsynced, and reset its progress on a regular view."""
        standing = self._live[record.who]
        standing.synced = False
        if record.regular:
            standing.ring = record.ring
            standing.members = frozenset(record.members)
            standing.last = 0

    def on_synced(self, record: Synced) -> None:
        self._live[record.who].synced = True

    def on_delivered(self, record: Delivered) -> None:
        self._live[record.who].last = record.seq

    def on_calmed(self, record: Calmed) -> None:
        self._calm = record

    @property
    def settled(self) -> bool:
        """Whether all live processes are in the same view and have completed its sync."""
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
        """Whether all live processes have delivered up to the same sequence number."""
        return len({standing.last for standing in self._live.values()}) <= 1

    def conclude(self, time: int) -> None:
        """Check that the cluster has converged, provided that all faults were cleared."""
        if self._calm is not None and not (self.settled and self.level):
            lines = "; ".join(f"{who}: {standing}" for who, standing in self._live.items())
            raise self.fail(
                time,
                f"not settled {(time - self._calm.time) / 1e6:.0f} ms after the faults "
                f"ended: {lines}",
            )
