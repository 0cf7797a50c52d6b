"""Fair shares of a capacity that several users draw on.

Fixed shares would waste most of the capacity, because the number of users is unknown. The limit of
each user is therefore relative to the space that is still free, like the dynamic thresholds with
which switches share their packet buffers.
"""

from collections.abc import Hashable
from typing import Final

_RESERVE_DIVISOR: Final = 16
"""One sixteenth of the capacity is left for the user to whom it belongs."""
_LONE_USER_FACTOR: Final = 4
"""The factor that lets a lone user take four fifths of the rest: three quarters of the capacity."""


class Shares:
    """The amounts that guests hold of any number of pools, such as the priority areas of queues.

    A guest may hold as much as it leaves free, or four times as much while it is the only one. The
    owner of a pool is neither counted nor limited.
    """

    def __init__(self) -> None:
        self._pools: dict[Hashable, dict[Hashable, int]] = {}

    def allows(
        self, pool: Hashable, guest: Hashable, amount: int, used: int, capacity: int
    ) -> bool:
        """Return True if `guest` may take `amount` more. `used` includes the owner's usage."""
        if amount <= 0:
            return True
        amounts = self._pools.get(pool, {})
        factor = _LONE_USER_FACTOR if amounts.keys() <= {guest} else 1
        spare = capacity - capacity // _RESERVE_DIVISOR - used - amount
        return amounts.get(guest, 0) + amount <= spare * factor

    def add(self, pool: Hashable, guest: Hashable, amount: int) -> None:
        """Add `amount`, which may be negative, to what `guest` holds."""
        amounts = self._pools.setdefault(pool, {})
        amounts[guest] = amounts.get(guest, 0) + amount
        if not amounts[guest]:
            del amounts[guest]
        if not amounts:
            del self._pools[pool]

    def discard(self, pool: Hashable) -> None:
        """Forget a pool that no longer exists."""
        self._pools.pop(pool, None)


def largest_share(capacity: int) -> int:
    """Return the most that a guest can ever hold of `capacity`."""
    shared = capacity - capacity // _RESERVE_DIVISOR
    return shared * _LONE_USER_FACTOR // (_LONE_USER_FACTOR + 1)


def fits_in_total(own: int, used: int, total: int) -> bool:
    """Return True if an ordinary user may hold `own` of `total` while all users hold `used`.

    Both amounts include the request. The last eighth of the total is for users that hold little,
    and the last quarter of that is for root.
    """
    free = total - used
    return free >= total // 8 or own * 4 <= free - total // 32
