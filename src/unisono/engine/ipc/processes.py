"""Detection of client processes that exit while a forked child still holds their sockets.

When a process exits, its connections are closed once its remaining requests have been served. In
Corosync, by contrast, a libqb client lives as long as any process forked from it.

Each process costs one pidfd, regardless of its number of connections. Without pidfd_open(2) (Linux
5.3), or when the budget is exhausted, only EOF on the stream reveals that a client is gone.
"""

import asyncio
import os
import socket
from contextlib import suppress
from pathlib import Path

from unisono._base.ids import Pid
from unisono._os.linux.syscalls import pidfd_open
from unisono.engine.ipc.budget import DescriptorBudget
from unisono.engine.ipc.connection import Connection, SocketConnection


class ClientProcesses:
    """A monitor for the processes of a daemon's clients, shared by all its servers."""

    __slots__ = ("_budget", "_connections", "_descriptors")

    def __init__(self, budget: DescriptorBudget) -> None:
        self._budget = budget
        self._connections: dict[Pid, dict[Connection, socket.socket]] = {}
        self._descriptors: dict[Pid, tuple[int, int]] = {}
        """Each process's pidfd and the uid that it is charged to."""

    @property
    def descriptor_count(self) -> int:
        """The number of open pidfds, which is one per monitored process."""
        return len(self._descriptors)

    def watch(self, connection: SocketConnection) -> None:
        """Arrange for the connection to close when the process that opened it exits."""
        pid, loop = connection.credentials.pid, connection.owner.loop
        self._connections.setdefault(pid, {})[connection] = connection.stream
        uid = connection.credentials.uid
        if pid in self._descriptors or not self._budget.acquire(uid, 1):
            return
        try:
            descriptor = pidfd_open(pid)
        except OSError as error:  # old kernel, sandbox or other pid namespace
            self._budget.release(uid, 1)
            if isinstance(error, ProcessLookupError):
                _shut_down_reading(connection.stream)
        else:
            self._descriptors[pid] = descriptor, uid
            loop.add_reader(descriptor, self._on_exit, pid, loop)

    def unwatch(self, connection: Connection) -> None:
        """Stop monitoring a closed connection."""
        pid = connection.credentials.pid
        connections = self._connections[pid]
        connections.pop(connection, None)
        if not connections:
            del self._connections[pid]
            self._close(pid, connection.owner.loop)

    def _on_exit(self, pid: Pid, loop: asyncio.AbstractEventLoop) -> None:
        self._close(pid, loop)
        for stream in self._connections[pid].values():
            _shut_down_reading(stream)

    def _close(self, pid: Pid, loop: asyncio.AbstractEventLoop) -> None:
        if pid in self._descriptors:
            descriptor, uid = self._descriptors.pop(pid)
            loop.remove_reader(descriptor)
            os.close(descriptor)
            self._budget.release(uid, 1)


def process_name(pid: int) -> str:
    """Return a process's name with unprintable characters masked, or "" if it has exited."""
    try:
        name = Path(f"/proc/{pid}/comm").read_bytes().removesuffix(b"\n")
    except OSError:
        return ""
    return "".join(char if char.isprintable() else "?" for char in name.decode(errors="replace"))


def _shut_down_reading(stream: socket.socket) -> None:
    """Make `stream` report EOF once its buffered data has been read."""
    with suppress(OSError):
        stream.shutdown(socket.SHUT_RD)
