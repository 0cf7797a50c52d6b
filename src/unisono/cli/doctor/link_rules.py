"""Rules for current network faults, which they locate by what the affected links have in common."""

import math
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from unisono.cli.departures import LAG_SECONDS
from unisono.cli.doctor.evidence import (
    Episode,
    Evidence,
    Period,
    concurrent,
    span,
    times,
    worst,
)
from unisono.cli.doctor.report import Cause, Finding
from unisono.engine.incidents import Kind

CHECK_NETWORK: Final = "Check the cables, network cards and switches on that path"


class _Quality(NamedTuple):
    """How to report one kind of degraded link."""

    kind: Kind
    cause: Cause
    problem: str
    remedy: str
    unmeasured: str
    """The problem if it is too severe to be measured."""
    lead_seconds: float
    """How long detection may take, so that symptoms seem to come first."""


_QUALITIES: Final = (
    _Quality(
        Kind.LATENCY,
        Cause.LATENCY,
        "has a round-trip time of up to {} ms",
        "Look for congestion, traffic shaping or a long route on that path: `ping`, `tc -s qdisc`",
        "is too slow to complete a handshake",
        10,
    ),
    _Quality(
        Kind.LOSS,
        Cause.LOSS,
        "loses up to {}% of the pings",
        f"{CHECK_NETWORK} for errors and drops: `ip -s link`, `ethtool -S`",
        "loses packets",
        20,
    ),
    _Quality(
        Kind.MTU,
        Cause.MTU,
        "drops packets that exceed a path MTU of {} bytes",
        "Set the same MTU on all interfaces, switches and tunnels of that network: `ip link`",
        "drops all but small packets",
        5,
    ),
)
QUALITY_REMEDIES: Final = {each.cause: each.remedy for each in _QUALITIES}


def blame(episodes: Sequence[Episode], evidence: Evidence) -> set[int]:
    """Return the few nodes that the affected pairs have in common (a greedy vertex cover).

    A pair that shares no node with another one implicates both of its ends.
    """
    pairs = {episode.pair for episode in episodes}
    if len(evidence.nodes) == 2:
        return set(evidence.nodes)
    blamed: set[int] = set()
    while pairs:
        degrees = Counter(node for pair in pairs for node in pair)
        node = max(sorted(degrees), key=degrees.__getitem__)
        if degrees[node] == 1:
            blamed.update(node for pair in pairs for node in _suspects(pair, evidence))
            break
        blamed.add(node)
        pairs = {pair for pair in pairs if node not in pair}
    return set(evidence.nodes) if 2 * len(blamed) > len(evidence.nodes) > 3 else blamed


def _suspects(pair: frozenset[int], evidence: Evidence) -> frozenset[int]:
    """Return the end of a pair that does not report, or else both."""
    return pair - evidence.rows.keys() or pair


def _by_link(episodes: Sequence[Episode]) -> Iterator[tuple[int | None, list[Episode]]]:
    for link in sorted({episode.link or 0 for episode in episodes}):
        for group in concurrent(episode for episode in episodes if episode.link == link):
            yield link, group


def _where(
    link: int | None, nodes: Collection[int], group: list[Episode], evidence: Evidence
) -> str:
    """Return a phrase such as `Link 0 of host3 (node 3)`."""
    if len(nodes) == 2 and {episode.pair for episode in group} == {frozenset(nodes)}:
        return f"Link {link} between {evidence.names(nodes)}"
    if len(nodes) == len(evidence.nodes):
        return f"Link {link}, across the whole cluster,"
    return f"Link {link} of {evidence.names(nodes)}"


def check_quality(evidence: Evidence) -> Iterator[Finding]:
    """Report latency, loss and narrow paths. Each can cause the later ones to be measured."""
    for quality in _QUALITIES:
        for link, group in _by_link(evidence.unexplained(quality.kind)):
            nodes, period = blame(group, evidence), span(group)
            evidence.claim(nodes, Period(period.start - quality.lead_seconds, period.end), link)
            if not period.is_ongoing:
                continue
            values = [episode.value for episode in group]
            value = min(values) if quality.kind is Kind.MTU else max(values)
            problem = quality.problem.format(value) if value else quality.unmeasured
            text = f"{_where(link, nodes, group, evidence)} {problem}"
            yield evidence.finding(quality.cause, nodes, period, text, quality.remedy)


