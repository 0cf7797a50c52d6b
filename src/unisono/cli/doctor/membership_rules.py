"""Rules for changes of the ring that no finding explains, so that none passes for health."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from unisono.cli.doctor.evidence import RECOVERY_SECONDS, Evidence, Period, span
from unisono.cli.doctor.report import Cause, Finding
from unisono.engine.status import Kind

if TYPE_CHECKING:
    from unisono.engine.status import RingChangeStatus

ANSWER_MS_MAX: Final = 1_000
"""The age beyond which a row was not an answer to the doctor's own requests."""
_WAIT: Final = "Wait a few seconds, then run `unisono doctor` again"
_HARMLESS: Final = (Cause.CLIENT_BACKLOG, Cause.DISK_ERROR)
"""The causes that never remove a node from the ring."""
_DISRUPTIVE: Final = (
    Cause.PAUSED, Cause.LATENCY, Cause.LOSS, Cause.ONE_WAY, Cause.PARTITION, Cause.LINK_FLAPPING,
    Cause.CONFIG_MISMATCH, Cause.ADDRESS_CONFLICT, Cause.ROUTE, Cause.FIREWALL, Cause.CONGESTION,
)  # fmt: skip
"""The causes that can also remove nodes other than the faulty one."""
_VERDICTS: Final = {
    "silent": (Cause.SILENT, "it did not answer"),
    "one_way": (Cause.ONE_WAY, "its links worked in one direction only"),
    "partition": (Cause.PARTITION, "it could not reach all members"),
    "narrow": (Cause.MTU, "its links dropped all but the smallest packets"),
    "slow": (Cause.LATENCY, "it answered too slowly"),
    "lossy": (Cause.LOSS, "too many of its packets were lost"),
    "stuttering": (Cause.PAUSED, "it stalled again and again"),
    "joining": (Cause.UNKNOWN, "its admission took unusually long"),
}
"""The cause and the description of each reason for which a node is excluded."""


def _is_explained(node: int | None, at: float, findings: Sequence[Finding]) -> bool:
    """Return True if a finding covers the time `at`, and can affect `node` if one is given."""
    return any(
        (node is None or node in finding.nodes or finding.cause in _DISRUPTIVE)
        and finding.start is not None
        and finding.start - RECOVERY_SECONDS <= at
        and (finding.end is None or at <= finding.end + RECOVERY_SECONDS)
        for finding in findings
        if finding.cause not in _HARMLESS
    )


