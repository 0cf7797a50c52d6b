"""The recipes in three real processes, against three durable members that are reached over TLS."""

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import unisono
from tests.rigs.processes.members import Member, MemberCluster
from tests.store.recipes import page
from tests.store.recipes.users import Users

NODES = (1, 2, 3)


class Fleet:
    def __init__(self, directory: Path, stack: AsyncExitStack, tasks: asyncio.TaskGroup) -> None:
        self.users = Users(0, pause_seconds=0.5)
        self.store = stack.enter_context(MemberCluster(directory, len(NODES)))
        self.hosts: dict[int, asyncio.subprocess.Process] = {}
        self._stack = stack
        self._tasks = tasks
        self._credentials = self.store.issue("web")

    def member(self, node: int) -> Member:
        return self.store.members[node - 1]

    async def start_members(self, *nodes: int) -> None:
        """Start members, and wait until each of them is part of a majority."""
        await asyncio.to_thread(self.store.start, *(node - 1 for node in nodes))
        for node in nodes:
            url = f"tls://{self.store.tls[node - 1]}"
            async with unisono.connect(url, credentials=self._credentials, timeout=60) as cluster:
                await cluster.ready(60)

    async def start_host(self, node: int) -> None:
        variables = {"UNISONO_URL": self.store.url, "UNISONO_CREDENTIALS": str(self._credentials)}
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, Path(__file__).with_name("host.py"), page.BLOCKING),
            cwd=self.store.directory,
            env=os.environ | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self._stack.push_async_callback(kill, process)
        self.hosts[node], requests, replies = process, process.stdin, process.stdout
        assert requests is not None
        assert replies is not None
        self.users.hosts[node] = lambda request: requests.write(f"{json.dumps(request)}\n".encode())
        self._tasks.create_task(self._read(replies))

    async def _read(self, replies: asyncio.StreamReader) -> None:
        async for line in replies:
            self.users.receive(*json.loads(line))

    async def rush(self, node: int) -> None:
        """Start a burst of requests, and return in the middle of it."""
        numbers = self.users.events["numbers"]
        self.users.rush(node)
        while self.users.events["numbers"] == numbers:
            await asyncio.sleep(0.001)


async def kill(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        process.kill()
    await process.wait()


@asynccontextmanager
async def running(directory: Path) -> AsyncIterator[Fleet]:
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        fleet = Fleet(directory, stack, tasks)
        await fleet.start_members(*NODES)
        for node in NODES:
            await fleet.start_host(node)
        async with fleet.users.active():
            yield fleet
