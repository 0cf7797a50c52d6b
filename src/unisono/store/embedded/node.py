"""A node whose ring member runs in this process, and the host of the replicas on it."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import TracebackType

from unisono._base.errors import ClusterError, ConnectionLost, UsageError
from unisono._os import forks
from unisono.engine.client.aio.backend import Connection, now
from unisono.engine.client.aio.node import Node
from unisono.engine.client.aio.session import handshake
from unisono.engine.ring_interface import StoreVote
from unisono.replication.host import Host
from unisono.replication.interfaces import (
    DirectChannel,
    DirectReceiver,
    OrderedGroup,
    PairedReplica,
)
from unisono.replication.protocol.configuration import Authority
from unisono.replication.protocol.pair import Setup
from unisono.store.embedded.running_member import MemberSpec, RunningMember, start_member, starter


class EmbeddedNode(Node):
    """A node backed by a member in this process."""

    __slots__ = ("_process", "_ring_member", "_spec", "_stop_task")

    def __init__(self, spec: MemberSpec, *, timeout: float) -> None:
        super().__init__(None, protocol="stream", reconnect=False, timeout=timeout)
        self._spec = spec
        self._ring_member: RunningMember | None = None
        self._process = forks.current()
        self._stop_task: asyncio.Task[None] | None = None

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._stop()

    async def open(self) -> None:
        """Start the member and wait until it has formed a ring.

        Raises:
            UsageError: If the node is already open or its own address cannot be determined.
            ConfigError: If the address or the key file cannot be used.
            UnisonoError: If no ring forms in time.
        """
        if self._ring_member is not None:
            raise UsageError("the node is already open")
        if self._stop_task is not None:  # the previous member still holds the address
            await self._stop_task
        start = starter.get() or start_member
        self._ring_member = await start(self._spec, now() + self._timeout)
        self._process = forks.current()
        try:
            await super().open()
        except BaseException:
            await self._stop()
            raise

    async def ensure_open(self) -> None:
        """Raise UsageError unless the node is open. A member never starts implicitly."""
        _ = self._control_connection

    async def _stop(self) -> None:
        """Leave all groups and then the ring, so that the other members see a clean departure."""
        try:
            for group in sorted(self._groups, key=lambda group: group.name):
                with suppress(ClusterError):
                    await group.leave()
        finally:
            self.close()
            if self._stop_task is not None:
                await self._stop_task

    def close(self) -> None:
        """Close all groups. The member then leaves the ring in a background task."""
        super().close()
        member, self._ring_member = self._ring_member, None
        # After a fork, the member belongs to the parent, and the child has no event loop.
        if member is not None and not self._process.is_ancestor():
            self._stop_task = asyncio.ensure_future(member.stop())

    def create_host(self) -> Host:
        """Return the host for a replica on this member's ring."""
        return EmbeddedHost(self)

    async def _open_connection(self, deadline: float) -> Connection:
        """Open a connection to the member and complete its handshake. Each group has its own."""
        connection = self._running.connect()
        await handshake(connection, deadline)
        return connection

    @property
    def _running(self) -> RunningMember:
        if self._ring_member is None:
            raise ConnectionLost("the embedded member is not running: start it with `async with`")
        return self._ring_member


class EmbeddedHost(Host):
    """The host of a replica whose ring member runs in this process, with no daemon to ask."""

    node: EmbeddedNode

    @property
    def name(self) -> str:
        """This member's entry in the peer list, which outlasts changes of its address."""
        return self.node._spec.members.local_name or super().name

    def open_direct(self, group: OrderedGroup, receiver: DirectReceiver) -> DirectChannel:
        """Open the ring member's own channel."""
        return self.node._running.direct.open(group.name, group.me, receiver)

    async def read_names(self) -> dict[int, str]:
        """Return no names, since those in the peer list need no translation."""
        return {}

    async def count_nodes(self) -> int:
        """Return the configured size of the cluster."""
        return self.node._spec.members.count

    async def watch_pair(self, replica: PairedReplica) -> None:
        """Report that this ring has neither a quorum device nor fencing."""
        replica.pair.setup = Setup(Authority.NONE)

    def report_vote(self, quorum: int) -> None:
        """Pass the store's `ReplicaCore.voting_quorum` straight to the ring member."""
        if self.node._ring_member is not None:
            self.node._ring_member.report_vote(StoreVote(quorum))
