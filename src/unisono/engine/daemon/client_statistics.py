"""The daemon's statistics about local clients, scheduling pauses and log events.

The first two are sources of CMAP keys. Their values are computed on demand and add no cost to the
message path. A query for one client does not iterate over the others. See Corosync's exec/stats.c,
exec/ipc_glue.c and the scheduler timeout in exec/main.c.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from unisono._base.config.directive import I32, STRING, U32, U64
from unisono._base.config.value_type import ValueType
from unisono._base.ids import ClientId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.ipc.connection import Connection, QbConnection
from unisono.engine.ipc.server import Clients, process_name
from unisono.engine.services.cmap_keys import Keys

PAUSES_KEPT: Final = 10
"""Number of pauses to keep (MAX_SCHEDMISS_EVENTS in Corosync)."""
_PREFIX: Final = "stats.ipcs."


class ClientStatistics:
    """The source of the `stats.ipcs.` CMAP keys, which describe the connected clients."""

    def __init__(self, clients: Clients, read_name: Callable[[int], str] = process_name) -> None:
        self._clients = clients
        self._read_name = read_name
        self._names: dict[ClientId, str] = {}
        """Process names of connected clients, cached on first use."""
        self._cleared = 0

    def keys(self, prefix: str) -> Keys:
        """Yield the global keys and those of each client that matches `prefix`."""
        if not (prefix.startswith(_PREFIX) or _PREFIX.startswith(prefix)):
            return
        connections = self._clients.connections
        yield _PREFIX + "global.active", U64, len(connections)
        yield _PREFIX + "global.closed", U64, self._closed() - self._cleared
        for connection in self._matching_connections(prefix):
            pid, client = connection.credentials.pid, connection.client
            key_prefix = f"{_PREFIX}service{int(connection.owner.service)}.{pid}.0x{client:x}."
            if prefix.startswith(key_prefix) or key_prefix.startswith(prefix):
                yield from self._connection_keys(connection, key_prefix)

    def clear(self) -> None:
        """Reset the count of closed connections."""
        self._cleared = self._closed()

    def _closed(self) -> int:
        return self._clients.total_count - len(self._clients.connections)

    def _matching_connections(self, prefix: str) -> Iterable[Connection]:
        connections = self._clients.connections
        parts = prefix.split(".")
        if len(parts) > 5:  # the prefix contains a complete client ID
            try:
                connection = connections.get(ClientId(int(parts[4], 16)))
            except ValueError:
                connection = None
            return () if connection is None else (connection,)
        for client in self._names.keys() - connections.keys():
            del self._names[client]
        return tuple(connections.values())

    def _connection_keys(self, connection: Connection, key_prefix: str) -> Keys:
        client = connection.client
        if client not in self._names:
            self._names[client] = self._read_name(connection.credentials.pid)
        is_throttled = connection.is_held or connection.owner.paused
        yield key_prefix + "procname", STRING, self._names[client]
        yield key_prefix + "flow_control", U32, int(is_throttled)
        yield key_prefix + "queueing", I32, int(connection.is_behind)
        if isinstance(connection, QbConnection):
            yield key_prefix + "queued", U32, len(connection.events)


class Pause(NamedTuple):
    """A scheduling pause: the time at which it ended, and its duration."""

    timestamp_ms: int
    delay_ms: int


class PauseStatistics:
    """The source of the `stats.schedmiss.` CMAP keys, which list recent pauses, newest first."""

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self._pauses: deque[Pause] = deque(maxlen=PAUSES_KEPT)

    def record(self, delay_ms: int) -> None:
        """Record a pause that has just ended."""
        self._pauses.appendleft(Pause(int(self._clock() * 1000), delay_ms))

    def keys(self, _prefix: str) -> Keys:
        """Yield the keys of all recorded pauses."""
        for index, pause in enumerate(self._pauses):
            yield f"stats.schedmiss.{index}.timestamp", U64, pause.timestamp_ms
            yield f"stats.schedmiss.{index}.delay", ValueType.FLOAT, pause.delay_ms

    def clear(self) -> None:
        """Discard the recorded pauses."""
        self._pauses.clear()


class Counters:
    """The occurrences of each log event since the daemon started, as shown by `unisono status`."""

    __slots__ = ("_started", "counts")

    def __init__(self) -> None:
        self.counts = dict.fromkeys(LogEvent, 0)
        """The count for each event. Hot paths increment it directly to save a call."""
        self._started = time.monotonic()

    def count(self, entry: Log) -> None:
        self.counts[entry.event] += 1

    @property
    def uptime_seconds(self) -> float:
        """Seconds since the counters were created."""
        return time.monotonic() - self._started

    def snapshot(self) -> dict[str, int]:
        """Return the non-zero counts by lower-case event name, ordered by event number."""
        return {event.name.lower(): count for event, count in sorted(self.counts.items()) if count}
