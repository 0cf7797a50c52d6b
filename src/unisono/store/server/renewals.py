"""How a member gets its clients' leases renewed, even if it is far behind with the log.

A renewal is an entry that overtakes the member's unsent operations. A lagging member would execute
it too late for the holder, so it asks the primary to log the renewal and to report the outcome.
That exchange goes through the group, because the link from the primary is full of entries. A member
may not know yet that it lags, so it also asks whenever its own entry is late (a hedged request;
Dean and Barroso, "The Tail at Scale", 2013).

Either way, the holder's answer comes from a member that has executed an entry which was logged
after the holder sent its request. The rules in `lease_expiry` need no more than that.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Annotated, Final, TypeAlias

from msgspec import DecodeError, Meta, Struct, msgpack

from unisono._base.errors import CommitUnknown
from unisono.replication.driver import ReplicaDriver
from unisono.store.limits import LEASES_PER_ENTRY_MAX
from unisono.store.state.leases import LeaseTable
from unisono.store.state.operations import Renewal, encode_operation

SPACING_SECONDS: Final = 0.02
"""The minimum time between a member's entries with renewals, so that many share one."""
HEDGE_SECONDS: Final = 0.4
"""How long a renewal waits before the primary is asked, or is asked again."""

Notices: TypeAlias = list[tuple[str, int]] | None
"""The holdings that a lease has lost, or None if it has ended."""
RenewalCallback: TypeAlias = Callable[[Notices, CommitUnknown | None], object]
_BatchId: TypeAlias = tuple[bytes, int]
"""A replica's client ID and a number. If one were reused, an old answer could extend a lease."""


class _RenewalRequest(Struct, frozen=True, array_like=True, tag=0):
    id: _BatchId
    cluster: bytes
    leases: Annotated[tuple[int, ...], Meta(max_length=LEASES_PER_ENTRY_MAX)]


class _RenewalAnswer(Struct, frozen=True, array_like=True, tag=1):
    id: _BatchId
    notices: dict[int, Notices]
    """It leaves out the leases that have ended."""


_decode: Final = msgpack.Decoder(_RenewalRequest | _RenewalAnswer).decode


class Renewals:
    """The renewals that are waiting at one member. Its gateways limit their number."""

    def __init__(self, driver: ReplicaDriver, table: LeaseTable) -> None:
        self._driver, self._table = driver, table
        self._loop = asyncio.get_running_loop()
        self._queue: list[tuple[int, RenewalCallback]] = []
        self._sent_at, self._count = -inf, 0
        self._waiting: dict[_BatchId, tuple[_RenewalRequest, tuple[RenewalCallback, ...]]] = {}
        self._logged: set[_BatchId] = set()
        """The batches of any member that this one has submitted and not yet executed."""
        driver.on_note = self._on_note

    def renew(self, lease: int, callback: RenewalCallback) -> None:
        """Renew a lease. This does not wait for earlier ones, or an expiry could overtake it."""
        if not self._queue:
            self._loop.call_at(max(self._loop.time(), self._sent_at + SPACING_SECONDS), self._flush)
        self._queue.append((lease, callback))

    def _flush(self) -> None:
        core = self._driver.core
        queue, self._queue, self._sent_at = self._queue, [], self._loop.time()
        for start in range(0, len(queue), LEASES_PER_ENTRY_MAX):
            leases, callbacks = zip(*queue[start : start + LEASES_PER_ENTRY_MAX], strict=True)
            self._count += 1
            request = _RenewalRequest((core.client.id, self._count), core.state.cluster, leases)
            self._waiting[request.id] = request, callbacks
            self._keep_trying(request)

    def _keep_trying(self, request: _RenewalRequest) -> None:
        if request.id in self._waiting:
            self._loop.call_later(HEDGE_SECONDS, self._keep_trying, request)
            self._attempt(request)

    def on_status(self) -> None:
        """Try again without delay, because the member may have joined a view or stopped."""
        for request, _ in self._waiting.values():
            if request.id not in self._logged:
                self._loop.call_soon(self._attempt, request)

    def _attempt(self, request: _RenewalRequest) -> None:
        driver = self._driver
        if driver.stopped.is_set():
            self._finish(_RenewalAnswer(request.id, {}), CommitUnknown("the member has stopped"))
        elif not (driver.core.is_behind or request.id in self._logged):
            self._log(request)
        elif not (driver.core.is_primary or driver.is_blocked or driver.storage_error):
            driver.send_note(msgpack.encode(request))

    def _log(self, request: _RenewalRequest) -> None:
        self._logged.add(request.id)
        operation = encode_operation(Renewal(request.leases))
        self._driver.submit_urgent(operation, partial(self._on_executed, request))

    def _on_executed(self, request: _RenewalRequest, unknown: CommitUnknown | None) -> None:
        self._logged.remove(request.id)
        live = filter(None, map(self._table.find, request.leases))
        answer = _RenewalAnswer(request.id, {lease.id: [*lease.notices] for lease in live})
        if request.id[0] == self._driver.client_id:
            self._finish(answer, unknown)
        elif unknown is None:
            self._driver.send_note(msgpack.encode(answer))

    def _finish(self, answer: _RenewalAnswer, unknown: CommitUnknown | None) -> None:
        if answer.id in self._waiting:
            request, callbacks = self._waiting.pop(answer.id)
            for lease, callback in zip(request.leases, callbacks, strict=True):
                callback(answer.notices.get(lease), unknown)

    def _on_note(self, data: bytes) -> None:
        core = self._driver.core
        try:
            note = _decode(data)
        except (DecodeError, UnicodeError, RecursionError):
            core.counters["malformed_messages"] += 1
            return
        if isinstance(note, _RenewalAnswer):
            self._finish(note, None)
        # The primary of another cluster in this group would answer for the wrong leases.
        elif core.is_primary and note.cluster == core.state.cluster and note.id not in self._logged:
            self._log(note)
