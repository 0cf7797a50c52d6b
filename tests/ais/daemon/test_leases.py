"""AIS locks as leases, on a simulated cluster."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack

import pytest

from tests.ais.client.simulated import AisCluster, frozen_sockets, holding, simulated
from unisono import ais
from unisono._base.errors import CsError
from unisono._base.ids import NodeId
from unisono.ais.client import core
from unisono.engine.net.links.events import DIRECT_PREFIX
from unisono.testing import Cluster, Process
from unisono.testing.simulator.network import Network

pytestmark = pytest.mark.long


def drop_clients(cluster: Cluster) -> None:
    service = cluster._ais_daemons._daemons[3].service
    assert service is not None
    for client in [*service._clients.values()]:
        client.end(CsError.ACCESS, "no longer admitted")


FAULTS: dict[str, Callable[[Cluster], object]] = {
    "none": lambda cluster: None,
    "hung": lambda cluster: cluster.pause(3),
    "partitioned": lambda cluster: cluster.partition([1, 2], [3]),
    "exited": lambda cluster: cluster.crash_ais(3),
    "stopped": lambda cluster: cluster.stop_ais(3),
    "restarted": lambda cluster: [step(3) for step in (cluster.crash_ais, cluster.start_ais)],
    "all restarted": lambda cluster: [
        step(node) for step in (cluster.crash_ais, cluster.start_ais) for node in (1, 2, 3)
    ],
    "ring exited": lambda cluster: cluster.crash(3),
    "dropped": drop_clients,
    "bystander": lambda cluster: cluster.pause(2),
}


def hand_over(
    fault: str,
    seconds: float,
    *,
    failover_timeout: float = 0,
    is_frozen: bool = False,
    setting: str = "",
) -> dict[str, float]:
    """Return how long after the fault node 3 lost its lock, and node 1 acquired it."""
    cluster = Cluster(3, ais=f"ais {{\n{setting}\n}}", failover_timeout=failover_timeout)
    times: dict[str, float] = {}

    async def watch(instance: Process) -> None:
        async with ais.connect(instance) as session:
            await session.lock("master").acquire()
            await session.wait_lost()
            times["lost"] = cluster.now
            await asyncio.Event().wait()

    async def wait(instance: Process) -> None:
        async with ais.connect(instance) as session:
            await session.lock("master").acquire()
            times["acquired"] = cluster.now

    async def main() -> dict[str, float]:
        for node, program in ((3, watch), (1, wait)):
            cluster.spawn(node, program)
            await asyncio.sleep(0.7)
        start = cluster.now
        with ExitStack() as stack:
            if is_frozen:
                stack.enter_context(frozen_sockets(cluster, 3))
            FAULTS[fault](cluster)
            await asyncio.sleep(seconds)
        return {name: time - start for name, time in times.items()}  # before the daemons are killed

    return cluster.run(main())


@pytest.mark.parametrize("fault", ["hung", "partitioned"])
@pytest.mark.parametrize(("failover_timeout", "seconds"), [(0.4, 10), (0, 28)])
def test_holder_is_told_a_second_before_the_next_grant(
    fault: str, failover_timeout: float, seconds: float
) -> None:
    times = hand_over(fault, seconds, failover_timeout=failover_timeout)
    assert times["lost"] + 1 < times["acquired"]


@pytest.mark.parametrize("fault", [each for each in FAULTS if each != "bystander"])
def test_holder_that_hears_nothing_gives_up_first(fault: str) -> None:
    times = hand_over(fault, 12, is_frozen=True, setting="lease_seconds: 8")
    assert times["lost"] + 1 < times["acquired"]


def test_client_without_a_lease_is_told_by_its_daemon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(core.Keeper, "on_request", lambda *_: None)
    times = hand_over("hung", 70)
    assert times["lost"] + 1 < times["acquired"]


@pytest.mark.parametrize(("failover_timeout", "seconds"), [(0.4, 10), (0, 28)])
def test_holder_keeps_its_lock_when_another_node_fails(
    failover_timeout: float, seconds: float
) -> None:
    assert hand_over("bystander", seconds, failover_timeout=failover_timeout) == {}


@simulated(nodes=2)
async def test_holder_keeps_its_lock_while_two_nodes_pause(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice"), timeout=60) as session,
        session.lock("master") as lock,
    ):
        cluster.partition()
        await asyncio.sleep(17)
        cluster.heal()
        await lock.check()


@simulated(nodes=3)
async def test_lock_passes_on_as_soon_as_its_holder_lets_go(cluster: AisCluster) -> None:
    process = cluster.user("alice-2")
    async with ais.connect(cluster.user("alice")) as first, ais.connect(process) as second:
        await second.lock("master").acquire()
        process.kill()
        async with holding(first.lock("master", timeout=0.1)) as lock:
            cluster.restart_ais(1)
            await lock.lost()
        await first.lock("master", timeout=0.1).acquire()


@simulated(nodes=3)
async def test_lock_passes_on_if_its_holder_died_with_its_daemon(cluster: AisCluster) -> None:
    process = cluster.user("alice-2")
    async with ais.connect(cluster.user("alice")) as rival, ais.connect(process) as holder:
        await holder.lock("master").acquire()
        cluster.crash_ais(2)
        process.kill()
        cluster.start_ais(2)
        assert await rival.lock("master", timeout=3).acquire()


@simulated(nodes=3)
async def test_daemon_that_stops_hands_over_once_the_work_has_ended(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as holder,
        ais.connect(cluster.user("alice")) as neighbour,
        ais.connect(cluster.user("alice-2")) as rival,
    ):
        async with holding(holder.lock("master")) as lock:
            local = asyncio.create_task(neighbour.lock("master").acquire())
            await lock.wanted()
            remote = asyncio.create_task(rival.lock("master", timeout=1.2).acquire())
            cluster.stop_ais(1)
            assert "shutting down" in await lock.lost()
            await asyncio.sleep(1)
            assert not remote.done()
        assert await remote
        await asyncio.sleep(1)
        assert not local.done()
        cluster.start_ais(1)
        rival.close()
        assert await local


@simulated(nodes=1)
async def test_grant_that_outlived_its_lease_is_not_used(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as first, AsyncExitStack() as stack:
        await first.lock("master").acquire()
        late = await stack.enter_async_context(ais.connect(cluster.user("alice")))
        waiting = asyncio.create_task(late.lock("master").acquire())
        await asyncio.sleep(0.1)
        first.close()
        with frozen_sockets(cluster, 1):
            rival = await stack.enter_async_context(ais.connect(cluster.user("alice")))
            await (lock := rival.lock("master")).acquire()
        await asyncio.sleep(1)
        assert not waiting.done()
        await lock.release()
        assert await waiting


@simulated(nodes=1)
async def test_closing_a_resource_ends_the_blocks_of_its_locks(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as session:
        await (resource := session.resource("master")).open()
        async with holding(resource.lock()) as lock:
            loss = asyncio.create_task(lock.lost())
            await resource.close()
            assert "closed" in loss.result()
            assert not lock.is_held


@pytest.mark.parametrize("has_locked_before", [False, True])
def test_lock_requested_just_before_an_exclusion_is_not_held_twice(
    monkeypatch: pytest.MonkeyPatch, has_locked_before: bool
) -> None:
    """The log still commits while the ring gives up on node 3, whose ring daemon then hangs."""
    cluster, send = Cluster(3, ais=True, failover_timeout=0), Network.send

    def drop_totem(network: Network, source: NodeId, target: NodeId, datagram: bytes) -> None:
        if 3 not in (source, target) or datagram.startswith(DIRECT_PREFIX):
            send(network, source, target, datagram)

    async def main() -> None:
        async with (
            ais.connect(cluster.process(1)) as rival,
            ais.connect(cluster.process(3)) as session,
        ):
            resource = session.resource("master")
            await resource.open()
            lock = resource.lock()
            if has_locked_before:
                await lock.acquire()
                await lock.release()
            monkeypatch.setattr(Network, "send", drop_totem)
            await asyncio.sleep(2.6)
            acquiring = asyncio.create_task(lock.acquire())
            await asyncio.sleep(0.6)
            cluster.pause(3)
            assert lock.is_held or not has_locked_before
            await rival.lock("master").acquire()
            assert not lock.is_held
            monkeypatch.undo()
            acquiring.cancel()
            await asyncio.gather(acquiring, return_exceptions=True)

    cluster.run(main())
