"""The records of the lock table, and the queue of a single lock."""

from collections import OrderedDict
from itertools import islice
from typing import Final, TypeAlias

from msgspec import Struct

from unisono.replicated._limits import HOLDERS_LISTED_MAX, LEADER_VALUE_BYTES_MAX
from unisono.replicated._log.protocol.configuration import ProcessId
from unisono.replicated._state.lock_messages import Holder, LockRow, Mode, Origin, TicketState
from unisono.replicated._state.remote_clients import is_remote

TICKET_BYTES: Final = 400
"""The approximate memory that a ticket occupies besides its name and value."""
FOLLOWING_MODES: Final = frozenset({Mode.CANDIDATE, Mode.OBSERVER})

Key: TypeAlias = tuple[bytes, int]
"""A client's ID, and the number that it has given to a ticket or session."""


class Ticket(Struct, array_like=True, eq=False, gc=False, tag=1):
    """A request for a lock, an observer of an election, or a party at a barrier."""

    client: bytes
    number: int
    process: ProcessId
    name: str
    permits: int
    """For a party, the number of parties."""
    session: int | None = None
    """None for a party, which has no lease."""
    mode: Mode = Mode.EXCLUSIVE
    value: bytes = b""
    token: int = 0
    is_broken: bool = False

    @property
    def size(self) -> int:
        """The bytes that count against a quota. A follower pays for the value that it is sent."""
        value_bytes = LEADER_VALUE_BYTES_MAX if self.mode in FOLLOWING_MODES else len(self.value)
        return TICKET_BYTES + len(self.name) + value_bytes

    def to_state(self) -> TicketState:
        """Describe the ticket for its own client."""
        return TicketState(self.number, self.token, self.is_broken)

    def to_holder(self) -> Holder:
        """Describe the ticket for other clients."""
        return Holder(self.process, self.token, is_remote(self.client), self.is_broken)


class SessionRecord(Struct, array_like=True, gc=False, tag=2):
    """A client's lease, which exists for as long as it has tickets."""

    client: bytes
    number: int
    node: int
    origin: Origin
    seconds: float
    """The lease plus the grace period."""
    renewed_at: int
    """The log index of the last renewal."""


class Counters(Struct, array_like=True, gc=False, tag=3):
    """The state that belongs to the table as a whole."""

    cluster: bytes = b""
    token: int = 0
    doubtful_token: int = 0
    """The last token before the latest view that may have lost entries."""
    delayed_at: int = 0
    """The log index of that view or of an `Inherit`, for as long as it delays grants."""
    seconds_max: float = 0.0
    """The longest lease plus grace period known to be in use."""
    delay_seconds: float = 0.0
    """The length of the delay if it is known, because it was inherited from another cluster."""


class Account:
    """The tickets of one client."""

    __slots__ = ("size", "tickets")

    def __init__(self) -> None:
        self.tickets: dict[int, Ticket] = {}
        self.size = 0


class LockQueue:
    """The holders of a lock and its waiters, each in the order of their arrival."""

    __slots__ = ("holders", "permits", "waiters")

    def __init__(self, permits: int) -> None:
        self.permits = permits
        # A plain dict takes linear time to find its first key after many deletions.
        self.holders: OrderedDict[Ticket, None] = OrderedDict()
        self.waiters: OrderedDict[Ticket, None] = OrderedDict()

    def admits(self, mode: Mode) -> bool:
        """Return True if a ticket in `mode` may join the holders."""
        if not self.holders:
            return True
        if next(iter(self.holders)).mode is Mode.SHARED:
            return mode is Mode.SHARED
        return mode is not Mode.SHARED and len(self.holders) < self.permits

    def to_row(self, name: str) -> LockRow:
        """Describe the lock."""
        first = next(iter(self.holders or self.waiters))
        holders = [each.to_holder() for each in islice(self.holders, HOLDERS_LISTED_MAX)]
        is_shared = first.mode is Mode.SHARED
        return LockRow(name, self.permits, is_shared, holders, len(self.waiters), first.value)
