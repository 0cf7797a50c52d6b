"""The processes of local clients: when one ends its connections end, whoever else holds them.

Interface:   pidfd_open(2), Linux 5.3; without it, or without a descriptor left in the budget, only
             the end of the stream tells that a client is gone.
Corosync:    none: a libqb client lives as long as any process that was forked from it.
Invariants:  one descriptor for each process, however many connections it has; what a process sent
             before its end is still served.
"""

import asyncio
import os
import socket
from contextlib import suppress

from unisono._base.ids import Pid
from unisono._engine.ipc.budget import Budget
from unisono._engine.ipc.connection import Connection, SocketConnection
from unisono._linux.syscalls import pidfd_open


class ClientProcesses:
    """The processes of one daemon's clients; all its servers share it."""

    __slots__ = ("_budget", "_connections", "_descriptors")

    def __init__(self, budget: Budget) -> None:
        self._budget = budget
        self._connections: dict[Pid, dict[Connection, socket.socket]] = {}
        self._descriptors: dict[Pid, tuple[int, int]] = {}
        """Each with the uid for which it is counted."""

    @property
    def descriptors(self) -> int:
        """How many descriptors this takes: one for each process that is connected."""
        return len(self._descriptors)

    def watch(self, connection: SocketConnection) -> None:
        """End the connection with the process that opened it."""
        pid, loop = connection.credentials.pid, connection.owner.loop
        self._connections.setdefault(pid, {})[connection] = connection.stream
        uid = connection.credentials.uid
        if pid in self._descriptors or not self._budget.take(uid, 1):
            return
        try:
            descriptor = pidfd_open(pid)
        except OSError as reason:  # an older kernel, a sandbox, another pid namespace
            self._budget.give_back(uid, 1)
            if isinstance(reason, ProcessLookupError):
                _end(connection.stream)
        else:
            self._descriptors[pid] = descriptor, uid
            loop.add_reader(descriptor, self._on_end, pid, loop)

    def forget(self, connection: Connection) -> None:
        """The connection has ended."""
        pid = connection.credentials.pid
        connections = self._connections[pid]
        connections.pop(connection, None)
        if not connections:
            del self._connections[pid]
            self._close(pid, connection.owner.loop)

    def _on_end(self, pid: Pid, loop: asyncio.AbstractEventLoop) -> None:
        self._close(pid, loop)
        for stream in self._connections[pid].values():
            _end(stream)

    def _close(self, pid: Pid, loop: asyncio.AbstractEventLoop) -> None:
        if pid in self._descriptors:
            descriptor, uid = self._descriptors.pop(pid)
            loop.remove_reader(descriptor)
            os.close(descriptor)
            self._budget.give_back(uid, 1)


def _end(stream: socket.socket) -> None:
    """What is in the socket is still read; then comes the end, as if the client had closed it."""
    with suppress(OSError):
        stream.shutdown(socket.SHUT_RD)