def check_direction(evidence: Evidence) -> Iterator[Finding]:
    """Report links that work in one direction only."""
    for link, group in _by_link(evidence.unexplained(Kind.ONE_WAY)):
        nodes, period = blame(group, evidence), span(group)
        outages = [
            outage.period
            for outage in evidence.unexplained(Kind.LINK_DOWN, Kind.NO_CONTACT)
            if outage.link == link and outage.pair & nodes and outage.period.overlaps(period)
        ]
        start = min([period.start, *(outage.start for outage in outages)])
        evidence.claim(nodes, Period(start, period.end), link)
        if not period.is_ongoing:
            continue
        deaf, heard = {item.node for item in group}, {item.reporter for item in group}
        is_new = any(
            item.period.is_ongoing and item.node in deaf
            for item in evidence.episodes(Kind.NO_CONTACT)
        )
        other = ", or are ignored there because the nodelists or node IDs differ" if is_new else ""
        yield evidence.finding(
            Cause.ONE_WAY,
            nodes,
            Period(start, period.end),
            f"{_where(link, nodes, group, evidence)} works in one direction only: packets from "
            f"{evidence.names(heard)} do not reach {evidence.names(deaf)}{other}",
            f"Allow UDP (port {evidence.ports}) in that direction in all firewalls (`nft list "
            "ruleset`), and check the routes",
        )


def check_outages(evidence: Evidence) -> Iterator[Finding]:
    """Report flapping links, unreachable nodes, partitions and failed redundant links."""
    for link, group in _by_link(evidence.unexplained(Kind.LINK_DOWN)):
        if repeated := [episode for episode in group if episode.occurrences > 1]:
            nodes, period = blame(repeated, evidence), span(repeated)
            evidence.claim(nodes, period, link)
            if not period.is_ongoing:
                continue
            count = max(episode.occurrences for episode in repeated)
            text = (
                f"{_where(link, nodes, repeated, evidence)} is flapping: it failed {times(count)}"
            )
            remedy = f"{CHECK_NETWORK}: `dmesg` shows each loss of carrier"
            yield evidence.finding(Cause.LINK_FLAPPING, nodes, period, text, remedy)
    outages = evidence.unexplained(Kind.LINK_DOWN) + list(_failed_first_contacts(evidence))
    outages = [outage for outage in outages if outage.period.is_ongoing]
    complete = [outage for outage in outages if _is_complete(outage, evidence)]
    for group in concurrent(complete):
        yield from _unreachable(group, evidence)
    for link, group in _by_link([outage for outage in outages if outage not in complete]):
        nodes = blame(group, evidence)
        evidence.claim(nodes, span(group), link)
        text = f"{_where(link, nodes, group, evidence)} is down; the other links carry all traffic"
        remedy = f"{CHECK_NETWORK}, and that firewalls allow UDP (port {evidence.ports})"
        yield evidence.finding(Cause.LINK_DOWN, nodes, span(group), text, remedy)


def _failed_first_contacts(evidence: Evidence) -> Iterator[Episode]:
    """Yield the links that have not come up although the nodes at both ends are running."""
    for episode in evidence.unexplained(Kind.NO_CONTACT):
        starts = [item.last for item in evidence.episodes(Kind.STARTED, node=episode.node)]
        disks = evidence.episodes(Kind.SLOW_DISK, node=episode.node)  # they delay the start
        delays = [min(disk.period.end, evidence.now) for disk in disks]
        start = max([episode.period.start, *starts, *delays])
        if starts:
            has_failed = evidence.now - start > LAG_SECONDS
        else:  # the episode of a link that has just come up lasts until the next reading
            is_own = episode.reporter == evidence.me
            has_failed = not (is_own and evidence.is_up(episode.node, episode.link or 0))
        if has_failed and episode.period.is_ongoing:
            yield episode._replace(period=Period(start, math.inf))


def _is_complete(outage: Episode, evidence: Evidence) -> bool:
    """Return True if all links between the two nodes are down."""
    row = evidence.rows.get(outage.reporter) or evidence.rows[evidence.me]
    peer = outage.node if row["node"] != outage.node else outage.reporter
    middle = (outage.period.start + evidence.now) / 2
    down = {
        other.link
        for other in evidence.episodes(Kind.LINK_DOWN, Kind.NO_CONTACT, node=outage.node)
        if other.reporter == outage.reporter and other.period.start <= middle <= other.period.end
    }
    cells = [cell for cell in row["links"] if cell["node"] == peer]
    # A node keeps and shares few incidents, but its row is complete.
    down.update(cell["link"] for cell in cells if cell["state"] == "down")
    return down >= {cell["link"] for cell in cells}


