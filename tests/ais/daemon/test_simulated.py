"""Tests for the daemon's replica on simulated rings with partitions and attackers."""

import asyncio
import itertools
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

import pytest

import unisono
from unisono._base.errors import CsError
from unisono._base.ids import NodeId, Pid
from unisono.ais.daemon.sealed_group import AisGroup
from unisono.ais.daemon.shared_state import SharedState
from unisono.ais.wire.ckpt import CheckpointAttributes, OpenCheckpoint, Overwrite, Range, Read
from unisono.ais.wire.lck import Lock, LockMode, OpenResource, Unlock
from unisono.ais.wire.messages import decode_message, encode_message
from unisono.ais.wire.objects import (
    END,
    Closed,
    ConnectionId,
    Notification,
    Output,
    Principal,
    Reply,
    Settings,
)
from unisono.replication.host import Host
from unisono.replication.keys import GroupKeys
from unisono.replication.replica import create_driver
from unisono.replication.user_state import CheckedState
from unisono.testing import Cluster, Process

ATTRIBUTES = CheckpointAttributes(1, 9, END, 1, 9, 0)
RETRY_SECONDS = 0.2
PAUSE_SECONDS = 0.5


class Disconnected(Exception):
    """The daemon closed the connection or rejected a request."""


class Counter:
    """A daemon and a client that repeatedly increments a counter under a lock."""

    def __init__(self) -> None:
        self.committed = 0
        self.tried = 0
        self.lines: list[str] = []
        self.connection = ConnectionId(0, 0, 0)
        self.responses: dict[int, asyncio.Future[Any]] = {}
        self.sequence = 0
        self.shared: SharedState

    def deliver(self, output: Output) -> None:
        if isinstance(output, Reply) and output.connection == self.connection:
            self.responses.pop(output.sequence).set_result(output.response)
        elif isinstance(output, Notification) and isinstance(output.value, Closed):
            if output.connection == self.connection and not output.value.handle:
                for response in self.responses.values():
                    response.set_exception(Disconnected())
                self.responses.clear()

    async def ask(self, request: Any) -> Any:
        self.sequence += 1
        sequence = self.sequence
        future = self.responses[sequence] = asyncio.get_running_loop().create_future()
        self.shared.requests.confirm(self.connection, sequence - 1)
        self.shared.request(self.connection, sequence, encode_message(request))
        response = await future
        if response.code != CsError.OK:
            raise Disconnected(response)
        return decode_message(response.body)

    async def serve(self, instance: Process) -> None:
        async with instance._node(reconnect=True) as node:
            self.shared = SharedState(
                node.node_id, 1, Settings(version=1), self.deliver, lambda _, text: self.log(text)
            )
            group = AisGroup(Host(node, GroupKeys([b"key"])), "ais", 0, lambda *_: None, self.log)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.shared.run(group))
                tasks.create_task(self.count())

    def log(self, text: str) -> None:
        self.lines.append(text)

    async def count(self) -> None:
        number = 0
        while True:
            number += 1
            node = self.shared.node
            self.connection, self.sequence = ConnectionId(node, 1, number), 0
            self.shared.connect(self.connection, Principal(node, 1001, 100))
            try:
                await self.count_once_connected()
            except Disconnected:
                await asyncio.sleep(RETRY_SECONDS)
            self.shared.disconnect(self.connection)

    async def count_once_connected(self) -> None:
        resource = (await self.ask(OpenResource(b"counter", True))).handle
        table = (await self.ask(OpenCheckpoint(b"counter", 7, ATTRIBUTES))).handle
        while True:
            lock = (await self.ask(Lock(resource, LockMode.EXCLUSIVE))).lock
            (value,) = (await self.ask(Read(table, (Range(b""),)))).data
            self.tried += 1
            await self.ask(Overwrite(table, b"", b"%d" % (int(value or b"0") + 1)))
            self.committed += 1
            await self.ask(Unlock(lock))
            await asyncio.sleep(PAUSE_SECONDS)


def value_of(counter: Counter) -> int:
    (found,) = counter.shared.state.collections[1].objects.values()
    return int(found.sections[b""].data)


@pytest.mark.long
def test_committed_increments_survive_partition() -> None:
    run(1, 15)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2])
def test_committed_increments_survive_repeated_partitions(seed: int) -> None:
    random = Random(seed)
    run(seed, 15, random.uniform(1, 20), random.uniform(1, 20))


