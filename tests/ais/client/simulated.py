"""A `unisono.testing.Cluster` with named users and faults on the client socket."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial, wraps
from typing import Any

from unisono import ClusterError, ais
from unisono.ais.daemon.service import AisService
from unisono.ais.services.state import State
from unisono.testing import Cluster, Process

AsyncTest = Callable[..., Coroutine[Any, Any, None]]
USERS = {"alice": (1, 1001), "alice-2": (2, 1001), "bob": (2, 1002), "root": (1, 0)}
"""The node ID and user ID of each test user."""


class AisCluster(Cluster):
    """A simulated cluster with an AIS daemon on each node."""

    def __init__(self, nodes: int) -> None:
        super().__init__(nodes, ais=True)

    def user(self, name: str) -> Process:
        """Create a process of one of `USERS`, to be passed to `ais.connect`."""
        node, uid = USERS[name]
        return self.process(node, uid=uid, gid=uid)

    @property
    def state(self) -> State:
        """The replica on node 2."""
        shared = self._service(2)._state
        assert shared is not None
        return shared.state

    def restart_ais(self, *nodes: int) -> None:
        """Kill the AIS daemons of these nodes and start new ones."""
        for node in nodes:
            self.crash_ais(node)
        for node in nodes:
            self.start_ais(node)

    def lose_state(self, *nodes: int) -> None:
        """Restart the AIS daemons of these nodes with empty disks, while their clients run on."""
        for node in nodes:
            self.crash_ais(node)
            self._disks[self._validate_node(node)].wipe()
        for node in nodes:
            self.start_ais(node)

    def drop_requests(self) -> None:
        """Make the daemon on node 1 discard all further input from its current clients."""
        for client in self._service(1)._clients.values():
            client._on_data = lambda data: None

    def drop_responses(self) -> None:
        """Make the daemon on node 1 discard all further output to its current clients."""
        for client in self._service(1)._clients.values():
            client._send = lambda data: None

    def _service(self, node: int) -> AisService:
        service = self._ais_daemons._daemons[node].service
        assert service is not None
        return service


@contextmanager
def frozen_sockets(cluster: Cluster, node: int) -> Iterator[None]:
    """Hold back all traffic between an AIS daemon and its clients, as if the daemon hung."""
    held: list[Callable[[], None]] = []
    streams = cluster._ais_daemons._daemons[node].streams
    ends = [end for stream in streams for end in (stream, stream.peer)]
    for end in ends:
        vars(end)["arrive"] = lambda data, real=end.arrive: deliver(partial(real, data))

    def deliver(arrival: Callable[[], None]) -> None:
        held.append(arrival) if ends else arrival()

    try:
        yield
    finally:
        while ends:
            del vars(ends.pop())["arrive"]
        for arrival in held:
            arrival()


def simulated(*, nodes: int) -> Callable[[AsyncTest], Callable[..., None]]:
    """Run an async test in virtual time, passing a new `AisCluster` as its first argument."""

    def decorate(test: AsyncTest) -> Callable[..., None]:
        @wraps(test)
        def run(**fixtures: Any) -> None:
            cluster = AisCluster(nodes)
            cluster.run(test(cluster, **fixtures))

        signature = inspect.signature(test)
        fixture_parameters = list(signature.parameters.values())[1:]
        vars(run)["__signature__"] = signature.replace(parameters=fixture_parameters)
        del run.__wrapped__  # or pytest would treat the test as a coroutine
        return run

    return decorate


async def until(condition: Callable[[], object]) -> None:
    """Advance virtual time until `condition` holds."""
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.001)


@asynccontextmanager
async def holding(lock: ais.Lock) -> AsyncIterator[ais.Lock]:
    """Hold `lock` during the block, without cancelling the block if the lock is lost."""
    await lock.acquire()
    try:
        yield lock
    finally:
        with suppress(ClusterError):
            await lock.release()
