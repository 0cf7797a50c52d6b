"""The metrics of a member of the store.

They may be served without authentication. Labels therefore hold only the names of members and
words from the source code, and never the name of an object, a lock or a client.
"""

from collections.abc import Callable, Mapping
from itertools import accumulate
from typing import Final, TypeAlias

from unisono._client.metrics.metrics import SUM, Family, Kind, Measured, Sample, number
from unisono.replicated._log.latency import BUCKET_SECONDS, Latency
from unisono.replicated._server.admin.overview import Overview

_Reader: TypeAlias = Callable[[Overview], float | Mapping[str, float] | None]
"""Returns a metric's value, its values by label, or None if it does not apply."""
WAIT_KINDS: Final = ("majority", "disk", "sync", "lock-delay")
_CLIENT_EVENTS: Final = ("denied_requests", "excess_clients", "rejected_clients")
"""Exported from the start, because `increase` misses the first value of a new series."""


def _family(kind: Kind, name: str, help_text: str, *labels: str) -> Family:
    return Family(f"unisono_store_{name}", kind, help_text, "", labels, number)


def _gauge(name: str, help_text: str, *labels: str) -> Family:
    return _family(Kind.GAUGE, name, help_text, *labels)


def _histogram(latency: Latency) -> dict[str, float]:
    bounds = *map(str, BUCKET_SECONDS), "+Inf"
    counts = dict(zip(bounds, accumulate(latency.buckets), strict=False))
    return {**counts, SUM: latency.total_seconds}


def _voters_present(store: Overview) -> dict[str, float]:
    missing = {each.name for each in store.missing_voters}
    return {name: name not in missing for name in store.voters}


def _client_events(store: Overview) -> dict[str, float]:
    counted = {name: count for name, count in store.clients.items() if name != "connected"}
    return {**dict.fromkeys(_CLIENT_EVENTS, 0), **counted}


def _first_expiry(store: Overview) -> float | None:
    remaining = (each.expires_in_seconds for each in store.connected_clients)
    return min((seconds for seconds in remaining if seconds is not None), default=None)


STORE_UP: Final = _gauge("up", "1 if the member responded, 0 otherwise.")
_READERS: Final[dict[Family, _Reader]] = {
    STORE_UP: lambda _: 1,
    _gauge("ready", "1 if the member has a majority and no commit has been pending for 2 s."):
        lambda store: store.is_ready,
    _gauge("waiting", f"1 during a wait of this kind: {', '.join(WAIT_KINDS)}.", "kind"):
        lambda store: dict.fromkeys(WAIT_KINDS, 0) | {each.kind: 1 for each in store.waits},
    _gauge("voters", "Voters, whether or not they are present."):
        lambda store: len(store.voters),
    _gauge("voters_intended", "Voters that the cluster should have."):
        lambda store: store.size,
    _gauge("voter_present", "1 if the voter keeps up, 0 if it is absent or lagging.", "member"):
        _voters_present,
    _gauge("lag_entries", "Committed log entries that a running member has not stored.", "member"):
        lambda store: {each.name: each.lag for each in store.members if each.lag is not None},
    _gauge("members_refused", "Running members that are incompatible or of another cluster."):
        lambda store: len(store.mismatches),
    _gauge("format_level", "Format level that the cluster uses."):
        lambda store: store.level,
    _gauge("commit_index", "Highest log index that the member knows to be committed."):
        lambda store: store.commit_index,
    _family(
        Kind.HISTOGRAM, "commit_seconds",
        "Time from submitting a write to executing it, sampled up to ten times per second.",
    ): lambda store: _histogram(store.commit_latency),
    _gauge("commit_pending_seconds", "Age of the sampled write that is in flight, or 0."):
        lambda store: store.commit_latency.pending_seconds,
    _family(Kind.HISTOGRAM, "disk_write_seconds", "Time to write and sync a transaction."):
        lambda store: _histogram(store.disk_latency),
    _gauge("disk_pending_seconds", "Age of the disk write that is in flight, or 0."):
        lambda store: store.disk_latency.pending_seconds,
    _family(Kind.COUNTER, "events_total", "Events of the replication protocol.", "event"):
        lambda store: {"view_changes": 0} | store.events,
    _gauge("used_bytes", "Memory that counts towards the quota."):
        lambda store: store.used_bytes,
    _gauge("quota_bytes", "Size from which writes that need more memory are refused."):
        lambda store: store.quota_bytes,
    _gauge("objects", "Replicated objects."):
        lambda store: store.object_count,
    _gauge("locks", "Locks and semaphores that are held or awaited."):
        lambda store: store.lock_count,
    _gauge("lock_requests", "Holders and waiters of all locks, semaphores and barriers."):
        lambda store: store.lock_requests,
    _gauge("connections", "Connections of clients to this member."):
        lambda store: store.clients.get("connected", 0),
    _family(
        Kind.COUNTER, "client_events_total",
        "Clients and requests that were refused, throttled or disconnected.", "event",
    ): _client_events,
    _gauge("credentials_expiry_seconds", "Time until a connected client's credentials expire."):
        _first_expiry,
    _gauge("keys", "Cluster keys that the member accepts; more than 1 during a rotation."):
        lambda store: len(store.keys),
}  # fmt: skip
STORE_FAMILIES: Final = tuple(_READERS)


def measure_store(store: Overview | None) -> list[Measured]:
    """Return a member's metrics, or only `unisono_store_up 0` if it did not respond."""
    if store is None:
        return [Measured(STORE_UP, [Sample((), 0.0)])]
    measured = []
    for family, read in _READERS.items():
        if isinstance(value := read(store), Mapping):
            samples = [Sample((label,), float(each)) for label, each in value.items()]
            measured.append(Measured(family, samples))
        elif value is not None:
            measured.append(Measured(family, [Sample((), float(value))]))
    return measured
