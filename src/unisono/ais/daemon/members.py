"""The daemon's driver for the cluster membership service (CLM), which needs no quorum."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from unisono._base.errors import CsError, UnisonoError, WireError
from unisono._base.ids import SECOND
from unisono._os.blocking_calls import BlockingCalls
from unisono.ais.services.clm import Membership
from unisono.ais.services.context import RequestError
from unisono.ais.wire.clm import UNKNOWN_TIME, ClusterNode, GetNode, StopTracking, TrackCluster
from unisono.ais.wire.messages import NUMBERS, decode_message, encode_message
from unisono.ais.wire.objects import END, ConnectionId, Notification, Response
from unisono.engine.values import Ring

CLM_REQUESTS: Final = frozenset(NUMBERS[kind] for kind in (GetNode, StopTracking, TrackCluster))
"""The prefixes of CLM requests."""


class Members:
    """The adapter that feeds ring changes and timers into `Membership`."""

    def __init__(
        self,
        node: int,
        read_nodes: Callable[[], dict[int, ClusterNode]],
        deliver: Callable[[Notification], None],
    ) -> None:
        """Initialise the service. `read_nodes` returns the configured nodes and may block."""
        self._loop = asyncio.get_running_loop()
        self._membership = Membership(node)
        self._read_nodes = read_nodes
        self._known: dict[int, ClusterNode] = {}
        self._deliver = deliver
        self._calls = BlockingCalls("nodes", 1)
        self._tasks: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._booted: dict[int, int] = {}
        """The reported boot times, which may arrive while the node list is still being read."""

    def watch(self, event: object) -> None:
        """Handle a group event, starting a view change if it announces a new ring."""
        if isinstance(event, Ring):
            for node in self._booted.keys() - set(event.members):
                del self._booted[node]  # it may have rebooted by the time it rejoins
            task = self._loop.create_task(self._change(event.ring_id.seq, event.members))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Cancel the timer and any lookups in progress."""
        if self._timer is not None:
            self._timer.cancel()
        for task in (tasks := list(self._tasks)):
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._calls.close()

    def record_boot_time(self, node: int, booted: int) -> None:
        """Record the boot time that a node has reported."""
        self._booted[node] = booted
        self._membership.record_boot_time(node, booted)
        self._flush()

    def ask(self, connection: ConnectionId, body: bytes) -> Response:
        """Return the response to an encoded CLM request."""
        try:
            result = self._membership.ask(connection, decode_message(body))
        except WireError as reason:
            return Response(CsError.INVALID_PARAM, str(reason).encode())
        except RequestError as refused:
            return Response(refused.code, refused.reason.encode(), refused.part)
        return Response(CsError.OK, body=encode_message(result))

    def leave(self, connection: ConnectionId) -> None:
        """Stop tracking for a client that has disconnected."""
        self._membership.leave(connection)

    async def _change(self, number: int, members: tuple[Any, ...]) -> None:
        with suppress(UnisonoError, OSError):  # on failure, keep the previous names
            self._known = await self._calls.run(self._read_nodes)
        unknown = ClusterNode(0, b"", (), False, UNKNOWN_TIME, 0)
        nodes = [self._known.get(member, unknown)._replace(node=member) for member in members]
        self._membership.change_view(number, nodes, self._now())
        for node, booted in self._booted.items():
            self._membership.record_boot_time(node, booted)
        self._flush()

    def _flush(self) -> None:
        for notification in self._membership.drain():
            self._deliver(notification)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if (due := self._membership.deadline()) < END:
            self._timer = self._loop.call_at(due / SECOND + 0.001, self._on_deadline)

    def _on_deadline(self) -> None:
        self._timer = None
        self._membership.expire(self._now())
        self._flush()

    def _now(self) -> int:
        return int(self._loop.time() * SECOND)
