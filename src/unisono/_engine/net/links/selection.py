"""The choice of the links that carry the traffic to one peer.

The modes are knet's passive, active and rr; see knet_link_priority in corosync.conf(5). Unlike in
libknet, they apply only to the links that are not degraded, as long as there are any.
"""

from collections.abc import Sequence

from unisono._base.ids import Nanos
from unisono._engine.net.links.link import Link


def update_quality(links: Sequence[Link], now: Nanos) -> list[Link]:
    """Compare the links that are up, and return those that became degraded or recovered."""
    up = [link for link in links if link.is_up]
    latencies = [
        link.heartbeats.median_ns
        for link in up
        if link.heartbeats.median_ns and not (link.quality.is_unresponsive or link.quality.is_lossy)
    ]
    best_ns = min(latencies, default=None)
    changed = []
    for link in up:
        was_degraded = bool(link.quality.problem)
        link.quality.update(best_ns, now)
        if bool(link.quality.problem) != was_degraded:
            changed.append(link)
    return changed


def select(links: Sequence[Link], mode: str, current: Sequence[int]) -> tuple[int, ...]:
    """Return the numbers of the links to use, given `links` in order of priority."""
    up = [link for link in links if link.is_up]
    if good := [link for link in up if not link.quality.problem]:
        chosen = good[:1] if mode == "passive" else good
    elif up and mode == "active":
        chosen = up  # duplicates make up for loss
    elif up:
        # Halving the cost of the link in use keeps similar links from taking turns.
        chosen = [min(up, key=lambda link: link.quality.cost >> (link.config.number in current))]
    else:
        # A link that answers too late is better than one that does not answer.
        chosen = [link for link in links if link.is_late][:1] or list(links[:1])
    return tuple(link.config.number for link in chosen)
