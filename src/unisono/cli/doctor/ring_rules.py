"""The analysis of unisonod's status: which rules apply, and in which order findings are listed.

Current faults come before those that have ended, and causes before their consequences. This host
is examined first, because its own faults make healthy peers look faulty.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from unisono.cli.doctor import (
    link_rules,
    membership_rules,
    node_rules,
    process_rules,
    setup_rules,
    version_rules,
)
from unisono.cli.doctor.evidence import LEAD_SECONDS, RECOVERY_SECONDS, Evidence, Period
from unisono.cli.doctor.host_network import HostNetwork
from unisono.cli.doctor.network_rules import check_network
from unisono.cli.doctor.report import Cause, Commands, Finding, Report, State
from unisono.engine.config.load import DEFAULT_CLUSTER_NAMES
from unisono.engine.status import Kind

if TYPE_CHECKING:
    from unisono.engine.status import Status

RECENT_MINUTES: Final = 15
"""How long a fault that has ended is reported by default."""
CLOCK_OFFSET_MS_MIN: Final = 1_000
"""Clock offset worth reporting, because it reorders merged log lines."""
_WAIT_FOR_ALL: Final = "wait_for_all"
_CAUSE_RULES: Final = (
    version_rules.check_refused,
    version_rules.check_members,
    node_rules.check_configuration,
    node_rules.check_interfaces,
    node_rules.check_disks,
    node_rules.check_clients,
    node_rules.check_pauses,
    node_rules.check_exits,
    link_rules.check_quality,
    link_rules.check_direction,
    link_rules.check_outages,
)
"""The rules that find causes. Each may explain the symptoms that later ones would report."""
_REMAINDER_RULES: Final = (
    membership_rules.check_exclusions,
    membership_rules.check_removals,
    membership_rules.check_unresponsive,
    membership_rules.check_absent,
)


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
    findings = [item for item in findings if not _is_exit_after_rejection(item, findings)]
    for current in _check_settings(evidence, findings):  # it replaces the record of its onset
        findings = [current, *(item for item in findings if not _is_same_fault(item, current))]
    findings[:0] = list(link_rules.check_missed_messages(evidence, findings))
    for rule in _REMAINDER_RULES:
        findings += list(rule(evidence, findings))
    findings = _with_setup(evidence, findings, pid)
    older = [item for item in findings if item.end is not None and item.end < evidence.since]
    findings = [finding for finding in findings if finding not in older]
    findings.sort(key=lambda finding: _rank(finding, evidence.now))
    if is_reforming(status) and not evidence.out_of_sight:
        findings.append(_reforming(evidence))
    findings += [*_check_quorum(status), *_check_quorum_device(evidence), *_check_clocks(evidence)]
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
    if cause.nodes != symptom.nodes:
        return False
    if cause.cause is Cause.STORAGE:
        return symptom.cause is Cause.DISK_ERROR and "No space left" in symptom.text
    return cause.cause is Cause.PAUSED and symptom.cause in (Cause.PAUSED, Cause.LATENCY)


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
    if _WAIT_FOR_ALL in reason:
        remedy += (
            "; if you are sure that they are powered off, run `unisono corosync cmapctl -s "
            "quorum.cancel_wait_for_all u8 1`"
        )
    yield Finding(f"No quorum: {reason}", remedy, Cause.NO_QUORUM)


def _check_quorum_device(evidence: Evidence) -> Iterator[Finding]:
    """Report an unresponsive or abstaining quorum device, and an ambiguous cluster name."""
    status = evidence.status
    restart = evidence.commands._replace(name="corosync-qdevice", unit="corosync-qdevice")
    peers = {int(node): state for node, state in status.get("peer_quorum_devices", {}).items()}
    if status.get("quorum_device") in ("absent", "silent"):
        yield Finding(
            "A quorum device is configured, but corosync-qdevice is not communicating with this "
            "daemon",
            f"First {restart.restart}, then check `corosync-qdevice-tool -s`",
            Cause.QUORUM_DEVICE,
        )
    if status.get("quorum_device") == "abstains" and evidence.nodes <= evidence.members:
        yield Finding(
            "The quorum device is not voting although all nodes are present",
            "Check its connection to the arbiter with `corosync-qdevice-tool -s`",
            Cause.QUORUM_DEVICE,
        )
    if nodes := [node for node, state in peers.items() if state in ("absent", "silent")]:
        yield Finding(
            f"corosync-qdevice is not communicating with the daemon on {evidence.names(nodes)}, "
            "where the device's vote would be missing if other nodes failed",
            f"There, first {restart.restart}, then check `corosync-qdevice-tool -s`",
            Cause.QUORUM_DEVICE,
            tuple(nodes),
        )
    nodes = [node for node, state in peers.items() if state == "abstains"]
    if nodes and evidence.nodes <= evidence.members:
        yield Finding(
            f"The quorum device is not voting on {evidence.names(nodes)} although all nodes are "
            "present",
            "There, check its connection to the arbiter with `corosync-qdevice-tool -s`",
            Cause.QUORUM_DEVICE,
            tuple(nodes),
        )
    daemon = status.get("daemon", {})
    name = daemon.get("cluster_name")
    if daemon.get("quorum_device") and name in DEFAULT_CLUSTER_NAMES:
        yield Finding(
            f"The cluster uses a quorum device and still has the default name {name}: if the "
            "arbiter serves another cluster with that name, a node may be denied the device's "
            "vote",
            "Stop all nodes, give each cluster a unique totem.cluster_name, and regenerate the "
            "device's certificates",
            Cause.QUORUM_DEVICE,
        )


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
