"""The analysis of unisonod's status: which rules apply, and in which order findings are listed.

Current faults come before those that have ended, and causes before their consequences. This host
is examined first, because its own faults make healthy peers look faulty. After the rules that find
causes, others report each change of the ring that no finding explains, so that none passes for
health. The rules about the ring as a whole are here; those about one node or link are in
`node_rules`, `link_rules`, `drop_rules` and `device_rules`. `past` reports what has ended.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from unisono._base.levels import Levels, common
from unisono.cli.departures import LEAD_SECONDS, RECOVERY_SECONDS
from unisono.cli.doctor import link_rules, node_rules, process_rules, setup_rules
from unisono.cli.doctor.device_rules import check_quorum_device, check_watchdog
from unisono.cli.doctor.drop_rules import check_drops
from unisono.cli.doctor.evidence import (
    Evidence,
    Period,
    concurrent,
    span,
)
from unisono.cli.doctor.host_network import HostNetwork
from unisono.cli.doctor.link_rules import blame
from unisono.cli.doctor.network_rules import check_network
from unisono.cli.doctor.node_rules import claim_rejection
from unisono.cli.doctor.past import HARMLESS, VERDICTS, check_past
from unisono.cli.doctor.report import Cause, Commands, Finding, Report, State
from unisono.cli.health import describe_level, describe_releases, nodes_by_release
from unisono.engine.incidents import Kind

if TYPE_CHECKING:
    from unisono.engine.status import Status

RECENT_MINUTES: Final = 15
"""How long a fault that has ended is reported by default."""
CLOCK_OFFSET_MS_MIN: Final = 1_000
"""Clock offset worth reporting, because it reorders merged log lines."""
ANSWER_MS_MAX: Final = 1_000
"""The age beyond which a row was not an answer to the doctor's own requests."""
_TRY_AGAIN: Final = "Wait a few seconds, then run `unisono doctor` again"
_DISRUPTIVE: Final = (
    Cause.PAUSED, Cause.LATENCY, Cause.LOSS, Cause.ONE_WAY, Cause.PARTITION, Cause.LINK_FLAPPING,
    Cause.CONFIG_MISMATCH, Cause.ADDRESS_CONFLICT, Cause.ROUTE, Cause.FIREWALL, Cause.CONGESTION,
)  # fmt: skip
"""The causes that can also remove nodes other than the faulty one."""


def examine(
    status: Status,
    commands: Commands,
    minutes: float = RECENT_MINUTES,
    network: HostNetwork | None = None,
    pid: int = 0,
) -> Report:
    """Return the condition of unisonod, including faults that ended within the last `minutes`.

    `network` holds the observations of this host, and `pid` is the daemon's, if it is visible.
    """
    evidence = Evidence(status, commands, 60 * minutes)
    findings = check_network(evidence, network or HostNetwork())
    findings += [finding for rule in _CAUSE_RULES for finding in rule(evidence)]
    findings += [*check_past(evidence, findings)]
    findings = [item for item in findings if not _is_exit_after_rejection(item, findings)]
    for current in _check_settings(evidence, findings):  # it replaces the record of its onset
        findings = [current, *(item for item in findings if not _is_same_fault(item, current))]
    findings[:0] = list(link_rules.check_missed_messages(evidence, findings))
    for rule in _REMAINDER_RULES:
        findings += list(rule(evidence, findings))
    findings = [*_check_reload(evidence), *_with_setup(evidence, findings, pid)]
    older = [item for item in findings if item.end is not None and item.end < evidence.since]
    findings = [finding for finding in findings if finding not in older]
    findings.sort(key=lambda finding: _rank(finding, evidence.now))
    if is_reforming(status) and not evidence.out_of_sight:
        findings.append(_reforming(evidence))
    findings += [*check_quorum_device(evidence), *_check_quorum(status)]
    findings += [*check_watchdog(evidence), *_check_clocks(evidence)]
    if not status.get("quorate", True) or is_reforming(status):
        state = State.NOT_SERVING
    elif any(finding.end is None for finding in findings):
        state = State.DEGRADED
    else:
        state = State.RECOVERED if findings else State.HEALTHY
    return Report(state, findings, list(dict.fromkeys(_notes(evidence, older))))


