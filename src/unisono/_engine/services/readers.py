"""Readers: which local clients leave messages unread, and who has to wait for them.

Interface:   sizes of the clients' queues in; out: who is behind, so that their groups are held, how
             much the ring is slowed down where that is not enough, and who is asleep.
Corosync:    none; Corosync keeps what its clients do not read.
Invariants:  a client that reads is waited for, however slowly. One that has stopped reading holds
             its own group for CLIENT_ASLEEP_SECONDS, then only its own queue grows. All queues
             together are bounded, at the cost of those that are asleep.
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
    """What waits for one client."""

    @property
    def client(self) -> ClientId:
        """Its number."""

    @property
    def output_bytes(self) -> int:
        """What it has not read yet."""

    @property
    def taken_bytes(self) -> int:
        """What it has read since it connected."""


class Bounds(NamedTuple):
    """Sizes and times; simulated runs are shorter."""

    slow_bytes: int = CLIENT_OUTPUT_BYTES_SLOW
    far_bytes: int = CLIENT_OUTPUT_BYTES_FAR
    client_bytes: int = CLIENT_OUTPUT_BYTES_MAX
    all_bytes: int = CLIENTS_OUTPUT_BYTES_MAX
    awake_bytes: int = CLIENT_AWAKE_BYTES
    asleep_ns: int = CLIENT_ASLEEP_SECONDS * SECOND


class _Progress(NamedTuple):
    """When a client that is behind was last seen to read."""

    taken_bytes: int
    since: int


BOUNDS: Final = Bounds()


class Readers:
    """The clients of one node, as far as they are behind."""

    __slots__ = ("_behind", "_bounds", "asleep", "awake", "level", "surplus")

    def __init__(self, bounds: Bounds = BOUNDS) -> None:
        self._bounds = bounds
        self._behind: dict[ClientId, _Progress] = {}
        self.level = 0
        """How much the ring is to be slowed down, 0 to PACE_LEVELS."""
        self.awake: frozenset[ClientId] = frozenset()
        """Clients that are behind and read: who sends to their groups has to wait."""
        self.asleep: dict[ClientId, int] = {}
        """Clients that have stopped reading, and what each leaves unread."""
        self.surplus: ClientId | None = None
        """Who has to be disconnected, since all clients together leave too much unread."""

    def knows(self, client: ClientId) -> bool:
        """Whether it was behind when the clients were looked at last."""
        return client in self._behind

    def look(self, queues: Collection[Queue], now: Nanos) -> None:
        """Judge the clients again. Call it often while somebody is behind."""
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
            # A client counts as behind until it has read half of that, so as not to flutter.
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
    """1 up to `least`, PACE_LEVELS from `most` on, and even steps between."""
    return max(1, min(PACE_LEVELS, 1 + (PACE_LEVELS - 1) * (size - least) // (most - least)))
