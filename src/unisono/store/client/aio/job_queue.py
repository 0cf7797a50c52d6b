"""A job queue with retries, deadlines and dead letters.

`Queue` is the API. Its `Consumer` waits for jobs and reserves them under the connection's lease.
Each `Reservation` then lasts until the application acknowledges or releases the job, or until the
block of an `Attempt` ends.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from datetime import timedelta
from inspect import isawaitable  # only with an event loop
from itertools import islice
from math import ceil, inf
from typing import Any, Final, Generic, NoReturn, overload

from unisono._base.durations import to_seconds
from unisono._base.errors import (
    ClusterError,
    CommitUnknown,
    LeaseLost,
    QuotaExceeded,
    Unavailable,
    UnisonoError,
    UsageError,
)
from unisono._base.holds import Hold
from unisono._os.callbacks import check_async_callback, check_callback, check_finished
from unisono.store.client.aio.primitives import IS_BLOCKING, Call, LossGuard, defer
from unisono.store.client.aio.session import Session
from unisono.store.client.entries import Enqueued, Job
from unisono.store.client.fences import seconds_left
from unisono.store.client.interruptions import Interruptions
from unisono.store.client.remote.requests import CLOSED, WriteDestination, encode_name
from unisono.store.client.stopping import STOPPED, StopFlag, Stopped, check_stop
from unisono.store.client.termination import TERMINATION
from unisono.store.limits import (
    JOB_ATTEMPTS_MAX,
    JOB_ERROR_BYTES_MAX,
    JOB_PRIORITY_MAX,
    JOBS_PER_STEP_MAX,
    QUEUES_PER_WAIT_MAX,
    TTL_SECONDS_MAX,
)
from unisono.store.wire.calls import (
    RELEASE_UNTOUCHED,
    A,
    CommandType,
    JobPage,
    JobRow,
    QueryType,
    QueueCalls,
)
from unisono.store.wire.keys import Key, encode_key, validate_key, validate_number
from unisono.store.wire.values import Codec, V

LOG: Final = logging.getLogger("unisono")
DEADLINE_SECONDS_PER_BLOCK: Final = 5e-6
"""The pause between two searches for overdue blocks, which keeps their total cost linear."""
_STORE_ERRORS: Final = QuotaExceeded, Unavailable, CommitUnknown
"""The errors in a block that are not the fault of its job."""


class Queue(Generic[V]):
    """A queue of jobs, each of which is processed at least once. Open it with `Cluster.open`.

    Consumers get the first ready job of the highest priority. A job whose attempt fails goes to the
    back, and is tried again after a pause. After its last attempt, it is kept in `failed`.
    Values are plain values, or of the declared type, as in `Queue[Order]`.

    Any method can raise `Unavailable`, and one that writes can also raise `CommitUnknown`, or
    `LeaseLost` inside a lock that has moved.

    This class is thread-safe.

    Example:
        >>> jobs = await cluster.open("jobs", unisono.Queue[str])
        >>> _ = await jobs.put("resize")
        >>> async with jobs.reserve() as job:
        ...     print(job.value)
        resize
    """

    def __init__(
        self, session: Session, name: str, type_arguments: tuple[object, ...] = ()
    ) -> None:
        self._session = session
        self._name = name
        self._codec = Codec(*type_arguments)
        self._consumer: Consumer[V] = Consumer(session, name, self._codec.decode)
        self._to = self._consumer.destination

    def __repr__(self) -> str:
        return f"Queue({self._name!r})"

    @overload
    def put(
        self,
        value: V,
        *,
        key: None = None,
        delay: float | timedelta = 0,
        priority: int = 0,
        attempts: int = 25,
        backoff: float | timedelta = 1.0,
        follow_up: bool = False,
    ) -> Call[int]: ...
    @overload
    def put(
        self,
        value: V,
        *,
        key: Key,
        delay: float | timedelta = 0,
        priority: int = 0,
        attempts: int = 25,
        backoff: float | timedelta = 1.0,
        follow_up: bool = False,
    ) -> Call[Enqueued]: ...
    def put(
        self,
        value: V,
        *,
        key: Key | None = None,
        delay: float | timedelta = 0,
        priority: int = 0,
        attempts: int = 25,
        backoff: float | timedelta = 1.0,
        follow_up: bool = False,
    ) -> Call[int | Enqueued]:
        """Add a job, unless one with the same `key` is ready, delayed or reserved.

        A key is free again once its job is deleted or has no attempt left. A repeat after
        `CommitUnknown` can therefore still add a second job, if the first has finished.

        Args:
            value: What the consumer receives.
            key: What makes the job unique in this queue: anything that can be a key of a `Dict`.
                None means that it has no key. A job that has the key already keeps its value and
                options, and is reported even if the queue is full. This needs format level 5.
            delay: The time before the job becomes ready, in seconds.
            priority: From 0 to 255. Jobs with a higher one are handed out first.
            attempts: How often the job may fail. The defaults retry it for 13 hours. With 1, it
                runs at most once, even if its consumer dies.
            backoff: The pause after the first failed attempt, in seconds. It doubles with each
                further one, up to an hour.
            follow_up: Whether this is the next step of a job that is being processed. It is then
                exempt from the queue's limits, and is refused only if the store is full.

        Returns:
            The job's ID. With a `key`, an `Enqueued` with that ID and whether the job is new.

        Raises:
            QuotaExceeded: If the queue has reached its limits, or the store is 90% full.
            UsageError: If `value` does not fit the queue's type, an option is out of range, or
                there is a `key` and the cluster's format level has not been raised yet.
        """
        validate_number("attempts", attempts, 1, JOB_ATTEMPTS_MAX)
        validate_number("priority", priority, 0, JOB_PRIORITY_MAX)
        try:
            data = self._codec.encode(value)
        except ClusterError as error:
            return self._session.refuse(self._to, error)
        arguments = (
            data,
            0 if delay == 0 else _to_ms("delay", delay),
            attempts,
            _to_ms("backoff", backoff),
            priority,
        )
        self._consumer.has_backlog |= not delay
        if key is None:
            command = QueueCalls.follow_up if follow_up else QueueCalls.put
            return self._session.write(self._to, command, arguments)
        validate_key(stored := encode_key(key))
        keyed = QueueCalls.follow_up_with_key if follow_up else QueueCalls.put_with_key
        return self._session.write(self._to, keyed, (stored, *arguments), Enqueued._make)

    def reserve(
        self,
        *,
        deadline: float | timedelta | None = None,
        timeout: float | timedelta | None = None,
        stop: StopFlag | None = None,
    ) -> AbstractAsyncContextManager[Job[V]]:
        """Wait for a job, and reserve it for the duration of an `async with` block.

        The job is deleted if the block completes, however late. The attempt fails if the block
        raises or the deadline passes. It also fails if the value does not fit the queue's type, in
        which case this call logs a warning and waits for another job. It does not count against
        `attempts` if the consumer dies or is interrupted, or if the block raises `QuotaExceeded`,
        `Unavailable` or `CommitUnknown`.

        Cancelling the call before the block begins leaves the job as it was. A block that loses its
        reservation is cancelled, and raises `LeaseLost`.

        Args:
            deadline: The time that the block may take, in seconds. None sets no limit.
            timeout: Maximum time to wait for a job, in seconds. Reserving one is a write, which has
                the connection's timeout. None waits indefinitely, also through outages.
            stop: An event that ends the wait within 0.1 seconds.

        Returns:
            A context manager that yields the job.

        Raises:
            Unavailable: If there is no job in time, or `stop` is set. It is a `TimeoutError`. To
                tell an empty queue from an outage, use `take`.
            LeaseLost: If the reservation has ended before the block, so that the job may run again.
            CommitUnknown: If the block has completed, but the cluster has not confirmed that within
                the connection's timeout. The client keeps trying.
            UsageError: If an argument is out of range, or the connection is closed.
        """
        limits = _to_deadline_ms(deadline), _check_timeout(timeout), check_stop(stop)
        return NextAttempt(self._consumer, *limits)

    async def consume(
        self,
        handler: Callable[[Job[V]], Awaitable[object]],
        *,
        deadline: float | timedelta | None = None,
        stop: StopFlag | None = None,
    ) -> None:
        """Process jobs one at a time, until the caller is stopped or interrupted.

        Whatever the handler raises fails only its job, and is logged to the logger `unisono`. That
        includes `sys.exit`, unless a signal handler has called it.

        Args:
            handler: Called with each job, as if inside `reserve`.
            deadline: The time that one attempt may take, in seconds. None sets no limit.
            stop: An event. Once it is set, this call finishes the current job and returns. Without
                one, a SIGTERM that the application does not handle ends the process after the
                current job, provided that this call is in the main thread.

        Raises:
            PermissionDenied: If the client's credentials have been revoked.
            UsageError: If an argument is invalid, or the connection is closed. A handler that
                cannot be run in this API is refused before the first job.
        """
        (check_callback if IS_BLOCKING else check_async_callback)("handler", handler, 1)
        interruptions = Interruptions()
        deadline_ms, stop = _to_deadline_ms(deadline), check_stop(stop)
        while await self._consumer.find_ready((), inf, stop) and not TERMINATION.is_pending:
            interruptions.begin_job()  # a cancellation that is still pending ends the request
            with TERMINATION.postponed() if stop is None else nullcontext():
                for job, reservation in await self._consumer.request(None, deadline_ms, inf, stop):
                    try:
                        async with Attempt(reservation, deadline_ms):
                            await _run_handler(handler, job, interruptions)
                    except Exception:  # it concerns only this job
                        LOG.exception(
                            "Job %d of %r failed in attempt %d", job.id, self, job.attempt
                        )

    async def take(
        self,
        count: int = 1,
        *,
        also: Sequence[Queue[V]] = (),
        deadline: float | timedelta | None = None,
        timeout: float | timedelta | None = None,
        stop: StopFlag | None = None,
    ) -> list[Job[V]]:
        """Wait for jobs, and reserve each until it is passed to `acknowledge` or `release`.

        Waiting writes nothing. If the connection's lease ends, its jobs return to their queues
        without using up `attempts`. A value that does not fit is handled as in `reserve`.

        Args:
            count: The maximum number of jobs, up to 256. The call does not wait for more than one.
            also: Up to 99 further queues of the same connection. The jobs come from the first queue
                that has any, starting with this one.
            deadline: The time after which an attempt fails, in seconds. None sets no limit.
            timeout: Maximum time to wait for a job, in seconds. The request that follows has the
                connection's timeout. None waits indefinitely, also through outages.
            stop: An event that ends the wait within 0.1 seconds.

        Returns:
            The jobs. The list is empty if none is ready after `timeout`, or if `stop` is set.

        Raises:
            Unavailable: If the cluster does not answer in time.
            QuotaExceeded: If the connection would hold more than 10,000 jobs of one queue.
            UsageError: If an argument is invalid, or the connection is closed.

        Example:
            >>> jobs = await cluster.open("jobs", unisono.Queue[str])
            >>> _ = await jobs.put("resize")
            >>> for job in await jobs.take(10):
            ...     await jobs.acknowledge(job)
            >>> await jobs.take(timeout=0)
            []
        """
        validate_number("count", count, 1, JOBS_PER_STEP_MAX)
        others = self._list_consumers(also)
        taken = await self._consumer.take(
            count, _to_deadline_ms(deadline), _check_timeout(timeout), others, check_stop(stop)
        )
        for job, reservation in taken:
            job._reservation = reservation
        return [job for job, _ in taken]

    def _list_consumers(self, also: object) -> list[Consumer[V]]:
        if isinstance(also, Sequence):
            validate_number("the number of queues", 1 + len(also), 1, QUEUES_PER_WAIT_MAX)
            if all(map(self._shares_connection, also)):
                return [each._consumer for each in also]
        raise UsageError(f"also must be a list of queues of the same connection, got {also!r}")

    def _shares_connection(self, other: object) -> bool:
        return isinstance(other, Queue) and other._session.core is self._session.core

    def acknowledge(self, job: Job[V], *, wait: bool = True) -> Call[None]:
        """Delete a job that is done, even if it has been released or another consumer has it.

        This is idempotent, and also works in a forked child.

        Args:
            job: A job that `take` has returned, from any of its queues.
            wait: Whether to wait for the commit. Otherwise, a failure is only logged, and
                acknowledgements in quick succession wait up to 50 ms to share a commit.

        Raises:
            LeaseLost: If the connection is closed, so that the job may run again.
            CommitUnknown: If the cluster has not answered in time. The client keeps trying.
            UsageError: If the job is not from `take`, or a forked child does not wait.
        """
        return _find_reservation(job).acknowledge(wait=wait)

    def release(
        self,
        job: Job[V],
        *,
        delay: float | timedelta = 0,
        error: str = "",
        keep_place: bool = False,
        wait: bool = True,
    ) -> Call[None]:
        """Return a job to the back of its queue and priority, without counting the attempt.

        This has no effect once the reservation has ended, or in a forked child.

        Args:
            job: A job that `take` has returned, from any of its queues.
            delay: The time before the job is ready again, in seconds.
            error: If given, the next consumer sees it as `Job.error`.
            keep_place: Whether it stays ahead of later jobs, as suits one that was not begun.
            wait: Whether to wait for the commit.

        Raises:
            CommitUnknown: If the cluster has not answered in time. The client keeps trying.
            UsageError: If the job is not from `take`, or `delay` is out of range.
        """
        reason = str(error)[:JOB_ERROR_BYTES_MAX].encode(errors="replace")[:JOB_ERROR_BYTES_MAX]
        arguments = _to_ms("delay", delay), reason, bool(keep_place)
        return _find_reservation(job).release(arguments, wait=wait)

    async def purge(self, *, failed: bool = False) -> int:
        """Delete the jobs that are ready or delayed, and return their number.

        This takes one write for every 256 jobs, and spares the jobs that are put in the meantime.

        Args:
            failed: Whether to delete the dead letters instead.
        """
        total, last = 0, None
        while True:
            count, last = await self._session.write(
                self._to, QueueCalls.purge, (bool(failed), last)
            )
            total += count
            if last is None:
                return total

    def set_limits(
        self, *, jobs_max: int | None = None, bytes_max: int | None = None
    ) -> Call[None]:
        """Limit the size of the queue, for all processes. This replaces any earlier limits.

        A `put` that would exceed a limit raises `QuotaExceeded`. Jobs in every state count,
        including dead letters. Lowering a limit deletes nothing.

        Args:
            jobs_max: The maximum number of jobs, or None for no limit.
            bytes_max: The maximum total size of their encoded values, keys and last errors, plus 56
                bytes for each, or None for no limit.

        Raises:
            UsageError: If a limit is negative or not an integer.
        """
        return self._session.write(self._to, QueueCalls.set_limits, (jobs_max, bytes_max))

    def count(self, *, reserved: bool = True) -> Call[int]:
        """Return the number of jobs that are ready, delayed or, unless excluded, `reserved`."""
        return self._session.read(QueueCalls.count, self._name, (bool(reserved),))

    def waiting(self) -> AsyncIterator[Job[V]]:
        """Iterate over the jobs that are ready or delayed, front to back, a page at a time."""
        return self._list(QueueCalls.waiting)

    def reserved(self) -> AsyncIterator[Job[V]]:
        """Iterate over the jobs that are being processed, oldest first, a page at a time."""
        return self._list(QueueCalls.reserved)

    def failed(self) -> AsyncIterator[Job[V]]:
        """Iterate over the jobs that have no attempt left, oldest first, a page at a time."""
        return self._list(QueueCalls.failed)

    async def _list(self, query: QueryType[tuple[int], JobPage]) -> AsyncIterator[Job[V]]:
        start: int | None = 0
        while start is not None:
            rows, start = await self._session.read(query, self._name, (start,))
            for row in rows:
                yield Job(self._name, row, self._codec.decode)

    def retry(self, job_id: int) -> Call[bool]:
        """Give the job `job_id` all of its attempts again.

        Return False, and change nothing, if it has not failed or another job now has its key.
        """
        return self._session.write(self._to, QueueCalls.retry, (job_id,))

    def discard(self, job_id: int) -> Call[bool]:
        """Delete the job `job_id`, and return True if it existed.

        A consumer that is working on the job is not interrupted.
        """
        return self._session.write(self._to, QueueCalls.discard, (job_id,))


def _to_ms(name: str, seconds: object, low: float = 0) -> int:
    """Return the option `name` in milliseconds. Raises UsageError if it is out of range."""
    seconds = to_seconds(seconds)
    if not (isinstance(seconds, (int, float)) and low <= seconds <= TTL_SECONDS_MAX):
        raise UsageError(f"{name} must be from {low} to {TTL_SECONDS_MAX} seconds, got {seconds!r}")
    return ceil(seconds * 1000)


def _to_deadline_ms(deadline: float | timedelta | None) -> int | None:
    return None if deadline is None else _to_ms("deadline", deadline, low=0.001)


def _check_timeout(timeout: float | timedelta | None) -> float | None:
    if timeout is None or timeout == inf:
        return None
    _to_ms("timeout", timeout)
    return to_seconds(timeout)


def _find_reservation(job: object) -> Reservation:
    if not (isinstance(job, Job) and isinstance(job._reservation, Reservation)):
        raise UsageError(f"expected a job that take() has returned, got {job!r}")
    return job._reservation


async def _run_handler(
    handler: Callable[[Job[V]], object], job: Job[V], interruptions: Interruptions
) -> None:
    """Run a handler to its end. Whatever concerns only its job is raised as an `Exception`."""
    try:
        result = handler(job)
        if isawaitable(result):  # only with an event loop
            result = await result  # only with an event loop
        check_finished("the handler", result)
    except BaseException as error:
        if isinstance(error, Exception) or interruptions.include(error):
            raise
        raise RuntimeError(f"the handler raised {_describe_error(error)}") from error


# -- Reservations ----------------------------------------------------------------------------------


class Consumer(Generic[V]):
    """What the reservations of one `Queue` object have in common."""

    def __init__(self, session: Session, name: str, decode: Callable[[bytes], V]) -> None:
        self.session, self.name, self.decode = session, name, decode
        self.destination = WriteDestination(QueueCalls.kind, encode_name(name))
        self.has_backlog = False
        """Whether a job is likely to be ready, so that the next request need not read first."""
        self._shared: SharedHold | None = None

    async def find_ready(
        self, others: Sequence[Consumer[V]], end: float, stop: StopFlag | None
    ) -> Consumer[V] | None:
        """Wait for a queue that may have a job. Return None at the time `end`, or when stopped."""
        if stop is not None and stop.is_set():
            return None
        if self.has_backlog:
            return self
        position = None
        with suppress(Stopped):
            position = await self._wait((*[each.destination.name for each in others],), end, stop)
        is_stopped = stop is not None and stop.is_set()
        return None if position is None or is_stopped else [self, *others][position]

    async def _wait(
        self, others: tuple[bytes, ...], end: float, stop: StopFlag | None
    ) -> int | None:
        read, wait = self.session.read, QueueCalls.wait if others else QueueCalls.wait_alone
        if (seconds := end - self.session.now()) == inf:
            return await read(wait, self.name, others, waits=True, stop=stop)
        if seconds > 0:
            with suppress(Unavailable):
                return await read(wait, self.name, others, waits=True, timeout=seconds, stop=stop)
        # Only an answer tells an empty queue from an outage.
        return await read(QueueCalls.find_ready, self.name, others, stop=stop)

    async def take(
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
        while consumer := await self.find_ready(others, end, stop):
            if taken := await consumer.request(count, deadline_ms, end, stop):
                return taken
        return []

    async def request(
        self, count: int | None, deadline_ms: int | None, end: float, stop: StopFlag | None
    ) -> list[tuple[Job[V], Reservation]]:
        """Reserve up to `count` jobs, or with None, one that runs immediately.

        In an outage, return none before the time `end`, and raise Unavailable after it. Return
        none if `stop` is set.
        """
        session, shared, taken = self.session, None, []
        tickets = [*islice(iter(session.next_number, None), count or 1)]
        try:
            shared = self._shared and self._shared.join(tickets)
            if shared is None:
                hold = await session.hold(stop=stop)
                shared = self._shared = SharedHold(session, self.name, hold, tickets)
            to = shared.destination
            if count is None:
                row = await session.write(
                    to, QueueCalls.reserve, (tickets[0], deadline_ms), stop=stop
                )
                rows = [row] if row else []
            else:
                rows = await session.write(to, QueueCalls.take, (tickets, deadline_ms), stop=stop)
            self.has_backlog = len(rows) == len(tickets)
            if not self.has_backlog:
                shared.leave(*tickets[len(rows) :])
            for ticket, row in zip(tickets, rows, strict=False):
                reservation = Reservation(self, shared, ticket)
                whole = row if row[1] is not None else await reservation.add_value(row)
                if job := reservation.decode(whole):
                    taken.append((job, reservation))
        except BaseException as error:
            self.has_backlog = False
            if shared is not None:
                for ticket in tickets:
                    Reservation(self, shared, ticket).end(RELEASE_UNTOUCHED, (ticket,))
            has_lapsed = isinstance(error, LeaseLost) and shared and shared.hold.loss
            if has_lapsed or isinstance(error, Stopped):
                return []
            if not isinstance(error, Unavailable | CommitUnknown):
                raise
            if self.session.now() < end:
                return []
            raise Unavailable(f"cannot reserve a job of queue {self.name!r}: {error}") from None
        return taken


class SharedHold:
    """One hold on the connection's lease, and one timer, for reservations that overlap in time.

    `join` and `leave` need no mutex: each writes before it reads what the other writes.
    """

    def __init__(self, session: Session, name: str, hold: Hold, tickets: list[int]) -> None:
        self.hold, hold.on_loss = hold, self._on_loss
        self.destination = WriteDestination(QueueCalls.kind, encode_name(name), hold.lease)
        self._session = session
        self._tickets: dict[int, tuple[LossGuard, float] | None] = dict.fromkeys(tickets)
        """The guard and the deadline of each ticket whose block is running."""
        self._is_closed = False
        self._due = inf
        self._cancel_timer: Callable[[], object] = lambda: None

    def join(self, tickets: list[int]) -> SharedHold | None:
        """Keep the lease renewed for tickets. Return None if that takes a new hold."""
        self._tickets.update(dict.fromkeys(tickets))
        if self._is_closed or self.hold.loss or self.hold.is_inherited:
            self.leave(*tickets)
            return None
        return self

    def leave(self, *tickets: int) -> None:
        """Undo `join` and `watch`. This is idempotent."""
        for ticket in tickets:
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
    """A request for one job, and then the claim to it.

    Only the first way of ending it counts, except that an acknowledgement always does.
    """

    __slots__ = ("_consumer", "_has_ended", "_is_acknowledged", "_job", "shared", "ticket")

    def __init__(self, consumer: Consumer[Any], shared: SharedHold, ticket: int) -> None:
        self._consumer, self.shared, self.ticket = consumer, shared, ticket
        self._job, self._has_ended, self._is_acknowledged = 0, False, False

    def __str__(self) -> str:
        return f"job {self._job} of queue {self._consumer.name!r}"

    @property
    def _is_open(self) -> bool:
        return not (self._has_ended or self.shared.hold.is_inherited)

    async def add_value(self, row: JobRow) -> JobRow:
        """Fetch a value that was too large for the reply. It remains None if the job is lost."""
        consumer, arguments = self._consumer, (self.shared.hold.lease, self.ticket)
        return (
            row[0],
            await consumer.session.read(QueueCalls.value, consumer.name, arguments),
            *row[2:],
        )

    def decode(self, row: JobRow) -> Job[Any] | None:
        """Return the job, or end the reservation if the job is lost or cannot be decoded."""
        consumer, hold, self._job = self._consumer, self.shared.hold, row[0]
        if row[1] is None or hold.loss:
            self.end(RELEASE_UNTOUCHED, (self.ticket,))
            return None
        job = Job(consumer.name, row, consumer.decode)
        try:
            _ = job.value
        except Exception as error:  # noqa: BLE001  # the application's validators have run
            self.fail(error, is_interrupted=False)
            LOG.warning("Cannot decode %s: %s", self, error)
            return None
        return job

    def acknowledge(self, *, wait: bool = True) -> Call[None]:
        """Delete the job. Raises LeaseLost, CommitUnknown or UsageError."""
        if wait:
            return self.commit_acknowledgement()
        if self.shared.hold.is_inherited:  # a child usually ends with os._exit, and would drop it
            raise UsageError(f"a forked child must wait for the acknowledgement of {self}")
        if self._consumer.session.is_closed:
            raise self._describe_closure()
        self._end_with_success()
        return defer(_do_nothing)

    async def commit_acknowledgement(self) -> None:
        """Delete the job, and repeat that in the background if it is not confirmed."""
        session, to = self._consumer.session, self._consumer.destination
        try:
            await session.write(to, QueueCalls.discard, (self._job,), is_fenced=False)
            self._is_acknowledged = True
        except UnisonoError as error:
            self._raise_unconfirmed(error)
        finally:
            self._end_with_success()

    def _end_with_success(self) -> None:
        """Delete the job in the background, unless that is done or under way."""
        if not self._is_acknowledged:
            self._consumer.session.acknowledge(self._consumer.name, self._job)
        self._is_acknowledged = self._has_ended = True
        self.shared.leave(self.ticket)

    def release(self, options: tuple[int, bytes, bool], *, wait: bool) -> Call[None]:
        """Return the job to its queue. Raises CommitUnknown."""
        arguments = self.ticket, *options
        if wait and self._is_open:
            return self._commit_release(arguments)
        self.end(QueueCalls.release, arguments)
        return defer(_do_nothing)

    async def _commit_release(self, arguments: tuple[int, int, bytes, bool]) -> None:
        session, to = self._consumer.session, self._consumer.destination
        try:
            await session.write(to, QueueCalls.release, arguments, is_fenced=False)
            self._has_ended = True
        except UnisonoError as error:
            with suppress(LeaseLost):  # closing has returned the job
                self._raise_unconfirmed(error)
        finally:
            self.end(QueueCalls.release, arguments)

    def fail(self, error: BaseException, *, is_interrupted: bool) -> None:
        """End the attempt in the background."""
        reason = _describe_error(error).encode(errors="replace")[:JOB_ERROR_BYTES_MAX]
        if isinstance(error, _STORE_ERRORS) or isinstance(error.__cause__, _STORE_ERRORS):
            self.end(QueueCalls.postpone, (self.ticket, reason))
        else:
            self.end(QueueCalls.fail, (self.ticket, reason, is_interrupted))

    def _raise_unconfirmed(self, error: UnisonoError) -> NoReturn:
        if not isinstance(error, UsageError):
            problem = f"the cluster has not confirmed the end of {self}"
            raise CommitUnknown(f"{problem}: it may run again") from error
        if self._consumer.session.is_closed:
            raise self._describe_closure() from None
        raise error

    def _describe_closure(self) -> LeaseLost:
        return LeaseLost(f"lost {self}, which may run again: {CLOSED}")

    def end(self, command: CommandType[A, None], arguments: A) -> None:
        """End the reservation in the background, unless its lease ends first."""
        if self._is_open:
            consumer, lease = self._consumer, self.shared.hold.lease
            consumer.session.clean_up(command, consumer.name, arguments, lease=lease)
        self._has_ended = True
        self.shared.leave(self.ticket)


def _describe_error(error: BaseException) -> str:
    """Return an exception's class and text, even if its `__str__` raises."""
    with suppress(Exception):
        if text := str(error):
            return f"{type(error).__name__}: {text}"
    return type(error).__name__


