"""The daemon's side of the leases that cover locks: rules 3 and 4 of `unisono._base.holds`.

Every daemon counts down every lease, so a lock passes on whichever process hangs. Outages count
too, because a holder gives up its locks for good at its own deadline.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import ceil, inf
from typing import Final

from unisono._base.conditions import Code, Condition
from unisono._base.errors import UnisonoError
from unisono._base.holds import (
    CLOCK_RATE_RATIO_MAX,
    FAILURE_DETECTION_SECONDS,
    PAIR_DECISION_SECONDS,
    RENEWALS_PER_LEASE,
    default_lease,
)
from unisono._base.ids import SECOND
from unisono._os.linux.process_table import process_table
from unisono.ais.limits import AIS_LEASE_SECONDS, AIS_LEASE_SECONDS_MAX
from unisono.ais.services.lck import FORGOTTEN, Lease
from unisono.ais.services.state import State
from unisono.ais.wire.lck import Recalled, Renewed
from unisono.ais.wire.messages import Operation, OperationType, encode_operation
from unisono.ais.wire.objects import ConnectionId, Notification
from unisono.ais.wire.records import encode

CHECK_SECONDS: Final = 0.2
READING_SECONDS: Final = 5.0
"""How often the ring's exclusion time is read, since it can change while the ring daemon runs."""
REPRIEVE_SECONDS: Final = 1.0
"""The time after an outage in which clients can release their lost locks, and so stay connected."""
RECALL_SECONDS: Final = 2.0
"""How long a daemon that is stopping waits for its clients to release their locks."""
_RECALL_POLL_SECONDS: Final = 0.02
_PAUSE_SHARE: Final = 1 - 2 / RENEWALS_PER_LEASE
"""What remains of a lease without the grace period and the interval between renewals."""
_STALL_TIMEOUTS: Final = 3
"""How long `RingProbe` may take to disconnect a client that does not count down a lease."""


class Leases:
    """Passes on the renewals of local clients, and reports the leases that have run out."""

    def __init__(
        self, node: int, state: State, write: Callable[[OperationType, bytes], None]
    ) -> None:
        self.configured_seconds = 0
        self.stall_timeout = default_lease(FAILURE_DETECTION_SECONDS)
        self.serving_since = inf
        """When the daemon last began to serve, on the event loop's clock."""
        self.requested: dict[ConnectionId, int] = {}
        """The number of each renewal that is waiting for a batch."""
        self._node, self._state, self._write = node, state, write
        self._exclusion_seconds = FAILURE_DETECTION_SECONDS
        self._in_flight: dict[ConnectionId, int] = {}
        self._seen: dict[tuple[ConnectionId, Lease], float] = {}

    @property
    def seconds(self) -> int:
        """The lease for local clients. The default outlasts the failure of another node."""
        pause = default_lease(self._exclusion_seconds)
        if len({*self._state.daemons.voters}) == 2:
            pause = max(pause, PAIR_DECISION_SECONDS)
        default = min(max(AIS_LEASE_SECONDS, ceil(pause / _PAUSE_SHARE)), AIS_LEASE_SECONDS_MAX)
        return self.configured_seconds or default

    async def follow_ring(self, read_exclusion_seconds: Callable[[], Awaitable[float]]) -> None:
        """Keep the default up to date, until cancelled."""
        while True:
            # Over libqb, the query needs a new connection and may need a new thread (RuntimeError).
            with suppress(UnisonoError, OSError, RuntimeError):
                self._exclusion_seconds = await read_exclusion_seconds() or self._exclusion_seconds
            await asyncio.sleep(READING_SECONDS)

    # -- Renewals ----------------------------------------------------------------------------------

    def take_renewals(self, time: int) -> list[bytes]:
        """Return the operations for the next batch. Call `confirm` once that has finished."""
        self._in_flight, self.requested = self.requested, {}
        body = encode(self.seconds * SECOND)
        return [
            encode_operation(Operation(OperationType.LEASE, connection, time, number, body=body))
            for connection, number in self._in_flight.items()
        ]

    def confirm(self) -> list[Notification]:
        """Return the answers to the renewals in the batch that has been committed."""
        renewals, self._in_flight = self._in_flight, {}
        return [
            Notification(connection, Renewed(number, self._find_duration(connection, number)))
            for connection, number in renewals.items()
        ]

    def _find_duration(self, connection: ConnectionId, number: int) -> int:
        locks = self._state.locks
        if not locks.is_renewable(connection):
            return 0
        lease = locks.leases.get(connection)
        return lease.duration if lease and lease.renewal == number else 0

    async def recall(
        self, deliver: Callable[[Notification], None], can_commit: Callable[[], bool]
    ) -> None:
        """Ask local clients for their locks, so that the next holders need not wait for leases."""
        local = [each for each in self._state.locks.leases if each.node == self._node]
        for connection in local:
            deliver(Notification(connection, Recalled(b"the AIS daemon is shutting down")))
        for _ in range(round(RECALL_SECONDS / _RECALL_POLL_SECONDS)):
            holders = filter(self._state.locks.is_holder, local)
            if not can_commit() or self._state.connections.keys().isdisjoint(holders):
                return
            await asyncio.sleep(_RECALL_POLL_SECONDS)

    def encode_final_leases(self, time: int) -> list[bytes]:
        """Return short leases for the local holders without one, which are about to be told."""
        locks, body = self._state.locks, encode(int(RECALL_SECONDS * SECOND))
        return [
            encode_operation(Operation(OperationType.LEASE, each, time, 1, body=body))
            for each in self._state.connections
            if each.node == self._node and locks.is_holder(each) and each not in locks.leases
        ]

    # -- Expiry ------------------------------------------------------------------------------------

    async def expire(self) -> None:
        """Count down the leases until cancelled. It is safe to see a renewal late."""
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            now = asyncio.get_running_loop().time()
            leases = self._state.locks.list_leases_in_use().items()
            self._seen = {each: self._seen.get(each, now) for each in leases}
            overdue = {
                connection: lease.renewal
                for connection, lease in leases
                if now >= self._find_end(connection, lease) or self._has_exited(connection)
            }
            if overdue and self._state.may_expire(self._node):
                self._write(OperationType.EXPIRE, encode(overdue))

    def describe_delay(self) -> Condition | None:
        """Return for how long no lock is granted because data may be lost, if that is so."""
        lease = self._state.locks.leases.get(FORGOTTEN)
        if lease is None or (FORGOTTEN, lease) not in self._seen or self.serving_since == inf:
            return None
        seconds = max(self._find_end(FORGOTTEN, lease) - asyncio.get_running_loop().time(), 0)
        return Condition(Code.GRANTS_DELAYED, seconds=round(seconds))

    def _has_exited(self, connection: ConnectionId) -> bool:
        """Return True if a local holder has exited since its connection was lost."""
        if connection.node != self._node or connection in self._state.connections:
            return False
        pid = self._state.locks.find_holder_pid(connection)
        return pid > 0 and process_table.get().has_exited(pid)

    def _find_end(self, connection: ConnectionId, lease: Lease) -> float:
        seconds = lease.duration / SECOND
        if connection == FORGOTTEN:
            seconds = max(seconds, self.seconds)
        seconds = seconds or _STALL_TIMEOUTS * self.stall_timeout
        reprieve = REPRIEVE_SECONDS if connection in self._state.connections else 0.0
        end = self._seen[connection, lease] + seconds * CLOCK_RATE_RATIO_MAX
        return max(end, self.serving_since + reprieve)
