"""The `stats.knet.` CMAP keys, from which corosync-notifyd and other monitors learn about links.

ust publishes them too, under the same names. See cs_knet_stats in Corosync's exec/stats.c.
"""

from collections.abc import Callable, Iterator
from typing import Final

from unisono._base.config.directive import U8, U32, U64, ValueType
from unisono._base.ids import NodeId
from unisono.engine.link_state import LinkState, LinkStates
from unisono.engine.services.cmap.computed import Keys

LINKS_PREFIX: Final = "stats.knet."
_U32_MAX: Final = 0xFFFF_FFFF


class LinkStatistics:
    """The source of the keys of each link, and of those of the whole transport."""

    def __init__(
        self,
        states: Callable[[], LinkStates],
        link_counters: Callable[[NodeId, int], dict[str, int]] = lambda _node, _link: {},
        handle_counters: Callable[[], dict[str, int]] = dict,
    ) -> None:
        """Create the source. A transport that does not count its traffic has no keys for it."""
        self._states = states
        self._link_counters = link_counters
        self._handle_counters = handle_counters
        self._baseline: dict[str, int] = {}

    def keys(self, prefix: str) -> Keys:
        """Yield the keys of the links that `prefix` can match."""
        for start, gauges, counters in self._groups(prefix):
            for name, kind, value in gauges:
                yield start + name, kind, value
            for name, count in counters.items():
                key = start + name
                yield key, _type_of(name), max(0, count - self._baseline.get(key, 0))

    def clear(self) -> None:
        """Reset the reported counters to zero."""
        self._baseline = {
            start + name: count
            for start, _, counters in self._groups("")
            for name, count in counters.items()
        }

    def _groups(self, prefix: str) -> Iterator[tuple[str, Keys, dict[str, int]]]:
        """Yield the key prefix, gauges and counters of the handle and of each link."""
        if not _overlaps(LINKS_PREFIX, prefix):
            return
        if _overlaps(start := f"{LINKS_PREFIX}handle.", prefix):
            yield start, (), self._handle_counters()
        for node, links in self._states().items():
            for number, state in links.items():
                if _overlaps(start := f"{LINKS_PREFIX}node{node}.link{number}.", prefix):
                    downs = state.changes // 2
                    changes = {"up_count": state.changes - downs, "down_count": downs}
                    yield start, _gauges(state), changes | self._link_counters(node, number)


def _overlaps(first: str, second: str) -> bool:
    return first.startswith(second) or second.startswith(first)


def _gauges(state: LinkState) -> Keys:
    yield "enabled", U8, 1
    yield "connected", U8, int(state.is_up)
    yield "mtu", U32, state.mtu_bytes
    if (latency := state.latency) is not None:
        yield "latency_samples", U32, latency.samples
        times = {"min": latency.shortest_ns, "ave": latency.mean_ns, "max": latency.longest_ns}
        for name, time_ns in times.items():
            yield f"latency_{name}", U32, min(time_ns // 1_000, _U32_MAX)


def _type_of(counter: str) -> ValueType:
    is_short = counter.endswith(("_count", "_errors", "_retries")) and "_total_" not in counter
    return U32 if is_short else U64
