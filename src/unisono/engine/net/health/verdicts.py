"""Turning this node's observations into the report that it sends to the others."""

from collections.abc import Collection, Mapping
from typing import Final

from unisono._base.ids import Nanos, NodeId
from unisono.engine.net.health.peer import PeerHealth
from unisono.engine.net.health.reports import (
    BROKEN,
    ENTRIES_MAX,
    UNRESPONSIVE,
    Entry,
    Report,
    Verdict,
)

OUTLIER_FACTOR: Final = 3
"""How much worse than the median peer a degraded peer must be.

If all peers look bad, the cause is this node or the whole network, and no exclusion would help.
"""


def find_culprits(peers: Collection[PeerHealth]) -> list[PeerHealth]:
    """Return those of the ring's `peers` that explain why it has just missed a deadline.

    A peer that is not answering explains it alone, or a crash would cost a lossy node its place.
    """
    suspects = [peer for peer in peers if peer.state is not Verdict.HEALTHY] or peers
    reachable = [peer for peer in peers if peer.state not in BROKEN]
    return [peer for peer in suspects if _is_outlier(peer, reachable)]


def find_verdicts(
    peers: Mapping[NodeId, PeerHealth], reports: Mapping[NodeId, Report], now: Nanos
) -> dict[NodeId, Verdict]:
    """Return our complaints, and our own view of the peers that others cannot reach."""
    reachable = [peer for peer in peers.values() if peer.state not in BROKEN]
    accused: set[NodeId] = set()
    for peer in reachable:
        if peer.node in reports:
            accused |= reports[peer.node].nodes(UNRESPONSIVE)
    verdicts: dict[NodeId, Verdict] = {}
    for node, peer in peers.items():
        if peer.is_unseen:
            continue
        kind = peer.blame(now)
        if peer.state not in BROKEN and kind and _is_outlier(peer, reachable):
            verdicts[node] = kind
        elif peer.state is not Verdict.HEALTHY or (node in accused and peer.is_checked):
            verdicts[node] = peer.state
    return verdicts


def _is_outlier(peer: PeerHealth, reachable: Collection[PeerHealth]) -> bool:
    """Return True if `peer` is degraded, and much more so than the others."""
    if (kind := peer.quality.degradation) is None:
        return False
    others = sorted(other.quality.severity[kind] for other in reachable if other is not peer)
    if not others:
        return False
    # A bad line affects all nodes behind it, so removing a member cures nothing unless this node
    # and the better peers are a majority. The high median ensures that.
    is_strict = peer.is_member and kind is not Verdict.STUTTERING
    median = others[len(others) // 2 if is_strict else (len(others) - 1) // 2]
    return peer.quality.severity[kind] >= OUTLIER_FACTOR * median


def make_entries(
    peers: Collection[NodeId], verdicts: Mapping[NodeId, Verdict], excluded: Collection[NodeId]
) -> dict[NodeId, Entry]:
    """Return an entry for each peer that is worth mentioning, as far as they fit in a report."""
    entries = {
        node: Entry(verdicts.get(node, Verdict.UNCHECKED), node in excluded)
        for node in peers
        if node in verdicts or node in excluded
    }
    if len(entries) <= ENTRIES_MAX:
        return entries
    absent_last = sorted(entries.items(), key=lambda item: item[1].verdict is Verdict.ABSENT)
    return dict(absent_last[:ENTRIES_MAX])
