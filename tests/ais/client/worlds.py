"""The environments in which the standard's scenarios run: simulated, or with real daemons.

`Simulated` runs blocking clients in virtual time. The event loop is suspended while a client thread
runs, and advances only when that thread blocks.
"""

import asyncio
import os
import select
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final

import pytest

from tests.ais.daemon.conftest import services_on
from tests.ais.daemon.serving import Services
from unisono._base.ids import SECOND
from unisono.ais.client.aio import backend
from unisono.ais.client.sync import checkpoints, link, locks, queues, session
from unisono.ais.client.values import wall_time
from unisono.ais.sa import calls, service
from unisono.engine.client.sync import retry
from unisono.engine.config.settings import QuorumSettings
from unisono.testing import Cluster

NODES: Final = (1, 2, 3)
TURN_SECONDS_MAX: Final = 60
"""How long the loop and a client thread wait for each other before the test fails."""
GRACE_SECONDS: Final = 1
QUOTAS: Final = f"quota {{\n locks_per_user: 20\n}}\nais {{\n grace_seconds: {GRACE_SECONDS}\n}}\n"
"""A lock quota and a grace period that are low enough for a scenario to reach."""
QUORUM: Final = QuorumSettings(votequorum=True, expected_votes=len(NODES))


class ScenarioCluster(ABC):
    """A three-node cluster on which scenarios run."""

    unit: int
    """The scenarios' unit of time, in nanoseconds."""
    rejoin: int
    """The longest time that a node takes to leave or join, in time units."""

    def __init__(self) -> None:
        self.prefix = ""
        """A prefix for object names that keeps scenarios apart."""

    def name(self, plain: str) -> str:
        """Return the object name with the scenario's prefix."""
        return self.prefix + plain

    @abstractmethod
    def instance(self, node: int) -> Any:
        """Return the `instance` argument for clients on `node`."""

    @abstractmethod
    def cut(self, *nodes: int) -> None:
        """Partition these nodes from the others, leaving all clients running."""

    @abstractmethod
    def isolate(self) -> None:
        """Partition every node from the others."""

    @abstractmethod
    def heal(self) -> None:
        """End all partitions."""

    @abstractmethod
    def kill(self, node: int) -> None:
        """Power off a node."""

    @abstractmethod
    def start(self, *nodes: int) -> None:
        """Start stopped nodes simultaneously, and wait until all nodes serve requests."""

    @abstractmethod
    def sleep(self, units: float) -> None:
        """Wait for the given number of time units."""

    @abstractmethod
    def wall_time(self) -> int:
        """Return the wall-clock time on node 1, in nanoseconds."""

    @abstractmethod
    def until_readable(self, find: Callable[[], int]) -> None:
        """Wait until the descriptor that `find` returns is readable."""

    @abstractmethod
    def thread(self, do: Callable[[], object]) -> Callable[[], None]:
        """Call a function in a new thread, and return a function that joins the thread."""

    @abstractmethod
    def agree(self) -> None:
        """Wait until all nodes have applied the same operations, and compare their states."""

    @abstractmethod
    def set_clocks(self, **seconds: float) -> None:
        """Step wall clocks, for example `n1=3600`. This has no effect on real daemons."""


# -- Simulated cluster -----------------------------------------------------------------------------


class _Worker:
    """The channel through which a client thread runs coroutines on the loop."""

    def __init__(self) -> None:
        self.requests: SimpleQueue[Callable[[], Awaitable[Any]] | None] = SimpleQueue()
        self.results: SimpleQueue[tuple[Any, BaseException | None]] = SimpleQueue()

    async def serve(self, start: Callable[[], None] = lambda: None) -> None:
        """Run the thread's coroutines, blocking the loop while the thread itself runs."""
        start()
        while (create_awaitable := self.requests.get(timeout=TURN_SECONDS_MAX)) is not None:
            try:
                self.results.put((await create_awaitable(), None))
            except asyncio.CancelledError as reason:
                self.results.put((None, RuntimeError("the cluster has ended")))
                raise reason
            except BaseException as reason:  # noqa: BLE001  it belongs to the thread
                self.results.put((None, reason))


