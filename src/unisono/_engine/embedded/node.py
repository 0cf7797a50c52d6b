"""`embedded`: a node whose member of the ring lives in the program itself."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from types import TracebackType

from unisono._base.errors import ClusterError, ConnectionLost, UsageError
from unisono._base.limits import NODES_MAX
from unisono._client.aio.backend import Connection, now
from unisono._client.aio.node import TIMEOUT_SECONDS, Node
from unisono._client.aio.session import greet
from unisono._client.aio.stream import StreamConnection
from unisono._engine.embedded.addresses import Peer, parse_peers
from unisono._engine.embedded.changing_members import ChangingMembers
from unisono._engine.embedded.fixed_members import FixedMembers
from unisono._engine.embedded.running_member import (
    NO_KEY_FILE,
    Plan,
    RunningMember,
    start_member,
    starter,
)
from unisono._engine.embedded.thread_socket import open_thread_socket


def embedded(
    name: str,
    *,
    listen: str | None = None,
    peers: Iterable[str] = (),
    size: int | None = None,
    key_file: str | os.PathLike[str] | None = None,
    reconnect: bool = False,
    timeout: float = TIMEOUT_SECONDS,
) -> Node:
    """A member of the cluster `name` within this program, to be opened by `async with`.

    It needs no daemon, no root and no configuration file. The node is the same as that of
    `connect`.

    * `peers`: all members, this one included, as `"ADDRESS:PORT"`, in each program the same.
      More than half of them are a majority.
    * `listen`: which of them this program is. It can be left out when only one of them is an
      address of this machine.
    * `key_file`: a file with the key of the cluster. If there is none, it is made; copy it to the
      other machines. Members with another key are refused.
    * `size`: for members that change: how many there are at most at a time, in each program the
      same. Then `peers` names some of them, or is a DNS name that stands for them.
    * `reconnect` changes nothing: a member comes back to the others by itself, and one that has
      failed has ended.
    """
    del reconnect
    listed = parse_peers(peers)
    own = None if listen is None else Peer.parse(listen, "listen")
    if size is not None and not 0 < size <= NODES_MAX:
        raise UsageError(f"size: found {size}; write a number from 1 to {NODES_MAX}")
    if not listed:
        if own is None:
            raise UsageError("write the peers of the cluster, or `listen` for a member alone")
        listed = (own,)
    if key_file is None and (size or len(listed)) > 1:
        raise UsageError(f"write key_file='{name}.key': it is made if there is none")
    members = FixedMembers(listed, own) if size is None else ChangingMembers(listed, own, size)
    hosts = frozenset((*listed, own) if own else listed)
    file = NO_KEY_FILE if key_file is None else Path(key_file)
    plan = Plan(name, members, hosts, file)
    return EmbeddedNode(plan, timeout=timeout)


class EmbeddedNode(Node):
    """A node with its own member."""

    __slots__ = ("_ending", "_member", "_plan")

    def __init__(self, plan: Plan, *, timeout: float) -> None:
        super().__init__(None, protocol="stream", reconnect=False, timeout=timeout)
        self._plan = plan
        self._member: RunningMember | None = None
        self._ending: asyncio.Task[None] | None = None

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.stop()

    async def open(self) -> None:
        """Start the member; errors of `start_member`."""
        if self._member is not None:
            raise UsageError("open already")
        if self._ending is not None:  # it has the address still
            await self._ending
        start = starter.get() or start_member
        self._member = await start(self._plan, now() + self.timeout)
        if self._plan.members.count > 1:
            self.hang_seconds_max = self._member.hang_seconds_max
        try:
            await super().open()
        except BaseException:
            await self.stop()
            raise

    async def stop(self) -> None:
        """Leave all groups and the ring; the other members see no failure."""
        try:
            await self.close_objects()
            for group in sorted(self.groups, key=lambda group: group.name):
                with suppress(ClusterError):
                    await group.leave()
        finally:
            self.close()
            if self._ending is not None:
                await self._ending

    def close(self) -> None:
        """Close each group that is still joined; the member leaves the ring while the loop runs."""
        super().close()
        member, self._member = self._member, None
        if member is not None:
            self._ending = asyncio.ensure_future(member.stop())

    async def open_socket(self) -> socket.socket:
        """A further connection to the own member, for another thread."""
        return open_thread_socket(self._running.connect())

    async def open_connection(self, deadline: float) -> Connection:
        """A further connection to the own member, greeted: one for each group."""
        connection = StreamConnection(self._running.connect())
        try:
            await greet(connection, deadline)
        except BaseException:
            connection.close()
            raise
        return connection

    @property
    def _running(self) -> RunningMember:
        if self._member is None:
            raise ConnectionLost("The embedded member is not running: use `async with`")
        return self._member
