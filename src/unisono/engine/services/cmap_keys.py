"""The contents of the CMAP maps, and the notification of their changes.

The main map consists of the configuration file, `ComputedKeys` and `WrittenKeys`. `Statistics` is
the second map, which collects its keys from sources such as `RingStatistics` and `LinkStatistics`.
Each map has its own `Trackers`, to which a `CmapClient` subscribes. The names follow cmap_keys(7).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import fields
from itertools import count
from typing import Final, NamedTuple, Protocol, TypeAlias

from unisono._base.config.directive import I32, STRING, U8, U16, U32, U32_MAX, U64
from unisono._base.config.value_type import ValueType
from unisono._base.errors import CsError
from unisono._base.ids import MS, SECOND, ClientId, Credentials, Nanos, NodeId
from unisono._base.limits import CMAP_VALUE_BYTES_MAX
from unisono.engine.config.schema import directive
from unisono.engine.config.settings import KNET, UDP, UST, KnetSettings
from unisono.engine.limits import (
    CMAP_BYTES_PER_USER_MAX,
    CMAP_KEYS_PER_USER_MAX,
    CMAP_TRACKERS_PER_CLIENT_MAX,
    CMAP_TRACKERS_PER_USER_MAX,
)
from unisono.engine.ring_interface import LinkState, LinkStates
from unisono.engine.services.cfg import Cfg
from unisono.engine.services.config_version import ConfigVersion
from unisono.engine.services.service import Connection, Service, ServiceContext
from unisono.engine.services.votequorum import Votequorum
from unisono.engine.wire.ipc.cmap import Change, Map, Track, encode_notify, encode_value

LINKS_PREFIX: Final = "stats.knet."
CLEAR_PREFIX: Final = "stats.clear."
POLL_INTERVAL_NS: Final = 1_500 * MS
"""The interval at which tracked statistics are polled, as in Corosync."""
_CLIENT_SERVICES_MAX: Final = 100
"""The first service id that is specific to Unisono and hidden from Corosync's tools."""
_TRIGGER_KEYS: Final = (
    "runtime.blackbox.dump_flight_data",
    "runtime.blackbox.dump_state",
    "runtime.force_gather",
)
"""Keys that always read "no" and trigger an action when they are written."""
_STATISTICS_PARTS: Final = ("totem", "ipc", "knet", "schedmiss")
_CONSENSUS_TIMEOUTS_MAX: Final = 3
"""More consecutive timeouts than this indicate a firewall or NIC failure (MAX_NO_CONT_GATHER)."""
_ABSENT: Final = (0, b"")
_ALL_CHANGES: Final = Track.ADD | Track.MODIFY | Track.DELETE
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
Value = tuple[ValueType, float | str | bytes]
Keys: TypeAlias = Iterable[tuple[str, ValueType, float | str]]
"""CMAP entries as (name, type, value) tuples."""
Provider: TypeAlias = Callable[[], Keys]
MapReader = Callable[[], Mapping[str, Value]]
"""A function that returns the current contents of a map."""


# -- The main map ----------------------------------------------------------------------------------


