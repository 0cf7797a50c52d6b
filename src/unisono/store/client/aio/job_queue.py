"""A job queue with retries, deadlines and dead letters."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from datetime import timedelta
from math import inf
from types import CoroutineType
from typing import Any, Generic

from unisono._base.errors import UsageError
from unisono._base.ids import to_seconds
from unisono.store.client.aio.primitives import Call
from unisono.store.client.aio.reservation import (
    KIND,
    LOG,
    Attempt,
    Consumer,
    NextAttempt,
    Reservation,
    StopFlag,
    to_ms,
)
from unisono.store.client.aio.session import Session
from unisono.store.client.job import Job
from unisono.store.client.termination import TERMINATION
from unisono.store.limits import (
    JOB_ATTEMPTS_MAX,
    JOB_PRIORITY_MAX,
    JOBS_PER_STEP_MAX,
    QUEUES_PER_WAIT_MAX,
)
from unisono.store.wire.keys import validate_number
from unisono.store.wire.values import Codec, V


class Queue(Generic[V]):
    """A queue of jobs, each of which is processed at least once. Open it with `Cluster.open`.

    Consumers get the oldest ready job of the highest priority. A job whose attempt fails is tried
    again after a pause, while those behind it carry on. After its last attempt, it is kept in
    `failed`. Values are plain values, or of the declared type, as in `Queue[Order]`.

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

    def __init__(self, session: Session, name: str, type_arguments: tuple[Any, ...] = ()) -> None:
        self._session = session
        self._name = name
        self._codec = Codec(*type_arguments)
        self._consumer: Consumer[V] = Consumer(session, name, self._codec.decode)
        self._to = self._consumer.destination

    def __repr__(self) -> str:
        return f"Queue({self._name!r})"

    def put(
        self,
        value: V,
        *,
        delay: float | timedelta = 0,
        priority: int = 0,
        attempts: int = 25,
        backoff: float | timedelta = 1.0,
        follow_up: bool = False,
    ) -> Call[int]:
        """Add a job, and return its ID.

        Args:
            value: What the consumer receives.
            delay: The time before the job becomes ready, in seconds.
            priority: From 0 to 255. Jobs with a higher one are handed out first.
            attempts: How often the job may fail. The defaults retry it for 13 hours. With 1, it
                runs at most once, even if its consumer dies.
            backoff: The pause after the first failed attempt, in seconds. It doubles with each
                further one, up to an hour.
            follow_up: Whether this is the next step of a job that is being processed. It is then
                exempt from the queue's limits, and is refused only if the store is full.

        Raises:
            QuotaExceeded: If the queue has reached its limits, or the store is 90% full.
            UsageError: If `value` does not fit the queue's type, or an option is out of range.
        """
        validate_number("attempts", attempts, 1, JOB_ATTEMPTS_MAX)
        validate_number("priority", priority, 0, JOB_PRIORITY_MAX)
        data = self._codec.encode(value)
        arguments = (
            data,
            0 if delay == 0 else to_ms("delay", delay),
            attempts,
            to_ms("backoff", backoff),
            priority,
        )
        self._consumer.has_backlog |= not delay
        return self._session.write(self._to, "follow_up" if follow_up else "put", arguments)

    def reserve(
        self, *, deadline: float | timedelta | None = 1800, timeout: float | timedelta | None = None
    ) -> AbstractAsyncContextManager[Job[V]]:
        """Wait for a job, and reserve it for the duration of an `async with` block.

        The job is deleted if the block completes. The attempt fails if the block raises or the
        deadline passes. It also fails if the value does not fit the queue's type, in which case
        this call logs a warning and waits for another job. It does not count against `attempts` if
        the consumer dies or is interrupted, or if the block raises `QuotaExceeded`, `Unavailable`
        or `CommitUnknown`.

        Cancelling the call before the block begins leaves the job as it was. A block that loses its
        reservation is cancelled, and raises `LeaseLost`.

        Args:
            deadline: The time that the block may take, in seconds. None sets no limit.
            timeout: Maximum time to wait for a job, in seconds. Reserving one is a write, which has
                the connection's timeout. None waits indefinitely, also through outages.

        Returns:
            A context manager that yields the job.

        Raises:
            Unavailable: If there is no job in time. It is a `TimeoutError`. To tell an empty queue
                from an outage, use `take`.
            LeaseLost: If the reservation has ended before the block, so that the job may run again.
            CommitUnknown: If the block has completed, but the cluster has not confirmed that within
                the connection's timeout. The client keeps trying.
            UsageError: If an argument is out of range, or the connection is closed.
        """
        return NextAttempt(self._consumer, _to_deadline_ms(deadline), _check_timeout(timeout))

    async def consume(
        self,
        handler: Callable[[Job[V]], Awaitable[object]],
        *,
        deadline: float | timedelta | None = 1800,
        stop: StopFlag | None = None,
    ) -> None:
        """Process jobs one at a time, until the caller is stopped or interrupted.

        An error that concerns only one job is logged to the logger `unisono`.

        Args:
            handler: Called with each job, as if inside `reserve`.
            deadline: The time that one attempt may take, in seconds. None sets no limit.
            stop: An event. Once it is set, this call finishes the current job and returns. Without
                one, a SIGTERM that the application does not handle ends the process after the
                current job, provided that this call is in the main thread.

        Raises:
            PermissionDenied: If the client's credentials have been revoked.
            UsageError: If an argument is invalid, or the connection is closed.
        """
        if not callable(handler):
            raise UsageError(f"handler must be a function, got {handler!r}")
        deadline_ms, stop = _to_deadline_ms(deadline), _check_stop(stop)
        while await self._consumer.find_ready((), inf, stop) and not TERMINATION.is_pending:
            with TERMINATION.postponed() if stop is None else nullcontext():
                for job, reservation in await self._consumer.request(None, deadline_ms):
                    try:
                        async with Attempt(reservation, deadline_ms):
                            _check_finished(await handler(job))
                    except Exception:  # noqa: BLE001  # it concerns only this job
                        LOG.exception(
                            "Job %d of %r failed in attempt %d", job.id, self, job.attempt
                        )

    async def take(
        self,
        count: int = 1,
        *,
        also: Sequence["Queue[V]"] = (),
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
            count, _to_deadline_ms(deadline), _check_timeout(timeout), others, _check_stop(stop)
        )
        for job, reservation in taken:
            job._reservation = reservation
        return [job for job, _ in taken]

    def _list_consumers(self, also: object) -> list[Consumer[V]]:
        if not isinstance(also, Sequence) or not all(map(self._shares_connection, also)):
            raise UsageError(f"also must be a list of queues of the same connection, got {also!r}")
        validate_number("the number of queues", 1 + len(also), 1, QUEUES_PER_WAIT_MAX)
        return [each._consumer for each in also]

    def _shares_connection(self, other: object) -> bool:
        return isinstance(other, Queue) and other._session.core is self._session.core

    def acknowledge(self, job: Job[V], *, wait: bool = True) -> Call[None]:
        """Delete a job that is done. This has no effect after an `acknowledge` or `release`.

        It succeeds even after the reservation has ended, unless another consumer has the job.

        Args:
            job: A job that `take` has returned, from any of its queues.
            wait: Whether to wait for the commit. Otherwise, the outcome is not reported, and
                acknowledgements in quick succession wait up to 50 ms to share a commit.

        Raises:
            LeaseLost: If the job has been taken over or deleted, or the connection is closed.
            CommitUnknown: If the cluster has not answered in time. The client keeps trying.
            UsageError: If the job is not from `take`.
        """
        return _find_reservation(job).acknowledge(wait=wait)

    def release(
        self, job: Job[V], *, delay: float | timedelta = 0, error: str = "", wait: bool = True
    ) -> Call[None]:
        """Return a job to its place in its queue, without counting the attempt.

        This has no effect once the reservation has ended.

        Args:
            job: A job that `take` has returned, from any of its queues.
            delay: The time before the job is ready again, in seconds.
            error: If given, the next consumer sees it as `Job.error`.
            wait: Whether to wait for the commit.

        Raises:
            CommitUnknown: If the cluster has not answered in time. The client keeps trying.
            UsageError: If the job is not from `take`, or `delay` is out of range.
        """
        return _find_reservation(job).release(to_ms("delay", delay), str(error), wait=wait)

    async def purge(self, *, failed: bool = False) -> int:
        """Delete the jobs that are ready or delayed, and return their number.

        This takes one write for every 256 jobs, and spares the jobs that are put in the meantime.

        Args:
            failed: Whether to delete the dead letters instead.
        """
        total, last = 0, None
        while True:
            count, last = await self._session.write(self._to, "purge", (bool(failed), last))
            total += int(count)
            if last is None:
                return total

    def set_limits(self, jobs_max: int | None = None, bytes_max: int | None = None) -> Call[None]:
        """Limit the size of the queue, for all processes. This replaces any earlier limits.

        A `put` that would exceed a limit raises `QuotaExceeded`. Jobs in every state count,
        including dead letters. Lowering a limit deletes nothing.

        Args:
            jobs_max: The maximum number of jobs, or None for no limit.
            bytes_max: The maximum total size of their encoded values and last errors, plus 47 bytes
                for each, or None for no limit.

        Raises:
            UsageError: If a limit is negative or not an integer.
        """
        return self._session.write(self._to, "set_limits", (jobs_max, bytes_max))

    def count(self, *, reserved: bool = True) -> Call[int]:
        """Return the number of jobs that are ready, delayed or, unless excluded, `reserved`."""
        return self._session.read(KIND, self._name, "count", (bool(reserved),), int)

    def reserved(self) -> AsyncIterator[Job[V]]:
        """Iterate over the jobs that are being processed, oldest first, a page at a time."""
        return self._list("reserved")

    def failed(self) -> AsyncIterator[Job[V]]:
        """Iterate over the jobs that have no attempt left, oldest first, a page at a time."""
        return self._list("failed")

    async def _list(self, method: str) -> AsyncIterator[Job[V]]:
        start: int | None = 0
        while start is not None:
            rows, start = await self._session.read(KIND, self._name, method, (start,))
            for row in rows:
                yield Job(self._name, row, self._codec.decode)

    def retry(self, job_id: int) -> Call[bool]:
        """Give the job `job_id` all of its attempts again. Return False unless it had failed."""
        return self._session.command(KIND, self._name, "retry", (job_id,), bool)

    def discard(self, job_id: int) -> Call[bool]:
        """Delete the job `job_id`, and return True if it existed.

        If the job is reserved, its block raises `LeaseLost` when it ends.
        """
        return self._session.command(KIND, self._name, "discard", (job_id,), bool)


def _to_deadline_ms(deadline: float | timedelta | None) -> int | None:
    return None if deadline is None else to_ms("deadline", deadline, low=0.001)


def _check_timeout(timeout: float | timedelta | None) -> float | None:
    timeout = to_seconds(timeout)
    if timeout is not None and timeout != inf:
        to_ms("timeout", timeout)
    return timeout


def _check_stop(stop: StopFlag | None) -> StopFlag | None:
    if stop is not None and not hasattr(stop, "is_set"):
        raise UsageError(f"stop must be an event, got {stop!r}")
    return stop


def _find_reservation(job: object) -> Reservation:
    if not (isinstance(job, Job) and isinstance(job._reservation, Reservation)):
        raise UsageError(f"expected a job that take() has returned, got {job!r}")
    return job._reservation


def _check_finished(result: object) -> None:
    """Prevent the acknowledgement of a job whose handler has only created a coroutine."""
    if isinstance(result, CoroutineType):
        result.close()
        raise UsageError("the handler returned a coroutine instead of running it")
