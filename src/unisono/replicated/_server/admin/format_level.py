"""Raising the format level at an operator's request.

The protocol ignores a request that some member does not support. The checks here explain that to
the operator, and also protect the remote clients that are connected.
"""

import asyncio
from collections.abc import Iterable

from unisono._base.errors import UsageError
from unisono._base.levels import clean_release
from unisono.replicated._log.driver import ReplicaDriver
from unisono.replicated._log.protocol.configuration import Reconfiguration
from unisono.replicated._log.status import StoreStatus, describe_cluster
from unisono.replicated._server.admin.voters import RETRY_SECONDS, propose
from unisono.replicated._server.admin.waiting import catch_up, observe
from unisono.replicated._state.catalog import Catalog
from unisono.replicated._state.leases import LeaseRecord


async def raise_level(driver: ReplicaDriver, catalog: Catalog) -> None:
    """Raise the log to the highest level that this member supports, and wait for the commit.

    Raises:
        UsageError: If a voter is absent, or a member or a connected client lacks that level.
    """
    level = driver.core.settings.levels.high
    while True:
        await catch_up(driver)
        status = await observe(driver)
        if status.level >= level:
            return
        if status.is_available and driver.core.reconfiguration is None:
            if obstacles := _list_obstacles(level, status, catalog.leases.sessions.values()):
                raise UsageError(
                    f"cannot raise the format level from {status.level} to {level}: "
                    f"{'; '.join(obstacles)}"
                )
            await propose(driver, Reconfiguration(level=level))
        if describe_cluster(driver).level < level:
            await asyncio.sleep(RETRY_SECONDS)  # for example, another primary has won


def _list_obstacles(level: int, status: StoreStatus, clients: Iterable[LeaseRecord]) -> list[str]:
    obstacles = [*status.mismatches]
    for member in status.members:
        if member.levels is None:
            obstacles.append(f"{member.name} is not running, so start or remove it")
        elif member.levels[1] < level:
            obstacles.append(f"{member.name} runs release {member.release}, so upgrade it")
    if old := [each for each in clients if each.level_max < level]:
        obstacles.append(
            f"upgrade the connected clients that lack it ({len(old)}), such as process "
            f"{old[0].process[1]} with release {clean_release(old[0].release)}"
        )
    return obstacles
