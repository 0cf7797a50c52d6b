"""Simulated member: what `unisono.embedded` starts on a simulated machine in place of a real one.

Interface:   embedding.running_member, `starter`.
Invariants:  it lives as long as its process: who kills one has killed the other.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from unisono._base.errors import ConnectionLost, UsageError
from unisono._client.aio.watched_socket import Socket
from unisono._engine.embedded.running_member import Plan

if TYPE_CHECKING:
    from unisono.testing.process import Process

LOOK_SECONDS: Final = 0.001
HANG_SECONDS_MAX: Final = 10.0


class SimulatedMember:
    """The member of the ring that a process has on its machine."""

    def __init__(self, process: "Process") -> None:
        self._process = process

    hang_seconds_max = HANG_SECONDS_MAX  # virtual time does not pass while a program computes

    def connect(self) -> Socket:
        """See RunningMember."""
        server = self._process.server
        if not server.node.running:
            raise ConnectionLost("The embedded member has ended")
        return self._process.open_stream()

    async def stop(self) -> None:
        """See RunningMember."""
        node = self._process.server.node
        self._process.member = None
        node.leave()
        while node.running:
            await asyncio.sleep(LOOK_SECONDS)


def start_simulated(process: "Process", plan: Plan, machines: int) -> SimulatedMember:
    """The member of a process on one of `machines`; UsageError where the program fits none."""
    if plan.members.count != machines:
        raise UsageError(
            f"the program wants a cluster of {plan.members.count}, the test has {machines} machines"
        )
    if process.server.node.running:
        raise UsageError(
            "this machine has a member already: use Cluster(..., daemons=False), and one embedded "
            "member on each machine"
        )
    process.server.node.start()
    return SimulatedMember(process)