def check_exclusions(evidence: Evidence, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Report the failure detector's own verdict where the measurements show no cause."""
    for node, group in evidence.by_node(Kind.EXCLUDED):
        local = [episode for episode in group if episode.reporter == evidence.me]
        if (
            not local
            or node in evidence.out_of_sight
            or any(_is_explained(end, local[-1].last, findings) for end in (node, evidence.me))
        ):
            continue
        verdict = local[-1].detail.rpartition(" ")[2]
        cause, reason = _VERDICTS.get(verdict, (Cause.UNKNOWN, f"of the verdict {verdict}"))
        text = f"{evidence.name(node)} was excluded from the ring because {reason}"
        remedy = "Check the load and the network of that node; `unisono view` shows its links"
        yield evidence.finding(cause, [node], span(local), text, remedy)


def _is_part_of_joining(evidence: Evidence, at: float, ring: RingChangeStatus) -> bool:
    """Return True if starting nodes dissolved their own ring to enter the main one one by one."""
    previous = {*ring["members"], *ring["left"]}.difference(ring["joined"])
    starts = evidence.episodes(Kind.STARTED, node=evidence.me)
    is_starting = any(at - start.last < RECOVERY_SECONDS for start in starts)
    return is_starting and 2 * len(previous) < len(evidence.nodes)


def check_removals(evidence: Evidence, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Report members that were lost, and tokens that timed out, for no known reason."""
    remedy = f"Check {evidence.commands.log} on the nodes, and `unisono blackbox`"
    losses: dict[int, list[float]] = {}
    for at, ring in evidence.rings:
        lost = set(ring["left"]).difference(ring["stopped"], evidence.out_of_sight)
        if evidence.monitors_links:
            lost &= evidence.nodes
        if _is_part_of_joining(evidence, at, ring):
            continue
        for node in lost:
            if not any(_is_explained(end, at, findings) for end in (node, evidence.me)):
                losses.setdefault(node, []).append(at)
    for node, moments in sorted(losses.items()):
        period = Period(moments[0], evidence.absence(node, moments[-1]).end)
        if not evidence.monitors_links:
            text = (
                f"{evidence.name(node)} stopped responding. This transport does not monitor links, "
                "so it is not known whether it crashed, was paused or was cut off"
            )
            verdict = _silence(evidence, node, text, remedy)
            if period.is_ongoing:
                evidence.account_for([node], None)
            yield evidence.finding(verdict.cause, verdict.nodes, period, verdict.text, remedy)
        else:
            text = f"{evidence.name(node)} dropped out of the ring, and the cause is not known"
            yield evidence.finding(Cause.UNKNOWN, [node], period, text, remedy)
    for episode in evidence.episodes(Kind.TOKEN_LOST):
        if not losses and not _is_explained(None, episode.last, findings):
            text = "The token was lost, and the cause is not known"
            yield evidence.finding(Cause.UNKNOWN, (), episode.period, text, remedy)


def _explained_nodes(evidence: Evidence, findings: Sequence[Finding]) -> set[int]:
    current = [item for item in findings if item.end is None and item.cause not in _HARMLESS]
    return evidence.out_of_sight.union(*(finding.nodes for finding in current))


def _silence(evidence: Evidence, node: int, text: str, remedy: str) -> Finding:
    """Blame a silent node only if another one shows that this node's own network works."""
    witnesses = {peer for peer, row in evidence.rows.items() if row["age_ms"] < ANSWER_MS_MAX}
    if not (evidence.monitors_links and evidence.status.get("all_unisono")):
        witnesses |= evidence.members
    if witnesses - {evidence.me, node}:
        return Finding(text, remedy, Cause.SILENT, (node,))
    return Finding(f"{text}; it is not known at which end the fault is", remedy, Cause.UNKNOWN)


def check_unresponsive(evidence: Evidence, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Report members that answer neither pings nor requests, but have not timed out yet."""
    explained = _explained_nodes(evidence, findings)
    for peer in evidence.transport.get("health", ()):
        node, row = peer["node"], evidence.rows.get(peer["node"])
        is_overdue = peer["state"] == "suspect" and peer["cause"] in ("", "silent")
        has_answered = row is not None and row["age_ms"] < ANSWER_MS_MAX
        if is_overdue and not has_answered and node in evidence.members - explained:
            text = f"{evidence.name(node)} has stopped answering, but is still in the ring"
            remedy = "Run `unisono doctor` on that node; the ring waits for it until it times out"
            yield _silence(evidence, node, text, remedy)


def _check_joining(evidence: Evidence) -> Iterator[Finding]:
    """Report healthy nodes whose admission is under way."""
    nodes = [p["node"] for p in evidence.transport.get("health", ()) if p["cause"] == "joining"]
    if evidence.transport.get("excluded_because") == "joining":
        nodes = [evidence.me]
    for node in nodes:
        text = f"{evidence.name(node)} is being admitted to the ring"
        yield Finding(text, _WAIT, Cause.JOINING, (node,))


def check_absent(evidence: Evidence, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Report the configured nodes that are outside the ring, unless a current fault says why."""
    transport = evidence.transport
    answering = {
        peer["node"]
        for peer in transport.get("peers", ())
        if any(link["up"] for link in peer["links"])
    }
    explained = _explained_nodes(evidence, findings)
    own = {item.cause for item in findings if item.end is None and evidence.me in item.nodes}
    if evidence.members == {evidence.me} and own.intersection((*_DISRUPTIVE, Cause.MTU)):
        return  # it is this node that is outside the ring
    refusals = evidence.episodes(Kind.KEY_MISMATCH, Kind.VERSION_MISMATCH)
    explained.update(  # their packets do arrive, even if it is this node that gets the blame
        item.node for item in refusals if item.reporter == evidence.me and item.period.is_ongoing
    )
    for finding in _check_joining(evidence):
        if explained.isdisjoint(finding.nodes):
            yield finding
        explained.update(answering if finding.nodes == (evidence.me,) else finding.nodes)
    for node in sorted(evidence.nodes - evidence.members - explained - {evidence.me}):
        name = evidence.name(node)
        recent = [item for item in findings if node in item.nodes]
        cause, nodes = (recent[0].cause, recent[0].nodes) if recent else (Cause.UNKNOWN, (node,))
        if (node in answering or cause is Cause.PAUSED) and _is_explained(
            node, evidence.now, recent
        ):
            yield Finding(f"{name} has not rejoined the ring yet", _WAIT, cause, nodes)
        elif node in answering or node in evidence.rows:
            text = f"{name} answers but is not in the ring, and the cause is not known"
            remedy = f"Unless it has just started, check {evidence.commands.log} on that node"
            yield Finding(text, remedy, Cause.UNKNOWN, (node,))
        else:
            yield _silence(
                evidence,
                node,
                f"No packets are arriving from {name}",
                f"Run `unisono doctor` on that node, and allow UDP (port {evidence.ports}) in both "
                "directions",
            )
