"""The records of the lock table, and the queue of a single lock."""

from collections import OrderedDict
from typing import Final, TypeAlias

from msgspec import Struct

TICKET_BYTES: Final = 400
"""The approximate memory that a ticket occupies besides its name and value."""

Key: TypeAlias = tuple[int, int]
"""The ID of a session's lease, and the number that its client has given to a ticket."""


class Ticket(Struct, array_like=True, eq=False, gc=False, tag=1):
    """A request for a lock, or a party that is waiting at a barrier."""

    key: Key
    process: tuple[int, int]
    name: bytes
    permits: int
    """For a party, the number of parties."""
    is_shared: bool = False
    value: bytes = b""
    is_party: bool = False
    token: int = 0
    is_broken: bool = False

    @property
    def size(self) -> int:
        """The bytes that count against the quota."""
        return TICKET_BYTES + len(self.name) + len(self.value)


class Passed(Struct, array_like=True, gc=False, tag=2):
    """A party whose barrier has opened, but which may not have learned of that yet."""

    key: Key


class Counters(Struct, array_like=True, gc=False, tag=3):
    """The state that belongs to the table as a whole."""

    token: int = 0
    delayed_at: int = 0
    """The log index at which the lock delay began, for as long as it lasts."""
    seconds_max: float = 0.0
    """The longest lease that has been used for locks. A delay counts only those still in use."""


class Account:
    """The tickets of one lease, oldest first."""

    __slots__ = ("size", "tickets")

    def __init__(self) -> None:
        self.tickets: dict[Ticket, None] = {}
        self.size = 0


class LockQueue:
    """The holders of a lock and its waiters, each in the order of their arrival."""

    __slots__ = ("holders", "permits", "waiters")

    def __init__(self, permits: int) -> None:
        self.permits = permits
        # A plain dict takes linear time to find its first key after many deletions.
        self.holders: OrderedDict[Ticket, None] = OrderedDict()
        self.waiters: OrderedDict[Ticket, None] = OrderedDict()

    def admits(self, ticket: Ticket) -> bool:
        """Return True if `ticket` may join the holders."""
        if not self.holders:
            return True
        if next(iter(self.holders)).is_shared:
            return ticket.is_shared
        return not ticket.is_shared and len(self.holders) < self.permits
