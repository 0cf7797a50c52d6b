# Generated from ../aio/reservation.py by tools/generate_blocking.py.
"""The consumer's side of the reservations in a `Queue`."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import zip_longest
from math import ceil, inf
from typing import Any, Final, Generic, Protocol

from unisono._base.errors import (
    CommitUnknown,
    LeaseLost,
    QuotaExceeded,
    Unavailable,
    UnisonoError,
    UsageError,
)
from unisono._base.holds import Hold
from unisono._base.ids import to_seconds
from unisono.store.client.deadlines import seconds_left
from unisono.store.client.job import Job
from unisono.store.client.remote.requests import Destination, encode_name
from unisono.store.client.sync.primitives import IS_BLOCKING, LossGuard, defer
from unisono.store.client.sync.session import Session
from unisono.store.limits import JOB_ERROR_BYTES_MAX, TTL_SECONDS_MAX
from unisono.store.wire.values import V

KIND: Final = "Queue"
LOG: Final = logging.getLogger("unisono")
DEADLINE_SECONDS_PER_BLOCK: Final = 5e-6
"""The pause between two searches for overdue blocks, which keeps their total cost linear."""
_STORE_ERRORS: Final = QuotaExceeded, Unavailable, CommitUnknown
"""The errors in a block that are not the fault of its job."""


class StopFlag(Protocol):
    """An event of `threading`, `asyncio` or `multiprocessing`."""

    def is_set(self) -> bool:
        """Return True if the consumer should stop."""


def to_ms(name: str, seconds: object, low: float = 0) -> int:
    """Return the option `name` in milliseconds. Raises UsageError if it is out of range."""
    seconds = to_seconds(seconds)
    if not (isinstance(seconds, (int, float)) and low <= seconds <= TTL_SECONDS_MAX):
        raise UsageError(f"{name} must be from {low} to {TTL_SECONDS_MAX} seconds, got {seconds!r}")
    return ceil(seconds * 1000)


def describe_error(error: BaseException) -> str:
    """Return an exception's class and text, even if its `__str__` raises."""
    with suppress(Exception):
        if text := str(error):
            return f"{type(error).__name__}: {text}"
    return type(error).__name__


def _do_nothing() -> None:
    """Stand for the result of a call that does not wait."""


class Consumer(Generic[V]):
    """What the reservations of one `Queue` object have in common."""

    def __init__(self, session: Session, name: str, decode: Callable[[bytes], V]) -> None:
        self.session, self.name, self.decode = session, name, decode
        self.destination = Destination(KIND, encode_name(name))
        self.has_backlog = False
        """Whether a job is likely to be ready, so that the next request need not read first."""
        self._shared: SharedHold | None = None

    def find_ready(
        self, others: Sequence[Consumer[V]], end: float, stop: StopFlag | None
    ) -> Consumer[V] | None:
        """Wait for a queue that may have a job. Return None at the time `end`, or when stopped."""
        if stop is not None and stop.is_set():
            return None
        if self.has_backlog:
            return self
        position = self._wait([each.destination.name for each in others], end, stop)
        is_stopped = stop is not None and stop.is_set()
        return None if position is None or is_stopped else [self, *others][position]

    def _wait(self, others: list[bytes], end: float, stop: StopFlag | None) -> Any:
        read, is_stopped = self.session.read, None if stop is None else stop.is_set
        wait = partial(read, KIND, self.name, "wait", others, waits=True, is_stopped=is_stopped)
        if end == inf:
            return wait()
        if (seconds := end - self.session.now()) > 0:
            with suppress(Unavailable):
                return wait(timeout=seconds)
        # Only an answer tells an empty queue from an outage.
        return read(KIND, self.name, "find_ready", others, is_stopped=is_stopped)

    def take(
        self,
        count: int | None,
        deadline_ms: int | None,
        timeout: float | None,
        others: Sequence[Consumer[V]] = (),
        stop: StopFlag | None = None,
    ) -> list[tuple[Job[V], Reservation]]:
        """Wait for jobs, and reserve them as `request` does."""
        timeout = seconds_left(timeout)
        end = inf if timeout is None else self.session.now() + timeout
        while consumer := self.find_ready(others, end, stop):
            if taken := consumer.request(count, deadline_ms, end):
                return taken
        return []

    def request(
        self, count: int | None, deadline_ms: int | None, end: float = inf
    ) -> list[tuple[Job[V], Reservation]]:
        """Reserve up to `count` jobs, or with None, one that runs immediately.

        In an outage, return none before the time `end`, and raise Unavailable after it.
        """
        session = self.session
        reservations: list[Reservation] = []
        try:
            shared, tickets = self._shared, [session.next_number()]
            if shared is None or not shared.join(tickets[0]):
                hold = session.hold()
                shared = self._shared = SharedHold(session, self.name, hold, tickets[0])
            reservations.append(Reservation(self, shared, tickets[0]))
            if count is None:
                row = session.write(shared.destination, "reserve", (tickets[0], deadline_ms))
                rows = [row] if row else []
            else:
                tickets += [session.next_number() for _ in range(1, count)]
                for ticket in tickets[1:]:
                    shared.add(ticket)
                    reservations.append(Reservation(self, shared, ticket))
                rows = session.write(shared.destination, "take", (tickets, deadline_ms))
            self.has_backlog = len(rows) == len(tickets)
            return _load_jobs(reservations, rows)
        except BaseException as error:
            self.has_backlog = False
            for each in reservations:
                each.end("release")
            has_lapsed = isinstance(error, LeaseLost) and any(
                each.shared.hold.loss for each in reservations
            )
            if not (has_lapsed or isinstance(error, Unavailable | CommitUnknown)):
                raise
            if has_lapsed or self.session.now() < end:
                return []
            raise Unavailable(f"cannot reserve a job of queue {self.name!r}: {error}") from None


