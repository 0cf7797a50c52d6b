"""Members: CLM for the programs of this node, from the ring's own word; it needs no quorum.

Interface:   `watch` hears of rings, `learn` when a node was booted; `ask` answers programs.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import unisono
from unisono._base.errors import CsError, UnisonoError, WireError
from unisono._base.ids import SECOND
from unisono._runtime.blocking_calls import BlockingCalls
from unisono.ais._services.clm import Membership
from unisono.ais._services.context import Refused
from unisono.ais._wire.clm import (
    UNKNOWN_TIME,
    AskNode,
    ClusterNode,
    StopTracking,
    TrackCluster,
)
from unisono.ais._wire.identity import ConnectionId
from unisono.ais._wire.messages import NUMBERS, decode_message, encode_message
from unisono.ais._wire.objects import END, Answer, Notice

QUESTIONS: Final = frozenset(NUMBERS[kind] for kind in (AskNode, StopTracking, TrackCluster))
"""How the bytes of a request begin that is for CLM."""


class Members:
    """The nodes of the cluster."""

    def __init__(
        self,
        node: int,
        read_nodes: Callable[[], dict[int, ClusterNode]],
        deliver: Callable[[Notice], None],
    ) -> None:
        """`read_nodes` gives the configuration's nodes, and may block."""
        self._loop = asyncio.get_running_loop()
        self._membership = Membership(node)
        self._read_nodes = read_nodes
        self._known: dict[int, ClusterNode] = {}
        self._deliver = deliver
        self._calls = BlockingCalls("nodes", 1)
        self._tasks: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._booted: dict[int, int] = {}
        """What members have said, perhaps while their ring was still looked up."""

    def watch(self, event: object) -> None:
        """What the group tells besides messages."""
        if isinstance(event, unisono.Ring):
            for node in self._booted.keys() - set(event.members):
                del self._booted[node]  # when it comes back, it was booted again
            task = self._loop.create_task(self._change(event.ring_id.seq, event.members))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Look nothing up any more."""
        if self._timer is not None:
            self._timer.cancel()
        for task in (tasks := list(self._tasks)):
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._calls.close()

    def learn(self, node: int, booted: int) -> None:
        """A node says when it was booted."""
        self._booted[node] = booted
        self._membership.learn(node, booted)
        self._tell()

    def ask(self, connection: ConnectionId, body: bytes) -> Answer:
        """The answer to a request for CLM."""
        try:
            result = self._membership.ask(connection, decode_message(body))
        except WireError as reason:
            return Answer(CsError.INVALID_PARAM, str(reason).encode())
        except Refused as refused:
            return Answer(refused.code, refused.reason.encode(), refused.part)
        return Answer(CsError.OK, body=encode_message(result))

    def leave(self, connection: ConnectionId) -> None:
        """A program is gone."""
        self._membership.leave(connection)

    async def _change(self, number: int, members: tuple[Any, ...]) -> None:
        with suppress(UnisonoError, OSError):  # the daemon is busy: names stay as they were
            self._known = await self._calls.run(self._read_nodes)
        unknown = ClusterNode(0, b"", (), False, UNKNOWN_TIME, 0)
        nodes = [self._known.get(each, unknown)._replace(node=each) for each in members]
        self._membership.change_view(number, nodes, self._now())
        for node, booted in self._booted.items():
            self._membership.learn(node, booted)
        self._tell()

    def _tell(self) -> None:
        for notice in self._membership.drain():
            self._deliver(notice)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if (due := self._membership.deadline()) < END:
            self._timer = self._loop.call_at(due / SECOND + 0.001, self._on_due)

    def _on_due(self) -> None:
        self._timer = None
        self._membership.expire(self._now())
        self._tell()

    def _now(self) -> int:
        return int(self._loop.time() * SECOND)
