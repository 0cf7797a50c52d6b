"""Tests of daemons that lag, restart or are partitioned, on a simulated cluster."""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from tests.ais.services.cluster import restored
from tests.ais.services.test_random import RequestGenerator, check_limits, check_locks
from tests.support.hanging import HungNodes
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.daemon import local_clients
from unisono.ais.daemon.phases import Serving
from unisono.ais.daemon.sealed_group import AisGroup
from unisono.ais.daemon.shared_state import SharedState
from unisono.ais.wire import ckpt, lck
from unisono.ais.wire.messages import decode_message, encode_message
from unisono.ais.wire.objects import (
    END,
    Closed,
    ConnectionId,
    Kind,
    Notification,
    Output,
    Principal,
    Reply,
    Settings,
)
from unisono.replication.host import Host
from unisono.replication.keys import GroupKeys
from unisono.testing import Cluster, Process
from unisono.testing.simulator.cluster import ring_settings

KEPT = ckpt.OpenCheckpoint(b"k", 7, ckpt.CheckpointAttributes(1, 9_000, END, 9_000, 10, 10))


class Daemon:
    """A node's replica with one client at a time."""

    def __init__(self, cluster: Cluster, node: int, incarnation: int = 1) -> None:
        self.incarnation = incarnation
        self.shared: SharedState
        self.is_connected = False
        self.ident = ConnectionId(node, incarnation, 0)
        self.waiting: dict[int, Any] = {}
        """The client's unanswered requests, by sequence number."""
        self.results: dict[int, Any] = {}
        self.created: set[bytes] = set()
        """The sections whose creation was confirmed to any client."""
        self.is_started = False
        self.process = cluster.spawn(node, self._serve)

    async def _serve(self, instance: Process) -> None:
        async with instance._node(reconnect=True) as node:
            self.shared = SharedState(
                node.node_id, self.incarnation, Settings(), self._deliver, lambda *_: None
            )
            self.is_started = True
            group = AisGroup(Host(node, GroupKeys([b"key"])), "ais", 0, lambda *_: None, print)
            await self.shared.run(group)

    @property
    def is_serving(self) -> bool:
        return self.is_started and self.shared.phase == Serving()

    def send(self, request: Any) -> int:
        if not self.is_connected:
            self.connect()
        self.sequence += 1
        self.waiting[self.sequence] = request
        self.shared.request(self.ident, self.sequence, encode_message(request))
        return self.sequence

    def connect(self) -> None:
        self.ident = self.ident._replace(number=self.ident.number + 1)
        self.is_connected, self.sequence, self.waiting, self.results = True, 0, {}, {}
        self.known = RequestGenerator(Random(repr(self.ident)))
        self.shared.connect(self.ident, Principal(self.ident.node, 1001, 1001))

    async def ask(self, request: Any) -> Any:
        sequence = self.send(request)
        await until(lambda: sequence in self.results)
        return self.results[sequence]

    async def request_lock(self) -> int:
        handle = (await self.ask(lck.OpenResource(b"r", True))).handle
        sequence = self.send(lck.Lock(handle, lck.LockMode.EXCLUSIVE))
        await asyncio.sleep(0.1)
        return sequence

    def _deliver(self, output: Output) -> None:
        if isinstance(output, Reply) and output.connection == self.ident and self.is_connected:
            request = self.waiting.pop(output.sequence, None)
            if request is not None and output.response.code == CsError.OK:
                result = self.results[output.sequence] = decode_message(output.response.body)
                self.known.learn(request, result)
                if isinstance(result, ckpt.SectionName):
                    self.created.add(result.section)
        elif isinstance(output, Notification) and isinstance(output.value, Closed):
            if not output.value.handle:
                self.is_connected = False
                self.shared.disconnect(self.ident)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(120):
        while not condition():
            await asyncio.sleep(0.02)


def make_cluster(seed: int = 1) -> Cluster:
    return Cluster(3, seed=seed, _settings=ring_settings(500))


async def start(cluster: Cluster) -> list[Daemon]:
    daemons = [Daemon(cluster, node) for node in cluster.nodes]
    await until(lambda: all(daemon.is_serving for daemon in daemons))
    return daemons


def change_view(daemon: Daemon) -> None:
    assert daemon.shared.driver is not None
    daemon.shared.driver.core.propose_view()
    daemon.shared.driver.poll()


