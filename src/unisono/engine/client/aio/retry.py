"""The retry loop shared by all clients."""

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from unisono._base.errors import ClusterError, ClusterTimeout, CsError
from unisono.engine.client.aio.clock import now, sleep

RETRY_SECONDS: Final = 0.05
_T = TypeVar("_T")


def is_try_again(error: ClusterError) -> bool:
    """Return True if the daemon asked the client to repeat the request later."""
    return error.code is CsError.TRY_AGAIN


async def retry(
    attempt: Callable[[], Awaitable[_T]],
    should_retry: Callable[[ClusterError], bool],
    deadline: float | None,
    *,
    delay: float = RETRY_SECONDS,
    delay_max: float = 0.0,
) -> _T:
    """Call `attempt` until it succeeds, and return its result.

    Args:
        attempt: The operation to try. It is called at least once.
        should_retry: Returns True for errors that are worth another attempt.
        deadline: The time after which no further attempt starts. None retries indefinitely.
        delay: The pause after the first failure, in seconds.
        delay_max: If greater than `delay`, the pause doubles after each failure up to this value.

    Raises:
        ClusterError: The error of the last attempt. That attempt may have had almost no time, so a
            timeout also gives the reason why the one before it failed.
    """
    reason = ""
    while True:
        try:
            return await attempt()
        except ClusterError as error:
            if not should_retry(error) or (deadline is not None and now() + delay > deadline):
                if reason and type(error) is ClusterTimeout:
                    raise ClusterTimeout(f"{error} (previous attempt: {reason})") from error
                raise
            reason = str(error)
        await sleep(delay)
        delay = max(delay, min(delay * 2, delay_max))
