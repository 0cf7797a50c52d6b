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
from tests.store.recipes import page
from tests.store.recipes.users import Users
from tests.support.loopback import LOOP
from unisono.store.server.certificates import NEVER, Authority

KEY = bytes(range(256))
NODES = (1, 2, 3)
PEERS = {node: f"{LOOP}.79.{node}:17950" for node in NODES}
SERVED = {node: f"{LOOP}.79.{node}:17951" for node in NODES}


class Fleet:
    def __init__(self, directory: Path, stack: AsyncExitStack, tasks: asyncio.TaskGroup) -> None:
        self.users = Users(0, pause_seconds=0.5)
        self.members: dict[int, asyncio.subprocess.Process] = {}
        self.hosts: dict[int, asyncio.subprocess.Process] = {}
        self._directory = directory
        self._stack = stack
        self._tasks = tasks
        self._credentials = directory / "web.pem"
        self._credentials.write_bytes(Authority(KEY).issue_client("web", NEVER))
        (directory / "key").write_bytes(KEY)
        (directory / "key").chmod(0o400)

    async def _start(self, *arguments: str) -> asyncio.subprocess.Process:
        url = f"tls://{','.join(SERVED.values())}"
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            *arguments,
            cwd=self._directory,
            env=os.environ | {"UNISONO_URL": url, "UNISONO_CREDENTIALS": str(self._credentials)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self._stack.push_async_callback(kill, process)
        return process

    async def start_members(self, *nodes: int) -> None:
        """Start members, and wait until each of them is part of a majority."""
        for node in nodes:
            self.members[node] = await self._start(
                *("-m", "unisono", "member", "--key-file", "key", "--data-dir", f"data{node}"),
                *("--listen", PEERS[node], "--serve", SERVED[node], "--peers", *PEERS.values()),
            )
        for node in nodes:
            url = f"tls://{SERVED[node]}"
            async with unisono.connect(url, credentials=self._credentials, timeout=60) as cluster:
                await cluster.ready(60)

    async def start_host(self, node: int) -> None:
        process = await self._start(str(Path(__file__).with_name("host.py")), page.BLOCKING)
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
