"""Rules for faults within one node: its configuration, process, disk, interfaces or clients."""

import math
from collections.abc import Iterator
from typing import Final

from unisono.cli.departures import LAG_SECONDS, LEAD_SECONDS
from unisono.cli.doctor.drop_rules import find_drop
from unisono.cli.doctor.evidence import (
    Episode,
    Evidence,
    Period,
    concurrent,
    span,
    times,
    worst,
)
from unisono.cli.doctor.link_rules import blame
from unisono.cli.doctor.report import Cause, Finding, capitalize
from unisono.engine.incidents import Kind

INTERFACE_POLL_SECONDS: Final = 10.0
"""How long a node may take to notice that an interface is gone."""
KEY_DETECTION_SECONDS: Final = 4.0
BACKLOG_SECONDS_MIN: Final = 5.0
"""How long a client may lag behind a burst of messages, unless it stops reading."""
BRIEF_OUTAGE_SECONDS: Final = 2.0
"""The longest outage of a link that a pause of under a second can explain."""
SIMILAR_PAUSE_RATIO: Final = 0.7
"""Nodes that were paused for this share of the longest total are reported together."""
LATENCY_SPREAD_MAX: Final = 10
"""By what factor the round-trip times of equally overloaded nodes may differ."""
SHUTDOWN_SECONDS: Final = 10.0
"""How long after announcing its shutdown a daemon may exit."""
_SLOW_DISK_REMEDY: Final = "Check the disk and its load on that node: `iostat -x 1`, `dmesg`"
_DISK_ERROR_REMEDY: Final = "Check the free space and the permissions of that directory"
INTERFACE_REMEDY: Final = (
    "Check `ip address` on that node; the link opens by itself once its address is back"
)
PAUSE_REMEDY: Final = (
    "Look for what keeps the process from running on that node: CPU load or a CPU limit, swapping, "
    "or a paused or migrating VM (`vmstat 1`, `/proc/pressure`)"
)


def check_configuration(evidence: Evidence) -> Iterator[Finding]:
    """Report nodes whose key or configuration differs from that of the majority."""
    for group in concurrent(evidence.episodes(Kind.KEY_MISMATCH)):
        start, end = span(group)
        nodes = blame(group, evidence)
        claim_rejection(evidence, nodes, Period(start, end))
        problem, _, remedy = group[0].detail.partition(": ")
        failure = "authenticate each other" if nodes == evidence.nodes else "be authenticated"
        text = f"{evidence.names(nodes)} cannot {failure}: {problem}"
        yield evidence.finding(Cause.KEY_MISMATCH, nodes, span(group), text, capitalize(remedy))
    for group in concurrent(evidence.episodes(Kind.CONFIG_MISMATCH)):
        yield _misconfiguration(evidence, group)


def claim_rejection(evidence: Evidence, nodes: set[int], period: Period) -> None:
    """Explain the links of rejected nodes, including the restart that preceded the rejection."""
    starts = [
        outage.period.start
        for outage in evidence.episodes(Kind.LINK_DOWN)
        if outage.node in nodes and outage.last <= period.start <= outage.period.end
    ]
    evidence.claim(nodes, Period(min([period.start - KEY_DETECTION_SECONDS, *starts]), period.end))


def _misconfiguration(evidence: Evidence, group: list[Episode]) -> Finding:
    # A value marks a verdict of the configuration service. The rest are mutual accusations.
    admitted = [episode for episode in group if episode.value]
    start, end = span(group)
    nodes = {episode.node for episode in admitted}
    if not nodes:
        nodes, period = blame(group, evidence), Period(start, end + SHUTDOWN_SECONDS)
        if len(evidence.nodes) > 2:
            nodes = {node for node in nodes if not evidence.was_member(node, period)} or nodes
    if not math.isinf(end):  # a node that was turned away stays out until it is corrected
        after = Period(end + LAG_SECONDS, end + LAG_SECONDS)
        outside = [node for node in nodes if not evidence.was_member(node, after)]
        absent = [evidence.absence(node, end + 1).end for node in outside]
        end = max(absent, default=end)
    claim_rejection(evidence, nodes, Period(start, end))
    episode = max(group, key=lambda item: (item.value, item.node in nodes))
    detail = episode.detail
    if episode.node not in nodes:
        detail = f"it reports of {evidence.name(episode.node)} that {detail}"
    return evidence.finding(
        Cause.CONFIG_MISMATCH,
        nodes,
        Period(start, end),
        f"The configuration of {evidence.names(nodes)} differs from the others': {detail}",
        "Copy the current corosync.conf to that node, then run `unisono admin reload`, or restart "
        "its daemon if it is outside the ring",
    )


