"""The simulated counterpart of the ring member that `unisono.embedded` starts.

The member lives as long as its process: killing the process crashes the member.
"""

import asyncio
from contextvars import copy_context
from typing import Final

from unisono._base.errors import ConnectionLost, UsageError
from unisono._base.ids import NodeId
from unisono.engine.client.aio.stream import StreamConnection
from unisono.engine.ring_interface import StoreVote
from unisono.store.embedded.member import DirectChannels
from unisono.store.embedded.running_member import MemberSpec
from unisono.testing.process import ProcessState
from unisono.testing.simulator.linked_node import LinkedNode

POLL_INTERVAL_SECONDS: Final = 0.001


class SimulatedMember:
    """A `RunningMember` that is backed by a simulated node."""

    def __init__(self, process: ProcessState) -> None:
        self._process = process
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._unread: list[tuple[memoryview, NodeId]] = []
        self._incarnation = process.server.node.process
        self.direct = DirectChannels(self._transmit)
        process.server.node.on_direct = self._on_direct

    def connect(self) -> StreamConnection:
        """Open a connection to the member. Raises ConnectionLost if it has stopped."""
        if not self._process.server.node.running:
            raise ConnectionLost(f"the embedded member on node {self._process.node} has stopped")
        return StreamConnection(self._process.open_stream())

    def report_vote(self, vote: StoreVote) -> None:
        """Tell the health monitor, if the node has one, whether the store can count on it."""
        node = self._process.server.node
        if self._is_running and isinstance(node, LinkedNode):
            node.report_vote(vote)

    async def stop(self) -> None:
        """Leave the ring and wait until the member has stopped."""
        node = self._process.server.node
        self._process.has_embedded_member = False
        node.leave()
        while node.running:
            await asyncio.sleep(POLL_INTERVAL_SECONDS)

    @property
    def _is_running(self) -> bool:
        node = self._process.server.node
        return node.running and node.process == self._incarnation

    def _transmit(self, target: NodeId, datagram: bytes) -> None:
        if self._is_running:
            self._process.server.node.send_direct(target, datagram)

    def _on_direct(self, data: memoryview, source: NodeId) -> None:
        """Hand a datagram over from the simulator to the event loop and the process's context."""
        if not self._unread and not self._loop.is_closed():
            self._loop.call_soon(self._read, context=self._context)
        self._unread.append((data, source))

    def _read(self) -> None:
        unread, self._unread = self._unread, []
        if self._is_running:
            for data, source in unread:
                self.direct.on_datagram(data, source)
            self.direct.on_batch_end()


def start_simulated(process: ProcessState, plan: MemberSpec, node_count: int) -> SimulatedMember:
    """Start an embedded member on the process's node.

    Raises:
        UsageError: If the plan is for a larger cluster, or the node already has a member.
    """
    if plan.members.count > node_count:
        raise UsageError(
            f"the program expects a cluster of {plan.members.count} nodes, "
            f"but the simulated cluster has {node_count}"
        )
    if process.server.node.running:
        raise UsageError(
            f"node {process.node} already has a ring member: use Cluster(..., daemons=False) "
            "and start one embedded member per node"
        )
    process.server.node.start()
    process.has_embedded_member = True
    return SimulatedMember(process)
