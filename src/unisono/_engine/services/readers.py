"""Detection of slow and stalled clients from the size of their output queues.

A *lagging* client is behind but still reading. Its group is held however slowly it reads, and the
whole ring is throttled if that is not enough. A client that stops reading is *stalled* after
CLIENT_ASLEEP_SECONDS: its group is released and only its own queue grows. If the total size of all
queues exceeds the limit, stalled clients are disconnected.

Corosync has no equivalent: it buffers whatever its clients do not read.
"""

from collections.abc import Collection
from typing import Final, NamedTuple, Protocol

from unisono._base.ids import SECOND, ClientId, Nanos
from unisono._engine.limits import (
    CLIENT_ASLEEP_SECONDS,
    CLIENT_AWAKE_BYTES,
    CLIENT_OUTPUT_BYTES_FAR,
    CLIENT_OUTPUT_BYTES_MAX,
    CLIENT_OUTPUT_BYTES_SLOW,
    CLIENTS_OUTPUT_BYTES_MAX,
    PACE_LEVELS,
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
    far_bytes: int = CLIENT_OUTPUT_BYTES_FAR
    client_bytes: int = CLIENT_OUTPUT_BYTES_MAX
    all_bytes: int = CLIENTS_OUTPUT_BYTES_MAX
    awake_bytes: int = CLIENT_AWAKE_BYTES
    asleep_ns: int = CLIENT_ASLEEP_SECONDS * SECOND


class _Progress(NamedTuple):
    """A lagging client's read position, and the time at which it last made progress."""

    taken_bytes: int
    since: int


BOUNDS: Final = Bounds()


class Readers:
    """The monitor that classifies slow clients and derives the ring's throttle level."""

    __slots__ = ("_behind", "_bounds", "asleep", "awake", "level", "surplus")

    def __init__(self, bounds: Bounds = BOUNDS) -> None:
        self._bounds = bounds
        self._behind: dict[ClientId, _Progress] = {}
        self.level = 0
        """The ring's throttle level, from 0 (none) to PACE_LEVELS."""
        self.awake: frozenset[ClientId] = frozenset()
        """The clients that are behind but still reading. Senders to their groups are paused."""
        self.asleep: dict[ClientId, int] = {}
        """The clients that have stopped reading, with their unread bytes."""
        self.surplus: ClientId | None = None
        """The client to disconnect because the total queue size exceeds the limit, or None."""

    def knows(self, client: ClientId) -> bool:
        """Return True if the client was lagging or stalled at the last update."""
        return client in self._behind

    def look(self, queues: Collection[Queue], now: Nanos) -> None:
        """Reclassify the clients. Call this frequently while any client is behind."""
        bounds = self._bounds
        sizes = [queue.output_bytes for queue in queues]
        total = sum(sizes)
        is_scarce = total > bounds.all_bytes // 2
        if not self._behind and not is_scarce and max(sizes, default=0) <= bounds.slow_bytes:
            return
        behind: dict[ClientId, _Progress] = {}
        asleep: dict[ClientId, int] = {}
        worst = 0
        for queue, size in zip(queues, sizes, strict=True):
            client = queue.client
            before = self._behind.get(client)
            # Hysteresis: a client stays behind until its queue is down to half the threshold.
            least = bounds.slow_bytes if before is None else bounds.slow_bytes // 2
            if size <= (0 if is_scarce else least):
                continue
            taken = queue.taken_bytes
            if before is None or taken - before.taken_bytes >= bounds.awake_bytes:
                before = _Progress(taken, now)
            behind[client] = before
            if now - before.since >= bounds.asleep_ns:
                asleep[client] = size
            else:
                worst = max(worst, size)
        self._behind, self.asleep = behind, asleep
        self.awake = frozenset(behind.keys() - asleep.keys())
        is_far = worst > (bounds.far_bytes // 2 if self.level else bounds.far_bytes)
        self.level = max(
            _level(worst, bounds.far_bytes, bounds.client_bytes // 2) if is_far else 0,
            _level(total, bounds.all_bytes // 2, bounds.all_bytes) if is_scarce and worst else 0,
        )
        is_surplus = total > bounds.all_bytes and asleep
        self.surplus = max(asleep, key=asleep.__getitem__) if is_surplus else None


def _level(size: int, least: int, most: int) -> int:
    """Map `size` linearly onto levels from 1 (at `low`) to PACE_LEVELS (at `high`), clamped."""
    return max(1, min(PACE_LEVELS, 1 + (PACE_LEVELS - 1) * (size - least) // (most - least)))
