"""The CMAP statistics map (stats.* in cmap_keys(7); Corosync: exec/stats.c).

Values are computed on demand, and polled for changes only while a client tracks them. The
underlying counters are never reset: clearing records a baseline that later reads subtract.
"""

from collections.abc import Callable, Mapping
from typing import Final, Protocol

from unisono._base.config.directive import U8, U32, U64
from unisono._base.errors import CsError
from unisono._base.ids import MS, Nanos
from unisono.engine.services.cmap.computed import Keys
from unisono.engine.services.cmap.trackers import Tracker, Trackers
from unisono.engine.services.cmap.written import Value
from unisono.engine.services.service import ServiceContext
from unisono.engine.wire.ipc.cmap import Track

INTERVAL_NS: Final = 1_500 * MS
"""The interval at which tracked statistics are polled, as in Corosync."""
CLEAR_PREFIX: Final = "stats.clear."
_PARTS: Final = ("totem", "ipc", "knet", "schedmiss")
_CONSENSUS_TIMEOUTS_MAX: Final = 3
"""More consecutive timeouts than this indicate a firewall or NIC failure (MAX_NO_CONT_GATHER)."""


class Source(Protocol):
    """A provider of one part of the statistics map."""

    def keys(self, prefix: str) -> Keys:
        """Return the current entries that start with `prefix`, and possibly others."""

    def clear(self) -> None:
        """Reset the reported counters to zero."""


class Statistics:
    """The statistics map. `sources` is indexed by the names used in `stats.clear.*` keys."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._next_poll = Nanos(0)
        self.sources: dict[str, Source] = {}
        self.trackers = Trackers(lambda: self.read("stats."))

    def read(self, prefix: str) -> dict[str, Value]:
        """Return the statistics whose keys start with `prefix`."""
        return {
            name: (kind, value)
            for source in self.sources.values()
            for name, kind, value in source.keys(prefix)
            if name.startswith(prefix)
        }

    def write(self, name: str) -> CsError:
        """Clear the counters named by a `stats.clear.*` key. All other keys are read-only."""
        if not name.startswith(CLEAR_PREFIX):
            return CsError.ACCESS
        part = name.removeprefix(CLEAR_PREFIX)
        if part not in (*_PARTS, "all"):
            return CsError.NOT_SUPPORTED
        for source_name, source in self.sources.items():
            if part in (source_name, "all"):
                source.clear()
        return CsError.OK

    # -- tracking ----------------------------------------------------------------------------------

    def track(self, tracker: Tracker) -> int | None:
        """Add a tracker and start polling. Return its handle, or None if it is a duplicate.

        Prefix trackers are notified of added and deleted keys, but not of changed values.
        """
        if tracker.flags & Track.PREFIX:
            tracker = tracker._replace(flags=tracker.flags & ~Track.MODIFY)
        handle = self.trackers.add(tracker)
        if handle is not None and self not in self._context.timed:
            self._context.timed.append(self)
            self._next_poll = Nanos(self._context.now + INTERVAL_NS)
        return handle

    def deadline(self) -> Nanos | None:
        """Return the time of the next poll."""
        return self._next_poll

    def expire(self, now: Nanos) -> None:
        """Notify trackers of changes, or stop polling if there are no trackers left."""
        if self.trackers:
            self.trackers.notify_changes()
            self._next_poll = Nanos(now + INTERVAL_NS)
        else:
            self._context.timed.remove(self)


# -- ring statistics -------------------------------------------------------------------------------

_COUNTER_NAMES: Final = {
    "commit_entered": "commit_entered",
    "commit_token_lost": "commit_token_lost",
    "consensus_timeouts": "consensus_timeouts",
    "gather_entered": "gather_entered",
    "gather_token_lost": "gather_token_lost",
    "mcast_retx": "retransmitted",
    "mcast_rx": "messages_received",
    "mcast_tx": "messages_sent",
    "memb_commit_token_rx": "commit_tokens_received",
    "memb_commit_token_tx": "commit_tokens_sent",
    "memb_join_rx": "joins_received",
    "memb_join_tx": "joins_sent",
    "memb_merge_detect_rx": "merge_detects_received",
    "memb_merge_detect_tx": "merge_detects_sent",
    "operational_entered": "operational_entered",
    "operational_token_lost": "operational_token_lost",
    "orf_token_rx": "token_visits",
    "orf_token_tx": "tokens_originated",
    "recovery_entered": "recovery_entered",
    "recovery_token_lost": "recovery_token_lost",
    "rx_msg_dropped": "messages_unexpected",
    "token_hold_cancel_rx": "hold_cancels_received",
    "token_hold_cancel_tx": "hold_cancels_sent",
}
"""The ring's counter for each of Corosync's stats.srp keys."""


class RingStatistics:
    """The source of the stats.srp keys, backed by `Totem.statistics`."""

    def __init__(self, read_counters: Callable[[], Mapping[str, int]]) -> None:
        self._read_counters = read_counters
        self._baseline: Mapping[str, int] = dict.fromkeys(_COUNTER_NAMES.values(), 0)

    def keys(self, prefix: str) -> Keys:
        """Yield all stats.srp entries if any of them can match `prefix`."""
        start = "stats.srp."
        if not (prefix.startswith(start) or start.startswith(prefix)):
            return
        counters, baseline = self._read_counters(), self._baseline
        for name, counter in _COUNTER_NAMES.items():
            yield start + name, U64, counters[counter] - baseline[counter]
        timeouts = counters["consensus_timeouts_in_a_row"]
        yield start + "continuous_gather", U32, timeouts
        is_isolated = timeouts > _CONSENSUS_TIMEOUTS_MAX
        yield start + "firewall_enabled_or_nic_failure", U8, int(is_isolated)
        yield start + "mtt_rx_token", U32, counters["token_interval_ns"] // MS
        yield start + "time_since_token_last_received", U64, counters["token_silence_ns"] // MS

    def clear(self) -> None:
        """Reset the reported counters to zero. Gauges are not affected."""
        self._baseline = self._read_counters()
