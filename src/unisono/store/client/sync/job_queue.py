# Generated from ../aio/job_queue.py by tools/generate_blocking.py.
"""A job queue with retries, deadlines and dead letters.

`Queue` is the API. `reservations` gets jobs for it, and `attempts` and `prefetch` run them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from datetime import datetime, timedelta
from functools import partial
from math import inf
from typing import Any, Final, Generic, TypeVarTuple, overload

from unisono._base.durations import to_seconds
from unisono._base.errors import ClusterError, UsageError
from unisono._base.text import show_value
from unisono._os.callbacks import check_async_callback, check_callback
from unisono.store.client.decisions import encode_reason, to_delay_ms, to_ms
from unisono.store.client.entries import Enqueued, Job, JobInfo
from unisono.store.client.stopping import UNTIL_CHOICES, StopFlag, Until, check_stop
from unisono.store.client.sync.attempts import NextAttempt, Worker
from unisono.store.client.sync.prefetch import BatchWorker
from unisono.store.client.sync.primitives import IS_BLOCKING
from unisono.store.client.sync.reservations import Consumer, Reservation
from unisono.store.client.sync.session import Session
from unisono.store.client.unknown_fields import JobCodec
from unisono.store.limits import (
    JOB_ATTEMPTS_MAX,
    JOB_PRIORITY_MAX,
    JOBS_PER_STEP_MAX,
    QUEUES_PER_WAIT_MAX,
)
from unisono.store.wire.calls import (
    JobName,
    JobPage,
    JobRecord,
    JobState,
    NewJob,
    QueryType,
    QueueCalls,
)
from unisono.store.wire.keys import Key, StoredKey, encode_key, validate_key, validate_number
from unisono.store.wire.values import Codec, V

Ts = TypeVarTuple("Ts")

KEYED_PUTS: Final = {
    (False, False): QueueCalls.put_with_key,
    (False, True): QueueCalls.follow_up_with_key,
    (True, False): QueueCalls.replace,
    (True, True): QueueCalls.follow_up_and_replace,
}
"""By `replace` and `follow_up`."""


class Queue(Generic[V]):
    """A queue of jobs, each of which is processed at least once. Open it with `Cluster.open`.

    Consumers get the first ready job of the highest priority. A job whose attempt fails goes to the
    back, and is tried again after a pause. After its last attempt, it is kept in `failed`.
    Values are plain values, or of the declared type, as in `Queue[Order]`.

    Any method can raise `Unavailable`, and one that writes can also raise `CommitUnknown`, or
    `LeaseLost` inside a lock that has moved.

    This class is thread-safe.

    Example:
        >>> jobs = cluster.open("jobs", blocking.Queue[str])
        >>> _ = jobs.put("resize")
        >>> with jobs.reserve() as job:
        ...     print(job.value)
        resize
    """

    def __init__(
        self, session: Session, name: str, type_arguments: tuple[object, ...] = ()
    ) -> None:
        self._session = session
        self._name = name
        self._codec = JobCodec(Codec(*type_arguments))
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
        at: datetime | float | None = None,
        priority: int = 0,
        attempts: int = 25,
        backoff: float | timedelta = 1.0,
        follow_up: bool = False,
    ) -> int: ...
    @overload
    def put(
        self,
        value: V,
        *,
        key: Key,
        replace: bool = False,
        delay: float | timedelta = 0,
        at: datetime | float | None = None,
        priority: int = 0,
        attempts: int = 25,
        backoff: float | timedelta = 1.0,
        follow_up: bool = False,
    ) -> Enqueued: ...
    def put(
        self,
        value: V,
        *,
        key: Key | None = None,
        replace: bool = False,
        delay: float | timedelta = 0,
        at: datetime | float | None = None,
        priority: int = 0,
        attempts: int = 25,
        backoff: float | timedelta = 1.0,
        follow_up: bool = False,
    ) -> int | Enqueued:
        """Add a job, unless one with the same `key` is waiting or reserved, or `replace` that one.

        A key is free again once its job is deleted or has no attempt left. A repeat after
        `CommitUnknown` can therefore still add a second job, if the first has finished.

        Args:
            value: What the consumer receives.
            key: What makes the job unique in this queue: anything that can be a key of a `Dict`.
                None means that it has no key. A job that has the key already keeps its value and
                options, and is reported even if the queue is full.
            replace: Whether this job is added even so, and its value and options win. A waiting job
                with the key is deleted, and leaves it its place in the queue. Behind a reserved
                one, it is blocked until that attempt has ended, and the older job is not retried.
                From format level 7, dead letters with the key are deleted too.
            delay: The time before the job becomes ready, in seconds. A negative one means now.
            at: When it becomes ready, instead: a `datetime` with a time zone, or seconds since the
                epoch. The caller's clock turns that into a delay, so a time in the past means now.
            priority: From 0 to 255. Jobs with a higher one are handed out first.
            attempts: How often the job may fail. The defaults retry it for 12 hours. With 1, it
                runs at most once, even if its consumer dies.
            backoff: The pause after the first failed attempt, in seconds. It doubles with each
                further one, up to an hour. Jitter shortens each pause by up to a quarter.
            follow_up: Whether this is the next step of a job that is being processed. It is then
                exempt from the queue's limits, and is refused only if the store is full.

        Returns:
            The job's ID. With a `key`, an `Enqueued` with that ID and whether the job is new.

        Raises:
            QuotaExceeded: If the queue has reached its limits, or the store is 90% full.
            UsageError: If `value` does not fit the queue's type, an option is out of range, or
                the cluster's format level is too low: `key` needs 5, and `replace` needs 6.
        """
        try:
            stored, job = self._encode_put(
                value, key, delay, priority, attempts, backoff, replace, at
            )
        except ClusterError as error:
            return self._session.refuse(self._to, QueueCalls.put, error)
        self._consumer.has_backlog |= not job[1]
        if stored is None:
            command = QueueCalls.follow_up if follow_up else QueueCalls.put
            return self._session.write(self._to, command, job)
        keyed = KEYED_PUTS[bool(replace), bool(follow_up)]
        return self._session.write(self._to, keyed, (stored, *job), Enqueued._make)

    def _encode_put(
        self,
        value: V,
        key: Key | None,
        delay: float | timedelta,
        priority: int,
        attempts: int,
        backoff: float | timedelta,
        replace: bool,
        at: datetime | float | None = None,
    ) -> tuple[StoredKey | None, NewJob]:
        """Return the key and the job of a `put`. Raises UsageError or ClusterError."""
        validate_number("attempts", attempts, 1, JOB_ATTEMPTS_MAX)
        validate_number("priority", priority, 0, JOB_PRIORITY_MAX)
        arguments = (
            self._codec.encode(value),
            0 if delay == 0 and at is None else to_delay_ms(delay, at),
            attempts,
            to_ms("backoff", backoff),
            priority,
        )
        if key is not None:
            validate_key(stored := encode_key(key))
            return stored, arguments
        if replace:
            raise UsageError("replace=True needs a key, which names the job to replace")
        return None, arguments

    def reserve(
        self,
        *,
        deadline: float | timedelta | None = None,
        timeout: float | timedelta | None = None,
        stop: StopFlag | None = None,
    ) -> AbstractContextManager[Job[V]]:
        """Wait for a job, and reserve it for the duration of an `with` block.

        The job is deleted if the block completes, however late. The attempt fails if the block
        raises. It also fails if the value does not fit the queue's type, in which case this call
        logs a warning and waits for another job. It does not count against
        `attempts` if the consumer dies or is interrupted, or if the block raises `QuotaExceeded`,
        `CommitUnknown`, or an `Unavailable` that is not a `WaitTimedOut`.

        The block may raise `Retry` to choose its pause, or `GiveUp`. Like any other exception, they
        reach the caller, once the cluster has recorded the failure or cannot be reached.

        The deadline cancels an asyncio block, which fails the attempt. A block that goes on, as a
        thread does, is logged. From format level 7, its job stays reserved until it ends.

        Args:
            deadline: The time that the block may take, in seconds. None sets no limit.
            timeout: Maximum time to wait for a job, in seconds. Reserving one is a write, which has
                the connection's timeout. None waits indefinitely, also through outages.
            stop: An event that ends the wait within 0.1 seconds.

        Returns:
            A context manager that yields the job.

        Raises:
            QueueEmpty: If no job is ready in time.
            WaitStopped: If `stop` is set.
            Unavailable: If the cluster does not answer in time. The two above derive from it.
            LeaseLost: If the reservation has ended before the block, so that the job may run again.
            CommitUnknown: If the block has completed, but the cluster has not confirmed that within
                the connection's timeout. The client keeps trying.
            UsageError: If an argument is out of range, or the connection is closed.
        """
        limits = _to_deadline_ms(deadline), _check_timeout(timeout), check_stop(stop)
        return NextAttempt(self._consumer, *limits)

    def consume(
        self,
        handler: Callable[[Job[V]], object],
        *,
        deadline: float | timedelta | None = None,
        stop: StopFlag | None = None,
        prefetch: int = 1,
        until: Until | None = None,
    ) -> None:
        """Process jobs one at a time, until the caller is stopped or interrupted.

        Whatever the handler raises fails only its job, and is logged to the logger `unisono`. That
        includes `sys.exit`, unless a signal handler has called it. `JobGone` for the handler's own
        job means that it is finished.

        Args:
            handler: Called with each job, as if inside `reserve`.
            deadline: The time that one attempt may take, in seconds. None sets no limit.
            stop: An event. Once it is set, this call finishes the current job and returns. Without
                one, a SIGTERM that the application does not handle ends the process after the
                current job, provided that this call is in the main thread.
            prefetch: The most jobs that are reserved at a time, up to 256. Short jobs then share a
                commit, but a crash may repeat that many, and a job may begin up to 0.1 seconds
                after it was cancelled or a more urgent one was put.
            until: When to return, as a test needs to. `"idle"` means that no job is ready.
                `"empty"` also waits for delays, retries and other consumers, until only dead
                letters are left.

        Raises:
            PermissionDenied: If the client's credentials have been revoked.
            Unavailable: With `until`, if the cluster does not answer in time.
            UsageError: If an argument is invalid, or the connection is closed. A handler that
                cannot be run in this API is refused before the first job, as is `prefetch` below
                format level 6.
        """
        (check_callback if IS_BLOCKING else check_async_callback)("handler", handler, 1)
        validate_number("prefetch", prefetch, 1, JOBS_PER_STEP_MAX)
        if until is not None and until not in UNTIL_CHOICES:
            raise UsageError(f"until must be 'idle', 'empty' or None, got {show_value(until)}")
        common = self._consumer, handler, _to_deadline_ms(deadline), check_stop(stop)
        (Worker(*common) if prefetch == 1 else BatchWorker(*common, prefetch)).run(until)

    def take(
        self,
        count: int = 1,
        *,
        also: Sequence[Queue[V]] = (),
        deadline: float | timedelta | None = None,
        timeout: float | timedelta | None = None,
        stop: StopFlag | None = None,
    ) -> list[Job[V]]:
        """Wait for jobs, and reserve each until it is passed to `acknowledge`, `fail` or `release`.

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
            >>> jobs = cluster.open("jobs", blocking.Queue[str])
            >>> _ = jobs.put("resize")
            >>> for job in jobs.take(10):
            ...     jobs.acknowledge(job)
            >>> jobs.take(timeout=0)
            []
        """
        validate_number("count", count, 1, JOBS_PER_STEP_MAX)
        others = self._list_consumers(also)
        taken = self._consumer.take(
            count, _to_deadline_ms(deadline), _check_timeout(timeout), others, check_stop(stop)
        )
        for _, reservation in taken:
            reservation.is_from_take = True
        return [job for job, _ in taken]

    def _list_consumers(self, also: object) -> list[Consumer[V]]:
        if isinstance(also, Sequence):
            validate_number("the number of queues", 1 + len(also), 1, QUEUES_PER_WAIT_MAX)
            if all(map(self._shares_connection, also)):
                return [each._consumer for each in also]
        raise UsageError(
            f"also must be a list of queues of the same connection, got {show_value(also)}"
        )

    def _shares_connection(self, other: object) -> bool:
        return isinstance(other, Queue) and other._session.core is self._session.core

    def acknowledge(self, job: Job[V], *, wait: bool = True) -> None:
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
    ) -> None:
        """Return a job to the back of its queue and priority, without counting the attempt.

        This has no effect once the reservation has ended, or in a forked child.

        Args:
            job: A job that `take` has returned, from any of its queues.
            delay: The time before the job is ready again, in seconds. A negative one means now.
            error: If given, the next consumer sees it as `Job.error`.
            keep_place: Whether it stays ahead of later jobs, as suits one that was not begun.
            wait: Whether to wait for the commit.

        Raises:
            CommitUnknown: If the cluster has not answered in time. The client keeps trying.
            UsageError: If the job is not from `take`, or `delay` is out of range.
        """
        given: object = error
        reason = str(given) if isinstance(given, str | BaseException) else show_value(given)
        options = to_delay_ms(delay), encode_reason(reason), bool(keep_place)
        reservation = _find_reservation(job)
        return reservation.hand_back(QueueCalls.release, (reservation.ticket, *options), wait=wait)

    def fail(self, job: Job[V], error: Exception, *, wait: bool = True) -> None:
        """End a job's attempt as if its handler had raised an exception.

        This has no effect once the reservation has ended, or in a forked child.

        Args:
            job: A job that `take` has returned, from any of its queues.
            error: The exception, which may be a `Retry` or a `GiveUp`.
            wait: Whether to wait for the commit.

        Raises:
            CommitUnknown: If the cluster has not answered in time. The client keeps trying.
            UsageError: If the job is not from `take`, or `error` is not an exception.
        """
        if not isinstance(error, Exception):
            raise UsageError(
                f"error must be an exception, such as Retry(...), got {show_value(error)}"
            )
        reservation = _find_reservation(job)
        hand_back = partial(reservation.hand_back, wait=wait)
        return reservation.report_failure(error, hand_back, is_interrupted=False)

    def purge(self, *, failed: bool = False) -> int:
        """Delete the jobs that are `waiting`, and return their number.

        This takes one write for up to 1,024 jobs, and spares those that are put in the meantime.

        Args:
            failed: Whether to delete the dead letters instead.
        """
        total, last = 0, None
        while True:
            count, last = self._session.write(self._to, QueueCalls.purge, (bool(failed), last))
            total += count
            if last is None:
                return total

    def set_limits(
        self,
        *,
        jobs_max: int | None = None,
        bytes_max: int | None = None,
        retention: float | timedelta | None = None,
    ) -> None:
        """Limit the size of the queue, for all processes. This replaces any earlier limits.

        A `put` that would exceed a limit raises `QuotaExceeded`. Jobs in every state count,
        including dead letters. Lowering a limit deletes nothing.

        Args:
            jobs_max: The maximum number of jobs, or None for no limit.
            bytes_max: The maximum total size of their encoded values, keys and last errors, plus 56
                bytes for each, or up to 80 once it has been delayed or reserved. None sets no
                limit.
            retention: The time after which a dead letter is deleted, in seconds. For existing ones,
                it counts from the call that changes it. None keeps them.

        Raises:
            UsageError: If a limit is negative or not an integer, or `retention` is out of range or
                is given below format level 7.
        """
        if retention is None:
            return self._session.write(self._to, QueueCalls.set_limits, (jobs_max, bytes_max))
        arguments = jobs_max, bytes_max, to_ms("retention", retention, low=0.001)
        return self._session.write(self._to, QueueCalls.set_limits_and_retention, arguments)

    def count(self, *, reserved: bool = True) -> int:
        """Return the number of jobs that are `waiting` or, unless excluded, `reserved`."""
        return self._session.read(QueueCalls.count, self._name, (bool(reserved),))

    def get(
        self, job_id: int | Job[Any] | Enqueued | None = None, *, key: Key | None = None
    ) -> JobInfo[V] | None:
        """Look up a job. One that has succeeded no longer exists.

        Args:
            job_id: Its ID, or anything from this queue that has one.
            key: Its key, instead. This finds the job that holds the key, or else the latest dead
                letter that has it.

        Returns:
            The job with its state, times and holder, or None.
        """
        name = _name_job(job_id, key)
        return self._session.read(QueueCalls.get, self._name, name, lambda x: x and self._inform(x))

    def _inform(self, record: JobRecord) -> JobInfo[V]:
        return JobInfo(self._name, record, self._codec.decode)

    def jobs(self, state: JobState | None = None) -> Iterator[JobInfo[V]]:
        """Iterate over the jobs with one `JobInfo.state`, or over all by ID, a page at a time.

        A job that changes its `state` in the meantime may be missed, or be listed again.
        """
        return self._list(QueueCalls.list_, state)

    def waiting(self) -> Iterator[JobInfo[V]]:
        """Iterate over the ready, delayed and blocked jobs, front to back, a page at a time."""
        return self._list(QueueCalls.waiting)

    def reserved(self) -> Iterator[JobInfo[V]]:
        """Iterate over the jobs that are being processed, oldest first, a page at a time."""
        return self._list(QueueCalls.reserved)

    def failed(self) -> Iterator[JobInfo[V]]:
        """Iterate over the jobs that have no attempt left, oldest first, a page at a time."""
        return self._list(QueueCalls.failed)

    def _list(
        self, query: QueryType[tuple[int, *Ts], JobPage], *options: *Ts
    ) -> Iterator[JobInfo[V]]:
        start: int | None = 0
        while start is not None:
            records, start = self._session.read(query, self._name, (start, *options))
            for record in records:
                yield self._inform(record)

    def retry(self, job_id: int | Job[Any] | Enqueued) -> bool:
        """Give the job `job_id` all of its attempts again.

        Return False, and change nothing, if it has not failed or another job now has its key.
        """
        return self._session.write(self._to, QueueCalls.retry, (_to_id(job_id),))

    def discard(self, job_id: int | Job[Any] | Enqueued) -> bool:
        """Delete the job `job_id`, and return True if it existed.

        A consumer that is working on the job is not interrupted, as it would be by `cancel`.
        """
        return self._session.write(self._to, QueueCalls.discard, (_to_id(job_id),))

    def cancel(
        self, job_id: int | Job[Any] | Enqueued | None = None, *, key: Key | None = None
    ) -> bool:
        """Delete a job in any state. If it is reserved, its block learns of that as in `take_back`.

        Args:
            job_id: The job, as in `get`.
            key: Its key, as in `get`. This also deletes a job that is blocked behind it.

        Returns:
            Whether there was such a job.
        """
        return self._session.write(self._to, QueueCalls.cancel, _name_job(job_id, key))

    def take_back(
        self, job_id: int | Job[Any] | Enqueued | None = None, *, key: Key | None = None
    ) -> bool:
        """Interrupt the attempt of a reserved job, as the death of its consumer would.

        That uses none of its `attempts`, but a job that may run only once becomes a dead letter.
        The holder learns of it with its next renewal, about a second later. An asyncio block is
        then cancelled. A thread keeps running, and still deletes the job if it succeeds.

        Args:
            job_id: The job, as in `get`.
            key: Its key, instead.

        Returns:
            Whether the job was reserved.
        """
        return self._session.write(self._to, QueueCalls.take_back, _name_job(job_id, key))


def _to_id(job: object) -> int:
    number = job.id if isinstance(job, Job | Enqueued) else job
    if type(number) is not int:
        raise UsageError(f"expected a job or its ID, got {show_value(job)}: pass a key as key=")
    return number


def _name_job(job: object, key: Key | None) -> JobName:
    if (job is None) == (key is None):
        raise UsageError("expected either a job's ID or a key")
    if key is None:
        return _to_id(job), None
    validate_key(stored := encode_key(key))
    return None, stored


def _to_deadline_ms(deadline: float | timedelta | None) -> int | None:
    return None if deadline is None else to_ms("deadline", deadline, low=0.001)


def _check_timeout(timeout: float | timedelta | None) -> float | None:
    if timeout is None or timeout == inf:
        return None
    to_ms("timeout", timeout)
    return to_seconds(timeout)


def _find_reservation(job: object) -> Reservation:
    reservation = job._reservation if isinstance(job, Job) else None
    if not (isinstance(reservation, Reservation) and reservation.is_from_take):
        raise UsageError(f"expected a job that take() has returned, got {show_value(job)}")
    return reservation
