"""When a member that exits when idle is no longer needed.

Its vote is needed while there is a client on any node. The lease table does not list clients that
only read or that still wait for a majority, so members with clients also join a process group.
"""

import asyncio
from contextlib import suppress
from typing import Final

from unisono._base.errors import ClusterError
from unisono._client.aio.node import Node
from unisono.replicated._server.gateway.server import Gateway

POLL_SECONDS: Final = 0.25
LINGER_SECONDS: Final = 0.75
"""How long the others see a client that has left, so that they also notice short visits."""


async def wait_until_unneeded(node: Node, gateway: Gateway, seconds: float) -> None:
    """Return once the cluster has had no client and no lease for `seconds`."""
    name, now = f"unisono.in-use/{gateway.member.namespace}", asyncio.get_running_loop().time
    needed_at = now()
    announcer = asyncio.create_task(_announce(node, name, gateway))
    try:
        while True:
            await asyncio.sleep(POLL_SECONDS)
            if await _is_needed_elsewhere(node, name, gateway):
                needed_at = now()
            elif min(now() - needed_at, gateway.idle_seconds) > seconds:
                return
    finally:
        announcer.cancel()
        await asyncio.wait([announcer])


async def _is_needed_elsewhere(node: Node, name: str, gateway: Gateway) -> bool:
    member = gateway.member
    if member.session.is_synced and member.catalog.leases.live:  # only then can leases end
        return True
    try:
        return bool(await node.members(name))
    except ClusterError:  # without its daemon, this member is of no use to others
        return False


async def _announce(node: Node, name: str, gateway: Gateway) -> None:
    while True:
        await asyncio.sleep(POLL_SECONDS)
        if gateway.idle_seconds < LINGER_SECONDS:
            with suppress(ClusterError):
                await _stay_joined(node, name, gateway)


async def _stay_joined(node: Node, name: str, gateway: Gateway) -> None:
    async with node.group(name) as group:
        while gateway.idle_seconds < LINGER_SECONDS:
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_SECONDS):
                    async for _event in group:
                        pass
                    return
