"""The causes of exclusions, as the log and the status give them."""

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final

from unisono._base.ids import Nanos, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.net.health.exclusions import Exclusions
from unisono.engine.net.health.peer import PeerHealth
from unisono.engine.net.health.reports import BROKEN, DEGRADED, UNRESPONSIVE, Report, Verdict
from unisono.engine.net.health.selection import Selection
from unisono.engine.net.health.timing import NEVER, Timing

if TYPE_CHECKING:
    from unisono.engine.status import PeerHealthStatus, TransportStatus

PARTITION: Final = "partition"
"""The cause for a node that some members can reach and others cannot."""
JOINING: Final = "joining"
"""The cause for a node that has no known fault, and whose admission is under way."""


# -- Log entries and status ------------------------------------------------------------------------


class Journal:
    """Logs each exclusion once, except the brief ones that are part of joining."""

    __slots__ = ("_causes", "_joining", "_me", "_peers", "_unlogged_since", "due_at")

    def __init__(self, me: NodeId, peers: Mapping[NodeId, PeerHealth]) -> None:
        self._me = me
        self._peers = peers
        self._causes: dict[NodeId, str] = {}
        """The logged cause for each excluded node, which may be this one."""
        self._unlogged_since: dict[NodeId, Nanos] = {}
        self._joining: set[NodeId] = set()
        """The excluded nodes whose cause is `JOINING`, whether or not it has been logged."""
        self.due_at = NEVER
        """When the next exclusion will have lasted long enough to be logged."""

    def update(
        self,
        selection: Selection,
        exclusions: Exclusions,
        reports: Mapping[NodeId, Report],
        timing: Timing,
        now: Nanos,
    ) -> list[Log]:
        """Return the log entries for whatever has changed."""
        excluded = {self._me} if exclusions.expelled_by else set(exclusions.effective)
        logs: list[Log] = []
        for node in sorted(self._causes.keys() - excluded):
            del self._causes[node]
            if node == self._me or (node in selection.live and node not in exclusions.effective):
                logs.append(Log(LogEvent.NODE_READMITTED, node))
        waiting, self._unlogged_since, self._joining = self._unlogged_since, {}, set()
        for node in sorted(excluded):
            is_member = node in exclusions.members and len(exclusions.members) > 1
            is_running = node == self._me or self._peers[node].state is not Verdict.ABSENT
            if node not in selection.live and not (is_member and is_running):
                continue
            since = waiting.get(node, now)
            cause = _find_cause(node, selection, reports)
            if cause == JOINING:
                self._joining.add(node)
            is_due = (is_member and cause != JOINING) or now >= since + timing.token_ns
            if node in self._causes or is_due:
                logs += self._explain(node, cause, selection, exclusions)
            else:
                self._unlogged_since[node] = since
        oldest = min(self._unlogged_since.values(), default=None)
        self.due_at = NEVER if oldest is None else Nanos(oldest + timing.token_ns)
        return logs

    def _explain(
        self, node: NodeId, cause: str, selection: Selection, exclusions: Exclusions
    ) -> list[Log]:
        """Log an exclusion if it is new, or if a more specific cause has emerged."""
        known = self._causes.get(node)
        if cause == known or not (known in (None, JOINING) or node in selection.degraded):
            return []
        self._causes[node] = cause
        if node == self._me:
            return [Log(LogEvent.EXCLUDED_BY_PEER, exclusions.expelled_by or 0, text=cause)]
        logs = [Log(LogEvent.NODE_EXCLUDED, node, text=cause)]
        if cause == PARTITION and (others := selection.broken[node] & selection.group):
            logs.append(Log(LogEvent.PAIR_BROKEN, node, min(others)))
        return logs

    def status(self, excluded: Collection[NodeId]) -> "TransportStatus":
        """Return the state of each peer, and the excluded peers that are known to be running."""
        peers = [peer for _, peer in sorted(self._peers.items())]
        return {
            "health": [self._peer_status(peer, peer.node in excluded) for peer in peers],
            "left_out": [p.node for p in peers if p.node in excluded and p.state not in BROKEN],
            "excluded_because": self._cause_of(self._me),
        }

    def _cause_of(self, node: NodeId) -> str:
        return self._causes.get(node, JOINING if node in self._joining else "")

    def _peer_status(self, peer: PeerHealth, is_excluded: bool) -> "PeerHealthStatus":
        verdict = peer.state if peer.state in BROKEN else peer.quality.degradation
        if not verdict and peer.quality.is_losing_packets:
            verdict = Verdict.LOSSY
        if peer.state is Verdict.ABSENT:
            state, verdict = "absent", None
        elif is_excluded:
            state = "excluded"
        else:
            state = "healthy" if peer.state is Verdict.HEALTHY and not verdict else "suspect"
        return {
            "node": peer.node,
            "state": state,
            "cause": self._cause_of(peer.node) or (verdict.name.lower() if verdict else ""),
            "exclusions": peer.exclusions,
        }


def _find_cause(node: NodeId, selection: Selection, reports: Mapping[NodeId, Report]) -> str:
    if node in selection.degraded:
        return selection.degraded[node].name.lower()
    witnesses = [reports[witness] for witness in selection.best - {node} if witness in reports]
    verdicts = {report.entries[node].verdict for report in witnesses if node in report.entries}
    narrow = reports[node].nodes(frozenset((Verdict.NARROW,))) if node in reports else set()
    if Verdict.NARROW in verdicts or narrow & selection.best:
        return "narrow"
    if node not in selection.live:
        return "one_way" if Verdict.ONE_WAY in verdicts else "silent"
    if node in reports and reports[node].nodes(UNRESPONSIVE) >= selection.best - {node}:
        return "one_way"  # its reports arrive, but it receives nothing
    if Verdict.HEALTHY not in verdicts and verdicts & {Verdict.SUSPECT, Verdict.SILENT}:
        return "silent"
    if selection.broken[node]:
        return PARTITION
    return min(verdicts & DEGRADED).name.lower() if verdicts & DEGRADED else JOINING
