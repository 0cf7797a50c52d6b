"""What one remote client, and all of them together, may demand of a member.

The limits and shares of time and memory keep one user or certificate, an `Identity`, from crowding
out the others.

A `Budget` enforces a share of the event loop's time, and is work-conserving. The rule is that of
Floyd and Jacobson ("Link-sharing and Resource Management Models for Packet Networks", 1995): a
party may exceed its share unless another, which is within its own, is waiting. Each party has a
token bucket, and work beyond its share is free while there is no such competitor.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Hashable, Iterator
from math import inf
from time import monotonic, perf_counter, thread_time
from typing import Final, Generic, NamedTuple, Protocol, TypeVar

from unisono._base.inline_calls import run_inline
from unisono._base.limits import KIB, MIB


class Share(NamedTuple):
    """The parameters of a `Budget`."""

    rate: float
    """CPU seconds per second, while others are waiting."""
    burst_seconds: float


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
DRAIN_SECONDS_MAX: Final = 2.0
"""How long a member that is stopping waits for its clients' requests."""

# -- budgets ---------------------------------------------------------------------------------------
CALLBACKS_PER_TURN_MAX: Final = 16
SLICE_SECONDS: Final = 0.005
"""The free work after which a party waits for one iteration of the loop, in which the ring runs."""
ANTICIPATION_SECONDS: Final = 0.025
"""For how long after a request or a reply a party counts as waiting, since another usually follows
(Iyer and Druschel, "Anticipatory Scheduling", 2001)."""
RESERVE_PART: Final = 0.5
"""The part of its burst that a party keeps, so that an occasional competitor does not stop it."""
MODEST_PART: Final = 0.75
"""The part that it must have left in order to count as being within its share."""
SAMPLE_SECONDS: Final = 0.01
"""The minimum time between two readings of the thread's CPU clock, and so the maximum error."""


class Demand:
    """The last sign that one of several parties is waiting although it is within its share."""

    def __init__(self) -> None:
        self.party: object = None
        self.seen_at = -inf


class Budget:
    """Work is recorded after it is done, so the balance can be negative. Further work waits."""

    def __init__(self, share: Share, demand: Demand, *, is_lifo: bool = False) -> None:
        """Create a full budget, which competes with the others that have the same `demand`.

        With `is_lifo`, each party's newest callback runs first.
        """
        self.is_held = False
        """Whether work has to wait regardless of the balance."""
        self.is_contended = False
        """Whether new work has to `wait`, either for the balance or for its turn."""
        self._share, self._demand, self._is_lifo = share, demand, is_lifo
        self._loop = asyncio.get_running_loop()
        self._balance = share.burst_seconds
        self._updated_at = self._loop.time()
        self._slice_left = SLICE_SECONDS
        self._waiting: dict[Hashable, dict[Callable[[], object], None]] = {}
        """The callbacks of each party. The parties take turns."""
        self._timer: asyncio.Handle | None = None

    @property
    def is_exhausted(self) -> bool:
        """Whether more has been used than the share allows, or the budget is held."""
        return self.is_held or (self._balance < 0 and self._refill() < 0)

    @property
    def is_unused(self) -> bool:
        """Whether a new budget would be the same as this one."""
        return not self.is_contended and self._refill() >= self._share.burst_seconds

    def spend(self, seconds: float, now: float) -> None:
        """Record work that has ended at the loop's time `now`, and may be free."""
        (rate, burst), demand = self._share, self._demand
        before = min(burst, self._balance + (now - self._updated_at) * rate)
        self._balance, self._updated_at = before - seconds, now
        if self._balance > burst * MODEST_PART:
            demand.party, demand.seen_at = self, now
            return
        if demand.party is self or now - seconds - demand.seen_at > ANTICIPATION_SECONDS:
            self._balance = max(self._balance, min(before, burst * RESERVE_PART))
            self._slice_left -= seconds
        if self._balance < 0 or self._slice_left < 0:
            self._schedule()

    def charge(self, seconds: float) -> None:
        """Record work that is never free, because it delays parties that `Demand` does not show."""
        self._balance = self._refill() - seconds
        self._schedule()

    def set_held(self, *, is_held: bool) -> None:
        """Suspend or resume the turns."""
        self.is_held = is_held
        self._schedule()

    def wait(self, callback: Callable[[], object], party: Hashable = None) -> None:
        """Call `callback` when its turn has come, in a later iteration of the event loop."""
        self._waiting.setdefault(party, {})[callback] = None
        self._schedule()

    def cancel(self, callback: Callable[[], object], party: Hashable = None) -> None:
        """Undo `wait`, if the callback is still waiting."""
        callbacks = self._waiting.get(party, {})
        callbacks.pop(callback, None)
        if not callbacks:
            self._waiting.pop(party, None)
        if not self._waiting:
            self._stop_timer()
            self._schedule()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _refill(self) -> float:
        now, (rate, burst) = self._loop.time(), self._share
        self._balance = min(burst, self._balance + (now - self._updated_at) * rate)
        self._updated_at = now
        return self._balance

    def _schedule(self) -> None:
        self.is_contended = bool(self._waiting) or self._slice_left < 0 or self.is_exhausted
        if self.is_contended and self._timer is None and not self.is_held:
            delay = max(0.0, -self._refill() / self._share.rate)
            self._timer = self._loop.call_later(delay and delay + 0.001, self._serve_next)

    def _serve_next(self) -> None:
        self._slice_left = SLICE_SECONDS
        try:
            for _ in range(CALLBACKS_PER_TURN_MAX):
                if self.is_exhausted or self._slice_left < 0 or not self._waiting:
                    break
                party = next(iter(self._waiting))
                callbacks = self._waiting[party] = self._waiting.pop(party)
                callback = next(reversed(callbacks) if self._is_lifo else iter(callbacks))
                self.cancel(callback, party)
                callback()
        finally:
            self._stop_timer()
            self._schedule()


class Stopwatch:
    """Uses elapsed time, capped by CPU time so that no client is blamed for a pause of the member.

    Steps must not be nested. In a simulation, which must be deterministic, they take no time.
    """

    def __init__(self) -> None:
        self.start: Callable[[], float] = float if run_inline.get() else perf_counter
        """Returns the argument for `stop`."""
        self.cpu_time: Callable[[], float] = float if run_inline.get() else thread_time
        self.now = asyncio.get_running_loop().time if run_inline.get() else monotonic
        """Returns the time for latencies, which also passes in a simulation."""
        self._sample = self.cpu_time()
        self._sample_due = 0.0

    def stop(self, started_at: float) -> float:
        """Return the seconds that a step has taken."""
        now = self.start()
        if now < self._sample_due:
            return now - started_at
        previous, self._sample = self._sample, self.cpu_time()
        self._sample_due = now + SAMPLE_SECONDS
        return min(now - started_at, self._sample - previous)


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