def _with_setup(evidence: Evidence, findings: list[Finding], pid: int) -> list[Finding]:
    """Add the findings about processes, files and votes, which explain no absent node."""
    local: list[Finding] = []
    if pid:
        pauses = evidence.recent(Kind.PAUSED, Kind.STUTTERING)
        is_stalling = any(episode.node == evidence.me for episode in pauses)
        local += process_rules.check_process(evidence, pid, is_stalling=is_stalling)
        local += process_rules.check_kernel(evidence)
        local += setup_rules.check_client_processes(evidence)
    files = list(setup_rules.check_files(evidence, findings))
    local += [item for item in files if item.nodes == evidence.local]
    rest = [item for item in findings if not any(_supersedes(cause, item) for cause in local)]
    # A fault that is disturbing the ring is more urgent than one that would after a restart.
    urgent = [item for item in local if item not in files]
    findings = [*urgent, *rest, *sorted(files, key=lambda item: item not in local)]
    if not is_reforming(evidence.status):
        findings += setup_rules.check_votes(evidence)
    return [*findings, *setup_rules.check_refusals(evidence, findings)]


def _supersedes(cause: Finding, symptom: Finding) -> bool:
    is_stall = cause.cause is Cause.PAUSED and symptom.cause in (Cause.PAUSED, Cause.LATENCY)
    return is_stall and cause.nodes == symptom.nodes


def is_reforming(status: Status) -> bool:
    """Return True if the node is forming a ring or synchronising its services."""
    is_operational = status.get("daemon", {}).get("state", "operational") == "operational"
    return not is_operational or ("sync" in status and status["sync"]["state"] != "finished")


def _reforming(evidence: Evidence) -> Finding:
    return Finding(
        "This node is in a membership change that has not finished, so its clients are waiting",
        "Fix any fault that is listed before this one. Restarting this node will probably not "
        f"help; check {evidence.commands.log}",
        Cause.UNKNOWN,
    )


def _is_exit_after_rejection(finding: Finding, findings: Sequence[Finding]) -> bool:
    """Return True for the exit of a node that was turned away, which is a symptom or a repair."""
    return finding.cause in (Cause.STOPPED, Cause.CRASHED) and any(
        other.cause in (Cause.CONFIG_MISMATCH, Cause.KEY_MISMATCH, Cause.VERSION_MISMATCH)
        and set(finding.nodes) <= set(other.nodes)
        and _period(other).overlaps(_period(finding))
        and _period(other).start <= _period(finding).start + LEAD_SECONDS
        for other in findings
    )


def _is_same_fault(first: Finding, second: Finding) -> bool:
    return (first.cause, first.nodes) == (second.cause, second.nodes)


def _period(finding: Finding) -> Period:
    return Period(finding.start or 0, math.inf if finding.end is None else finding.end)


def _rank(finding: Finding, now: float) -> tuple[bool, bool]:
    """Return a sort key. A fault that has only just ended may still be causing the others."""
    is_past = finding.end is not None and finding.end < now - RECOVERY_SECONDS
    is_restart = finding.cause is Cause.STOPPED and finding.end is not None
    is_overload = finding.cause is Cause.PAUSED and len(finding.nodes) > 1
    return is_past, is_restart or is_overload or finding.cause in (Cause.UNKNOWN, Cause.JOINING)


def _notes(evidence: Evidence, older: Sequence[Finding]) -> Iterator[str]:
    """Yield harmless observations, and what limits the analysis."""
    status = evidence.status
    yield from evidence.notes
    if status.get("daemon", {}).get("log_events", {}).get("socket_buffer_refused"):
        yield "its socket buffers are small for a busy ring; raise net.core.rmem_max and wmem_max"
    if older:
        yield f"{len(older)} earlier fault(s) are not shown; use --since to include them"
    is_truncated = "diagnosis" in status and status["diagnosis"]["is_truncated"]
    if is_truncated:
        yield "its report was too large, so some incidents or links were not checked"
    if mute := evidence.members - evidence.rows.keys():
        reason = "they did not answer"
        if not evidence.monitors_links:
            reason = "this transport cannot carry them"
        elif is_truncated:
            reason = "they did not answer or the report was too large"
        elif not status.get("all_unisono"):
            reason = "Corosync sends none"
        yield (
            f"there are no reports from {evidence.names(mute)}, because {reason}; their pauses, "
            "disks and clients were not checked"
        )
    for episode in evidence.episodes(Kind.RELOAD_FAILED):
        if episode.period.end >= evidence.since:
            yield f"{evidence.name(episode.node)} {episode.detail}"


# -- settings, clocks, quorum and releases ---------------------------------------------------------


def _check_settings(evidence: Evidence, findings: Sequence[Finding]) -> list[Finding]:
    """Report differences in configuration between the current members."""
    status = evidence.status
    if any(item.cause is Cause.CONFIG_MISMATCH and item.end is None for item in findings):
        return []
    remedy = "Copy the newest corosync.conf to all nodes, then run `unisono admin reload`"
    versions = {node: row["config_version"] for node, row in evidence.rows.items()}
    newest = max(versions.values(), default=0)
    if nodes := [node for node, version in versions.items() if 0 < version < newest]:
        text = f"The totem.config_version of {evidence.names(nodes)} is older than {newest}"
    elif nodes := list(status.get("settings_differ", ())):
        text = f"The totem or quorum settings of {evidence.names(nodes)} differ from the others'"
    elif status.get("config_versions_differ"):
        text = "totem.config_version differs between nodes"
    else:
        return []
    return [Finding(text, remedy, Cause.CONFIG_MISMATCH, tuple(nodes))]


