# Generated from ../aio/job_queue.py by tools/generate_blocking.py.
"""A job queue with retries, deadlines and dead letters."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from math import inf
from types import CoroutineType
from typing import Any, Generic

from unisono._base.errors import UsageError
from unisono.replicated._client.job import Job
from unisono.replicated._client.remote.requests import Destination, encode_name
from unisono.replicated._client.sync.reservation import KIND, LOG, Consumer, Reservation, to_ms
from unisono.replicated._client.sync.session import Session
from unisono.replicated._limits import JOB_ATTEMPTS_MAX
from unisono.replicated._wire.values import Codec, V


class Queue(Generic[V]):
    """A queue of jobs, each of which is processed at least once. Open it with `Cluster.open`.

    Consumers get the oldest job that is ready. A job whose attempt fails is tried again after a
    pause, while those behind it carry on. After its last attempt, it is kept in `failed`. Values
    are plain values, or of the declared type, as in `Queue[Order]`.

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

    def __init__(self, session: Session, name: str, type_arguments: tuple[Any, ...] = ()) -> None:
        self._session = session
        self._name = name
        self._to = Destination(KIND, encode_name(name))
        self._codec = Codec(*type_arguments)
        self._consumer: Consumer[V] = Consumer(session, name, self._codec.decode)

    def __repr__(self) -> str:
        return f"Queue({self._name!r})"

    def put(self, value: V, *, delay: float = 0, attempts: int = 5, backoff: float = 1.0) -> int:
        """Add a job, and return its ID.

        Args:
            value: What the consumer receives.
            delay: The time before the job becomes ready, in seconds.
            attempts: How often the job may be handed to a consumer.
            backoff: The pause after the first failed attempt, in seconds. It doubles with each
                further one, up to an hour.

        Raises:
            QuotaExceeded: If the queue has reached its limits, or the store is 90% full.
            UsageError: If `value` does not fit the queue's type, or an option is out of range.
        """
        if type(attempts) is not int or not 1 <= attempts <= JOB_ATTEMPTS_MAX:
            raise UsageError(f"attempts must be from 1 to {JOB_ATTEMPTS_MAX}, got {attempts!r}")
        data = self._codec.encode(value)
        arguments = (
            data,
            0 if delay == 0 else to_ms("delay", delay),
            attempts,
            to_ms("backoff", backoff),
        )
        return self._session.write(self._to, "put", arguments)

    def reserve(
        self, *, deadline: float | None = 1800, timeout: float | None = None
    ) -> AbstractContextManager[Job[V]]:
        """Wait for a job, and reserve it for the duration of an `with` block.

        The job is deleted if the block completes. The attempt fails if the block raises, if the
        deadline passes or if the connection's lease ends. It also fails if the value does not fit
        the queue's type, in which case this call logs a warning and waits for another job.

        Args:
            deadline: The time that the block may take, in seconds. None sets no limit.
            timeout: Maximum time to wait for a job, in seconds. Reserving one is a write, which has
                the connection's timeout. None waits indefinitely, also through outages.

        Returns:
            A context manager that yields the job.

        Raises:
            Unavailable: If there is no job in time. It is a `TimeoutError`.
            LeaseLost: If the reservation has ended before the block, so that the job may run again.
            CommitUnknown: If the block has completed, but the cluster has not confirmed that within
                the connection's timeout. The client keeps trying.
            UsageError: If an argument is out of range, or the connection is closed.
        """
        deadline_ms = None if deadline is None else to_ms("deadline", deadline, low=0.001)
        if timeout is not None and timeout != inf:
            to_ms("timeout", timeout)
        return Reservation(self._consumer, deadline_ms, timeout)

    def consume(
        self, handler: Callable[[Job[V]], object], *, deadline: float | None = 1800
    ) -> None:
        """Process jobs one at a time, until the caller is interrupted.

        An error that concerns only one job is logged to the logger `unisono`.

        Args:
            handler: Called with each job, inside `reserve`.
            deadline: The time that one attempt may take, in seconds. None sets no limit.

        Raises:
            PermissionDenied: If the client's credentials have been revoked.
            UsageError: If an argument is invalid, or the connection is closed.
        """
        if not callable(handler):
            raise UsageError(f"handler must be a function, got {handler!r}")
        while True:
            job = None
            try:
                with self.reserve(deadline=deadline) as job:
                    _check_finished(handler(job))
            except Exception:
                if job is None:
                    raise
                LOG.exception("Job %d of %r failed in attempt %d", job.id, self, job.attempt)

    def set_limits(self, jobs_max: int | None = None, bytes_max: int | None = None) -> None:
        """Limit the size of the queue, for all processes. This replaces any earlier limits.

        A `put` that would exceed a limit raises `QuotaExceeded`. Jobs in every state count,
        including dead letters. Lowering a limit deletes nothing.

        Args:
            jobs_max: The maximum number of jobs, or None for no limit.
            bytes_max: The maximum total size of their encoded values and last errors, plus 42 bytes
                for each, or None for no limit.

        Raises:
            UsageError: If a limit is negative or not an integer.
        """
        return self._session.write(self._to, "set_limits", (jobs_max, bytes_max))

    def count(self) -> int:
        """Return the number of jobs that are ready, delayed or reserved."""
        return self._session.read(KIND, self._name, "count", (), int)

    def reserved(self) -> Iterator[Job[V]]:
        """Iterate over the jobs that are being processed, oldest first, a page at a time."""
        return self._list("reserved")

    def failed(self) -> Iterator[Job[V]]:
        """Iterate over the jobs that have no attempt left, oldest first, a page at a time."""
        return self._list("failed")

    def _list(self, method: str) -> Iterator[Job[V]]:
        start: int | None = 0
        while start is not None:
            rows, start = self._session.read(KIND, self._name, method, (start,))
            for row in rows:
                yield Job(row, self._codec.decode)

    def retry(self, job_id: int) -> bool:
        """Give the job `job_id` all of its attempts again. Return False unless it had failed."""
        return self._session.command(KIND, self._name, "retry", (job_id,), bool)

    def discard(self, job_id: int) -> bool:
        """Delete the job `job_id`, and return True if it existed.

        If the job is reserved, its block raises `LeaseLost` when it ends.
        """
        return self._session.command(KIND, self._name, "discard", (job_id,), bool)


def _check_finished(result: object) -> None:
    """Prevent the acknowledgement of a job whose handler has only created a coroutine."""
    if isinstance(result, CoroutineType):
        result.close()
        raise UsageError("the handler returned a coroutine instead of running it")