def _unreachable(group: list[Episode], evidence: Evidence) -> Iterator[Finding]:
    """Tell nodes that no other node could reach from a network in which some pairs are broken."""
    pairs = {episode.pair for episode in group}
    if not _reaches_majority(evidence, group):
        yield _isolated(group, evidence)
        return
    silent = {
        node
        for node in evidence.nodes
        if (witnesses := evidence.rows.keys() - {node})
        and all(frozenset((node, witness)) in pairs for witness in witnesses)
    }
    # With many absent nodes, a witness may have had no room for its incidents about one of them.
    silent |= _unreached(evidence) & {item.node for item in group}
    if len(evidence.nodes) == 2:  # a link is up again, and the reports have yet to say so
        return
    if len(evidence.rows) == 2:  # each is the only witness against the other
        silent -= evidence.rows.keys()
    for node in sorted(silent):
        yield _silent(node, [episode for episode in group if node in episode.pair], evidence)
    if rest := [episode for episode in group if not episode.pair & silent]:
        broken = sorted({tuple(sorted(episode.pair)) for episode in rest})
        evidence.claim((), span(rest), pairs={episode.pair for episode in rest})
        listed = "; ".join(map(evidence.names, broken[:6]))
        more = f"; and {len(broken) - 6} more pairs" if len(broken) > 6 else ""
        yield evidence.finding(
            Cause.PARTITION,
            {node for pair in broken for node in pair},
            span(rest),
            f"Some nodes cannot reach each other, although they reach others: {listed}{more}",
            f"Check the routes between them, and that firewalls allow UDP (port {evidence.ports})",
        )


def _unreached(evidence: Evidence) -> set[int]:
    """Return the nodes to which neither this node nor any that it reaches has a working link."""

    def neighbours(node: int) -> set[int]:
        cells = evidence.rows[node]["links"] if node in evidence.rows else []
        return {node, *(cell["node"] for cell in cells if cell["state"] == "up")}

    return set(evidence.nodes).difference(*map(neighbours, neighbours(evidence.me)))


def _reaches_majority(evidence: Evidence, group: list[Episode]) -> bool:
    """Return True if this node's side outnumbers the nodes that it lost in `group`."""
    unreached = _unreached(evidence)
    lost = unreached & {node for episode in group for node in episode.pair}
    return len(evidence.nodes - unreached) > len(lost)


def _isolated(group: list[Episode], evidence: Evidence) -> Finding:
    side = evidence.nodes - _unreached(evidence)
    nodes = {node for episode in group for node in episode.pair} - side
    evidence.claim(nodes, span(group))
    evidence.account_for(nodes, None)
    reach = f"only {evidence.names(side - {evidence.me})}" if len(side) > 1 else "no other"
    doubt = "it is not known whether it is cut off by a network partition or the other side is down"
    if nodes <= evidence.live_hosts:
        doubt = (
            "the other side answers ARP, so UDP is filtered on the way, no daemon is working "
            "there, or its nodelist lacks this node"
        )
    return evidence.finding(
        Cause.UNKNOWN,
        (),
        span(group),
        f"No packets are arriving from {evidence.names(nodes)}. This node reaches {reach}; {doubt}",
        "Run `unisono doctor` on the other side, check this node's switch port, and allow UDP "
        f"(port {evidence.ports}) in both directions",
    )


def check_missed_messages(evidence: Evidence, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Report lost messages, unless a fault of the same time accounts for them."""
    if any(item.cause in (Cause.FIREWALL, Cause.CONGESTION) for item in findings):
        return
    faults = [
        Period(item.start, item.end or math.inf)
        for item in findings
        if item.start is not None and item.cause is not Cause.CLIENT_BACKLOG
    ]
    for group in concurrent(evidence.episodes(Kind.MISSED_MESSAGES)):
        if any(span(group).overlaps(fault) for fault in faults):
            continue
        nodes, episode = {episode.node for episode in group}, worst(group)
        # If every receiver misses messages, the bottleneck may as well be at the sender.
        is_located = len(evidence.rows.keys() - nodes) > 1
        yield evidence.finding(
            Cause.CONGESTION,
            nodes if is_located else (),
            span(group),
            f"Messages are dropped on their way to {evidence.names(nodes)} although pings get "
            f"through, as at a slow or congested port: node {episode.node} {episode.detail}",
            f"Check the speed and the drop counters of {'its' if is_located else 'each'} switch "
            "port and interface (`ethtool`, `tc -s qdisc`), and the socket buffers (`ss -uam`)",
        )


def _silent(node: int, episodes: list[Episode], evidence: Evidence) -> Finding:
    period, name = span(episodes), evidence.name(node)
    evidence.claim([node], period)
    if node in evidence.live_hosts:
        text = (
            f"No packets are arriving from {name}, although its host answers ARP: its daemon is "
            "frozen or not running, or its packets are filtered or misrouted"
        )
    elif all(episode.kind == Kind.NO_CONTACT for episode in episodes):
        text = f"No packets have arrived from {name}: its daemon is not running, or is cut off"
    else:
        text = (
            f"No packets are arriving from {name}, which has not announced a shutdown. From "
            "outside, a host that is down, frozen or cut off looks the same"
        )
    exits = evidence.episodes(Kind.EXITED, node=node)
    if any(abs(item.last - period.start) < LAG_SECONDS for item in exits):
        text += ". Its port was found closed at the time, so its process may have ended"
    remedy = (
        "Run `unisono doctor` on that node. If its daemon is running, check its network, and "
        f"allow UDP (port {evidence.ports}) in both directions"
    )
    return evidence.finding(Cause.SILENT, [node], period, text, remedy)