class ComputedKeys:
    """The built-in providers of computed keys, indexed by key prefix.

    They derive keys from the active settings, the membership and the services. Nothing is cached:
    each key is computed when it is read. See Corosync's exec/totemconfig.c, exec/main.c
    (member_object_joined), exec/service.c and exec/cfg.c.
    """

    def __init__(self, service: ConfigVersion) -> None:
        self._service = service
        self._context = service.context
        self.providers: dict[str, Provider] = {
            "config.": self._reload,
            "internal_configuration.service.": self._services,
            "totem.": self._transport,
            "nodelist.": self._nodes,
            "resources.watchdog_timeout": self._watchdog,
            "uidgid.config.": self._access,
            "runtime.": self._triggers,
            "runtime.config.totem.": self._timers,
            "runtime.members.": self._members,
            "runtime.services.": self._service_ids,
            "runtime.votequorum.": self._votes,
        }

    def _reload(self) -> Keys:
        """Yield the reload status keys, which exist only after the first reload."""
        reload = self._context.find(Cfg).reload
        if not reload.has_started:
            return
        yield "config.reload_in_progress", U8, int(reload.is_in_progress)
        yield "config.totemconfig_reload_in_progress", U8, int(reload.is_in_progress)
        yield "config.reload_status", I32, CsError.INVALID_PARAM if reload.error else CsError.OK
        if reload.error:
            yield "config.reload_error_message", STRING, reload.error
        if reload.pending:
            keys = (change.directive for change in reload.pending)
            yield "config.awaiting_restart", STRING, ", ".join(keys)

    def _watchdog(self) -> Keys:
        seconds = self._context.settings.watchdog.timeout_ns // SECOND
        yield "resources.watchdog_timeout", U32, seconds

    def _services(self) -> Keys:
        for service in self._corosync_services():
            prefix = f"internal_configuration.service.{service.id}."
            yield prefix + "name", STRING, f"corosync_{type(service).__name__.lower()}"
            yield prefix + "ver", U32, 0

    def _service_ids(self) -> Keys:
        for service in self._corosync_services():
            name = type(service).__name__.lower()
            yield f"runtime.services.{name}.service_id", U16, service.id

    def _corosync_services(self) -> Iterable[Service]:
        """Return those of our services that Corosync would load for this configuration."""
        has_votes = self._context.settings.quorum.votequorum
        return [
            service
            for service in self._context.services
            if service.id < _CLIENT_SERVICES_MAX
            and (has_votes or not isinstance(service, Votequorum))
        ]

    def _triggers(self) -> Keys:
        return ((name, STRING, "no") for name in _TRIGGER_KEYS)

    def _transport(self) -> Keys:
        """Yield the transport and its addresses, as far as the file may have omitted them."""
        settings = self._context.settings
        transport = settings.transport
        if transport.kind != KNET:  # which readers assume if the key is missing
            yield "totem.transport", STRING, transport.kind
        if transport.kind == UST:
            return
        own = next((node.names for node in settings.nodes if node.node_id == settings.node_id), ())
        for link, address in enumerate(own or (transport.bind_address,)):
            if address:
                yield f"totem.interface.{link}.bindnetaddr", STRING, address
        if transport.kind == UDP:
            yield "totem.interface.0.mcastport", U16, transport.port
            if "totem.interface.0.mcastaddr" not in settings.keys:
                yield "totem.interface.0.mcastaddr", STRING, transport.multicast_address

    def _nodes(self) -> Keys:
        """Yield the active node list, including node ids that the file omits."""
        for position, node in enumerate(self._context.settings.nodes):
            prefix = f"nodelist.node.{position}."
            yield prefix + "nodeid", U32, node.node_id
            if node.name:
                yield prefix + "name", STRING, node.name
            for link, address in enumerate(node.names or node.addresses):
                if address:
                    yield f"{prefix}ring{link}_addr", STRING, address
            if node.node_id == self._context.node_id:
                yield "nodelist.local_node_pos", U32, position

    def _access(self) -> Keys:
        """Yield the uids and gids that the configuration allows to connect."""
        access = self._context.settings.access
        for kind, numbers in (("uid", access.uids), ("gid", access.gids)):
            for number in numbers:
                yield f"uidgid.config.{kind}.{number}", U8, 1

    def _timers(self) -> Keys:
        """Yield the active Totem settings, in configuration file units."""
        settings = self._context.settings
        prefix = "runtime.config."
        yield prefix + "totem.block_unlisted_ips", U32, int(settings.transport.block_unlisted_ips)
        yield prefix + "totem.heartbeat_failures_allowed", U32, 0  # that is, no heartbeats
        emitted = set()
        for field in fields(settings.ring):
            path: str = field.metadata.get("directive", "")
            # If a directive sets several fields, the first is the one that Corosync also uses.
            is_new = path.startswith("totem.") and path not in emitted
            if is_new and (row := directive(path)).reload:
                emitted.add(path)
                unit = row.to_setting(1)  # the internal value of one unit in the file
                yield prefix + path, U32, getattr(settings.ring, field.name) // unit
        if settings.transport.linked is not None:
            timeout_ns = self._context.failover.timeout_ns
            yield prefix + "totem.failover_timeout", U32, timeout_ns // MS
        if settings.transport.knet is not None:
            yield from _knet_constants(settings.transport.knet)

    def _members(self) -> Keys:
        """Yield the keys of every current and former member."""
        addresses = {node.node_id: node.addresses for node in self._context.settings.nodes}
        for node_id, record in self._service.records.items():
            prefix = f"runtime.members.{node_id}."
            ips = enumerate(addresses.get(node_id, ()))
            yield prefix + "ip", STRING, "".join(f"r({link}) ip({ip}) " for link, ip in ips if ip)
            yield prefix + "join_count", U32, record.join_count
            yield prefix + "status", STRING, "joined" if record.is_member else "left"
            yield prefix + "config_version", U64, record.config_version

    def _votes(self) -> Keys:
        return self._context.find(Votequorum).cmap_keys()


