"""Findings about the ring's past, which are the incidents of the history with a remedy added.

The other rules judge the present, and report what a node has measured on itself.
"""

import math
from collections.abc import Iterator, Sequence
from typing import Final

from unisono.cli.departures import LAG_SECONDS
from unisono.cli.doctor.evidence import Evidence, Period, times
from unisono.cli.doctor.link_rules import CHECK_NETWORK, QUALITY_REMEDIES
from unisono.cli.doctor.node_rules import INTERFACE_REMEDY, PAUSE_REMEDY
from unisono.cli.doctor.report import Cause, Finding, capitalize
from unisono.cli.events import LINK_KINDS, Event
from unisono.engine.incidents import Kind

VERDICTS: Final = {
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
_CAUSES: Final[dict[str, Cause]] = {
    Kind.STOPPED: Cause.STOPPED,
    Kind.EXITED: Cause.CRASHED,
    Kind.STARTED: Cause.CRASHED,
    Kind.PAUSED: Cause.PAUSED,
    Kind.INTERFACE_MISSING: Cause.INTERFACE_MISSING,
    Kind.LATENCY: Cause.LATENCY,
    Kind.LOSS: Cause.LOSS,
    Kind.MTU: Cause.MTU,
    Kind.ONE_WAY: Cause.ONE_WAY,
}
_REMEDIES: Final = {
    **QUALITY_REMEDIES,
    Cause.STOPPED: "If that was not intended, check {log} on that node",
    Cause.CRASHED: "On that node, check `last reboot`, {log} and `unisono blackbox`",
    Cause.PAUSED: PAUSE_REMEDY,
    Cause.INTERFACE_MISSING: INTERFACE_REMEDY,
    Cause.ONE_WAY: "Check the routes, and that firewalls allow UDP (port {ports}) both ways",
    Cause.SILENT: f"{CHECK_NETWORK}: `dmesg`",
    Cause.PARTITION: "Check the routes between them, and that firewalls allow UDP (port {ports})",
    Cause.LINK_DOWN: f"{CHECK_NETWORK}, and that firewalls allow UDP (port {{ports}})",
    Cause.LINK_FLAPPING: f"{CHECK_NETWORK}: `dmesg` shows each loss of carrier",
    Cause.UNKNOWN: "Check {log} on the nodes, and `unisono blackbox`",
}
_UNSURE_REMEDY: Final = (
    "Check `last reboot` and {log} on that node, and its network: from outside, a host that is "
    "down, frozen or cut off looks the same"
)
HARMLESS: Final = (Cause.CLIENT_BACKLOG, Cause.DISK_ERROR)
"""The causes that never remove a node from the ring."""


def check_past(evidence: Evidence, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Report the incidents that have ended, unless one of the other `findings` has their cause."""
    for event in reversed(evidence.history):
        cause = _find_cause(evidence, event)
        is_removed = evidence.monitors_links and not event.nodes <= evidence.nodes
        if event.is_ongoing or cause is None or is_removed:
            continue
        period = Period(event.start, event.end or event.time)
        if any(_accounts_for(each, event, cause, period) for each in findings):
            continue
        text = event.text if event.nodes else capitalize(event.text)
        if event.count > 1:
            text += f", {times(event.count)}"
        if cause is Cause.UNKNOWN:
            text += ", and the cause is not known"
        remedy = _REMEDIES[cause]
        if cause is Cause.SILENT and event.subjects and not event.has_survived:
            remedy = _UNSURE_REMEDY
        remedy = remedy.format(log=evidence.commands.log, ports=evidence.ports)
        is_mutual = cause is Cause.PARTITION and event.subjects and len(evidence.nodes) == 2
        nodes = evidence.nodes if is_mutual else event.nodes
        describe = evidence.dated_finding if event.subjects else evidence.finding
        yield describe(cause, nodes, period, text, remedy)


def _find_cause(evidence: Evidence, event: Event) -> Cause | None:
    """Return the cause of an incident, or None if it is routine or another rule's subject."""
    if event.kind == Kind.LINK_DOWN:
        return _classify_outage(evidence, event)
    if event.kind == Kind.TOKEN_LOST:
        return Cause.UNKNOWN
    if event.kind == Kind.RING and event.subjects:
        return _classify_departure(evidence, event)
    if event.kind in (Kind.STARTED, Kind.PAUSED, Kind.STOPPED) and not event.subjects:
        return None
    return _CAUSES.get(event.kind)


def _classify_outage(evidence: Evidence, event: Event) -> Cause:
    if event.count > 1:
        return Cause.LINK_FLAPPING
    down = {x.link for x in (event, *event.consequences) if x.kind == Kind.LINK_DOWN}
    cells = evidence.rows[evidence.me]["links"]
    if not down >= {cell["link"] for cell in cells}:
        return Cause.LINK_DOWN
    return Cause.SILENT if len(event.nodes) == 1 else Cause.PARTITION


def _classify_departure(evidence: Evidence, event: Event) -> Cause:
    if event in evidence.recurring:
        return Cause.LINK_FLAPPING
    if not evidence.monitors_links:
        return Cause.SILENT
    cause, _ = VERDICTS.get(event.verdict, (Cause.UNKNOWN, ""))
    is_mutual = cause is Cause.SILENT and len(evidence.nodes) == 2 and event.has_survived
    return Cause.PARTITION if is_mutual else cause


def _accounts_for(finding: Finding, event: Event, cause: Cause, period: Period) -> bool:
    """Return True if a fault that lasts, or that only doctor can find, includes an incident."""
    if finding.start is None or finding.cause in HARMLESS:
        return False
    end = math.inf if finding.end is None else finding.end
    is_involved = not (finding.nodes and event.nodes) or not event.nodes.isdisjoint(finding.nodes)
    if not (is_involved and Period(finding.start, end).overlaps(period, LAG_SECONDS / 2)):
        return False
    if finding.cause is cause:
        return cause not in (Cause.STOPPED, Cause.CRASHED)
    if event.kind not in (*LINK_KINDS, Kind.RING, Kind.TOKEN_LOST):
        return False
    lead_seconds = period.start - finding.start
    lasts_as_long = end >= period.end - LAG_SECONDS
    return lead_seconds >= -LAG_SECONDS and (lead_seconds <= LAG_SECONDS or lasts_as_long)
