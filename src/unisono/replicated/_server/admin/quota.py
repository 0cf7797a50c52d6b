"""Reading and changing the memory quota."""

import asyncio
from typing import NamedTuple

from unisono._base.errors import UsageError
from unisono.replicated._limits import QUOTA_BYTES_MAX, QUOTA_BYTES_MIN
from unisono.replicated._log.driver import ReplicaDriver
from unisono.replicated._server.admin.waiting import wait_until
from unisono.replicated._state.operations import SetQuota, encode_operation


class MemoryQuota(NamedTuple):
    """The memory that a cluster's objects occupy on each member, and the limit for it.

    Example:
        >>> await cluster.ready()
        >>> quota = await cluster.admin.quota()
        >>> quota.bytes_max, quota.used_bytes < quota.bytes_max
        (1073741824, True)
    """

    used_bytes: int
    """An estimate that is the same on all members."""
    bytes_max: int
    """The size from which writes that need more memory are refused."""


async def change_quota(driver: ReplicaDriver, bytes_max: int) -> None:
    """Commit a new quota. Raises UsageError if it is out of range, or CommitUnknown."""
    if type(bytes_max) is not int or not QUOTA_BYTES_MIN <= bytes_max <= QUOTA_BYTES_MAX:
        expected = f"from {QUOTA_BYTES_MIN} to {QUOTA_BYTES_MAX} bytes"
        raise UsageError(f"the quota must be {expected}, got {bytes_max!r}")
    await wait_until(driver, lambda: driver.is_synced and not driver.core.client.is_full)
    outcome: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
    operation = encode_operation(SetQuota(bytes_max))
    driver.submit((operation,), lambda error: None if outcome.done() else outcome.set_result(error))
    if error := await outcome:
        raise error
