"""Accounting for the file descriptors that local clients consume.

All servers of a daemon share one budget, which excludes the descriptors that the daemon needs for
itself. A user may hold at most as many descriptors as remain free, so greedy users always leave
room for the next one. Corosync has no equivalent.
"""

import resource
from collections import Counter
from typing import Final, Protocol

from unisono._base.limits import CLIENT_DESCRIPTORS_MAX, DESCRIPTORS_RESERVED
from unisono.engine.limits import HANDSHAKES_PER_UID_MAX, UNAUTHORIZED_HANDSHAKES_MAX

REFUSED: Final = -1
"""Pseudo-uid charged for peers that will be rejected once their handshake completes."""


class Handshake(Protocol):
    """A peer that has connected but not yet completed its handshake."""

    def abort(self) -> None:
        """Close the peer's socket and call `remove_handshake`."""


class DescriptorBudget:
    """The file descriptors available to clients, and each user's share of them."""

    __slots__ = ("_handshakes", "_held", "free", "limit")

    def __init__(self, limit: int = CLIENT_DESCRIPTORS_MAX) -> None:
        self.limit = limit
        """Maximum number of descriptors for all clients combined."""
        self.free = limit
        self._held: Counter[int] = Counter()
        self._handshakes: dict[int, dict[Handshake, None]] = {}

    @classmethod
    def for_process(cls) -> "DescriptorBudget":
        """Create a budget from RLIMIT_NOFILE, less a reserve for the daemon itself."""
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        if limit == resource.RLIM_INFINITY:
            return cls()
        return cls(min(limit - min(DESCRIPTORS_RESERVED, limit // 2), CLIENT_DESCRIPTORS_MAX))

    def can_acquire(self, uid: int, descriptors: int) -> bool:
        """Return True if `uid` may acquire this many additional descriptors."""
        return self._held[uid] + descriptors <= self.free - descriptors

    def acquire(self, uid: int, descriptors: int) -> bool:
        """Charge `descriptors` to `uid`, or return False if that would exceed its share."""
        if not self.can_acquire(uid, descriptors):
            return False
        self._held[uid] += descriptors
        self.free -= descriptors
        return True

    def release(self, uid: int, descriptors: int) -> None:
        """Return descriptors charged to `uid` to the budget."""
        self.free += descriptors
        self._held[uid] -= descriptors
        if not self._held[uid]:
            del self._held[uid]

    def add_handshake(self, handshake: Handshake, uid: int) -> bool:
        """Register a pending handshake, or return False if `uid` has no descriptor left for it.

        The user's oldest pending handshakes are aborted to make room, so that idle peers cannot
        lock out new ones.
        """
        count_max, cost = _limits(uid)
        while (waiting := self._handshakes.get(uid)) and (
            len(waiting) >= count_max or not self.can_acquire(uid, cost)
        ):
            next(iter(waiting)).abort()
        if not self.acquire(uid, cost):
            return False
        self._handshakes.setdefault(uid, {})[handshake] = None
        return True

    def remove_handshake(self, handshake: Handshake, uid: int) -> None:
        """Unregister a handshake that has completed or been aborted."""
        waiting = self._handshakes[uid]
        del waiting[handshake]
        if not waiting:
            del self._handshakes[uid]
        self.release(uid, _limits(uid)[1])


def _limits(uid: int) -> tuple[int, int]:
    """Return the maximum number of pending handshakes for `uid` and the cost of each."""
    return (UNAUTHORIZED_HANDSHAKES_MAX, 0) if uid == REFUSED else (HANDSHAKES_PER_UID_MAX, 1)
