"""The choice of the links that carry the traffic to one peer.

The modes are knet's passive, active and rr; see knet_link_priority in corosync.conf(5). Unlike in
libknet, they apply only to the links that are not degraded, as long as there are any. If there
are none, frames are duplicated over all links, so that each makes up for the faults of the others.
"""

from collections.abc import Sequence

from unisono._base.ids import Nanos
from unisono.engine.net.links.link import Link


def update_quality(links: Sequence[Link], now: Nanos) -> list[Link]:
    """Compare the links that are up, and return those that became degraded or recovered."""
    up = [link for link in links if link.is_up]
    latencies = [
        link.heartbeats.median_ns
        for link in up
        if link.heartbeats.median_ns and not link.quality.is_unresponsive
    ]
    best_ns = min(latencies, default=None)
    changed = []
    for link in up:
        was_degraded = bool(link.quality.problem)
        # Without another link to move to, a smaller MTU is only something to adapt to.
        link.quality.update(best_ns, now, has_shrunk=link.path.has_shrunk and len(up) > 1)
        if bool(link.quality.problem) != was_degraded:
            changed.append(link)
    return changed


def select(links: Sequence[Link], mode: str) -> tuple[int, ...]:
    """Return the numbers of the links to use, given `links` in order of priority."""
    up = [link for link in links if link.is_up]
    if good := [link for link in up if not link.quality.problem]:
        # A link that has just come up may yet turn out to be too narrow.
        good = [link for link in good if link.path.is_open] or good
        chosen = good[:1] if mode == "passive" else good
    elif up:
        chosen = [link for link in up if not link.quality.is_unresponsive] or up
    else:
        # A link that answers too late is better than one that does not answer.
        late = [link for link in links if link.is_late and not link.is_too_narrow]
        chosen = list(late or links)[:1]
    return tuple(link.config.number for link in chosen)