def _knet_constants(knet: KnetSettings) -> Keys:
    """Yield the active knet settings that Corosync exposes, in configuration file units."""
    prefix = "runtime.config.totem."
    yield prefix + "knet_compression_model", STRING, knet.compression_model
    yield prefix + "knet_compression_threshold", U32, knet.compression_threshold
    yield prefix + "knet_compression_level", I32, knet.compression_level
    yield prefix + "knet_mtu", U32, knet.mtu_bytes
    yield prefix + "knet_pmtud_interval", U32, knet.mtu_interval_ns // SECOND
    for link in knet.links:
        link_prefix = f"{prefix}interface.{link.number}."
        yield link_prefix + "mcastport", U16, link.port
        yield link_prefix + "knet_ping_interval", U32, link.ping_interval_ns // MS
        yield link_prefix + "knet_ping_timeout", U32, link.ping_timeout_ns // MS


class WrittenKeys:
    """Client-written values, which override the configuration file until it is reloaded.

    Each user has a quota of keys and bytes. Deleting or replacing a key returns its space to the
    user that wrote it. See Corosync's exec/icmap.c.
    """

    __slots__ = ("_bytes", "_keys", "_owners", "deleted", "values")

    def __init__(self) -> None:
        self.values: dict[str, Value] = {}
        self.deleted: set[str] = set()
        """The keys from the configuration file that clients have deleted."""
        self._owners: dict[str, tuple[int, int]] = {}
        """For each key, the uid that it is charged to and its size in bytes."""
        self._keys: Counter[int] = Counter()
        self._bytes: Counter[int] = Counter()

    def put(self, name: str, value: Value, uid: int) -> CsError:
        """Store a value. Return INVALID_PARAM if it is too large, or NO_SPACE if over quota."""
        size = len(name) + len(encode_value(*value))
        if size - len(name) > CMAP_VALUE_BYTES_MAX:
            return CsError.INVALID_PARAM
        owner, old_size = self._owners.get(name, (uid, 0))
        reclaimed = old_size if owner == uid else 0
        keys = self._keys[uid] + (not reclaimed)
        if (
            keys > CMAP_KEYS_PER_USER_MAX
            or self._bytes[uid] - reclaimed + size > CMAP_BYTES_PER_USER_MAX
        ):
            return CsError.NO_SPACE
        self._free(name)
        self._owners[name] = uid, size
        self._keys[uid] += 1
        self._bytes[uid] += size
        self.values[name] = value
        self.deleted.discard(name)
        return CsError.OK

    def delete(self, name: str, *, in_file: bool) -> None:
        """Delete a value, and hide the configuration file's value until the next reload."""
        self._free(name)
        self.values.pop(name, None)
        if in_file:
            self.deleted.add(name)

    def discard_overrides(self, names: set[str]) -> None:
        """Drop the overrides for `names`, the keys in a reloaded file, and undo all deletions."""
        for name in names & self.values.keys():
            self._free(name)
            del self.values[name]
        self.deleted.clear()

    def _free(self, name: str) -> None:
        uid, size = self._owners.pop(name, (None, 0))
        if uid is not None:
            self._keys[uid] -= 1
            self._bytes[uid] -= size


# -- The statistics map ----------------------------------------------------------------------------


