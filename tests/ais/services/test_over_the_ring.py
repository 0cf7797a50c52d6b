"""A test of the AIS state over real replicas on a simulated ring."""

import asyncio
from collections.abc import Iterator
from typing import Any

import unisono
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais._services.clock import ClusterClock
from unisono.ais._services.outbox import Outbox
from unisono.ais._services.state import State
from unisono.ais._wire.ckpt import (
    CheckpointAttributes,
    CreateSection,
    Iterate,
    OpenCheckpoint,
)
from unisono.ais._wire.identity import ConnectionId, Principal
from unisono.ais._wire.lck import Lock, LockMode, LockStatus, OpenResource
from unisono.ais._wire.messages import (
    Members,
    Operation,
    OperationType,
    decode_message,
    encode_message,
    encode_operation,
)
from unisono.ais._wire.objects import END, Notification, Reply
from unisono.ais._wire.records import encode
from unisono.testing import Cluster, Process

KEPT = CheckpointAttributes(1, 1_000, END, 10, 100, 10)


class Daemon:
    """A minimal daemon that serves one client."""

    def __init__(self, node: int) -> None:
        self.node = node
        self.state = State(node)
        self.outbox = Outbox()
        self.clock = ClusterClock(1_000 * SECOND, self.monotonic())
        self.program = ConnectionId(node, 1, 1)
        self.sequence = 0
        self.responses: dict[int, asyncio.Future[Any]] = {}
        self.notices: list[Any] = []
        self.nodes: tuple[int, ...] = ()
        self.tasks: set[asyncio.Task[None]] = set()
        self.replica: unisono.Replica

    @staticmethod
    def monotonic() -> int:
        return int(asyncio.get_running_loop().time() * SECOND)

    # -- State machine interface -------------------------------------------------------------------

    def apply(self, operation: bytes) -> None:
        assert self.replica.writer is not None
        writer = self.replica.writer.node_id
        self.state.apply(operation, writer, self.replica.round_name)
        self.clock.follow(self.state.context.now, self.monotonic())
        self.outbox.applied(operation, self.state.drain(), is_own=writer == self.node)

    def snapshot(self) -> Iterator[bytes]:
        return self.state.snapshot()

    def restore(self, records: Iterator[bytes]) -> None:
        self.state.restore(records)
        self.clock.adopt(self.state.context.now, self.monotonic())
        self.outbox.restored(self.state.catch_up(self.node))

    def watch(self, event: object) -> None:
        match event:
            case unisono.View(members=members):
                self.nodes = tuple(sorted({member.node_id for member in members}))
            case unisono.Synced():
                members_now = Members(self.nodes, self.replica.round_name)
                task = asyncio.create_task(
                    self.write(OperationType.MEMBERS, encode(Members, members_now))
                )
                self.tasks.add(task)

    async def write(self, kind: OperationType, body: bytes = b"", sequence: int = 0) -> None:
        time = self.clock.read(self.monotonic())
        operation = encode_operation(Operation(kind, self.program, time, sequence, 0, body))
        await self.replica.commit(operation)
        for output in self.outbox.committed(operation):
            if isinstance(output, Reply):
                self.responses[output.sequence].set_result(output.response)
            elif isinstance(output, Notification):
                self.notices.append(output.value)
        if self.outbox.needs_tick:
            await self.write(OperationType.TICK)

    # -- Client interface --------------------------------------------------------------------------

    async def ask(self, request: Any) -> Any:
        self.sequence += 1
        sequence = self.sequence
        answered = self.responses[sequence] = asyncio.get_running_loop().create_future()
        await self.write(OperationType.REQUEST, encode_message(request), sequence)
        while not answered.done():  # answered by another node's operation
            await asyncio.sleep(0.1)
            await self.write(OperationType.TICK)
        response = answered.result()
        return decode_message(response.body) if response.code == CsError.OK else response.code


def test_lock_and_checkpoint_fail_over_when_node_dies() -> None:
    cluster = Cluster(3, seed=1)
    daemons: dict[int, Daemon] = {}
    results: dict[int, Any] = {}

    async def serve(instance: Process) -> None:
        daemon = daemons[instance.node] = Daemon(instance.node)
        async with (
            unisono.connect(instance) as node,
            unisono.replicate(node, "ais", daemon, watch=daemon.watch) as daemon.replica,
        ):
            principal = Principal(instance.node, 1001, 1001)
            await daemon.write(OperationType.CONNECT, encode(Principal, principal))
            resource = (await daemon.ask(OpenResource(b"master", True))).handle
            locked = await daemon.ask(Lock(resource, LockMode.EXCLUSIVE))
            assert locked.status == LockStatus.GRANTED
            checkpoint = (await daemon.ask(OpenCheckpoint(b"work", 7, KEPT))).handle
            await daemon.ask(CreateSection(checkpoint, b"%d" % instance.node))
            results[instance.node] = (await daemon.ask(Iterate(checkpoint))).sections
            await asyncio.Event().wait()  # keep holding the lock

    async def main() -> None:
        for node in cluster.nodes:
            cluster.spawn(node, serve)
        for count in (1, 2):
            async with asyncio.timeout(60):
                while len(results) < count:
                    await asyncio.sleep(0.1)
            await asyncio.sleep(1)
            assert len(results) == count  # the others are waiting for the lock
            cluster.power_off(list(results)[-1])

    cluster.run(main())
    assert [len(sections) for sections in results.values()] == [1, 2]
    first, second = results
    assert [notice.waiter.node for notice in daemons[first].notices].count(second) == 1
