"""The consumer's side of the reservations in a `Queue`."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from math import ceil, inf
from typing import Any, Final, Generic

from unisono._base.errors import (
    CommitUnknown,
    LeaseLost,
    QuotaExceeded,
    Unavailable,
    UnisonoError,
    UsageError,
)
from unisono._base.holds import Hold
from unisono.replicated._client.aio.primitives import IS_BLOCKING, Call, LossGuard
from unisono.replicated._client.aio.session import Session
from unisono.replicated._client.deadlines import seconds_left
from unisono.replicated._client.job import Job
from unisono.replicated._client.remote.requests import Destination, encode_name
from unisono.replicated._limits import JOB_ERROR_BYTES_MAX, TTL_SECONDS_MAX
from unisono.replicated._wire.values import V

KIND: Final = "Queue"
LOG: Final = logging.getLogger("unisono")
DEADLINE_SECONDS_PER_BLOCK: Final = 5e-6
"""The pause between two searches for overdue blocks, which keeps their total cost linear."""


def to_ms(name: str, seconds: object, low: float = 0) -> int:
    """Return the option `name` in milliseconds. Raises UsageError if it is out of range."""
    if not (isinstance(seconds, (int, float)) and low <= seconds <= TTL_SECONDS_MAX):
        raise UsageError(f"{name} must be from {low} to {TTL_SECONDS_MAX} seconds, got {seconds!r}")
    return ceil(seconds * 1000)


def describe_error(error: BaseException) -> str:
    """Return an exception's class and text, even if its `__str__` raises."""
    with suppress(Exception):
        if text := str(error):
            return f"{type(error).__name__}: {text}"
    return type(error).__name__


class Consumer(Generic[V]):
    """What the reservations of one `Queue` object have in common."""

    def __init__(self, session: Session, name: str, decode: Callable[[bytes], V]) -> None:
        self.session, self.name, self.decode = session, name, decode
        self.shared: SharedHold | None = None

    async def poll(self, lease: int, end: float) -> None:
        """Wait until a job may be ready. Raises Unavailable at the time `end`."""
        session = self.session
        if (left := end - session.now()) > 0:
            limit = None if end == inf else left
            with suppress(Unavailable):
                await session.read(KIND, self.name, "wait", (lease,), waits=True, timeout=limit)
            if session.now() < end:
                return
        reason = "none is ready" if session.is_synced else session.explain_unavailability()
        raise Unavailable(f"timed out waiting for a job of queue {self.name!r}: {reason}")


class SharedHold:
    """One hold on the connection's lease, and one timer, for reservations that overlap in time.

    Threads need no mutex: `join` and `leave` each write before they read what the other writes.
    """

    def __init__(self, session: Session, name: str, hold: Hold, first: int) -> None:
        self.hold, hold.on_loss = hold, self._on_loss
        self.destination = Destination(KIND, encode_name(name), hold.lease)
        self._session = session
        self._tickets: dict[int, tuple[LossGuard, float] | None] = {first: None}
        """The guard and the deadline of each ticket whose block is running."""
        self._is_closed = False
        self._due = inf
        self._cancel_timer: Callable[[], object] = lambda: None

    def join(self, ticket: int) -> bool:
        """Keep the lease renewed for a ticket. Return False if that takes a new hold."""
        self._tickets[ticket] = None
        if self._is_closed or self.hold.loss or self.hold.is_inherited:
            self.leave(ticket)
            return False
        return True

    def leave(self, ticket: int) -> None:
        """Undo `join` and `watch`. This is idempotent."""
        self._tickets.pop(ticket, None)
        if not self._tickets:
            self._is_closed = True
            if not self._tickets:
                self._cancel_timer()
                self.hold.release()

    def watch(self, ticket: int, deadline_ms: int | None) -> LossGuard:
        """Interrupt the caller once its job is no longer reserved, unless it is a thread."""
        guard, due = LossGuard(), inf
        if deadline_ms is not None and not IS_BLOCKING:
            due = self._session.now() + deadline_ms / 1000
        self._tickets[ticket] = guard, due
        if due < self._due:
            self._set_timer(due)
        return guard

    def _set_timer(self, due: float) -> None:
        self._cancel_timer()
        self._due = due
        if due < inf:
            seconds = due - self._session.now()
            self._cancel_timer = self._session.call_later(seconds, self._on_timer).cancel

    def _on_timer(self) -> None:
        now, next_due = self._session.now(), inf
        for guard, due in filter(None, self._tickets.values()):
            if due <= now:
                guard.cancel("the deadline has passed")
            else:
                next_due = min(next_due, due)
        self._set_timer(max(next_due, now + len(self._tickets) * DEADLINE_SECONDS_PER_BLOCK))

    def _on_loss(self, reason: str) -> None:
        for guard, _ in filter(None, [*self._tickets.values()]):
            guard.cancel(reason)


