"""Detection of lagging and stalled clients from the size of their output queues.

A *lagging* client has a backlog for which its group is held. A hold that does not clear the backlog
within the stall timeout has *failed*. The daemon then buffers for the group's clients instead, so
that one sick client cannot keep stopping healthy senders. Only a client that reads steadily and has
a very large backlog still holds the group, because it would otherwise be disconnected. One that
reads nothing for the stall timeout is *stalled*, and is disconnected when memory runs out. Nothing
here ever slows down the ring or another group.

Holding senders can deadlock a process that reads only after it has sent. As in Parks' scheduler for
process networks ("Bounded Scheduling of Process Networks", 1995), such a deadlock is resolved by
enlarging the full queue. We cannot observe a deadlock directly, so we infer it when a process with
a held connection reads nothing for a while. That time grows with the queue, up to the stall
timeout, so a process that is merely slow soon stops being mistaken for a deadlocked one.

Corosync has no equivalent: it buffers whatever its clients do not read.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from unisono._base.ids import MS, SECOND, ClientId, Nanos, NodeId, Pid
from unisono._base.log_events import Log, LogEvent
from unisono.engine.ipc_interface import Disconnect
from unisono.engine.limits import (
    CLIENT_OUTPUT_BYTES_PACED,
    CLIENT_OUTPUT_BYTES_SLOW,
    CLIENT_PROGRESS_BYTES_MIN,
    CLIENT_QUEUED_BYTES_MAX,
    CLIENT_STALL_MS,
    CLIENTS_OUTPUT_BYTES_MAX,
    RING_SHARE_BYTES,
)

DEADLOCK_WAIT_MIN_NS: Final = 20 * MS
"""The shortest time without reading after which a held process counts as deadlocked."""
FAILED_HOLD_NS: Final = 60 * SECOND
"""How long a failed hold is remembered. It is kept per group, so reconnecting does not reset it."""
INCIDENT_END_NS: Final = 2 * SECOND
"""How long a client must keep up before the end of its backlog is logged.

A slow reader catches up and falls behind many times a second, which is logged as one incident.
"""
LOW_MEMORY_DIVISOR: Final = 8
"""The factor by which the lag threshold shrinks while half of the total limit is in use."""


class Queue(Protocol):
    """The output queue of one client."""

    @property
    def client(self) -> ClientId:
        """The client's id."""

    @property
    def output_bytes(self) -> int:
        """The number of bytes that the client has not read yet."""

    @property
    def taken_bytes(self) -> int:
        """The number of bytes that the client has read since it connected."""


class Reader(NamedTuple):
    """What the services know about a local client."""

    node: NodeId
    pid: Pid
    group: bytes = b""
    can_hold_senders: bool = False
    """Whether holding the group stops the client's queue from growing."""
    is_blocked: bool = False
    """Whether this or another connection of the process is waiting for a held group."""


class Bounds(NamedTuple):
    """The thresholds of client flow control; see `limits`. The simulator uses smaller values."""

    slow_bytes: int = CLIENT_OUTPUT_BYTES_SLOW
    paced_bytes: int = CLIENT_OUTPUT_BYTES_PACED
    all_bytes: int = CLIENTS_OUTPUT_BYTES_MAX
    progress_bytes: int = CLIENT_PROGRESS_BYTES_MIN
    stall_timeout_ns: int = CLIENT_STALL_MS * MS
    ring_share_bytes: int = RING_SHARE_BYTES
    queued_bytes: int = CLIENT_QUEUED_BYTES_MAX


BOUNDS: Final = Bounds()


@dataclass(slots=True)
class _Backlog:
    """The state of a client whose queue has exceeded the lag threshold."""

    reader: Reader
    taken_bytes: int
    read_at: int
    """When the client last made progress."""
    waiting_since: int
    """When the client last made progress or was not both lagging and blocked."""
    steady_since: int
    """When the backlog began, or the client last recovered from a stall."""
    held_since: int = 0
    size: int = 0
    excused_bytes: int = 0
    """The part of the queue that does not count towards the lag threshold."""
    may_hold: bool = True
    is_lagging: bool = False
    is_stalled: bool = False