async def _do_nothing() -> None:
    """Stand for the result of a call that does not wait."""


class Attempt:
    """A block that runs a reserved job, and whose outcome ends the reservation."""

    __slots__ = ("_deadline_ms", "_guard", "_reservation")

    def __init__(self, reservation: Reservation, deadline_ms: int | None) -> None:
        self._reservation, self._deadline_ms = reservation, deadline_ms

    async def __aenter__(self) -> object:
        self._guard = self._reservation.shared.watch(self._reservation.ticket, self._deadline_ms)
        return self

    async def __aexit__(self, _type: object, error: BaseException | None, _trace: object) -> None:
        reservation = self._reservation
        try:
            self._guard.close("" if error is None else str(reservation), error)
        except LeaseLost as loss:
            if error is not None:  # otherwise, the cluster decides whether the job is done
                reservation.fail(loss, is_interrupted=bool(reservation.shared.hold.loss))
                raise
        if error is None:
            await reservation.commit_acknowledgement()
        else:
            reservation.fail(error, is_interrupted=not isinstance(error, Exception))


class NextAttempt(Attempt, Generic[V]):
    """The block of `Queue.reserve`, which first waits for a job."""

    __slots__ = ("_consumer", "_is_used", "_stop", "_timeout")

    def __init__(
        self,
        consumer: Consumer[V],
        deadline_ms: int | None,
        timeout: float | None,
        stop: StopFlag | None,
    ) -> None:
        self._consumer, self._deadline_ms, self._timeout = consumer, deadline_ms, timeout
        self._stop, self._is_used = stop, False

    async def __aenter__(self) -> Job[V]:
        if self._is_used:
            raise UsageError("a reservation can be entered only once: call reserve() again")
        self._is_used, name, stop = True, self._consumer.name, self._stop
        if not (
            taken := await self._consumer.take(None, self._deadline_ms, self._timeout, (), stop)
        ):
            if stop is not None and stop.is_set():
                raise Unavailable(f"gave up waiting for a job of queue {name!r}: {STOPPED}")
            raise Unavailable(f"timed out waiting for a job of queue {name!r}: none is ready")
        ((job, self._reservation),) = taken
        self._guard = self._reservation.shared.watch(self._reservation.ticket, self._deadline_ms)
        return job
