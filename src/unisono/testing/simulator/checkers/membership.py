"""Checkers for membership: views are unique and consistent, and eventually converge.

See Moser, Amir et al., "Extended Virtual Synchrony", specification 2 (configuration changes), and
termination of membership in the Totem paper.
"""

from unisono._base.ids import NodeId
from unisono.testing.simulator.checkers.checker import Checker
from unisono.testing.simulator.trace import (
    Booted,
    Crashed,
    Delivered,
    FaultsCleared,
    Installed,
    Process,
    Ring,
    Synced,
)


class UniqueViews(Checker):
    """Detects a ring ID that names two different memberships or fails to increase.

    A node that lost its storage may reuse an ID; `Ring.epoch` distinguishes the two uses. A node
    that only lost a write in flight may restart with a lower ID, but must not reuse one. See
    extended virtual synchrony, specification 2 (configuration changes).
    """

    name = "unique views"
    properties = (("P3", "a ring ID identifies one membership, and IDs increase at each process"),)

    def __init__(self) -> None:
        self._members: dict[Ring, frozenset[NodeId]] = {}
        self._highest: dict[NodeId, int] = {}

    def on_booted(self, record: Booted) -> None:
        """Check that the stored ring sequence exceeds that of every ring the node has installed."""
        node = record.process.node
        if not record.kept or record.lost_write:
            self._highest.pop(node, None)
        elif record.ring_seq <= self._highest.get(node, -1):
            raise self.fail(
                record.time,
                f"{record.process} started with ring sequence {record.ring_seq}, but had already "
                f"installed {self._highest[node]}",
            )

    def on_installed(self, record: Installed) -> None:
        """Check the view against earlier views of this process and of all others."""
        process, members = record.process, frozenset(record.members)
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
        if record.ring.seq <= self._highest.get(process.node, -1):
            raise self.fail(
                record.time,
                f"{process} had already installed ring sequence {self._highest[process.node]}: "
                f"{record}",
            )
        self._highest[process.node] = record.ring.seq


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
        process = record.process
        only_self: tuple[NodeId, ...] = (process.node,)
        if record.regular:
            self._has_view.add(process)
        elif process not in self._has_view:
            if record.members not in ((), only_self):
                raise self.fail(
                    record.time, f"the first transitional view contains other nodes: {record}"
                )
            return
        if process.node not in record.members:
            raise self.fail(record.time, f"{process} is not a member of its own view: {record}")


