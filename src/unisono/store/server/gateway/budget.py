"""What one remote client, and all of them together, may demand of a member.

The limits and shares of time and memory keep one user or certificate, an `Identity`, from crowding
out the others.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final, Generic, Protocol, TypeVar

from unisono._base.limits import KIB, MIB
from unisono._daemon.time_shares import Budget, Demand, Share

# -- before authentication -------------------------------------------------------------------------
HANDSHAKES_MAX: Final = 1_024
BEGUN_HANDSHAKES_MAX: Final = 256
"""How many of them may have a TLS session, which takes about 50 KiB."""
IRREGULAR_HANDSHAKES_MAX: Final = 24
"""How many of those may wait after anything but a simple ClientHello. Real clients rarely do.

OpenSSL allocates what a message's header announces, so nine bytes can take another 170 KiB.
"""
HANDSHAKE_BYTES_MAX: Final = 32 * KIB
"""What a peer may send before it is authenticated. Real clients send about 2 KiB."""
HANDSHAKE_SECONDS_MAX: Final = 10.0
HANDSHAKE_SHARE: Final = Share(0.5, 0.05)
"""The elapsed time for all TLS handshakes, which take one to several milliseconds each.

The burst is all that they get in one iteration of the loop, however long that takes.
"""
HANDSHAKE_CHARGE_SECONDS_MAX: Final = 0.25
"""The most that one step counts for, so that a pause of the member does not lock clients out."""
ACCEPTS_PER_TURN_MAX: Final = 64
"""Enough to empty the kernel's queue quickly, in which renewals have no priority."""

# -- requests --------------------------------------------------------------------------------------
CONNECTIONS_MAX: Final = 4_096
CONNECTIONS_PER_TURN_MAX: Final = 256
"""How many are read, are sent pending output, or are dismissed, in one iteration of the loop.

A burst of requests, a new primary or a revocation concerns all of them, which would keep the ring
waiting.
"""
VISIBLE_CONNECTIONS_MAX: Final = 256
"""The number from which new ones are hidden from the garbage collector."""
SESSION_SECONDS: Final = 0.0005
"""The CPU time that is charged for committing the start and the end of a session."""
REQUESTS_IN_FLIGHT_MAX: Final = 8
REQUEST_BYTES_IN_FLIGHT_MAX: Final = 768 * KIB
"""Size of a client's uncommitted requests above which the member stops reading from it."""
IDENTITY_BYTES_IN_FLIGHT_MAX: Final = 2 * MIB
"""The same for all clients with one identity."""
REQUEST_OVERHEAD_BYTES: Final = 4 * KIB
"""What each request counts for besides its size."""
READ_BYTES: Final = 256 * KIB
FRAMES_PER_TURN_MAX: Final = 64
"""Number of a client's messages that are handled before the event loop serves the others."""
CONNECTION_SHARE: Final = Share(0.25, 0.05)
"""The CPU time for reading and executing one client's requests, while others are waiting."""
IDENTITY_SHARE: Final = Share(0.5, 0.5)
"""The same for all clients with one identity, which reconnecting does not reset."""
RENEWAL_SHARE: Final = Share(0.25, 0.25)
"""The separate share for an identity's connections that only renew leases."""
UNBILLED_SECONDS_MAX: Final = 0.0005
BILLING_SECONDS: Final = 0.01
"""How often a connection passes less than that to its budgets, which also shows that it is busy."""
STEP_SECONDS_MAX: Final = 0.025
"""The length from which one uninterruptible step counts as keeping the ring waiting."""
LONG_TURN_PART: Final = 1 / 3
"""What is charged of such a step if it holds up only this member. That leaves the ring 25%."""
BACKLOG_SECONDS_MAX: Final = 0.1
"""The estimated cost of an identity's uncommitted writes from which none of them is free."""
IDENTITY_RENEWALS_MAX: Final = 16_384
HELLO_SECONDS_MAX: Final = 5.0
SILENCE_SECONDS_MAX: Final = 30.0
"""How long a client may pause in the middle of a request or a reply."""
IDLE_SECONDS_MAX: Final = 600.0
"""How long a client on another host, which may have vanished, may be silent between requests."""

