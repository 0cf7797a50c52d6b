"""Helpers that run clusters of embedded members on unique loopback addresses."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Any

import unisono
from tests.support.loopback import LOOP

PORT = 27_118
SECONDS_MAX = 60
_networks = count(1)


def unique_addresses(number: int) -> list[str]:
    """Return `number` addresses that no other test uses, in node ID order."""
    network = next(_networks)
    return [f"{LOOP}.{network}.{host}:{PORT}" for host in range(1, number + 1)]


@asynccontextmanager
async def members(
    tmp_path: Path, number: int = 3, *, has_store: bool = False, **more: Any
) -> AsyncIterator[Sequence[unisono.Cluster]]:
    """Start a cluster and wait until all its members are in one ring."""
    peers = unique_addresses(number)
    async with AsyncExitStack() as stack:
        nodes = [
            unisono.embedded(
                "test",
                listen=address,
                peers=peers,
                key_file=tmp_path / "key",
                data_dir=tmp_path / address if has_store else None,
                **more,
            )
            for address in peers
        ]
        await asyncio.gather(*(stack.enter_async_context(node) for node in nodes))
        for node in nodes:
            await until(node, lambda status: len(status["members"]) == number)
        if has_store:
            await nodes[0].admin.end_lock_delay()
        yield nodes


async def until(node: unisono.Cluster, predicate: Callable[[dict[str, Any]], object]) -> None:
    """Wait until the node's status satisfies a predicate."""
    async with asyncio.timeout(SECONDS_MAX):
        while not predicate(await node.admin.status()):
            await asyncio.sleep(0.005)


async def wait_for_view(group: unisono.Group, number: int) -> unisono.View:
    """Wait for the next view with `number` members and return it."""
    async with asyncio.timeout(SECONDS_MAX):
        while True:
            event = await group.next()
            if isinstance(event, unisono.View) and len(event.members) == number:
                return event