class _Connection:
    """A replacement for the blocking connection that waits in virtual time."""

    def __init__(self, world: "Simulated", asynchronous: backend.Connection) -> None:
        self.core = asynchronous.core
        self.request_slots = threading.Semaphore(100)
        self._world = world
        self._connection = asynchronous
        self._descriptor = os.eventfd(0)

    def run_locked(self, do: Callable[..., Any], *arguments: Any) -> Any:
        return self._connection.run_locked(do, *arguments)

    def flush(self, deadline: float | None = None) -> None:
        self._world.call(partial(self._connection.flush, deadline))

    def wait_for_response(self, number: int, deadline: float | None) -> None:
        self._world.call(partial(self._connection.wait_for_response, number, deadline))

    def wait_for_change(self, seen: int, deadline: float | None) -> None:
        self._world.call(partial(self._connection.wait_for_change, seen, deadline))

    def fileno(self) -> int:
        return self._descriptor

    def read_now(self) -> None:
        """Do nothing: the event loop has already read the socket."""

    def wake(self) -> None:
        """Mark the connection as changed, which waiters notice when they next run."""
        self.core.version += 1

    def close(self) -> None:
        if self._descriptor >= 0:
            self._connection.close()
            os.close(self._descriptor)
            self._descriptor = -1


class Simulated(ScenarioCluster):
    """A simulated cluster in virtual time."""

    unit = SECOND
    rejoin = 10

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.cluster = cluster
        self._workers = {threading.get_ident(): _Worker()}
        self._paths: dict[int, Any] = {}

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the cluster in a thread for the duration of the context, then check it."""
        failures: list[BaseException] = []
        (first,) = self._workers.values()

        def run() -> None:
            try:
                self.cluster.run(first.serve())
            except BaseException as reason:  # noqa: BLE001  raised below
                failures.append(reason)
                first.results.put((None, reason))

        thread = threading.Thread(target=run, name="cluster")
        thread.start()
        try:
            self.sleep(0)
            with pytest.MonkeyPatch.context() as patch:
                for module in (calls, checkpoints, link, locks, queues, retry, session, service):
                    patch.setattr(module, "now", lambda: self.cluster.now, raising=False)
                    patch.setattr(module, "sleep", self.sleep, raising=False)
                patch.setattr(link, "open_connection", self._connect)
                yield
        finally:
            first.requests.put(None)
            thread.join()
        if failures:
            raise failures[0]

    def call(self, create_awaitable: Callable[[], Awaitable[Any]]) -> Any:
        """Run a coroutine on the loop and wait for it in virtual time."""
        worker = self._workers[threading.get_ident()]
        worker.requests.put(create_awaitable)
        value, reason = worker.results.get(timeout=TURN_SECONDS_MAX)
        if reason is not None:
            raise reason
        return value

    def _connect(self, directory: Path | None, deadline: float) -> _Connection:
        return _Connection(self, self.call(partial(backend.open_connection, directory, deadline)))

    def _do(self, do: Callable[..., object], *arguments: Any) -> None:
        async def run() -> None:
            do(*arguments)

        self.call(run)

    def instance(self, node: int) -> Any:
        if node not in self._paths:
            self._paths[node] = self.cluster.process(node)
        return self._paths[node]

    def cut(self, *nodes: int) -> None:
        self._do(self.cluster.partition, nodes, sorted(set(NODES) - set(nodes)))
        self.sleep(self.rejoin)

    def isolate(self) -> None:
        self._do(self.cluster.partition)
        self.sleep(self.rejoin)

    def heal(self) -> None:
        self._do(self.cluster.heal)
        self._until_served()

    def kill(self, node: int) -> None:
        self._do(self.cluster.power_off, node)
        self._paths.pop(node, None)

    def start(self, *nodes: int) -> None:
        for node in nodes:
            self._do(self.cluster.start, node)
        self._until_served()

    def _until_served(self) -> None:
        self.sleep(self.rejoin)
        self.call(self.cluster._ais_daemons.wait_until_serving)

    def sleep(self, units: float) -> None:
        self.call(partial(asyncio.sleep, units))

    def wall_time(self) -> int:
        return self.instance(1)._state.context().run(wall_time)

    def set_clocks(self, **seconds: float) -> None:
        for name, moved in seconds.items():
            self.cluster.set_clock(int(name[1:]), moved)

    def until_readable(self, find: Callable[[], int]) -> None:
        end = self.cluster.now + 100
        while not select.select([find()], [], [], 0)[0]:
            assert self.cluster.now < end, "nothing came"
            self.sleep(0.01)

    def thread(self, do: Callable[[], object]) -> Callable[[], None]:
        worker = _Worker()

        def run() -> None:
            self._workers[threading.get_ident()] = worker
            try:
                do()
            finally:
                worker.requests.put(None)

        thread = threading.Thread(target=run)

        async def begin() -> asyncio.Task[None]:
            return asyncio.get_running_loop().create_task(worker.serve(thread.start))

        task = self.call(begin)

        async def end() -> None:
            await task

        return lambda: self.call(end)

    def agree(self) -> None:
        self.sleep(1)
        assert not self.cluster._ais_daemons.check()


# -- Real daemons ----------------------------------------------------------------------------------


class Daemons(ScenarioCluster):
    """Real daemons for three nodes on loopback, running in a background thread."""

    unit = SECOND // 10
    rejoin = 40

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._directory = directory
        self._loop: asyncio.AbstractEventLoop
        self._services: Services
        self._down: set[int] = set()
        """The nodes whose ring daemon is stopped."""

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the daemons for the duration of the context."""
        ready, ended = threading.Event(), []

        async def serve() -> None:
            self._loop = asyncio.get_running_loop()
            async with services_on(self._directory, len(NODES)) as self._services:
                await self._services.start(*NODES, sections=QUOTAS)
                members = [item._members for item in self._services.services.values()]
                await self._services.until(
                    lambda: all(member._membership._published for member in members)
                )
                ended.append(asyncio.Event())
                ready.set()
                await ended[0].wait()

        thread = threading.Thread(target=asyncio.run, args=[serve()], name="daemons")
        thread.start()
        assert ready.wait(TURN_SECONDS_MAX)
        try:
            yield
        finally:
            self._loop.call_soon_threadsafe(ended[0].set)
            thread.join()

    def _do(self, task: Any) -> None:
        asyncio.run_coroutine_threadsafe(task, self._loop).result(TURN_SECONDS_MAX)

    def instance(self, node: int) -> Any:
        return self._services.ring.path(node)

    def cut(self, *nodes: int) -> None:
        """Stop the other nodes' ring daemons, leaving their AIS daemons running."""

        async def cut() -> None:
            for node in set(NODES) - set(nodes):
                self._services.ring.nodes[node].close()
                self._down.add(node)

        self._do(cut())

    def isolate(self) -> None:
        self.cut(1)
        self._do(self._services.until(lambda: not any(map(self._serves, NODES))))

    def _serves(self, node: int) -> bool:
        return bool(self._services.services[node].status()["ais"]["serves"])

    def heal(self) -> None:
        self._do(self._restore(*self._down))

    async def _restore(self, *nodes: int) -> None:
        ring, services = self._services.ring, self._services
        if not nodes:
            return
        for node in nodes:
            ring.make(node, quorum=QUORUM).start()
        self._down -= set(nodes)
        running = set(NODES) - self._down
        await ring.until_agreed(*sorted(running))
        for node in running - services.tasks.keys():
            services.prepare(node, "admit: everybody", QUOTAS)
        if not self._down:
            await services.until(lambda: all(map(self._serves, NODES)))

    def kill(self, node: int) -> None:
        async def kill() -> None:
            await self._services.stop(node)
            self._services.ring.nodes[node].close()
            self._down.add(node)

        self._do(kill())

    def start(self, *nodes: int) -> None:
        assert self._down >= set(nodes)
        self._do(self._restore(*nodes))

    def sleep(self, units: float) -> None:
        time.sleep(units * self.unit / SECOND)

    def wall_time(self) -> int:
        return time.time_ns()

    def set_clocks(self, **seconds: float) -> None:
        pass

    def until_readable(self, find: Callable[[], int]) -> None:
        assert select.select([find()], [], [], 20)[0]

    def thread(self, do: Callable[[], object]) -> Callable[[], None]:
        thread = threading.Thread(target=do)
        thread.start()
        return thread.join

    def agree(self) -> None:
        self._do(self._services.agree())
