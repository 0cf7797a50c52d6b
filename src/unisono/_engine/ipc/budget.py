"""The budget of local clients: the file descriptors that all servers of a daemon share.

Interface:   uids, numbers of descriptors, and greetings, which it ends when others need the space.
Corosync:    none.
Invariants:  the daemon's own descriptors are never given to clients. A user may hold as many as are
             left free for all others: however many users take what they can, the next one gets in.
"""

import resource
from collections import Counter
from typing import Final, Protocol

from unisono._base.limits import CLIENT_DESCRIPTORS_MAX, DESCRIPTORS_RESERVED
from unisono._engine.limits import GREETINGS_PER_UID_MAX, GREETINGS_REFUSED_MAX

REFUSED: Final = -1
"""The holder of all peers that will be refused as soon as they speak: no user has this uid."""


class Greeting(Protocol):
    """A peer that has connected and not spoken yet."""

    def end(self) -> None:
        """Close its socket; `forget` follows."""


class Budget:
    """What clients may take, and who has taken it."""

    __slots__ = ("_greetings", "_held", "free", "limit")

    def __init__(self, limit: int = CLIENT_DESCRIPTORS_MAX) -> None:
        self.limit = limit
        """Descriptors of all clients together."""
        self.free = limit
        self._held: Counter[int] = Counter()
        self._greetings: dict[int, dict[Greeting, None]] = {}

    @classmethod
    def of_process(cls) -> "Budget":
        """What this process can open, less what it needs for itself."""
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        if limit == resource.RLIM_INFINITY:
            return cls()
        return cls(min(limit - min(DESCRIPTORS_RESERVED, limit // 2), CLIENT_DESCRIPTORS_MAX))

    def admits(self, uid: int, descriptors: int) -> bool:
        """Whether a user may have so many more."""
        return self._held[uid] + descriptors <= self.free - descriptors

    def take(self, uid: int, descriptors: int) -> bool:
        """Let a user have so many more; False, and nothing is taken, when that is too much."""
        if not self.admits(uid, descriptors):
            return False
        self._held[uid] += descriptors
        self.free -= descriptors
        return True

    def give_back(self, uid: int, descriptors: int) -> None:
        """A user needs so many no longer."""
        self.free += descriptors
        self._held[uid] -= descriptors
        if not self._held[uid]:
            del self._held[uid]

    def await_greeting(self, greeting: Greeting, uid: int) -> bool:
        """Give a peer time to speak; False when its user has no descriptor left for it.

        The oldest silent peer of the same user makes space: silence keeps nobody out.
        """
        most, cost = _limits(uid)
        while (waiting := self._greetings.get(uid)) and (
            len(waiting) >= most or not self.admits(uid, cost)
        ):
            next(iter(waiting)).end()
        if not self.take(uid, cost):
            return False
        self._greetings.setdefault(uid, {})[greeting] = None
        return True

    def forget(self, greeting: Greeting, uid: int) -> None:
        """A peer has spoken, or is gone."""
        waiting = self._greetings[uid]
        del waiting[greeting]
        if not waiting:
            del self._greetings[uid]
        self.give_back(uid, _limits(uid)[1])


def _limits(uid: int) -> tuple[int, int]:
    """How many silent peers this holder may have, and what each of them costs of the budget."""
    return (GREETINGS_REFUSED_MAX, 0) if uid == REFUSED else (GREETINGS_PER_UID_MAX, 1)