def check_interfaces(evidence: Evidence) -> Iterator[Finding]:
    """Report links that a node cannot open."""
    for episode in evidence.episodes(Kind.INTERFACE_MISSING):
        start, end = episode.period
        evidence.claim([episode.node], Period(start - INTERFACE_POLL_SECONDS, end), episode.link)
        is_reported = episode.node == evidence.me and evidence.is_accounted_for(episode.link)
        if is_reported or not episode.period.is_ongoing:
            continue
        yield evidence.finding(
            Cause.INTERFACE_MISSING,
            [episode.node],
            episode.period,
            f"{evidence.name(episode.node)} lacks a network interface: {episode.detail}",
            INTERFACE_REMEDY,
        )


def check_disks(evidence: Evidence) -> Iterator[Finding]:
    """Report slow and failing writes to a state directory or a log."""
    for kind, cause, problem, remedy in (
        (Kind.SLOW_DISK, Cause.SLOW_DISK, "has a slow disk", _SLOW_DISK_REMEDY),
        (Kind.DISK_ERROR, Cause.DISK_ERROR, "cannot store its state", _DISK_ERROR_REMEDY),
    ):
        for node, group in evidence.by_node(kind):
            text = f"{evidence.name(node)} {problem}: {worst(group).detail}"
            yield evidence.finding(cause, [node], span(group), text, remedy)
    daemon = evidence.status.get("daemon", {})
    for write in daemon.get("disk_writes", ()):
        if write["error"] not in ("", daemon.get("ring_seq_trouble")):  # the latter is an incident
            text = f"{evidence.name(evidence.me)} cannot write {write['path']} ({write['error']})"
            yield Finding(text, _DISK_ERROR_REMEDY, Cause.DISK_ERROR, (evidence.me,))


def check_pauses(evidence: Evidence) -> Iterator[Finding]:
    """Report processes that did not run. Short pauses count only if they broke the ring."""
    pauses = evidence.episodes(Kind.STUTTERING)
    pauses += [item for item in evidence.episodes(Kind.PAUSED) if not _is_past(evidence, item)]
    pauses += [item for item in evidence.episodes(Kind.SHORT_PAUSE) if _was_noticed(evidence, item)]
    for group in concurrent(pauses):
        # A long pause of one node must not implicate others that were briefly busy meanwhile.
        serious = [episode for episode in group if episode.kind != Kind.SHORT_PAUSE] or group
        for episode in group:
            evidence.claim([episode.node], episode.period)
        for alike in _by_severity(serious, evidence.now):
            nodes, period = {episode.node for episode in alike}, span(alike)
            text = _describe_pauses(evidence, alike)
            finding = evidence.finding(Cause.PAUSED, nodes, period, text, PAUSE_REMEDY)
            if alike[0].kind != Kind.SHORT_PAUSE or evidence.removals(nodes, period):
                yield finding
            elif period.end >= evidence.since:
                evidence.notes.append(f"{finding.text}; the ring was not affected")


def _is_past(evidence: Evidence, pause: Episode) -> bool:
    """Return True if a pause is over, and the history lists it as the cause of a departure."""
    freezes = (x for x in evidence.history if x.kind == Kind.PAUSED and x.subjects and x.end)
    return not pause.period.is_ongoing and any(
        pause.node in each.nodes and pause.period.overlaps(Period(each.time, each.latest_end))
        for each in freezes
    )


def _by_severity(pauses: list[Episode], now: float) -> Iterator[list[Episode]]:
    """Yield the pauses of the nodes that were paused longest, and then those of the others."""
    seconds: dict[int, float] = {}
    for pause in pauses:
        total = pause.occurrences * pause.value / 1_000
        if pause.kind == Kind.STUTTERING:
            total = (min(pause.period.end, now) - pause.period.start) * pause.value / 100
        seconds[pause.node] = max(total, seconds.get(pause.node, 0))
    limit = SIMILAR_PAUSE_RATIO * max(seconds.values())
    yield [pause for pause in pauses if seconds[pause.node] >= limit]
    if rest := [pause for pause in pauses if seconds[pause.node] < limit]:
        yield rest


