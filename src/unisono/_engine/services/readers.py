"""Detection of slow and stalled clients from the size of their output queues.

A *lagging* client is behind but still reading. Its group is held however slowly it reads, and the
whole ring is throttled if that is not enough. A client that stops reading is *stalled* after
CLIENT_STALL_SECONDS, or REPLICA_STALL_SECONDS for a replica: its group is released and only its own
queue grows. If the total size of all queues exceeds the limit, stalled clients are disconnected.

Corosync has no equivalent: it buffers whatever its clients do not read.
"""

from collections.abc import Callable, Collection
from typing import Final, NamedTuple, Protocol

from unisono._base.ids import SECOND, ClientId, Nanos
from unisono._engine.limits import (
    CLIENT_OUTPUT_BYTES_MAX,
    CLIENT_OUTPUT_BYTES_SLOW,
    CLIENT_OUTPUT_BYTES_THROTTLE,
    CLIENT_PROGRESS_BYTES_MIN,
    CLIENT_STALL_SECONDS,
    CLIENTS_OUTPUT_BYTES_MAX,
    PACE_LEVELS,
    REPLICA_STALL_SECONDS,
)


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


class Bounds(NamedTuple):
    """The queue size thresholds and stall timeout. The simulator uses smaller values."""

    slow_bytes: int = CLIENT_OUTPUT_BYTES_SLOW
    far_bytes: int = CLIENT_OUTPUT_BYTES_THROTTLE
    client_bytes: int = CLIENT_OUTPUT_BYTES_MAX
    all_bytes: int = CLIENTS_OUTPUT_BYTES_MAX
    progress_bytes: int = CLIENT_PROGRESS_BYTES_MIN
    stall_timeout_ns: int = CLIENT_STALL_SECONDS * SECOND
    replica_stall_timeout_ns: int = REPLICA_STALL_SECONDS * SECOND


class _Progress(NamedTuple):
    """A lagging client's read position, and the time at which it last made progress."""

    taken_bytes: int
    since: int


BOUNDS: Final = Bounds()


class Readers:
    """The monitor that classifies slow clients and derives the ring's throttle level."""

    __slots__ = ("_behind", "_bounds", "lagging", "level", "stalled", "to_evict")

    def __init__(self, bounds: Bounds = BOUNDS) -> None:
        self._bounds = bounds
        self._behind: dict[ClientId, _Progress] = {}
        self.level = 0
        """The ring's throttle level, from 0 (none) to PACE_LEVELS."""
        self.lagging: frozenset[ClientId] = frozenset()
        """The clients that are behind but still reading. Senders to their groups are paused."""
        self.stalled: dict[ClientId, int] = {}
        """The clients that have stopped reading, with their unread bytes."""
        self.to_evict: ClientId | None = None
        """The client to disconnect because the total queue size exceeds the limit, or None."""

    def is_behind(self, client: ClientId) -> bool:
        """Return True if the client was lagging or stalled at the last update."""
        return client in self._behind

    def update(
        self,
        queues: Collection[Queue],
        now: Nanos,
        is_replica: Callable[[ClientId], bool] = lambda _: False,
    ) -> None:
        """Reclassify the clients. Call this frequently while any client is behind."""
        bounds = self._bounds
        sizes = [queue.output_bytes for queue in queues]
        total = sum(sizes)
        is_memory_low = total > bounds.all_bytes // 2
        if not self._behind and not is_memory_low and max(sizes, default=0) <= bounds.slow_bytes:
            return
        behind: dict[ClientId, _Progress] = {}
        stalled: dict[ClientId, int] = {}
        largest = 0
        for queue, size in zip(queues, sizes, strict=True):
            client = queue.client
            progress = self._behind.get(client)
            # Hysteresis: a client stays behind until its queue is down to half the threshold.
            threshold = bounds.slow_bytes if progress is None else bounds.slow_bytes // 2
            if size <= (0 if is_memory_low else threshold):
                continue
            taken = queue.taken_bytes
            if progress is None or taken - progress.taken_bytes >= bounds.progress_bytes:
                progress = _Progress(taken, now)
            behind[client] = progress
            timeout_ns = (
                bounds.replica_stall_timeout_ns if is_replica(client) else bounds.stall_timeout_ns
            )
            if now - progress.since >= timeout_ns:
                stalled[client] = size
            else:
                largest = max(largest, size)
        self._behind, self.stalled = behind, stalled
        self.lagging = frozenset(behind.keys() - stalled.keys())
        is_far_behind = largest > (bounds.far_bytes // 2 if self.level else bounds.far_bytes)
        self.level = max(
            _level(largest, bounds.far_bytes, bounds.client_bytes // 2) if is_far_behind else 0,
            _level(total, bounds.all_bytes // 2, bounds.all_bytes)
            if is_memory_low and largest
            else 0,
        )
        must_evict = total > bounds.all_bytes and stalled
        self.to_evict = max(stalled, key=stalled.__getitem__) if must_evict else None


def _level(size: int, low: int, high: int) -> int:
    """Map `size` linearly onto levels from 1 (at `low`) to PACE_LEVELS (at `high`), clamped."""
    return max(1, min(PACE_LEVELS, 1 + (PACE_LEVELS - 1) * (size - low) // (high - low)))
