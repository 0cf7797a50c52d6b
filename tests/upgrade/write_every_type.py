"""A program for release 0.2.0: fill three members' directories, back one up, and crash.

It runs in the directory that receives the files, and takes the members' addresses as arguments.
"""

import asyncio
import os
import sys
from contextlib import AsyncExitStack
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import unisono
from unisono import replicated

VALUES = {
    "text": "é",
    7: [None, True, 2**70, 0.5, b"\0"],
    ("a", 1): {"when": datetime(2020, 1, 2, tzinfo=UTC), "price": Decimal("1.50")},
    UUID(int=1): bytes(100_000),
}
API: Any = unisono if hasattr(unisono, "Dict") else replicated


@dataclass
class Login:
    user: UUID
    roles: set[str]


class Stock(API.Replicated):
    def __init__(self) -> None:
        self.items: dict[str, int] = {}

    @API.command
    def add(self, name: str, count: int) -> int:
        self.items[name] = self.items.get(name, 0) + count
        return self.items[name]


async def start_members(stack: AsyncExitStack, peers: list[str], prefix: str) -> Any:
    """Start three members of either release, and return the first."""
    common: dict[str, Any] = {"key_file": "shop.key", "failover_timeout": 0, "timeout": 100}
    members = [
        unisono.embedded("shop", listen=peer, peers=peers, data_dir=f"{prefix}{n}", **common)
        for n, peer in enumerate(peers)
    ]
    for member in members:
        await stack.enter_async_context(member)
    return members[0]


async def write(node: Any, part: str) -> None:
    await (await node.replicated(f"{part}/dict", API.Dict)).update(VALUES)
    logins = await node.replicated(f"{part}/logins", API.Dict[str, Login])
    await logins.set("ann", Login(UUID(int=2), {"admin"}), ttl=3600)
    await (await node.replicated(f"{part}/set", API.Set)).add(("x", 1))
    await (await node.replicated(f"{part}/counter", API.Counter)).add(5)
    await (await node.replicated(f"{part}/stock", Stock)).add("tea", 3)
    await (await node.replicated(f"{part}/merged", API.Dict, writes="always")).set("a", 1)
    jobs = await node.replicated(f"{part}/queue", API.Queue)
    await jobs.put("reserved")
    await jobs.put("ready")
    await jobs.reserve()


async def main(peers: list[str]) -> None:
    async with AsyncExitStack() as stack:
        await write(await start_members(stack, peers, "data"), "closed")
    async with AsyncExitStack() as stack:
        node = await start_members(stack, peers, "data")
        await write(node, "crashed")
        async with node.lock("report") as lock:
            await node.store.backup(Path("backup"))
            print(lock.token, flush=True)
            os._exit(0)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