@dataclass(slots=True)
class _Incident:
    """A backlog whose start has been logged."""

    reader: Reader
    description: str
    seen_at: int
    is_stalled: bool = False

    def log(self, event: LogEvent) -> Log:
        return Log(event, self.reader.node, self.reader.pid, self.description)


class Readers:
    """The monitor that decides which clients hold their groups and which are disconnected."""

    __slots__ = (
        "_backlogs", "_bounds", "_failed_at", "_find", "_incidents", "_process_name", "lagging",
        "stalled",
    )  # fmt: skip

    def __init__(
        self,
        find: Callable[[ClientId], Reader | None],
        process_name: Callable[[int], str],
        bounds: Bounds = BOUNDS,
    ) -> None:
        self._find = find
        self._process_name = process_name
        self._bounds = bounds
        self._backlogs: dict[ClientId, _Backlog] = {}
        self._incidents: dict[ClientId, _Incident] = {}
        self._failed_at: dict[bytes, Nanos] = {}
        """The groups in which a hold has recently failed, and when."""
        self.lagging: dict[ClientId, bytes] = {}
        """The clients that senders must wait for, and their groups."""
        self.stalled: frozenset[ClientId] = frozenset()
        """The clients that have a backlog and have stopped reading."""

    @property
    def has_open_incidents(self) -> bool:
        """Whether the end of a backlog has yet to be logged."""
        return bool(self._incidents)

    def is_behind(self, client: ClientId) -> bool:
        """Return True if the client had a backlog at the last update."""
        return client in self._backlogs

    def describe(self, client: ClientId) -> str:
        """Return a client's pid, process name and group, for the log and the status."""
        reader = self._find(client)
        if reader is None:
            return "a client that has exited"
        name = self._process_name(reader.pid)
        group = reader.group.decode("utf-8", "backslashreplace")
        parts = (f"pid {reader.pid}", name and f"process {name}", group and f"group {group}")
        return ", ".join(filter(None, parts))

    def update(self, queues: Collection[Queue], now: Nanos) -> list[Log | Disconnect]:
        """Reclassify the clients and return the effects. Call this often while any is lagging."""
        bounds = self._bounds
        total = sum(queue.output_bytes for queue in queues)
        is_memory_low = total > bounds.all_bytes // 2
        threshold = bounds.slow_bytes // (LOW_MEMORY_DIVISOR if is_memory_low else 1)
        # A client that exits before its hold times out could otherwise return and hold again.
        exits = {group: now for client, group in self.lagging.items() if not self._find(client)}
        recent = {group: at for group, at in self._failed_at.items() if now - at < FAILED_HOLD_NS}
        self._failed_at = recent | exits
        backlogs: dict[ClientId, _Backlog] = {}
        for queue in queues:
            backlog = self._track(queue, threshold, now)
            if backlog is not None:
                self._check_hold(backlog, 0 if is_memory_low else bounds.paced_bytes, now)
                self._classify(backlog, threshold, now)
                backlogs[queue.client] = backlog
        self._backlogs = backlogs
        self.lagging = {key: item.reader.group for key, item in backlogs.items() if item.is_lagging}
        self.stalled = frozenset(key for key, item in backlogs.items() if item.is_stalled)
        return [*self._report(now), *self._evict(total)]

    def _track(self, queue: Queue, threshold: int, now: Nanos) -> _Backlog | None:
        """Record a client's progress, and return its backlog or None if it has none."""
        backlog, size, taken = (
            self._backlogs.get(queue.client),
            queue.output_bytes,
            queue.taken_bytes,
        )
        # Hysteresis: a client stays behind until its queue is down to half the threshold.
        if size <= (threshold if backlog is None else threshold // 2):
            return None
        reader = self._find(queue.client)
        if reader is None:
            return None
        if backlog is None:
            backlog = _Backlog(reader, taken, now, now, now)
        elif taken - backlog.taken_bytes >= self._bounds.progress_bytes:
            backlog.taken_bytes, backlog.read_at, backlog.waiting_since = taken, now, now
        elif not (backlog.is_lagging and reader.is_blocked):
            backlog.waiting_since = now
        backlog.reader, backlog.size = reader, size
        return backlog

    def _check_hold(self, backlog: _Backlog, paced_bytes: int, now: Nanos) -> None:
        """Decide whether a client has stalled, and whether senders may wait for it."""
        timeout_ns, group = self._bounds.stall_timeout_ns, backlog.reader.group
        if backlog.is_stalled:
            backlog.steady_since = now
        if not backlog.is_lagging:
            backlog.held_since = now
        backlog.is_stalled = now - backlog.read_at >= timeout_ns
        if backlog.is_stalled or now - backlog.held_since >= timeout_ns:
            self._failed_at[group] = now
        is_steady = not backlog.is_stalled and now - backlog.steady_since >= timeout_ns
        is_paced = is_steady and backlog.size > paced_bytes
        backlog.may_hold = is_paced or group not in self._failed_at

    def _classify(self, backlog: _Backlog, threshold: int, now: Nanos) -> None:
        size = backlog.size
        if not backlog.may_hold or now - backlog.waiting_since >= self._deadlock_wait_ns(size):
            # Excusing the queue means that the group need not wait while the client catches up.
            backlog.excused_bytes, backlog.is_lagging = size, False
            return
        backlog.excused_bytes = min(backlog.excused_bytes, size)
        excess = size - backlog.excused_bytes
        if excess > threshold:
            backlog.is_lagging = True
        elif backlog.is_lagging and excess <= threshold // 2:
            # It does read while its group is held, so shrink its queue back step by step.
            backlog.excused_bytes = max(0, backlog.excused_bytes - threshold // 4)
            backlog.is_lagging = False

    def _deadlock_wait_ns(self, size: int) -> int:
        """Return how long a blocked client with a queue of `size` bytes waits before it grows."""
        bounds = self._bounds
        wait_ns = bounds.stall_timeout_ns * size**4 // bounds.paced_bytes**4
        return max(DEADLOCK_WAIT_MIN_NS, wait_ns)

    def _report(self, now: Nanos) -> list[Log]:
        """Return log events for the backlogs that have started, stalled, resumed or ended."""
        logs: list[Log] = []
        for client, backlog in self._backlogs.items():
            if client not in self._incidents and (backlog.is_lagging or backlog.is_stalled):
                incident = _Incident(backlog.reader, self.describe(client), now)
                self._incidents[client] = incident
                logs.append(incident.log(LogEvent.CLIENT_BACKLOG_STARTED))
        for client, incident in list(self._incidents.items()):
            is_stalled = client in self.stalled
            if is_stalled != incident.is_stalled and self._find(client) is not None:
                incident.is_stalled = is_stalled
                event = LogEvent.CLIENT_ASLEEP if is_stalled else LogEvent.CLIENT_AWAKE
                logs.append(incident.log(event))
            if client in self._backlogs:
                incident.seen_at = now
            elif now - incident.seen_at >= INCIDENT_END_NS:
                logs.append(self._incidents.pop(client).log(LogEvent.CLIENT_BACKLOG_ENDED))
        return logs

    def _evict(self, total: int) -> list[Disconnect]:
        """Disconnect clients until the total backlog is within its limit."""
        bounds = self._bounds
        # The largest goes first even if it is reading. Otherwise, a client that pauses briefly
        # would be dropped because another one has used up the memory.
        candidates = sorted(
            (-backlog.size, client)
            for client, backlog in self._backlogs.items()
            if self._may_keep_growing(backlog) or backlog.size > bounds.all_bytes // 2
        )
        effects: list[Disconnect] = []
        for _, client in candidates:
            if total <= bounds.all_bytes:
                break
            size = self._backlogs[client].size
            total -= size
            cause = f"all clients together exceed the limit of {bounds.all_bytes}"
            reason = f"{self.describe(client)}: {size} bytes are unread and {cause}"
            effects.append(Disconnect(client, reason, LogEvent.CLIENT_TOO_SLOW))
        return effects

    def _may_keep_growing(self, backlog: _Backlog) -> bool:
        """Return True if holding the client's group cannot be relied on to bound its queue."""
        return (
            not backlog.may_hold
            or not backlog.reader.can_hold_senders
            or (backlog.reader.is_blocked and backlog.excused_bytes > 0)
            # A sender is held only after a whole message, so new connections and fragments get by.
            or backlog.size - backlog.excused_bytes > self._bounds.paced_bytes
        )
