"""Checkers for service synchronisation, configuration reloads and quorum under link cuts.

See Corosync's exec/sync.c and exec/votequorum.c, and votequorum(5).
"""

from typing import Final

from unisono._base.ids import MS, NodeId
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.checkers.history import ViewChangeChecker
from unisono.testing._simulator.trace import (
    Booted,
    Crashed,
    Delivered,
    Faulted,
    Installed,
    Process,
    QuorumReported,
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
            self._rings[record.process] = record.ring
            self._compare(record.time)

    def on_quorum_reported(self, fact: QuorumReported) -> None:
        if fact.quorate:
            self._quorate.add(fact.process)
        else:
            self._quorate.discard(fact.process)
        self._compare(fact.time)

    def on_crashed(self, record: Crashed) -> None:
        self._quorate.discard(record.process)
        self._compare(record.time)

    def conclude(self, time: int) -> None:
        self._compare(time)

    def _compare(self, time: int) -> None:
        before, self._since = self._since, {}
        for first in self._quorate:
            for other in self._quorate:
                if self._rings[first] == self._rings[other]:
                    continue
                pair = frozenset((first, other))
                self._since[pair] = before.get(pair, time)
        for pair, since in before.items():
            if time - since > self._limit_ns:
                rings = ", ".join(
                    f"{process} on {self._rings[process]}" for process in sorted(pair)
                )
                raise self.fail(
                    time,
                    f"two rings were quorate for {(time - since) / MS:g} ms (limit "
                    f"{self._limit_ns / MS:g} ms): {rings}",
                )


STABILISE_TIMEOUTS = 3
"""The time a majority has to form a stable ring, in multiples of token plus consensus timeout."""


class StableMajority(Checker):
    """Detects the lack of a quorate ring that formed soon after the last fault and stayed up.

    It applies to secure-transport runs in which link cuts are the only faults and a fully connected
    majority remains. Compare knet, which declares a node down if it gets no reply from it, and
    corosync issues 659 and 760.
    """

    name = "standing majority"
    properties = (("standing majority", "a fully connected majority forms a stable, quorate ring"),)

    def __init__(self, limit_ns: int = TIMEOUTS_NS) -> None:
        self._limit_ns = STABILISE_TIMEOUTS * limit_ns
        self._last_fault_ns = 0
        self._views: dict[Process, tuple[Ring, frozenset[NodeId]]] = {}
        self._quorate_since: dict[Process, int] = {}
        """For each quorate process, the time at which it became quorate on its current ring."""

    def on_faulted(self, record: Faulted) -> None:
        self._last_fault_ns = record.time

    def on_installed(self, record: Installed) -> None:
        self._quorate_since.pop(record.process, None)
        if record.regular:
            self._views[record.process] = record.ring, frozenset(record.members)

    def on_quorum_reported(self, fact: QuorumReported) -> None:
        if fact.quorate:
            self._quorate_since.setdefault(fact.process, fact.time)
        else:
            self._quorate_since.pop(fact.process, None)

    def conclude(self, time: int) -> None:
        if not any(map(self._is_stable, set(self._views.values()))):
            found = "; ".join(
                f"{process} {'quorate' if process in self._quorate_since else 'inquorate'} on "
                f"{ring} of {sorted(members)} since {self._quorate_since.get(process, 0) / MS:g} "
                "ms"
                for process, (ring, members) in sorted(self._views.items())
            )
            raise self.fail(
                time,
                f"no stable majority after the last fault at {self._last_fault_ns / MS:g} ms: "
                f"{found}",
            )

    def _is_stable(self, view: tuple[Ring, frozenset[NodeId]]) -> bool:
        """Return True if the view's members all became quorate in time."""
        members = view[1]
        view_state = {
            process.node
            for process, since in self._quorate_since.items()
            if self._views[process] == view and since <= self._last_fault_ns + self._limit_ns
        }
        return view_state == members
