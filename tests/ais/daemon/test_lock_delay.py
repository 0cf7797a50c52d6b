"""AIS locks of a node that is excluded before it knows, on a simulated cluster."""

import asyncio
from collections.abc import Callable

import pytest

from unisono import ais
from unisono._base.ids import NodeId
from unisono._engine.net.links.events import DIRECT_PREFIX
from unisono.testing import Cluster, Process
from unisono.testing._simulator.network import Network

pytestmark = pytest.mark.long

FAULTS: dict[str, Callable[[Cluster], None]] = {
    "hung": lambda cluster: cluster.pause(3),
    "partitioned": lambda cluster: cluster.partition([1, 2], [3]),
    "exited": lambda cluster: cluster.crash_ais(3),
    "bystander": lambda cluster: cluster.pause(2),
}


def hand_over(fault: str, failover_timeout: float, seconds: float) -> dict[str, float]:
    """Return how long after the fault node 3 lost its lock, and node 1 acquired it."""
    cluster = Cluster(3, ais=True, failover_timeout=failover_timeout)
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

    async def main() -> float:
        for node, program in ((3, watch), (1, wait)):
            cluster.spawn(node, program)
            await asyncio.sleep(0.7)
        start = cluster.now
        FAULTS[fault](cluster)
        await asyncio.sleep(seconds)
        return start

    start = cluster.run(main())
    return {name: time - start for name, time in times.items()}


@pytest.mark.parametrize("fault", ["hung", "partitioned"])
@pytest.mark.parametrize(("failover_timeout", "seconds"), [(0.4, 6), (0, 13)])
def test_holder_is_told_a_second_before_the_next_grant(
    fault: str, failover_timeout: float, seconds: float
) -> None:
    times = hand_over(fault, failover_timeout, seconds)
    assert times["lost"] + 1 < times["acquired"]


def test_lock_passes_on_immediately_if_the_daemon_exits() -> None:
    times = hand_over("exited", 0, 1)
    assert times["lost"] < times["acquired"]


@pytest.mark.parametrize(("failover_timeout", "seconds"), [(0.4, 6), (0, 20)])
def test_holder_keeps_its_lock_when_another_node_fails(
    failover_timeout: float, seconds: float
) -> None:
    assert hand_over("bystander", failover_timeout, seconds) == {}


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
            await asyncio.sleep(0.6)  # the lease has read the exclusion time
            cluster.pause(3)
            assert lock.is_held or not has_locked_before
            await rival.lock("master").acquire()
            assert not lock.is_held
            monkeypatch.undo()
            acquiring.cancel()
            await asyncio.gather(acquiring, return_exceptions=True)

    cluster.run(main())
