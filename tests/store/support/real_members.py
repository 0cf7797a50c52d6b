"""Embedded members that serve clients over Unix sockets, all on the test's event loop."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from pathlib import Path

import unisono
from tests.support.empty_backup import restore_empty
from tests.support.loopback import LOOP
from unisono.store.server.gateway.server import Gateway

_ports = count(17_600)


class Members:
    def __init__(self, directory: Path, size: int) -> None:
        port = next(_ports)
        self.peers = [f"{LOOP}.72.{number + 1}:{port}" for number in range(size)]
        self.addresses = [f"unix:{directory}/{number}.sock" for number in range(size)]
        self.url = ",".join(self.addresses)
        self.nodes: dict[int, unisono.Cluster] = {}
        self.gateways: dict[int, Gateway] = {}
        self._key_file = directory / "shop.key"
        self._data = directory / "data"
        self._stacks: dict[int, AsyncExitStack] = {}

    async def start(self, number: int) -> None:
        stack = self._stacks[number] = AsyncExitStack()
        node = unisono.embedded(
            "shop",
            listen=self.peers[number],
            peers=self.peers,
            key_file=self._key_file,
            data_dir=self._data / str(number),
        )
        self.nodes[number] = await stack.enter_async_context(node)
        self.gateways[number] = await stack.enter_async_context(
            node.admin.serve(self.addresses[number])
        )

    async def stop(self, *numbers: int) -> None:
        for number in numbers or [*self._stacks]:
            await self._stacks.pop(number).aclose()

    async def restart_forgetful(self) -> None:
        """Replace the only member with a successor that has no data and no lock delay."""
        await self.stop()
        await asyncio.to_thread(restore_empty, self._data / "0")
        await self.start(0)
        await self.nodes[0].admin.end_lock_delay()

    def disconnect_clients(self) -> None:
        for gateway in self.gateways.values():
            for connection in [*gateway.connections]:
                connection.close("cut by the test")


@asynccontextmanager
async def members(directory: Path, size: int = 1) -> AsyncIterator[Members]:
    cluster = Members(directory, size)
    try:
        async with asyncio.timeout(60):
            for number in range(size):
                await cluster.start(number)
            if size > 1:
                await cluster.nodes[0].admin.end_lock_delay()
            yield cluster
    finally:
        await cluster.stop()
