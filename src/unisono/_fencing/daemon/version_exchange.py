"""Announces this daemon's version to the other hosts, and collects theirs."""

import asyncio
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

import unisono
from unisono._base.errors import WireError
from unisono._fencing.core.cluster import Cluster
from unisono._fencing.core.versions import HostVersion

GROUP_SUFFIX: Final = b"/versions"
PREFIX_BYTES_MAX: Final = 100
"""How much of the name of the records' group is used, so that the suffix always fits."""
SETTLE_SECONDS_MAX: Final = 1.0
"""How long a daemon waits for the others' announcements. One that hangs sends none."""


@asynccontextmanager
async def exchange_versions(
    node: unisono.Node, name: str, cluster: Cluster, on_change: Callable[[], None]
) -> AsyncGenerator[None, None]:
    """Keep `cluster.roster` current during the block. `name` is the records' group."""
    roster, is_settled = cluster.roster, asyncio.Event()

    async def receive(group: unisono.Group) -> None:
        async for event in group:
            match event:
                case unisono.View(members=members, joined=joined):
                    roster.on_view(members)
                    if joined:
                        await group.send(roster.own.encode())
                case unisono.Message(sender=sender, data=data):
                    try:
                        roster.on_announcement(sender.node_id, HostVersion.decode(data))
                    except WireError:
                        cluster.malformed += 1
                case unisono.Gap():
                    roster.on_view(())
            if roster.is_settled:
                is_settled.set()
            on_change()

    roster.on_view(())
    group_name = os.fsencode(name)[:PREFIX_BYTES_MAX] + GROUP_SUFFIX
    try:
        async with node.group(group_name) as group, asyncio.TaskGroup() as tasks:
            receiving = tasks.create_task(receive(group))
            with suppress(TimeoutError):
                async with asyncio.timeout(SETTLE_SECONDS_MAX):
                    await is_settled.wait()
            yield
            receiving.cancel()
    except BaseExceptionGroup as errors:
        raise errors.exceptions[0] from None