class Statistics:
    """The statistics map. `sources` is indexed by the names used in `stats.clear.*` keys.

    Values are computed on demand, and polled for changes only while a client tracks them. The
    underlying counters are never reset: clearing records a baseline that later reads subtract. See
    Corosync's exec/stats.c.
    """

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
        if part not in (*_STATISTICS_PARTS, "all"):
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
            self._next_poll = Nanos(self._context.now + POLL_INTERVAL_NS)
        return handle

    def deadline(self) -> Nanos | None:
        """Return the time of the next poll."""
        return self._next_poll

    def expire(self, now: Nanos) -> None:
        """Notify trackers of changes, or stop polling if there are no trackers left."""
        if self.trackers:
            self.trackers.notify_changes()
            self._next_poll = Nanos(now + POLL_INTERVAL_NS)
        else:
            self._context.timed.remove(self)


class Source(Protocol):
    """A provider of one part of the statistics map."""

    def keys(self, prefix: str) -> Keys:
        """Return the current entries that start with `prefix`, and possibly others."""

    def clear(self) -> None:
        """Reset the reported counters to zero."""


class RingStatistics:
    """The source of the stats.srp keys, backed by `Totem.statistics`."""

    def __init__(self, read_counters: Callable[[], Mapping[str, int]]) -> None:
        self._read_counters = read_counters
        self._baseline: Mapping[str, int] = dict.fromkeys(_COUNTER_NAMES.values(), 0)

    def keys(self, prefix: str) -> Keys:
        """Yield all stats.srp entries if any of them can match `prefix`."""
        start = "stats.srp."
        if not _overlaps(start, prefix):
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