def _check_reload(evidence: Evidence) -> Iterator[Finding]:
    """Report a pending reload, with the nodes that it waits for."""
    if not evidence.status.get("reload_pending"):
        return
    awaited = {item["node"]: item["reason"] for item in evidence.status["reload_waits_for"]}
    reasons = [f"It waits for {evidence.name(node)}: {why}" for node, why in awaited.items()]
    text = ". ".join(["A reload is pending", *reasons])
    remedy = "Give all nodes the same valid corosync.conf. The reload then completes by itself"
    yield Finding(text, remedy, Cause.CONFIG_MISMATCH, tuple(awaited))


def _check_clocks(evidence: Evidence) -> Iterator[Finding]:
    """Report wall clock offsets, which do not affect the ring but do affect logs and Pacemaker."""
    ahead = {node: row["clock_ahead_ms"] for node, row in evidence.rows.items()}
    has_majority = len(ahead) > 2
    usual = sorted(ahead.values())[len(ahead) // 2] if has_majority else 0
    offsets = {
        node: ms - usual for node, ms in ahead.items() if abs(ms - usual) >= CLOCK_OFFSET_MS_MIN
    }
    reference = "the other nodes" if has_majority else "this node"
    if offsets:
        clocks = ", ".join(
            f"{evidence.name(node)} is {abs(ms) / 1000:,.0f} s {'ahead' if ms > 0 else 'behind'}"
            for node, ms in offsets.items()
        )
        yield Finding(
            f"The clocks are not synchronised: relative to {reference}, {clocks}",
            "Check each node with `timedatectl`, and enable NTP with `timedatectl set-ntp true`",
            Cause.CLOCK_OFFSET,
            tuple(offsets if has_majority else ahead),
        )


def _check_quorum(status: Status) -> Iterator[Finding]:
    if status.get("quorate", True):
        return
    reason = status.get("quorum_shortage") or "too few votes"
    remedy = "Bring the missing nodes back into the ring"
    if set(status.get("nodes", ())) <= set(status.get("members", ())):
        remedy = (
            "Fix any fault that is listed before this one; `corosync-quorumtool` shows the votes"
        )
    elif status.get("quorum_device_is_decisive"):
        remedy += ", or restore the quorum device's vote"
    if status.get("waits_for_all"):
        remedy += (
            "; if you are sure that they are powered off, run `unisono corosync cmapctl -s "
            "quorum.cancel_wait_for_all u8 1`"
        )
    yield Finding(f"No quorum: {reason}", remedy, Cause.NO_QUORUM)


def check_refused(evidence: Evidence) -> Iterator[Finding]:
    """Report nodes that the transport refuses because they share no ring level with the others."""
    for group in concurrent(evidence.episodes(Kind.VERSION_MISMATCH)):
        nodes = blame(group, evidence)
        claim_rejection(evidence, nodes, span(group))
        episode = max(group, key=lambda item: item.reporter == evidence.me)
        yield evidence.finding(
            Cause.VERSION_MISMATCH,
            nodes,
            span(group),
            f"The release of {evidence.names(nodes)} is incompatible. The daemon of "
            f"{evidence.name(episode.reporter)} reports a {episode.detail.partition('. ')[0]}",
            "Install the release that most nodes run, then upgrade one release at a time",
        )


def check_ring_levels(evidence: Evidence) -> Iterator[Finding]:
    """Report Unisono members that share only Corosync's protocol, and note a pending upgrade."""
    status = evidence.status
    members = [item for item in status.get("releases", ()) if item["software"] == "unisono"]
    text = f"{describe_releases(status, evidence.name)}, at {describe_level(status)}"
    if members and not common(Levels(*item["levels"]) for item in members):
        newest = max(item["levels"][1] for item in members)
        yield Finding(
            f"The members' releases have no ring level in common: {text}",
            "Upgrade the older nodes. Until then the ring is slower, and a reload is not atomic",
            Cause.VERSION_MISMATCH,
            tuple(item["node"] for item in members if item["levels"][1] < newest),
        )
    elif len(nodes_by_release({"releases": members})) > 1:
        evidence.notes.append(f"the members run different releases: {text}")


# -- changes of the ring that no finding explains --------------------------------------------------


def check_exclusions(evidence: Evidence, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Report the failure detector's own verdict where the measurements show no cause."""
    for node, group in evidence.by_node(Kind.EXCLUDED):
        local = [episode for episode in group if episode.reporter == evidence.me]
        if (
            not (local and span(local).is_ongoing)
            or node in evidence.out_of_sight
            or any(_is_explained(end, local[-1].last, findings) for end in (node, evidence.me))
        ):
            continue
        verdict = local[-1].detail.rpartition(" ")[2]
        cause, reason = VERDICTS.get(verdict, (Cause.UNKNOWN, f"of the verdict {verdict}"))
        text = f"{evidence.name(node)} was excluded from the ring because {reason}"
        remedy = "Check the load and the network of that node; `unisono view` shows its links"
        yield evidence.finding(cause, [node], span(local), text, remedy)


def check_removals(evidence: Evidence, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Report members that have been lost for no known reason, and are still absent."""
    remedy = f"Check {evidence.commands.log} on the nodes, and `unisono blackbox`"
    for event in evidence.history:
        if not (event.kind == Kind.RING and event.is_ongoing):
            continue
        period = Period(event.time, math.inf)
        own_side = evidence.me in event.nodes
        absent = evidence.nodes - evidence.members if own_side else event.nodes - evidence.members
        if evidence.monitors_links:
            absent &= evidence.nodes
        for node in sorted(absent - evidence.out_of_sight):
            if any(_is_explained(end, event.time, findings) for end in (node, evidence.me)):
                continue
            if evidence.monitors_links:
                text = f"{evidence.name(node)} dropped out of the ring, and the cause is not known"
                yield evidence.finding(Cause.UNKNOWN, [node], period, text, remedy)
                continue
            text = (
                f"{evidence.name(node)} stopped responding. This transport does not monitor links, "
                "so it is not known whether it crashed, was paused or was cut off"
            )
            verdict = _silence(evidence, node, text, remedy)
            evidence.account_for([node], None)
            yield evidence.finding(verdict.cause, verdict.nodes, period, verdict.text, remedy)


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
            yield Finding(f"{name} has not rejoined the ring yet", _TRY_AGAIN, cause, nodes)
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


def _check_joining(evidence: Evidence) -> Iterator[Finding]:
    """Report healthy nodes whose admission is under way."""
    nodes = [p["node"] for p in evidence.transport.get("health", ()) if p["cause"] == "joining"]
    if evidence.transport.get("excluded_because") == "joining":
        nodes = [evidence.me]
    for node in nodes:
        text = f"{evidence.name(node)} is being admitted to the ring"
        yield Finding(text, _TRY_AGAIN, Cause.JOINING, (node,))


def _is_explained(node: int | None, at: float, findings: Sequence[Finding]) -> bool:
    """Return True if a finding covers the time `at`, and can affect `node` if one is given."""
    return any(
        (node is None or node in finding.nodes or finding.cause in _DISRUPTIVE)
        and finding.start is not None
        and finding.start - RECOVERY_SECONDS <= at
        and (finding.end is None or at <= finding.end + RECOVERY_SECONDS)
        for finding in findings
        if finding.cause not in HARMLESS
    )


def _explained_nodes(evidence: Evidence, findings: Sequence[Finding]) -> set[int]:
    current = [item for item in findings if item.end is None and item.cause not in HARMLESS]
    return evidence.out_of_sight.union(*(finding.nodes for finding in current))


def _silence(evidence: Evidence, node: int, text: str, remedy: str) -> Finding:
    """Blame a silent node only if another one shows that this node's own network works."""
    witnesses = {peer for peer, row in evidence.rows.items() if row["age_ms"] < ANSWER_MS_MAX}
    if not (evidence.monitors_links and evidence.status.get("all_unisono")):
        witnesses |= evidence.members
    if witnesses - {evidence.me, node}:
        return Finding(text, remedy, Cause.SILENT, (node,))
    return Finding(f"{text}; it is not known at which end the fault is", remedy, Cause.UNKNOWN)


# -- the order of the rules ------------------------------------------------------------------------

_CAUSE_RULES: Final = (
    check_refused,
    check_ring_levels,
    node_rules.check_configuration,
    node_rules.check_interfaces,
    node_rules.check_disks,
    node_rules.check_clients,
    node_rules.check_pauses,
    node_rules.check_overload,
    node_rules.check_exits,
    check_drops,
    link_rules.check_quality,
    link_rules.check_direction,
    link_rules.check_outages,
)
"""The rules that find causes. Each may explain the symptoms that later ones would report."""
_REMAINDER_RULES: Final = (
    check_exclusions,
    check_removals,
    check_unresponsive,
    check_absent,
)