class _ViewChanges:
    """The previous ring and transitional members of each process that entered each ring."""

    def __init__(self) -> None:
        self._view_changes: dict[Ring, dict[Process, tuple[Ring | None, frozenset[NodeId]]]] = {}

    def find_conflict(
        self, process: Process, ring: Ring, before: Ring | None, companions: frozenset[NodeId]
    ) -> str:
        """Record a view change and return how it conflicts with earlier ones, or "" if not."""
        view_changes = self._view_changes.setdefault(ring, {})
        for other, (other_before, other_companions) in view_changes.items():
            if before is not None and before == other_before:
                conflicts = companions != other_companions or other.node not in companions
            else:
                conflicts = other.node in companions or process.node in other_companions
            if conflicts:
                return (
                    f"{process} came from {before} with {sorted(companions)}, but {other} "
                    f"came from {other_before} with {sorted(other_companions)}"
                )
        view_changes[process] = (before, companions)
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
        self._view_changes = _ViewChanges()

    def on_installed(self, record: Installed) -> None:
        if record.regular:
            self._on_regular(record)
        else:
            self._on_transitional(record)

    def _on_transitional(self, record: Installed) -> None:
        process, members = record.process, frozenset(record.members)
        if process in self._pending:
            raise self.fail(record.time, f"two transitional views in a row: {record}")
        self._pending[process] = record
        before = self._regular.get(process)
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
        process, members = record.process, frozenset(record.members)
        transitional = self._pending.pop(process, None)
        if transitional is None:
            raise self.fail(
                record.time, f"regular view without a preceding transitional view: {record}"
            )
        companions = frozenset(transitional.members)
        if transitional.ring != record.ring:
            raise self.fail(
                record.time,
                f"the transitional view announced a different ring, {transitional.ring}: {record}",
            )
        if not companions <= members:
            raise self.fail(
                record.time,
                f"transitional members {sorted(companions - members)} are missing: {record}",
            )
        if frozenset(record.joined) != members - companions:
            raise self.fail(
                record.time, f"expected joined={sorted(members - companions)}: {record}"
            )
        before = self._regular.get(process)
        self._regular[process] = record
        text = self._view_changes.find_conflict(
            process, record.ring, before.ring if before else None, companions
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
        self._view_changes = _ViewChanges()

    def on_installed(self, record: Installed) -> None:
        """Compare a transitional view with the others that lead to the same regular view."""
        process = record.process
        if record.regular:
            self._regular[process] = record.ring
            return
        before, companions = self._regular.get(process), frozenset(record.members)
        text = self._view_changes.find_conflict(process, record.ring, before, companions)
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
        self._view.pop(record.process, None)

    def on_installed(self, record: Installed) -> None:
        """Check that all members of a transitional view installed the previous regular view."""
        if record.regular:
            self._view[record.process] = record
            self._installed.setdefault(record.ring, set()).add(record.process.node)
            return
        view = self._view.get(record.process)
        if view is not None:
            self._check(
                record.time, view.ring, record.members, f"but is in the transitional view: {record}"
            )

    def on_synced(self, record: Synced) -> None:
        """Check that all members installed the view, since a sync needs every one of them."""
        view = self._view[record.process]
        self._check(record.time, view.ring, view.members, f"but the sync completed: {record}")

    def _check(self, time: int, ring: Ring, members: tuple[NodeId, ...], text: str) -> None:
        missing = [node for node in members if node not in self._installed[ring]]
        if missing:
            raise self.fail(time, f"node {missing[0]} never installed {ring}, {text}")


class _ViewState:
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
        self._live: dict[Process, _ViewState] = {}
        self._faults_cleared: FaultsCleared | None = None

    def on_booted(self, record: Booted) -> None:
        self._live[record.process] = _ViewState()

    def on_crashed(self, record: Crashed) -> None:
        self._live.pop(record.process, None)

    def on_installed(self, record: Installed) -> None:
        """Mark the process as unsynced, and reset its progress on a regular view."""
        view_state = self._live[record.process]
        view_state.synced = False
        if record.regular:
            view_state.ring = record.ring
            view_state.members = frozenset(record.members)
            view_state.last = 0

    def on_synced(self, record: Synced) -> None:
        self._live[record.process].synced = True

    def on_delivered(self, record: Delivered) -> None:
        self._live[record.process].last = record.seq

    def on_faults_cleared(self, record: FaultsCleared) -> None:
        self._faults_cleared = record

    @property
    def settled(self) -> bool:
        """Whether all live processes are in the same view and have completed its sync."""
        view_states = list(self._live.values())
        if not view_states:
            return True
        first = view_states[0]
        if first.ring is None or len(first.members) != len(view_states):
            return False
        companions = all(item.synced and item.ring == first.ring for item in view_states)
        return companions and first.members == {process.node for process in self._live}

    @property
    def is_caught_up(self) -> bool:
        """Whether all live processes have delivered up to the same sequence number."""
        return len({view_state.last for view_state in self._live.values()}) <= 1

    def conclude(self, time: int) -> None:
        """Check that the cluster has converged, provided that all faults were cleared."""
        if self._faults_cleared is not None and not (self.settled and self.is_caught_up):
            lines = "; ".join(
                f"{process}: {view_state}" for process, view_state in self._live.items()
            )
            raise self.fail(
                time,
                f"not settled {(time - self._faults_cleared.time) / 1e6:.0f} ms after the faults "
                f"ended: {lines}",
            )
