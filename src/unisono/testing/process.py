"""Simulated application processes, and the sockets between them.

`Process` is the public handle, and `ProcessState` holds what the simulation needs behind it. All
connections of a process share one process ID, and a killed process cannot open new ones. Processes
talk to each other over a `LocalSocket`; their connections to the ring's daemon are in `ipc_server`.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterable
from contextvars import Context
from pathlib import Path
from struct import Struct
from typing import Any, Final
from weakref import WeakSet

import unisono
from unisono._base.errors import UsageError
from unisono._base.ids import Buffer, Credentials, Pid
from unisono._os.linux.endpoint import Endpoint
from unisono._os.linux.key_file import choose_key
from unisono.engine.client.aio.backend import Connection
from unisono.engine.client.aio.node import Node, connect
from unisono.engine.client.aio.stream import StreamConnection
from unisono.testing.ipc_server import (
    SOCKET_BYTES,
    Direction,
    SimulatedIpcServer,
    SimulatedSocket,
    WatchableSocket,
)

VIRTUAL_ROOT: Final = Path("/simulated")
"""The parent of the paths that stand for simulated processes and their nodes' disks."""
DESCRIPTOR: Final = 1 << 20
"""A fake file descriptor. Only the virtual loop can watch these sockets."""
_UCRED: Final = Struct("=iII")


class Process:
    """A process on a simulated node, returned by `Cluster.spawn` and `Cluster.process`.

    Pass it as the `url` argument of `unisono.connect` to connect as this process. A spawned
    program may also omit the argument, in which case it connects to the daemon on its own node.
    Like `Cluster`, this class is not thread-safe.

    Example:
        >>> from unisono.testing import Cluster
        >>> cluster = Cluster(2)
        >>> async def program(instance):
        ...     async with unisono.connect(instance) as local:
        ...         return local.admin.node_id
        >>> async def main():
        ...     process = cluster.spawn(2, program)
        ...     return await process.wait()
        >>> cluster.run(main())
        2
    """

    def __init__(self, state: ProcessState) -> None:
        self._state = state

    def __fspath__(self) -> str:
        return f"{VIRTUAL_ROOT}/{self.node}/{self.pid}"

    def __str__(self) -> str:
        return str(self._state)

    @property
    def node(self) -> int:
        """The ID of the node on which the process runs."""
        return self._state.node

    @property
    def pid(self) -> int:
        """The process ID, which is unique on its node."""
        return self._state.pid

    @property
    def uid(self) -> int:
        """The user ID, as seen by the AIS services."""
        return self._state.uid

    @property
    def gid(self) -> int:
        """The group ID, as seen by the AIS services."""
        return self._state.gid

    @property
    def is_alive(self) -> bool:
        """True until the process is killed, even if its program has returned."""
        return self._state.is_alive

    @property
    def task(self) -> asyncio.Task[Any] | None:
        """The task that runs the spawned program, or None if nothing was spawned.

        Cancel it to shut the program down cleanly.
        """
        return self._state.task

    def connect(self, **options: Any) -> unisono.Cluster:
        """Return a connection from this process to the daemon on its node, and to its member.

        Objects and locks need `Cluster.start_members`.

        Args:
            **options: Keyword arguments of `unisono.connect`. Times are in virtual seconds.

        Returns:
            A `unisono.Cluster`, to be used with `async with`.
        """
        return unisono.connect(self, **options)

    def member(self, **options: Any) -> unisono.Cluster:
        """Return a member in this process, on the ring of its node's daemon.

        Args:
            **options: Keyword arguments of `unisono.embedded`. Without `data_dir`, the member uses
                its node's simulated disk, where the next member on that node finds its data.
                Without a key, it is `insecure`.

        Returns:
            A `unisono.Cluster`, to be used with `async with`.
        """
        options["data_dir"] = options.get("data_dir") or Path(self, "data")
        if not choose_key(options.get("key"), options.get("key_file")):
            options.setdefault("insecure", options.get("key_file") is None)
        return unisono.embedded(self, **options)

    def _node(self, **options: Any) -> Node:
        return connect(self, **options)

    def kill(self) -> None:
        """Kill the process, as with SIGKILL.

        Its connections are closed, its tasks are cancelled, and its embedded member, if any,
        crashes. This method is idempotent.
        """
        self._state.kill()

    async def wait(self) -> Any:
        """Wait for the spawned program to finish.

        Any exception that the program raised is re-raised here. Cancelling the wait does not cancel
        the program.

        Returns:
            The program's return value, or None if the process was killed.

        Raises:
            UsageError: If the process was not created by `Cluster.spawn`.
        """
        task = self.task
        if task is None:
            raise UsageError(f"process {self} has no program to wait for: use `cluster.spawn`")
        self._state.was_awaited = True
        await asyncio.wait([task])
        return task.result() if self.is_alive else None


