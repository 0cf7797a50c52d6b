"""The recipes on three simulated hosts, each of which also has a member, under random faults."""

import ast
import asyncio
import os
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from tests.store.recipes import page
from tests.store.recipes.users import POISON, Users
from unisono.testing import Cluster, Process
from unisono.testing.members import ClientNetwork

FAULTS = ("restart", "kill", "kill_all", "crash", "break", "isolate", "depose", "split", "pause")
HANDSHAKE_SECONDS = (0, 0.03, 0.1, 0.2)


class _Watched:
    """A `Dict` that reports each `set` beforehand, which is the worst moment for a fault."""

    def __init__(self, target: Any, report: Callable[[], object]) -> None:
        self._target = target
        self._report = report

    def __getattr__(self, name: str) -> Any:
        return getattr(self._target, name)

    async def set(self, *arguments: Any) -> None:
        self._report()
        await asyncio.sleep(0.001)
        await self._target.set(*arguments)


@asynccontextmanager
async def _watch_lock(
    create: Any, report: Callable[[], object], name: str, **options: Any
) -> AsyncIterator[Any]:
    """Hold a lock. If it is the one for invoices, the handles that it opens are `_Watched`."""

    async def open_watched(*arguments: Any) -> _Watched:
        return _Watched(await type(held).open(held, *arguments), report)

    async with create(name, **options) as held:
        if name == "invoice":
            held.open = open_watched
        yield held


class Run:
    code = page.to_asyncio(page.BLOCKING)

    def __init__(self, seed: int, directory: Path) -> None:
        self.sim = Cluster(3, seed=seed, failover_timeout=0.4 if seed % 3 else 0)
        self.users = Users(seed, pause_seconds=8)
        self._random = Random(f"{seed}/recipes")
        self._directory = directory
        self._members: dict[int, Process] = {}
        self._hosts: dict[int, Process] = {}
        self._writers: asyncio.Queue[int] = asyncio.Queue()

    def _start_members(self, *nodes: int) -> None:
        self._members |= self.sim.start_members(*nodes, data_dir=self._directory)

    def _start_host(self, node: int) -> None:
        requests: asyncio.Queue[list[Any]] = asyncio.Queue()
        self._hosts[node] = self.sim.spawn(node, self._serve, requests)
        self.users.hosts[node] = requests.put_nowait

    async def _serve(self, process: Process, requests: asyncio.Queue[list[Any]]) -> None:
        names: dict[str, Any] = {
            "time": SimpleNamespace(time=lambda: self.sim.now + 1e-6, sleep=asyncio.sleep),
            "secrets": SimpleNamespace(token_urlsafe=lambda: self._random.randbytes(8).hex()),
        }
        await eval(compile(self.code, page.PAGE, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)  # noqa: S307  # trusted input
        names["cluster"].lock = partial(
            _watch_lock, names["cluster"].lock, lambda: self._writers.put_nowait(process.node)
        )
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(names["work"](self._handle))
                tasks.create_task(names["schedule"](lambda n: self.users.receive("ticks", n), 2))
                while True:
                    key, function, arguments = await requests.get()
                    tasks.create_task(self._answer(key, names[function], arguments))
        finally:
            await names["cluster"].close()

    async def _answer(self, key: int, function: Any, arguments: list[Any]) -> None:
        try:
            self.users.receive("result", key, await function(*arguments))
        except Exception as error:  # noqa: BLE001  # the users judge it
            self.users.receive("error", key, repr(error))

    async def _handle(self, task: str) -> None:
        await asyncio.sleep(self._random.choice((0, 0.01, 2)))
        self.users.receive("jobs", task)
        if task == POISON:
            raise ValueError(task)

    async def _inject(self, fault: str, node: int, seconds: float) -> None:
        sim = self.sim
        match fault:
            case "restart":
                await sim.stop_member(node)
                self._start_members(node)
            case "kill" | "kill_all":
                victims = [node] if fault == "kill" else sim.nodes
                for each in victims:
                    self._members[each].kill()
                await asyncio.sleep(seconds / 2)
                self._start_members(*victims)
            case "crash":
                self._hosts[node].kill()
                self.users.on_crash(node)
                self._start_host(node)
            case "break":
                for _ in range(4):
                    sim.break_client_connections()
                    await asyncio.sleep(self._random.choice((0.001, 0.03, 0.2)))
            case "isolate" | "split":
                a, b = (each for each in sim.nodes if each != node)
                sim.partition([node], *([[a, b]] if fault == "isolate" else [[a], [b]]))
                await asyncio.sleep(seconds)
                sim.heal()
            case "depose":
                await self._depose(node)
            case _:
                sim.pause(node)
                await asyncio.sleep(seconds)
                sim.resume(node)

    async def _depose(self, holder: int) -> None:
        """Cut off a holder until the others have issued numbers that its write would take back."""
        others = [each for each in self.sim.nodes if each != holder]
        self.sim.partition([holder], others)
        await self.users.order_from(others)
        self.sim.heal()

    async def _choose_victim(self, *, needs_holder: bool) -> int:
        """Cause a burst of requests, and usually pick the lock's holder just before it writes."""
        random, self._writers = self._random, asyncio.Queue()
        self.users.rush(node := random.choice(self.sim.nodes))
        with suppress(TimeoutError):
            async with asyncio.timeout(10):
                holder = await self._writers.get()
            if needs_holder:
                return holder
            node = random.choice((holder, holder, node))
        await asyncio.sleep(random.choice((0, 0, 0.01)) * random.random())
        return node

    async def main(self, faults: list[str]) -> None:
        self._start_members()
        await asyncio.sleep(1)
        for node in self.sim.nodes:
            self._start_host(node)
        async with self.users.active():
            for number, fault in enumerate(faults):
                await asyncio.sleep(self._random.uniform(1, 3))
                victim = await self._choose_victim(needs_holder=fault == "depose")
                node = 1 + number % 3 if fault == "restart" else victim
                await self._inject(fault, node, self._random.choice((0.5, 4, 12, 25)))
            await asyncio.sleep(5)
        for process in (*self._hosts.values(), *self._members.values()):
            process.kill()


def _slow_handshakes(random: Random) -> AbstractContextManager[object]:
    """Make connecting take time, as with TLS, so that a lock can move while a waiter is away."""
    dial = ClientNetwork.dial

    async def dial_slowly(*arguments: Any) -> object:
        await asyncio.sleep(random.choice(HANDSHAKE_SECONDS))
        return await dial(*arguments)

    return patch.object(ClientNetwork, "dial", dial_slowly)


def run(seed: int, faults: list[str]) -> Users:
    with TemporaryDirectory() as directory, _slow_handshakes(Random(f"{seed}/dial")):
        state = Run(seed, Path(directory))
        with patch.dict(os.environ, UNISONO_URL=state.sim.url):
            state.sim.run(state.main(faults), hours=0.2)
    return state.users


def check(seed: int) -> Counter[str]:
    """Run one seed. Every fourth has only rolling restarts, which must go unnoticed."""
    if seed % 4:
        return run(seed, Random(seed).choices(FAULTS, k=4)).events
    users = run(seed, ["restart"] * 3)
    users.check_undisturbed()
    return users.events