def _describe_pauses(evidence: Evidence, pauses: list[Episode]) -> str:
    nodes = {episode.node for episode in pauses}
    stuttering = [episode for episode in pauses if episode.kind == Kind.STUTTERING]
    detail = worst(stuttering or pauses).detail
    overloads = [item for item in evidence.episodes(Kind.OVERLOADED) if item.node in nodes]
    if overloads := [item for item in overloads if item.period.overlaps(span(pauses), 0)]:
        detail += f", and {worst(overloads).detail}"
    if len(nodes) > 1:
        return (
            f"{evidence.names(nodes)} were paused at the same time, so they may share an "
            f"overloaded host; at worst, {detail}"
        )
    count = sum(episode.occurrences for episode in pauses)
    what = "kept stalling" if stuttering else f"was paused {times(count)}"
    return f"{evidence.names(nodes)} {what}: {detail}"


def _was_noticed(evidence: Evidence, pause: Episode) -> bool:
    """Return True if a node seemed to fail during a short pause, and not for much longer."""
    outages = [
        Period(outage.last, outage.last_end)
        for outage in evidence.episodes(Kind.LINK_DOWN)
        if pause.node in outage.pair and outage.period.overlaps(pause.period, 0.5)
    ]
    if outages:
        return all(
            min(end, evidence.now) - start < BRIEF_OUTAGE_SECONDS and start > pause.period.start - 1
            for start, end in outages
        )
    if evidence.episodes(Kind.LATENCY, Kind.LOSS, node=pause.node):
        return False
    left = [at for at, ring in evidence.rings if pause.node in {*ring["left"]} - {*ring["stopped"]}]
    return any(pause.period.overlaps(Period(at, at), 0.5) for at in left)


def check_overload(evidence: Evidence) -> Iterator[Finding]:
    """Report overloaded processors if they explain what would look like a network fault."""
    for group in concurrent(evidence.episodes(Kind.OVERLOADED)):
        nodes, period = {episode.node for episode in group}, span(group)
        kinds = Kind.LATENCY, Kind.LOSS, Kind.LINK_DOWN, Kind.MISSED_MESSAGES
        during = [item for item in evidence.episodes(*kinds) if _is_during(item, group, evidence)]
        slow = {(item.pair, item.link) for item in during if _is_run_delay(item, group, evidence)}
        # A late ping counts as lost. Loss on a link that is not also slow is the network's.
        symptoms = [
            item
            for item in during
            if item.kind == Kind.MISSED_MESSAGES
            or (item.kind != Kind.LINK_DOWN and (item.pair, item.link) in slow)
            or (item.kind == Kind.LINK_DOWN and item.last_end - item.last < BRIEF_OUTAGE_SECONDS)
        ]
        unexplained = evidence.unexplained(*kinds)
        evidence.dismiss(symptoms)
        if evidence.unexplained(*kinds) != unexplained:
            text = (
                f"The processors of {evidence.names(nodes)} are overloaded, which delays packets: "
                f"at worst, {worst(group).detail}"
            )
            yield evidence.finding(Cause.PAUSED, nodes, period, text, PAUSE_REMEDY)


def _is_during(symptom: Episode, overloads: list[Episode], evidence: Evidence) -> bool:
    """Return True if a symptom neither precedes nor outlasts the overload of its link's ends."""
    ends = [item for item in overloads if item.node in symptom.pair]
    return (
        bool(ends)
        and span(ends).start - LEAD_SECONDS <= symptom.period.start
        and min(symptom.period.end, evidence.now) <= span(ends).end + LAG_SECONDS
    )