@pytest.mark.long
@pytest.mark.parametrize("outputs_max", [0, 100])
def test_evicted_daemon_keeps_its_clients_and_their_locks(
    monkeypatch: pytest.MonkeyPatch, outputs_max: int
) -> None:
    """The lock is granted while the daemon hangs. With a limit of 0, the response is rebuilt."""
    monkeypatch.setattr(local_clients, "AIS_DEFERRED_OUTPUTS_MAX", outputs_max)
    cluster, hung = make_cluster(), HungNodes(monkeypatch)

    async def main() -> None:
        one, two, three = await start(cluster)
        held, first, second = [await each.request_lock() for each in (two, one, three)]
        hung.add(1)
        change_view(two)
        await until(lambda: two.shared._nodes == (2, 3))
        await two.ask(lck.Unlock(two.results[held].lock))
        await asyncio.sleep(1)
        hung.clear()
        await until(lambda: first in one.results)
        assert one.is_connected
        assert second not in three.results

    cluster.run(main())


@pytest.mark.long
def test_replayed_grant_does_not_reach_a_client_that_lost_its_lock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, hung = make_cluster(), HungNodes(monkeypatch)

    async def main() -> None:
        one, two, three = await start(cluster)
        held, first, second = [await each.request_lock() for each in (two, one, three)]
        hung.add(1)
        change_view(two)
        await until(lambda: two.shared._nodes == (2, 3))
        await two.ask(lck.Unlock(two.results[held].lock))
        cluster.partition([1], [2, 3])
        await until(lambda: second in three.results)
        hung.clear()
        cluster.heal()
        await until(lambda: not one.is_connected)
        assert first not in one.results

    cluster.run(main())


def test_daemon_that_replays_the_log_adopts_the_cluster_time() -> None:
    cluster = make_cluster()

    async def main() -> None:
        one, _, three = await start(cluster)
        await one.ask(KEPT)
        before = one.shared._clocks.now()
        three.process.kill()
        cluster.set_clock(3, 3_600)
        three = Daemon(cluster, 3, incarnation=2)
        await until(lambda: three.is_serving)
        await three.ask(KEPT)
        assert one.shared._clocks.now() - before < 60 * SECOND

    cluster.run(main())


def run_with_faults(seed: int, *, creates_only: bool) -> list[Daemon]:
    """Send random requests while nodes are partitioned and daemons restart."""
    cluster, random = make_cluster(seed), Random(seed)

    def act(daemon: Daemon) -> None:
        if not daemon.is_connected:
            daemon.connect()
        handles = daemon.known.handles.get(ckpt.__name__)
        if not creates_only:
            daemon.send(daemon.known.any_request(daemon.shared._clocks.now(), daemon.sequence))
        else:
            name = b"%d" % random.getrandbits(32)
            daemon.send(ckpt.CreateSection(handles[0], name) if handles else KEPT)

    async def main() -> list[Daemon]:
        daemons = await start(cluster)
        for turn in range(2, 80):
            for daemon in random.choices(daemons, k=3):
                if daemon.is_started:
                    act(daemon)
            await asyncio.sleep(random.choice((0.0005, 0.002, 0.01, 0.7)))
            chance, index = random.random(), random.randrange(3)
            if chance < 0.2 and all(daemon.is_serving for daemon in daemons):
                cluster.partition([index + 1], [n for n in cluster.nodes if n != index + 1])
                if chance < 0.1:
                    old, daemons[index] = daemons[index], Daemon(cluster, index + 1, turn)
                    old.process.kill()
                    daemons[index].created = old.created
            elif chance > 0.85:
                cluster.heal()
        cluster.heal()
        await asyncio.sleep(5)
        await until(lambda: all(daemon.is_serving for daemon in daemons))
        await until(lambda: len({daemon.shared.position for daemon in daemons}) == 1)
        return daemons

    return cluster.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0])
def test_dist_13_replicas_converge_after_partitions_and_restarts(seed: int) -> None:
    daemons = run_with_faults(seed, creates_only=False)
    one, *others = (daemon.shared.state for daemon in daemons)
    for other in others:
        assert list(other.snapshot()) == list(one.snapshot())
    assert restored(one).context.used == one.context.used
    for daemon in daemons:
        if daemon.is_connected:
            connection = one.connections[daemon.ident]
            assert daemon.waiting.keys() == connection.pending.keys()
            assert connection.handles.keys() <= daemon.known.own_handles()
    assert one.rejected == 0
    assert not one.faults
    check_limits(one)
    check_locks(one)


@pytest.mark.long
@pytest.mark.parametrize("seed", [0])
def test_acknowledged_write_is_never_lost(seed: int) -> None:
    daemons = run_with_faults(seed, creates_only=True)
    (checkpoint,) = daemons[0].shared.state.collections[Kind.CHECKPOINT].objects.values()
    acknowledged = set().union(*(daemon.created for daemon in daemons))
    assert len(acknowledged) > 20
    assert acknowledged <= checkpoint.sections.keys()
