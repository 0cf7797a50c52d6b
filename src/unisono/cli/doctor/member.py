"""The condition of a member of the store, which may be on another host."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from unisono.cli.doctor.report import Cause, Commands, Finding, Report, State
from unisono.cli.doctor.ring_rules import examine
from unisono.cli.doctor.store_rules import find_faults, find_risks, list_notes
from unisono.cli.health import Names
from unisono.cli.peers import format_rejection
from unisono.cli.target import Reading

if TYPE_CHECKING:
    from unisono.engine.status import Status

MEMBER: Final = "member"
PEER_REPORT_SECONDS: Final = 0.5
"""The time that the other nodes get for the reports that the first query requests."""
_RING_REMEDIES: Final = {
    **dict.fromkeys(
        (Cause.LATENCY, Cause.LOSS, Cause.MTU, Cause.ONE_WAY, Cause.PARTITION, Cause.CONGESTION),
        "Check the network and the firewalls between these members, which use UDP",
    ),
    Cause.PAUSED: "Check that host's CPU load and limits, and that nothing blocks the event loop",
    Cause.KEY_MISMATCH: "Give that member the same key and cluster name as the others",
    Cause.CONFIG_MISMATCH: "Give all members the same cluster name, peers and timeouts",
    Cause.VERSION_MISMATCH: "Upgrade or roll back that member",
    Cause.CLOCK_OFFSET: "Enable NTP on every host",
}
"""The ring's faults that concern members. Their usual remedies assume a daemon."""


def examine_member(reading: Reading, minutes: float) -> Report:
    """Analyse a member's answer. Faults of its ring that have ended become notes."""
    if (store := reading.store) is None:
        remedy = "Check that the member is running, and its log; then check --url and --credentials"
        if reading.is_denied:
            remedy = "Use valid --credentials, or run this as a user that the member admits"
        return Report(State.UNKNOWN, [Finding(reading.error, remedy, Cause.UNKNOWN)])
    ring = _examine_ring(reading.ring, minutes) if reading.ring else []
    findings = [*find_faults(store), *(x for x in ring if x.end is None), *find_risks(store)]
    notes = [*list_notes(store), *(f"earlier: {x.text}" for x in ring if x.end is not None)]
    if reading.ring and len(store.voters) < store.size:  # the log has never heard of these
        missing = set(reading.ring.get("nodes", ())).difference(reading.ring.get("members", ()))
        names = map(Names(reading.ring).short, sorted(missing))
        remedy = "Start that member, or check its log and its network"
        findings += [Finding(f"{name} is absent", remedy, Cause.VOTER_ABSENT) for name in names]
    serving = State.DEGRADED if findings else State.HEALTHY
    return Report(serving if store.is_ready else State.NOT_SERVING, findings, notes)


def _examine_ring(status: Status, minutes: float) -> list[Finding]:
    report = examine(status, Commands("unisono member", "unisono-member"), minutes)
    relevant = [each for each in report.findings if each.cause in _RING_REMEDIES]
    if not any(each.cause in (Cause.KEY_MISMATCH, Cause.VERSION_MISMATCH) for each in relevant):
        for item in status.get("daemon", {}).get("transport", {}).get("complaints", ()):
            is_version = item["reason"] == "protocol-version"
            cause = Cause.VERSION_MISMATCH if is_version else Cause.KEY_MISMATCH
            relevant.append(Finding(format_rejection(item), "", cause))
    return [each._replace(remedy=_RING_REMEDIES[each.cause]) for each in relevant]
