"""The simulated counterpart of the ring member that `unisono.embedded` starts.

The member lives as long as its process: killing the process crashes the member.
"""

import asyncio
from typing import Final

from unisono._base.errors import ConnectionLost, UsageError
from unisono._engine.embedded.running_member import MemberSpec
from unisono._os.watched_socket import Socket
from unisono.testing.process import ProcessState

POLL_INTERVAL_SECONDS: Final = 0.001


class SimulatedMember:
    """A `RunningMember` that is backed by a simulated node."""

    direct: None = None

    def __init__(self, process: ProcessState) -> None:
        self._process = process

    def connect(self) -> Socket:
        """Open a socket to the member. Raises ConnectionLost if it has stopped."""
        if not self._process.server.node.running:
            raise ConnectionLost(f"the embedded member on node {self._process.node} has stopped")
        return self._process.open_stream()

    async def stop(self) -> None:
        """Leave the ring and wait until the member has stopped."""
        node = self._process.server.node
        self._process.has_embedded_member = False
        node.leave()
        while node.running:
            await asyncio.sleep(POLL_INTERVAL_SECONDS)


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