class LinkStatistics:
    """The source of the `stats.knet.` keys of each link, and of those of the whole transport.

    corosync-notifyd and other monitors learn about links from them. ust publishes them too, under
    the same names. See cs_knet_stats in Corosync's exec/stats.c.
    """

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
            for name, total in counters.items():
                key = start + name
                yield key, _type_of(name), max(0, total - self._baseline.get(key, 0))

    def clear(self) -> None:
        """Reset the reported counters to zero."""
        self._baseline = {
            start + name: total
            for start, _, counters in self._groups("")
            for name, total in counters.items()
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
            yield f"latency_{name}", U32, min(time_ns // 1_000, U32_MAX)


def _type_of(counter: str) -> ValueType:
    is_short = counter.endswith(("_count", "_errors", "_retries")) and "_total_" not in counter
    return U32 if is_short else U64


# -- Clients and their subscriptions ---------------------------------------------------------------


class CmapClient(Connection):
    """A libcmap connection, with its selected map and open iterations.

    An iteration returns a snapshot of the map, in ascending key order. See Corosync's exec/cmap.c.
    """

    __slots__ = ("handles", "iterations", "map")

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.map = Map.ICMAP
        self.iterations: dict[int, list[tuple[str, ValueType, int]]] = {}
        """The remaining (key, type, length) entries of each iteration, in reverse order."""
        self.handles = count(1)


class Tracker(NamedTuple):
    """A client's subscription to a key or prefix. Duplicates are rejected."""

    client: CmapClient
    name: str
    flags: Track
    token: int
    """An opaque value that is returned to the client in each event."""


class Trackers:
    """The trackers registered on one map.

    Changes are detected by comparing snapshots, so `notify_changes` must be called after anything
    that may have changed a key. A key that changes and reverts between two calls produces no event.

    Trackers of an exact key are notified first, then prefix trackers from longest to shortest, and
    the newest first among equals. See icmap_notify and icmap_track_add in Corosync's exec/icmap.c.
    """

    def __init__(self, read: MapReader) -> None:
        self._read = read
        self._by_handle: dict[int, Tracker] = {}
        self._exact: dict[str, dict[int, Tracker]] = {}
        """The trackers of each key, by handle. `_prefixes` has those of each prefix."""
        self._prefixes: dict[str, dict[int, Tracker]] = {}
        self._by_client: dict[CmapClient, dict[Tracker, int]] = {}
        self._per_user = Counter[int]()
        self._handles = count(1)
        self._snapshot: dict[str, tuple[int, bytes]] = {}
        """The snapshot taken at the last notification. It is maintained only while there are
        trackers.
        """

    def __bool__(self) -> bool:
        return bool(self._by_handle)

    def handles_of(self, client: CmapClient) -> list[int]:
        """Return the handles of a client's trackers."""
        return [*self._by_client.get(client, {}).values()]

    def is_full(self, client: CmapClient, *, extra: int) -> bool:
        """Return True if the client or its user has reached the tracker limit.

        The client's limit is raised by `extra`, and the user's in proportion.
        """
        of_user = self._per_user[client.credentials.uid]
        of_client = len(self._by_client.get(client, ()))
        client_max = CMAP_TRACKERS_PER_CLIENT_MAX + extra
        user_max = CMAP_TRACKERS_PER_USER_MAX * client_max // CMAP_TRACKERS_PER_CLIENT_MAX
        return of_client >= client_max or of_user >= user_max

    def add(self, tracker: Tracker) -> int | None:
        """Register a tracker and return its handle, or None if it is a duplicate."""
        if tracker in (own := self._by_client.setdefault(tracker.client, {})):
            return None
        if not self._by_handle:
            self._snapshot = self._values()
        own[tracker] = handle = next(self._handles)
        self._by_handle[handle] = tracker
        self._index_of(tracker).setdefault(tracker.name, {})[handle] = tracker
        self._per_user[tracker.client.credentials.uid] += 1
        return handle

    def remove(self, handle: int) -> Tracker | None:
        """Remove and return a tracker, or return None if the handle is unknown."""
        if tracker := self._by_handle.pop(handle, None):
            self._per_user[tracker.client.credentials.uid] -= 1
            del (own := self._by_client[tracker.client])[tracker]
            if not own:
                del self._by_client[tracker.client]
            del (index := self._index_of(tracker))[tracker.name][handle]
            if not index[tracker.name]:
                del index[tracker.name]
        return tracker

    def notify_changes(self, kinds: Track = _ALL_CHANGES) -> None:
        """Send an event for each changed key, deferring changes that are not among `kinds`."""
        if not self._by_handle:
            return
        previous, current = self._snapshot, self._values()
        self._snapshot = current
        for change in _changes(previous, current):
            if change.event & kinds:
                self._notify(change)
            else:
                current[change.key.decode()] = previous[change.key.decode()]

    def notify_change(self, name: str, value: Value | None) -> None:
        """Send an event if `value`, which is None for a deleted key, is new. Compare no others."""
        previous = {name: self._snapshot.pop(name)} if name in self._snapshot else {}
        current = {name: (value[0], encode_value(*value))} if value else {}
        self._snapshot |= current
        for change in _changes(previous, current):
            self._notify(change)

    def _notify(self, change: Change) -> None:
        name = change.key.decode()
        for tracker in self._find(name):
            if tracker.flags & change.event:
                event = encode_notify(tracker.token, change)
                tracker.client.service.context.notify(tracker.client.client, event)

    def _find(self, name: str) -> Iterator[Tracker]:
        """Yield the trackers of a key, in the order in which they are notified."""
        yield from reversed(self._exact.get(name, {}).values())
        for prefix in sorted(filter(name.startswith, self._prefixes), reverse=True):
            yield from reversed(self._prefixes[prefix].values())

    def _index_of(self, tracker: Tracker) -> dict[str, dict[int, Tracker]]:
        return self._prefixes if tracker.flags & Track.PREFIX else self._exact

    def _values(self) -> dict[str, tuple[int, bytes]]:
        return {name: (value[0], encode_value(*value)) for name, value in self._read().items()}


def _changes(
    previous: Mapping[str, tuple[int, bytes]], current: Mapping[str, tuple[int, bytes]]
) -> Iterable[Change]:
    for name in sorted(previous.keys() | current.keys()):
        old, new = previous.get(name, _ABSENT), current.get(name, _ABSENT)
        if old != new:
            event = Track.MODIFY if old[0] and new[0] else Track.ADD if new[0] else Track.DELETE
            yield Change(name.encode(), event, new, old)
