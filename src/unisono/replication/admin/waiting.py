"""Waiting for a replica, with errors that tell an operator what it was waiting for."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

from unisono._base.errors import ClusterTimeout, UsageError
from unisono.replication.driver import ReplicaDriver
from unisono.replication.status import StoreStatus, describe_cluster, find_slow_disks

POLL_INTERVAL_SECONDS: Final = 0.02
SETTLE_SECONDS_MAX: Final = 2.0
"""How long a status request waits for the outcome of a view change, or for a slow disk."""


async def wait_until(driver: ReplicaDriver, condition: Callable[[], object]) -> None:
    """Wait until `condition` holds. Raises UsageError if the replica stops first."""
    while not condition():
        if driver.stopped.is_set():
            raise UsageError("the member has stopped")
        await asyncio.sleep(POLL_INTERVAL_SECONDS)


async def observe(driver: ReplicaDriver) -> StoreStatus:
    """Return the status, after giving any view change and all disks a moment to finish."""
    core = driver.core
    index = core.state.commit

    def has_settled() -> bool:
        core.survey()
        driver.poll()
        return not find_slow_disks(core, index) if driver.is_synced else core.blocked is not None

    with suppress(TimeoutError, UsageError):
        async with asyncio.timeout(SETTLE_SECONDS_MAX):
            await wait_until(driver, has_settled)
    return describe_cluster(driver, index)


async def catch_up(driver: ReplicaDriver) -> None:
    """Wait until the replica has executed everything that was committed before this call.

    This logs an empty operation, with which a majority also stores the commit index. After a mere
    read, a power cut could make the cluster wait again for voters that have just been removed.
    """
    # An abandoned barrier stays queued, so submit none while there is no majority.
    await wait_until(driver, lambda: driver.is_synced and not driver.core.client.is_full)
    outcome: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
    driver.submit((b"",), lambda error: None if outcome.done() else outcome.set_result(error))
    if await outcome is not None:
        await catch_up(driver)  # a barrier has no effect, so it can always be repeated


@asynccontextmanager
async def time_limit(
    driver: ReplicaDriver, seconds: float | None, action: str
) -> AsyncGenerator[None, None]:
    """Cancel the block after `seconds` and raise a ClusterTimeout that gives the likely cause."""
    if seconds is not None and not seconds > 0:
        raise UsageError(f"timeout must be positive or None, got {seconds!r}")
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        reason = driver.explain_unavailability() or "another member is lagging or unresponsive"
        raise ClusterTimeout(f"could not {action} within {seconds:g} s: {reason}") from None