def _load_jobs(
    reservations: list[Reservation], rows: list[Any]
) -> list[tuple[Job[Any], Reservation]]:
    """Pair the rows of a reply with their reservations, and drop those that have got none."""
    taken = []
    for each, row in zip_longest(reservations, rows):
        if row is None:
            each.shared.leave(each.ticket)
            continue
        if row[1] is None:
            row[1] = each.read_value()
        if job := each.decode(row):
            taken.append((job, each))
    return taken


class SharedHold:
    """One hold on the connection's lease, and one timer, for reservations that overlap in time.

    `join` and `leave` need no mutex: each writes before it reads what the other writes.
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

    def add(self, ticket: int) -> None:
        """Add a ticket for a caller that has already joined with another one."""
        self._tickets[ticket] = None

    def leave(self, ticket: int) -> None:
        """Undo `join`, `add` and `watch`. This is idempotent."""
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
        with self._session.mutex:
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
        for guard, due in filter(None, [*self._tickets.values()]):
            if due <= now:
                guard.cancel("the deadline has passed")
            else:
                next_due = min(next_due, due)
        self._set_timer(max(next_due, now + len(self._tickets) * DEADLINE_SECONDS_PER_BLOCK))

    def _on_loss(self, reason: str) -> None:
        for guard, _ in filter(None, [*self._tickets.values()]):
            guard.cancel(reason)


class Reservation:
    """A request for one job, and then the claim to it. Only the first way of ending it counts."""

    __slots__ = ("_consumer", "_has_ended", "_job", "shared", "ticket")

    def __init__(self, consumer: Consumer[Any], shared: SharedHold, ticket: int) -> None:
        self._consumer, self.shared, self.ticket = consumer, shared, ticket
        self._job, self._has_ended = 0, False

    def __str__(self) -> str:
        return f"job {self._job} of queue {self._consumer.name!r}"

    @property
    def _is_open(self) -> bool:
        return not (self._has_ended or self.shared.hold.is_inherited)

    def read_value(self) -> Any:
        """Return a value that was too large for the reply, or None if the job is lost."""
        arguments = self.shared.hold.lease, self.ticket
        return self._consumer.session.read(KIND, self._consumer.name, "value", arguments)

    def decode(self, row: list[Any]) -> Job[Any] | None:
        """Return the job, or end the reservation if the job is lost or cannot be decoded."""
        consumer, hold, self._job = self._consumer, self.shared.hold, row[0]
        if row[1] is None or hold.loss:
            self.end("release")
            return None
        job = Job(consumer.name, row, consumer.decode)
        try:
            _ = job.value
        except Exception as error:  # noqa: BLE001  # the application's validators have run
            self.fail(error, is_interrupted=False)
            LOG.warning("Cannot decode %s: %s", self, error)
            return None
        return job

    def acknowledge(self, *, wait: bool = True) -> None:
        """Delete the job. Raises LeaseLost or CommitUnknown."""
        return self._send("finish", (self.shared.hold.lease, self._job), wait)

    def release(self, delay_ms: int, error: str, *, wait: bool) -> None:
        """Return the job to its queue. Raises CommitUnknown."""
        reason = error.encode(errors="replace")[:JOB_ERROR_BYTES_MAX]
        return self._send("release", (delay_ms, reason), wait)

    def fail(self, error: BaseException, *, is_interrupted: bool) -> None:
        """End the attempt in the background."""
        reason = describe_error(error).encode(errors="replace")[:JOB_ERROR_BYTES_MAX]
        if isinstance(error, _STORE_ERRORS) or isinstance(error.__cause__, _STORE_ERRORS):
            self.end("postpone", reason)
        else:
            self.end("fail", reason, is_interrupted)

    def _send(self, command: str, arguments: tuple[object, ...], wait: bool) -> None:
        if wait and self._is_open:
            return self._commit(command, arguments)
        self.end(command, *arguments)
        return defer(_do_nothing)

    def _commit(self, command: str, arguments: tuple[object, ...]) -> None:
        """End the reservation with an idempotent command. If it fails, retry in the background."""
        session, to = self._consumer.session, self._consumer.destination
        reason = "it was discarded, or taken over after its deadline or lease had ended"
        try:
            is_done = session.write(to, command, (self.ticket, *arguments), is_fenced=False)
            self._has_ended = True
        except UsageError as error:  # such as a closed connection, which has returned its jobs
            is_done, reason = False, str(error)
        except UnisonoError as error:
            problem = f"the cluster has not confirmed the request to {command} {self}"
            raise CommitUnknown(f"{problem}: it may run again") from error
        finally:
            self.end(command, *arguments)
        if command == "finish" and not is_done:
            raise LeaseLost(f"lost {self}, which may run again: {reason}")

    def end(self, command: str, *arguments: object) -> None:
        """End the reservation in the background. Only an acknowledgement outlives the lease."""
        if self._is_open:
            consumer, lease = self._consumer, 0 if command == "finish" else self.shared.hold.lease
            arguments = self.ticket, *arguments
            consumer.session.clean_up(
                KIND, consumer.name, command, arguments, lease=lease, is_urgent=command != "finish"
            )
        self._has_ended = True
        self.shared.leave(self.ticket)


class Attempt:
    """A block that runs a reserved job, and whose outcome ends the reservation."""

    __slots__ = ("_deadline_ms", "_guard", "_reservation")

    def __init__(self, reservation: Reservation, deadline_ms: int | None) -> None:
        self._reservation, self._deadline_ms = reservation, deadline_ms

    def __enter__(self) -> object:
        self._guard = self._reservation.shared.watch(self._reservation.ticket, self._deadline_ms)
        return self

    def __exit__(self, _type: object, error: BaseException | None, _trace: object) -> None:
        reservation = self._reservation
        try:
            self._guard.close("" if error is None else str(reservation), error)
        except LeaseLost as loss:
            if error is not None:  # otherwise, the cluster decides whether the job is done
                reservation.fail(loss, is_interrupted=bool(reservation.shared.hold.loss))
                raise
        if error is None:
            reservation.acknowledge()
        else:
            reservation.fail(error, is_interrupted=not isinstance(error, Exception))


class NextAttempt(Attempt, Generic[V]):
    """The block of `Queue.reserve`, which first waits for a job."""

    __slots__ = ("_consumer", "_is_used", "_timeout")

    def __init__(
        self, consumer: Consumer[V], deadline_ms: int | None, timeout: float | None
    ) -> None:
        self._consumer, self._deadline_ms, self._timeout = consumer, deadline_ms, timeout
        self._is_used = False

    def __enter__(self) -> Job[V]:
        if self._is_used:
            raise UsageError("a reservation can be entered only once: call reserve() again")
        self._is_used, name = True, self._consumer.name
        if not (taken := self._consumer.take(None, self._deadline_ms, self._timeout)):
            raise Unavailable(f"timed out waiting for a job of queue {name!r}: none is ready")
        ((job, self._reservation),) = taken
        self._guard = self._reservation.shared.watch(self._reservation.ticket, self._deadline_ms)
        return job