class Reservation(Generic[V]):
    """The block of `Queue.reserve`. Each request for a job has a ticket of its own."""

    __slots__ = ("_consumer", "_deadline_ms", "_guard", "_job", "_shared", "_ticket", "_timeout")
    _shared: SharedHold

    def __init__(
        self, consumer: Consumer[V], deadline_ms: int | None, timeout: float | None
    ) -> None:
        self._consumer, self._deadline_ms, self._timeout = consumer, deadline_ms, timeout
        self._ticket = self._job = 0

    async def __aenter__(self) -> Job[V]:
        if self._ticket:
            raise UsageError("a reservation can be entered only once: call reserve() again")
        consumer, timeout = self._consumer, seconds_left(self._timeout)
        session = consumer.session
        end = inf if timeout is None else session.now() + timeout
        while True:
            limit = None if end == inf else max(end - session.now(), session.timeout or inf)
            limit = None if limit == inf else limit
            shared, self._ticket = consumer.shared, session.next_number()
            if shared is None or not shared.join(self._ticket):
                hold = await session.hold(waits=True, timeout=limit)
                shared = consumer.shared = SharedHold(session, consumer.name, hold, self._ticket)
            self._shared = shared
            try:
                if row := await self.request(limit):
                    if row[1] is None:
                        row[1] = await self._read_value(limit)
                    if job := self._begin(row):
                        return job
                    continue
                shared.leave(self._ticket)
            except CommitUnknown:
                self._clean_up("release")
            except BaseException as error:
                has_lapsed = isinstance(error, LeaseLost) and shared.hold.loss
                self._clean_up("release")
                if not has_lapsed:
                    raise
                continue
            await consumer.poll(shared.hold.lease, end)

    def request(self, timeout: float | None) -> Call[Any]:
        """Reserve a job and return its row, or None if no job is ready."""
        to, arguments = self._shared.destination, (self._ticket, self._deadline_ms)
        return self._consumer.session.write(to, "reserve", arguments, waits=True, timeout=timeout)

    def _read_value(self, timeout: float | None) -> Call[Any]:
        consumer, arguments = self._consumer, (self._shared.hold.lease, self._ticket)
        seconds = inf if timeout is None else timeout
        return consumer.session.read(KIND, consumer.name, "value", arguments, timeout=seconds)

    def _begin(self, row: list[Any]) -> Job[V] | None:
        """Return the job, or end the reservation if the job is lost or cannot be decoded."""
        if row[1] is None or self._shared.hold.loss:
            self._clean_up("release")
            return None
        job = Job(row, self._consumer.decode)
        self._job = job.id
        try:
            _ = job.value
        except Exception as error:  # noqa: BLE001  # the application's validators have run
            self._fail(error, is_interrupted=False)
            LOG.warning("Cannot decode %s: %s", self._description, error)
            return None
        self._guard = self._shared.watch(self._ticket, self._deadline_ms)
        return job

    async def __aexit__(self, _type: object, error: BaseException | None, _trace: object) -> None:
        if error is not None:
            self._abort(error)
            return
        try:  # noqa: SIM105  # cheaper than `suppress`
            self._guard.close("", None)
        except LeaseLost:
            pass  # the cluster decides whether the acknowledgement is in time
        session, to = self._consumer.session, self._shared.destination
        if self._shared.hold.is_inherited:
            return
        try:
            is_in_time = await session.write(to, "finish", (self._ticket,), is_fenced=False)
        except BaseException as failure:
            self._clean_up("finish")  # it is idempotent
            if isinstance(failure, LeaseLost | UsageError):
                raise self._describe_loss(failure) from None
            if isinstance(failure, UnisonoError):
                problem = f"the cluster has not confirmed that {self._description} is done"
                raise CommitUnknown(f"{problem}: it may run again") from failure
            raise
        self._shared.leave(self._ticket)
        if not is_in_time:
            raise self._describe_loss("its deadline has passed, or it has been discarded")

    @property
    def _description(self) -> str:
        return f"job {self._job} of queue {self._consumer.name!r}"

    def _describe_loss(self, reason: object) -> LeaseLost:
        return LeaseLost(f"lost {self._description}, which may run again: {reason}")

    def _abort(self, error: BaseException) -> None:
        """Handle the exception that has ended the block. Raises LeaseLost if that was the cause."""
        try:
            self._guard.close(self._description, error)
        except LeaseLost as loss:
            self._fail(loss, is_interrupted=bool(self._shared.hold.loss))
            raise
        self._fail(error, is_interrupted=not isinstance(error, Exception))

    def _fail(self, error: BaseException, *, is_interrupted: bool) -> None:
        reason = describe_error(error).encode(errors="replace")[:JOB_ERROR_BYTES_MAX]
        if isinstance(error, QuotaExceeded) or isinstance(error.__cause__, QuotaExceeded):
            self._clean_up("postpone", reason)
        else:
            self._clean_up("fail", reason, is_interrupted)

    def _clean_up(self, command: str, *arguments: object) -> None:
        """End the reservation in the background."""
        consumer, lease = self._consumer, self._shared.hold.lease
        arguments = self._ticket, *arguments
        if not self._shared.hold.is_inherited:
            consumer.session.clean_up(KIND, consumer.name, command, arguments, lease=lease)
        self._shared.leave(self._ticket)