# -- reads -----------------------------------------------------------------------------------------
READS_IN_FLIGHT_MAX: Final = 64
"""Number of a client's unanswered reads and renewals, not counting long polls."""
READ_OVERHEAD_BYTES: Final = 512
TURN_SECONDS: Final = 0.002
"""The CPU time after which a client's remaining reads wait for another turn."""
IDENTITY_POLL_BYTES_MAX: Final = 256 * MIB
"""The memory for the long polls of all clients with one identity, which is enough for 50,000."""
POLL_OVERHEAD_BYTES: Final = 4 * KIB
DECODED_BYTES_PER_BYTE: Final = 16
CANCELS_PER_TURN_MAX: Final = 256
FAN_OUT_SHARE: Final = Share(0.25, 0.02)
"""The CPU time for the long polls that changes have woken."""

# -- output ----------------------------------------------------------------------------------------
WRITE_BYTES: Final = 64 * KIB
"""Size of a client's unsent replies above which the member takes no more of its requests."""
BACKLOG_BYTES_MAX: Final = 64 * MIB
"""The size at which it is disconnected. Only requests that had already started can lead to that."""
BUFFER_BYTES_MAX: Final = 256 * MIB
"""The memory for all clients that are not reading, or have not finished sending a frame."""
BUFFER_CHECK_BYTES: Final = BUFFER_BYTES_MAX // 8
"""The output after which that is checked early. Gigabytes could pile up between two timers."""
DRAIN_SECONDS_MAX: Final = 2.0
"""How long a member that is stopping waits for its clients' requests."""


class Buffered(Protocol):
    """What `find_memory_hogs` needs of a connection."""

    @property
    def buffered_bytes(self) -> int:
        """The memory that is held for this client."""


C = TypeVar("C", bound=Buffered)


class Identity(Generic[C]):
    """The connections that have authenticated under one name."""

    def __init__(self, name: str, demand: Demand, *, is_privileged: bool = False) -> None:
        self.name = name
        self.is_privileged = is_privileged
        """Whether these clients are in the member's own process, and so are not throttled."""
        self.connections: dict[C, None] = {}
        """Oldest first."""
        self.budget = Budget(IDENTITY_SHARE, demand)
        self.renewal_budget = Budget(RENEWAL_SHARE, demand)
        """The budget of the connections that carry no data."""
        self.poll_bytes = 0
        """The approximate memory of the long polls."""
        self.writes = 0
        """The number of uncommitted writes."""
        self._bytes_in_flight = self._renewals = 0

    @property
    def is_unused(self) -> bool:
        """Whether a new account would be the same as this one."""
        is_active = self.connections or self._bytes_in_flight or self._renewals
        return not is_active and self.budget.is_unused and self.renewal_budget.is_unused

    def add_renewals(self, count: int) -> None:
        """Count uncommitted renewals. `count` may be negative."""
        self._renewals += count
        self.renewal_budget.set_held(is_held=self._renewals >= IDENTITY_RENEWALS_MAX)

    def add_in_flight(self, size: int) -> None:
        """Count uncommitted requests, behind which all others queue. `size` may be negative."""
        self._bytes_in_flight += size
        is_held = self._bytes_in_flight >= IDENTITY_BYTES_IN_FLIGHT_MAX
        if is_held is not self.budget.is_held:
            self.budget.set_held(is_held=is_held)


def find_memory_hogs(identities: Collection[Identity[C]]) -> Iterator[C]:
    """Yield the connections to close, starting with the largest of the largest identity."""
    sizes = {each: each.buffered_bytes for identity in identities for each in identity.connections}
    if sum(sizes.values()) <= BUFFER_BYTES_MAX:
        return
    queues = {each: sorted(each.connections, key=sizes.__getitem__) for each in identities}
    totals = {each: sum(map(sizes.__getitem__, queue)) for each, queue in queues.items()}
    while sum(totals.values()) > BUFFER_BYTES_MAX:
        largest = max(totals, key=totals.__getitem__)
        totals[largest] -= sizes[victim := queues[largest].pop()]
        yield victim
