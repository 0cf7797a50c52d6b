"""Processes: the programs under test as the simulated machines see them.

Invariants:  one process id for all connections of a process; who is dead connects no more.
"""

import asyncio
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

import unisono
from unisono._base.errors import UsageError
from unisono._base.ids import NodeId, Pid
from unisono._client.aio.backend import Connection
from unisono._client.aio.node import TIMEOUT_SECONDS
from unisono._client.aio.stream import StreamConnection
from unisono._linux.qb.endpoint import Endpoint
from unisono.testing.ipc_server import SimulatedIpcServer
from unisono.testing.local_socket import LocalSocket
from unisono.testing.simulated_member import SimulatedMember
from unisono.testing.simulated_socket import SimulatedSocket

if TYPE_CHECKING:
    from unisono.testing.cluster import Cluster


class Process:
    """A process on a simulated machine; made by `Cluster.process` and `Cluster.spawn`.

    It is the `instance` that its programs give to `unisono.connect`. Programs that were spawned
    may as well call `unisono.connect()`: they reach the daemon of their machine.
    """

    def __init__(self, cluster: "Cluster", node: NodeId, pid: Pid, uid: int, gid: int) -> None:
        self.node = node
        self.pid = pid
        self.uid = uid
        self.gid = gid
        self.task: asyncio.Task[Any] | None = None
        """What was spawned, if it was."""
        self.tasks: WeakSet[asyncio.Task[Any]] = WeakSet()
        """What the program has started besides."""
        self.is_alive = True
        self.was_awaited = False
        self.member: SimulatedMember | None = None
        """The member of the ring that it has by itself, from `unisono.embedded`."""
        self._cluster = cluster
        self._streams: list[SimulatedSocket | LocalSocket] = []

    def __fspath__(self) -> str:
        return f"/simulated/{self.node}/{self.pid}"

    def __str__(self) -> str:
        return f"{self.node}:{self.pid}"

    @property
    def server(self) -> SimulatedIpcServer:
        """Where connections to the member of this machine end."""
        return self._cluster.ipc_server(self.node)

    @property
    def failure(self) -> BaseException | None:
        """What the spawned program raised, once it did; None for one that was killed."""
        task = self.task
        if task is None or not self.is_alive or not task.done() or task.cancelled():
            return None
        return task.exception()

    def connect(self, *, reconnect: bool = False, timeout: float = TIMEOUT_SECONDS) -> unisono.Node:
        """`unisono.connect` to the daemon of this machine, as this process."""
        return unisono.connect(self, reconnect=reconnect, timeout=timeout)

    def kill(self) -> None:
        """SIGKILL: its connections end, and so does what was spawned, and a member of its own."""
        self.is_alive = False
        if self.member is not None:
            self.member = None
            self.server.node.crash()
        streams, self._streams = self._streams, []
        for stream in streams:
            stream.kill()
        for task in sorted(self.tasks, key=hash):
            task.cancel()
        if self.task is not None:
            self.task.cancel()

    async def wait(self) -> Any:
        """What the spawned program returns, once it does; raises what it raises, None if killed."""
        if self.task is None:
            raise UsageError("nothing was spawned in this process")
        self.was_awaited = True
        await asyncio.wait([self.task])
        return self.task.result() if self.is_alive else None

    async def open(self, endpoint: Endpoint) -> Connection:
        """Connect to the local daemon; ConnectionLost when there is none."""
        if not self.is_alive:
            await self._do_nothing()
        if endpoint.name == "cpg" or not self.server.node.running:
            raise endpoint.no_daemon()
        return StreamConnection(self.open_stream())

    def open_stream(self) -> SimulatedSocket:
        """A socket to the member of this machine, which runs."""
        stream = self.server.connect(self.pid)
        self._keep(stream)
        return stream

    async def open_ais(self) -> LocalSocket:
        """The same to the local AIS daemon."""
        if not self.is_alive:
            await self._do_nothing()
        stream = self._cluster.ais.connect(self)
        self._keep(stream)
        return stream

    def _keep(self, stream: SimulatedSocket | LocalSocket) -> None:
        self._streams = [each for each in self._streams if not each.is_closed]
        self._streams.append(stream)

    def context(self) -> Context:
        """In which its programs run: all that they connect to is on this machine."""
        return self._cluster.context(self)

    async def _do_nothing(self) -> None:
        """A dead process does not even fail, but a test that goes on with its node is wrong."""
        if self.task is None:
            raise UsageError(f"process {self} was killed")
        await asyncio.get_running_loop().create_future()

    def start(
        self,
        program: Callable[..., Any],
        arguments: tuple[Any, ...],
    ) -> None:
        """Run `program(self, *arguments)` as a task of the running loop."""
        coroutine = program(self, *arguments)
        self.task = asyncio.get_running_loop().create_task(
            coroutine, name=f"process {self}", context=self.context()
        )