def _is_run_delay(symptom: Episode, overloads: list[Episode], evidence: Evidence) -> bool:
    """Return True for latency, unless nodes that are as overloaded have much faster links."""
    percent = max(item.value for item in overloads if item.node in symptom.pair)
    alike = {item.node for item in overloads if item.value >= SIMILAR_PAUSE_RATIO * percent}
    cells = [cell for node in alike & evidence.rows.keys() for cell in evidence.rows[node]["links"]]
    latencies = sorted(cell["latency_us"] / 1_000 for cell in cells if cell["state"] == "up")
    is_outlier = latencies and symptom.value > LATENCY_SPREAD_MAX * latencies[len(latencies) // 4]
    return symptom.kind == Kind.LATENCY and not (is_outlier and symptom.period.is_ongoing)


def check_clients(evidence: Evidence) -> Iterator[Finding]:
    """Report clients that do not keep up with their messages, or that saturate the ring."""
    for node, group in evidence.by_node(Kind.CLIENT_BACKLOG):
        start, end = span(group)
        if not worst(group).value and min(end, evidence.now) - start < BACKLOG_SECONDS_MIN:
            continue
        remedy = "Make that client read its messages, also while it is sending, or restart it"
        yield _client_finding(evidence, node, group, remedy)
    for node, group in evidence.by_node(Kind.CLIENT_FLOOD):
        remedy = "If other clients suffer and no other fault slows the ring, limit its send rate"
        yield _client_finding(evidence, node, group, remedy)


def _client_finding(evidence: Evidence, node: int, group: list[Episode], remedy: str) -> Finding:
    if node != evidence.me:
        remedy = "Run `unisono doctor` on that node to see which client it is"
    text = f"On {evidence.name(node)}, {worst(group).detail}"
    return evidence.finding(Cause.CLIENT_BACKLOG, [node], span(group), text, remedy)


def check_exits(evidence: Evidence) -> Iterator[Finding]:
    """Report daemons that are still down after a stop or a crash."""
    commands = evidence.commands
    for node in sorted(evidence.nodes):
        name = evidence.name(node)
        stops = evidence.episodes(Kind.STOPPED, node=node)
        for at in _instants(stops):
            period = evidence.absence(node, at)
            is_back = evidence.is_back(node, at) or find_drop(evidence, node)
            if period.is_ongoing and is_back:  # something else keeps it out
                pairs = [frozenset((node, other)) for other in evidence.reached_by(node)]
                evidence.claim((), period, pairs=pairs)
                continue
            evidence.claim([node], period)
            if not period.is_ongoing:
                continue
            own = [item for item in stops if item.reporter == node and abs(item.last - at) < 2]
            if own and own[0].value:
                text = f"{name} exited with status {own[0].value}: {own[0].detail}"
                remedy = f"On that node, check {commands.log}"
                yield evidence.finding(Cause.CRASHED, [node], period, text, remedy)
                continue
            remedy = f"If that is not intended, run {commands.start} on that node"
            text = f"{name} was shut down cleanly"
            yield evidence.finding(Cause.STOPPED, [node], period, text, remedy)
        yield from _check_crashes(evidence, node, stops)


def _check_crashes(evidence: Evidence, node: int, stops: list[Episode]) -> Iterator[Finding]:
    """Report exits. A firewall, or another host with the same address, also refuses packets."""
    name, commands = evidence.name(node), evidence.commands
    outages = evidence.episodes(Kind.LINK_DOWN, node=node)
    silences = evidence.episodes(Kind.NO_CONTACT, node=node)
    for at in _instants(evidence.episodes(Kind.EXITED, node=node)):
        # The port of a node that has yet to start is closed too, and its links may fail later.
        unused = {
            (x.reporter, x.link)
            for x in silences
            if x.period.start - LAG_SECONDS <= at <= x.period.end
        }
        used = [outage for outage in outages if (outage.reporter, outage.link) not in unused]
        onsets = [start for outage in used for start in (outage.period.start, outage.last)]
        was_up = any(abs(at - start) < LAG_SECONDS for start in onsets)
        was_stopped = any(stop.period.overlaps(Period(at, at), SHUTDOWN_SECONDS) for stop in stops)
        if not was_up or was_stopped or node in evidence.out_of_sight:
            continue
        if evidence.has_survived(node, at):
            if at >= evidence.since:
                evidence.notes.append(
                    f"packets for {name} were refused although its daemon kept running: a firewall "
                    "rejected them, or another host had its address"
                )
        elif not evidence.absence(node, at).is_ongoing:
            evidence.claim([node], evidence.absence(node, at))
        elif _stays_closed(evidence, node, at):
            period = Period(at, math.inf)
            text = (
                f"{name} crashed or was killed, unless a firewall now rejects its traffic: it fell "
                "silent unannounced, and its port was repeatedly found closed"
            )
            remedy = (
                f"On that node, check {commands.log} and `unisono blackbox`, then run "
                f"{commands.start}"
            )
            evidence.claim([node], period)
            yield evidence.finding(Cause.CRASHED, [node], period, text, remedy)
            return


def _stays_closed(evidence: Evidence, node: int, at: float) -> bool:
    """Return True if no node reaches `node`, and its port has been found closed at least twice."""
    has_rejoined = any(moment > at and node in ring["joined"] for moment, ring in evidence.rings)
    if has_rejoined or evidence.reached_by(node) or evidence.is_back(node, at):
        return False
    reports = [item for item in evidence.episodes(Kind.EXITED, node=node) if item.last >= at]
    return sum(item.occurrences for item in reports) + (node in evidence.closed_ports) > 1


def _instants(episodes: list[Episode]) -> list[float]:
    """Return the distinct moments that several observers report, each at its first report."""
    reports = sorted(at for episode in episodes for at in (episode.period.start, episode.last))
    return [at for index, at in enumerate(reports) if not index or at - reports[index - 1] > 2]