class ProcessState:
    """The credentials, tasks and connections of a simulated process."""

    def __init__(
        self,
        server: SimulatedIpcServer,
        pid: Pid,
        uid: int,
        gid: int,
        create_context: Callable[[ProcessState], Context],
    ) -> None:
        self.server = server
        """The IPC server of the process's node."""
        self.node = server.node.node
        self.pid = pid
        self.uid = uid
        self.gid = gid
        self.handle = Process(self)
        self.task: asyncio.Task[Any] | None = None
        self.tasks: WeakSet[asyncio.Task[Any]] = WeakSet()
        """The tasks that the program has created."""
        self.is_alive = True
        self.was_awaited = False
        self.has_embedded_member = False
        self.on_kill: list[Callable[[], None]] = []
        """Functions that release what the kernel would, such as file locks."""
        self._create_context = create_context
        self._streams: list[SimulatedSocket | LocalSocket] = []

    def __str__(self) -> str:
        # This string seeds the process's entropy source, so changing it changes every run.
        return f"{self.node}:{self.pid}"

    @property
    def failure(self) -> BaseException | None:
        """The exception that ended the program, or None if there is none or it was killed."""
        task = self.task
        if task is None or not self.is_alive or not task.done() or task.cancelled():
            return None
        return task.exception()

    def context(self) -> Context:
        """Return a new context in which the client library connects to this process's node."""
        return self._create_context(self)

    def start(self, program: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        """Run `program(handle, *arguments)` as a task on the running loop."""
        coroutine = program(self.handle, *arguments)
        self.task = asyncio.get_running_loop().create_task(
            coroutine, name=f"process {self}", context=self.context()
        )

    def kill(self) -> None:
        """Crash the embedded member, close all connections and cancel all tasks."""
        self.is_alive = False
        if self.has_embedded_member:
            self.has_embedded_member = False
            self.server.node.crash()
        while self.on_kill:
            self.on_kill.pop()()
        streams, self._streams = self._streams, []
        for stream in streams:
            stream.kill()
        for task in sorted(self.tasks, key=hash):
            task.cancel()
        if self.task is not None:
            self.task.cancel()

    async def open(self, endpoint: Endpoint) -> Connection:
        """Connect to the local daemon. Raises ConnectionLost if it is not running."""
        await self.block_if_killed()
        if endpoint.name == "cpg" or not self.server.node.running:
            raise endpoint.not_running_error()
        return StreamConnection(self.open_stream())

    def open_stream(self) -> SimulatedSocket:
        """Open a socket to the local daemon or embedded member, which must be running."""
        stream = self.server.connect(self.pid)
        self.track(stream)
        return stream

    def track(self, stream: SimulatedSocket | LocalSocket) -> None:
        """Register a socket to be closed when the process is killed."""
        self._streams = [other for other in self._streams if not other.is_closed]
        self._streams.append(stream)

    async def block_if_killed(self) -> None:
        """Block forever if the process was killed, because dead code must have no effects.

        Raises:
            UsageError: If the process has no program, so that the caller is the test itself.
        """
        if self.is_alive:
            return
        if self.task is None:
            raise UsageError(f"cannot connect from process {self}: it was killed")
        await asyncio.get_running_loop().create_future()


class LocalSocket(WatchableSocket):
    """One end of a simulated socket pair, such as between an AIS daemon and its client.

    It behaves like a non-blocking unix(7) stream socket: data arrives in order after a short delay,
    and the amount of unread data is limited.
    """

    def __init__(self, out: Direction, credentials: Credentials) -> None:
        super().__init__(out)
        self.peer: LocalSocket
        self._out = out
        self._credentials = _UCRED.pack(credentials.pid, credentials.uid, credentials.gid)

    # -- socket interface --------------------------------------------------------------------------

    def fileno(self) -> int:
        """Return a fake file descriptor, or -1 if the socket is closed."""
        return -1 if self.is_closed else DESCRIPTOR

    def setblocking(self, _flag: bool) -> None:
        """Do nothing, since the socket is always non-blocking."""

    def recv(self, size: int) -> bytes:
        """Return up to `size` bytes of the peer's next write, or b"" at end of stream."""
        data = bytes(self._take(size))
        if data:
            self.peer.release_space(len(data))
        return data

    def recv_into(self, buffer: memoryview, /) -> int:
        """Like `recv`, but copy the data into `buffer` and return its length."""
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def recvmsg_into(self, buffers: tuple[memoryview], _ancillary: int) -> tuple[Any, ...]:
        """Receive data as `recv_into` does, with the peer's credentials as ancillary data."""
        size = self.recv_into(*buffers)
        credentials = (socket.SOL_SOCKET, socket.SCM_CREDENTIALS, self.peer._credentials)
        return size, [credentials] if size else [], 0, None

    def send(self, data: Buffer, _flags: int = 0) -> int:
        """Send as much of `data` as fits in the buffer, and return the number of bytes sent."""
        if self._peer_closed or self.is_closed:
            raise BrokenPipeError("cannot send: the simulated socket or its peer is closed")
        space = SOCKET_BYTES - self._unread_bytes
        if space <= 0:
            raise BlockingIOError
        sent = bytes(data[:space])
        self._unread_bytes += len(sent)
        self._out.schedule(self.peer.arrive, sent)
        return len(sent)

    def sendmsg(self, pieces: Iterable[Buffer], _ancillary: Any = (), _flags: int = 0) -> int:
        """Send the concatenation of `pieces`, and return the number of bytes sent."""
        return self.send(b"".join(pieces))

    def close(self) -> None:
        """Close the socket. Data that was already sent still reaches the peer."""
        self._on_readable = self._on_writable = None
        if not self.is_closed:
            self.is_closed = True
            self._out.schedule(self.peer.arrive, None)

    # -- for the process ---------------------------------------------------------------------------

    def kill(self) -> None:
        """Close the socket for a killed process, discarding unread data and waking its reader."""
        self._arrived.clear()
        self._peer_closed = True
        on_readable = self._on_readable
        self.close()
        if on_readable is not None:
            on_readable()


def socket_pair(
    client: Credentials, daemon: Credentials, create_direction: Callable[[], Direction]
) -> tuple[LocalSocket, LocalSocket]:
    """Return a connected pair of sockets: the client's end and the daemon's end."""
    ends = LocalSocket(create_direction(), client), LocalSocket(create_direction(), daemon)
    ends[0].peer, ends[1].peer = ends[1], ends[0]
    return ends
