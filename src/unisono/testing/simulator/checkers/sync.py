"""Checkers for service synchronisation and configuration reloads. See Corosync's exec/sync.c."""

from unisono._base.ids import NodeId
from unisono.testing.simulator.checkers.checker import Checker, ViewChangeChecker
from unisono.testing.simulator.trace import (
    Booted,
    Delivered,
    Installed,
    Process,
    Reconfigured,
    Ring,
    RoundDelivered,
    RoundSent,
    Synced,
)


class _SyncProgress:
    """The progress of one process's sync in one view."""

    __slots__ = ("completed_rounds", "members", "ring", "sent", "seq")

    def __init__(self, record: Installed) -> None:
        self.ring = record.ring
        self.members = record.members
        self.sent = 0
        self.completed_rounds: dict[NodeId, int] = {}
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
        self._syncs: dict[Process, _SyncProgress] = {}
        self._ends: dict[Ring, tuple[Process, int]] = {}

    def on_installed(self, record: Installed) -> None:
        """Start tracking a sync on a regular view, and abandon it on a transitional one."""
        if record.regular:
            self._syncs[record.process] = _SyncProgress(record)
        else:
            self._syncs.pop(record.process, None)

    def on_delivered(self, record: Delivered) -> None:
        sync = self._syncs.get(record.process)
        if sync is not None:
            sync.seq = record.seq

    def on_round_delivered(self, fact: RoundDelivered) -> None:
        """Count a completed round for the message's origin."""
        sync = self._syncs.get(fact.process)
        if sync is not None and sync.ring == fact.ring:
            sync.completed_rounds[fact.origin] = sync.completed_rounds.get(fact.origin, 0) + 1

    def on_round_sent(self, fact: RoundSent) -> None:
        """Check that all members have completed the previous round."""
        sync = self._syncs.get(fact.process)
        if sync is not None and sync.ring == fact.ring:
            self._check(fact.time, fact.process, sync, f"started round {sync.sent + 1}")
            sync.sent += 1

    def on_synced(self, record: Synced) -> None:
        """Check that all members completed the last round and finish at the same position."""
        sync = self._syncs.get(record.process)
        if sync is None:
            raise self.fail(record.time, f"sync completed outside a regular view: {record}")
        self._check(record.time, record.process, sync, "reached the end")
        other, seq = self._ends.setdefault(sync.ring, (record.process, sync.seq))
        if seq != sync.seq:
            raise self.fail(
                record.time,
                f"{record.process} finished the sync of {sync.ring} after message {sync.seq}, "
                f"but {other} finished after {seq}",
            )

    def _check(self, time: int, process: Process, sync: _SyncProgress, description: str) -> None:
        for node in sync.members:
            rounds = sync.completed_rounds.get(node, 0)
            if rounds < sync.sent:
                raise self.fail(
                    time,
                    f"{process} {description} of the sync of {sync.ring}, but node {node} had "
                    f"completed only {rounds} of {sync.sent} rounds",
                )


class CommonSettings(ViewChangeChecker[str]):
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
        self._held[record.process] = record.settings

    def on_synced(self, record: Synced) -> None:
        """Note whether the ring consists entirely of Unisono members."""
        if record.all_unisono:
            self._all_unisono.add(record.process)

    def on_reconfigured(self, record: Reconfigured) -> None:
        """Log the new settings if the ring consists entirely of Unisono members."""
        self._held[record.process] = record.description
        if record.process in self._all_unisono:
            self.log(record.process, record.description)

    def on_installed(self, record: Installed) -> None:
        """On a regular view, start a new log with the process's current settings."""
        super().on_installed(record)
        if record.regular:
            self._all_unisono.discard(record.process)
            self.log(record.process, self._held.get(record.process, ""))

    def compare_logs(
        self,
        time: int,
        view_change: tuple[Ring, Ring],
        first: tuple[Process, list[str]],
        second: tuple[Process, list[str]],
    ) -> None:
        """Compare two logs, ignoring the settings with which each process joined."""
        shorter, longer = sorted((first[1], second[1]), key=len)
        if first[1][1:] != second[1][1:] and longer[-len(shorter) :] != shorter:
            raise self.fail(
                time,
                f"{first[0]} applied {first[1]} but {second[0]} applied {second[1]} between "
                f"{view_change[0]} and {view_change[1]}",
            )