def run(seed: int, *cuts: float) -> None:
    """Run the counters while isolating a random node for each duration in `cuts`, in seconds."""
    cluster = Cluster(3, seed=seed)
    random = Random(seed)
    counters = {node: Counter() for node in cluster.nodes}

    async def main() -> None:
        for node, counter in counters.items():
            cluster.spawn(node, counter.serve)
        for seconds in cuts:
            await asyncio.sleep(random.uniform(0.5, 2))
            isolated = random.choice(cluster.nodes)
            cluster.partition([isolated], [node for node in cluster.nodes if node != isolated])
            await asyncio.sleep(seconds)
            cluster.heal()
        before = [counter.committed for counter in counters.values()]
        async with asyncio.timeout(120):
            while any(
                counter.committed <= count
                for counter, count in zip(counters.values(), before, strict=True)
            ):
                await asyncio.sleep(0.1)
        committed = sum(counter.committed for counter in counters.values())
        tried = sum(counter.tried for counter in counters.values())
        assert committed <= value_of(counters[1]) <= tried
        lines = [line for counter in counters.values() for line in counter.lines]
        assert any("no quorum" in line for line in lines)
        assert not any("error" in line for line in lines)

    cluster.run(main())


# -- Attackers in the daemons' group ---------------------------------------------------------------


class Words:
    """A replicated state that records operations and views in order."""

    def __init__(self) -> None:
        self.words: list[bytes] = []
        self.views: list[tuple[unisono.GroupMember, ...]] = []

    def apply(self, word: bytes) -> None:
        self.words.append(word)

    def snapshot(self) -> list[bytes]:
        return self.words

    def restore(self, words: Iterator[bytes]) -> None:
        self.words = list(words)

    def watch(self, event: object) -> None:
        if isinstance(event, unisono.View):
            self.views.append(event.members)

    async def replicate(self, instance: Process, word: bytes) -> None:
        async with instance._node(reconnect=True) as node:
            host = Host(node, GroupKeys([b"key"]))
            group = AisGroup(host, "ais", 0, lambda *_: None, lambda _: None)
            driver = await create_driver(host, CheckedState(self, None), watch=self.watch)
            async with driver.run(host, group):
                await driver.commit(word)
                await asyncio.Event().wait()


def test_attacker_with_reused_pid_cannot_replay_authentication() -> None:
    """The attacker records the sealed messages without the key and resends them."""
    cluster = Cluster(3, seed=1)
    recorded: list[bytes] = []

    async def listen(instance: Process) -> None:
        async with instance._node() as node, node.group("ais") as group:
            async for event in group:
                if isinstance(event, unisono.Message) and event.sender == victim:
                    recorded.append(event.data)

    async def impersonate(instance: Process) -> None:
        async with instance._node() as node, node.group("ais") as group:
            assert group.me == victim
            async for event in group:
                if isinstance(event, unisono.View) and event.joined:
                    for message in recorded:
                        await group.send(message)

    async def until(condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(60):
            while not condition():
                await asyncio.sleep(0.1)

    async def main() -> None:
        nonlocal victim
        states = {node: Words() for node in cluster.nodes}
        cluster.spawn(2, listen)
        daemons = {
            node: cluster.spawn(node, state.replicate, b"%d" % node)
            for node, state in states.items()
        }
        victim = unisono.GroupMember(daemons[2].node, daemons[2].pid)
        await until(lambda: all(len(state.words) == 3 for state in states.values()))
        daemons[2].kill()
        daemons[3].kill()
        cluster._pids[victim.node_id] = itertools.count(victim.pid)
        cluster.spawn(2, impersonate)
        cluster.spawn(2, Words().replicate, b"successor")
        late = Words()
        cluster.spawn(3, late.replicate, b"late")
        await until(lambda: b"late" in states[1].words)
        await asyncio.sleep(1)
        assert late.words == states[1].words
        assert recorded
        assert not any(victim in view for view in late.views)

    victim = unisono.GroupMember(NodeId(0), Pid(0))
    cluster.run(main())


@pytest.mark.long
def test_rejoining_attackers_do_not_block_new_daemons() -> None:
    """At any time an attacker is in the group, but none stays for long."""
    cluster = Cluster(3, seed=1)
    states = {node: Words() for node in cluster.nodes}

    async def rejoin_forever(instance: Process) -> None:
        async with instance._node() as node:
            while True:
                async with node.group("ais"):
                    await asyncio.sleep(0.3)
                await asyncio.sleep(0.1)

    async def until(condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(20):
            while not condition():
                await asyncio.sleep(0.1)

    async def main() -> None:
        daemons = [
            cluster.spawn(node, state.replicate, b"%d" % node) for node, state in states.items()
        ]
        await until(lambda: all(len(state.words) == 3 for state in states.values()))
        daemons[2].kill()
        for _ in range(2):
            cluster.spawn(2, rejoin_forever)
            await asyncio.sleep(0.2)
        late = Words()
        cluster.spawn(3, late.replicate, b"late")
        await until(lambda: b"late" in late.words)

    cluster.run(main())
