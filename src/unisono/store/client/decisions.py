"""The exceptions with which a handler decides what becomes of its job, and what the others mean."""

from contextlib import suppress
from datetime import timedelta
from math import ceil

from unisono._base.durations import to_seconds
from unisono._base.errors import (
    CommitUnknown,
    QuotaExceeded,
    Unavailable,
    UnisonoError,
    UsageError,
    WaitTimedOut,
)
from unisono._base.text import show_value
from unisono.store.limits import JOB_ERROR_BYTES_MAX, TTL_SECONDS_MAX


class Retry(UnisonoError):
    """Raise this in a job's handler to fail the attempt, and to choose the pause before the next.

    It counts like any other failure, so the last attempt still leaves a dead letter.

    Args:
        reason: What the next attempt sees in `Job.error`. It defaults to the exception's cause.
        delay: The pause, in seconds, which gets no jitter. None stands for the job's back-off.

    Attributes:
        delay: The same, as a number or None.

    Raises:
        UsageError: If `delay` is out of range, or is not passed by name.

    Example:
        >>> async def deliver(job):
        ...     raise unisono.Retry("rate limited", delay=60)
    """

    def __init__(self, reason: object = "", *, delay: float | timedelta | None = None) -> None:
        if isinstance(reason, int | float | timedelta):
            raise UsageError(f"pass the pause by name, as in Retry(delay={reason!r})")
        super().__init__(reason)
        self.delay: float | None = None if delay is None else to_seconds(delay)
        self._delay_ms = None if delay is None else to_ms("delay", delay)


class GiveUp(UnisonoError):
    """Raise this in a job's handler to make the job a dead letter, whatever attempts it has left.

    Its message, or else its cause, becomes the job's last error.

    Example:
        >>> async def deliver(job):
        ...     raise unisono.GiveUp("the endpoint is gone")
    """


def to_ms(name: str, seconds: object, low: float = 0) -> int:
    """Return the option `name` in milliseconds. Raises UsageError if it is out of range."""
    seconds = to_seconds(seconds)
    if not (isinstance(seconds, (int, float)) and low <= seconds <= TTL_SECONDS_MAX):
        raise UsageError(
            f"{name} must be from {low} to {TTL_SECONDS_MAX} seconds, got {show_value(seconds)}"
        )
    return ceil(seconds * 1000)


def unwrap(error: BaseException) -> BaseException:
    """Return the only error in a group, as from a `TaskGroup`, or else `error` itself."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error


def is_fault_of_store(error: BaseException) -> bool:
    """Return True if an error says nothing about the job that it has ended."""
    if isinstance(error, Retry | GiveUp):
        return False
    for each in error, error.__cause__:
        if isinstance(each, QuotaExceeded | Unavailable | CommitUnknown):
            # A job whose lock is never free would otherwise run forever.
            return not isinstance(each, WaitTimedOut)
    return False


def describe_error(error: BaseException) -> str:
    """Return an exception's class and text, even if its `__str__` raises."""
    with suppress(Exception):
        text = str(error)
        if not text and isinstance(error, Retry | GiveUp) and error.__cause__:
            text = describe_error(error.__cause__)
        if text:
            return f"{type(error).__name__}: {text}"
    return type(error).__name__


def encode_reason(text: str) -> bytes:
    """Return as much of an error as a job keeps."""
    return text[:JOB_ERROR_BYTES_MAX].encode(errors="replace")[:JOB_ERROR_BYTES_MAX]
