"""Measurement of the service that each node's clients receive."""

from dataclasses import dataclass, replace

from tests.simulation.checkers.availability import is_probe_commit
from unisono._base.ids import NodeId
from unisono.testing.simulator import trace
from unisono.testing.simulator.scheduler import Scheduler


@dataclass(slots=True)
class Report:
    """What a client on one node has observed since the meter was reset."""

    longest_gap_ns: int = 0
    """The longest time without a commit, including the probe's own interval."""
    stalled_ns: int = 0
    """The sum of the gaps that exceed the meter's threshold."""
    commits: int = 0
    ring_changes: int = 0
    quorum_losses: int = 0
    members: tuple[NodeId, ...] = ()
    """The members of the node's current ring, or () if it has none."""


class Meter:
    """A trace observer that keeps a `Report` for each node."""

    def __init__(self, scheduler: Scheduler, events: trace.Trace, stall_ns: int) -> None:
        self._scheduler = scheduler
        self._stall_ns = stall_ns
        self._reset_at = 0
        self._reports: dict[NodeId, Report] = {}
        self._committed_at: dict[NodeId, int] = {}
        self._quorate: set[trace.Process] = set()
        events.listen(trace.GroupCommitted, self._on_commit)
        events.listen(trace.Installed, self._on_installed)
        events.listen(trace.Crashed, self._on_crashed)
        events.listen(trace.QuorumReported, self._on_quorum)

    def reset(self) -> None:
        """Start a new measurement."""
        self._reset_at = self._scheduler.now
        self._committed_at.clear()
        self._reports = {node: Report(members=old.members) for node, old in self._reports.items()}

    def report(self, node: NodeId) -> Report:
        """Return the node's figures. A gap that is still open counts up to the present."""
        report = replace(self._report(node))
        self._add_gap(report, node)
        return report

    def members(self, node: NodeId) -> tuple[NodeId, ...]:
        """Return the members of the node's current ring, or () if it has none."""
        return self._report(node).members

    def _report(self, node: NodeId) -> Report:
        return self._reports.get(node) or self._reports.setdefault(node, Report())

    def _add_gap(self, report: Report, node: NodeId) -> None:
        gap_ns = self._scheduler.now - self._committed_at.get(node, self._reset_at)
        report.longest_gap_ns = max(report.longest_gap_ns, gap_ns)
        if gap_ns > self._stall_ns:
            report.stalled_ns += gap_ns

    def _on_commit(self, record: trace.GroupCommitted) -> None:
        if is_probe_commit(record):
            node = record.process.node
            report = self._report(node)
            report.commits += 1
            self._add_gap(report, node)
            self._committed_at[node] = record.time

    def _on_installed(self, record: trace.Installed) -> None:
        if record.regular:
            report = self._report(record.process.node)
            report.ring_changes += 1
            report.members = record.members

    def _on_crashed(self, record: trace.Crashed) -> None:
        self._report(record.process.node).members = ()
        self._quorate.discard(record.process)

    def _on_quorum(self, fact: trace.QuorumReported) -> None:
        if fact.quorate:
            self._quorate.add(fact.process)
        elif fact.process in self._quorate:
            self._quorate.remove(fact.process)
            self._report(fact.process.node).quorum_losses += 1
