"""A ring on a switch whose port towards the last node is slow and has a tail-drop queue.

Frames are cut into packets as ust and knet do, and a frame arrives only if all its packets do.
"""

from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Final

from tests.simulation.campaign_cluster import CampaignCluster
from tests.simulation.gray.deployment import Deployment
from tests.simulation.stub_services import StubServices
from unisono._base.ids import MS, SECOND, NodeId
from unisono.testing.simulator.checkers import ring_checkers
from unisono.testing.simulator.network import Network, NetworkOptions
from unisono.testing.simulator.scheduler import Scheduler

PAYLOAD_BYTES: Final = 1_420
OVERHEAD_BYTES: Final = 94
MESSAGE_BYTES: Final = 128_000


@dataclass(slots=True)
class Port:
    """The properties of the slow port, and its counts of packets."""

    megabits_s: int = 100
    queue_bytes: int = 64_000
    loss: float = 0.0
    """The probability that a packet is lost regardless of the queue."""
    drops_tokens: bool = False
    """Whether a small packet needs as much room in the queue as a large one."""
    passed: int = 0
    dropped: int = 0
    delay_ns_max: int = 0


class Switch(Network):
    def __init__(self, scheduler: Scheduler, options: NetworkOptions, slow_node: NodeId) -> None:
        super().__init__(scheduler, Random(1), options)
        self.port = Port()
        self._slow_node = slow_node
        self._empty_at = 0

    def send(self, source: NodeId, target: NodeId, datagram: bytes) -> None:
        if target != self._slow_node:
            super().send(source, target, datagram)
            return
        sizes = (min(rest, PAYLOAD_BYTES) for rest in range(len(datagram), 0, -PAYLOAD_BYTES))
        arrivals = [self._enqueue(size) for size in sizes]
        if all(arrivals):
            self._scheduler.at(self._empty_at, super().send, source, target, datagram)

    def _enqueue(self, size: int) -> bool:
        port, now = self.port, self._scheduler.now
        byte_ns, delay_ns = 8_000 / port.megabits_s, max(0, self._empty_at - now)
        if delay_ns / byte_ns + (PAYLOAD_BYTES if port.drops_tokens else size) > port.queue_bytes:
            port.dropped += 1
            return False
        port.passed += 1
        port.delay_ns_max = max(port.delay_ns_max, delay_ns)
        self._empty_at = now + delay_ns + int((size + OVERHEAD_BYTES) * byte_ns)
        return self._random.random() >= port.loss


class BottleneckCluster(CampaignCluster):
    """A formed ring with the default settings of the secure transport."""

    network: Switch

    def __init__(self, count: int = 3, *, all_unisono: bool = True) -> None:
        nodes = [NodeId(number) for number in range(1, count + 1)]
        self._slow_node = nodes[-1]
        super().__init__(
            nodes,
            seed="bottleneck",
            settings=Deployment().settings(nodes).ring,
            options=NetworkOptions(delay_min_ns=100_000, delay_mean_ns=10_000),
            checkers=ring_checkers(),
            create_services=partial(StubServices, is_stream=all_unisono),
        )
        for node in nodes:
            self.start(node)
        assert self.run_until_converged(30 * SECOND)

    def _create_network(self, options: NetworkOptions) -> Network:
        return Switch(self.scheduler, options, self._slow_node)

    def offer(self, megabytes: float, *senders: int) -> None:
        """Queue this much data, divided among the senders."""
        for number in range(round(megabytes * 1e6 / MESSAGE_BYTES)):
            self.send(NodeId(senders[number % len(senders)]), MESSAGE_BYTES, safe=False)

    def transfer(self, port: Port, megabytes: float, *senders: int) -> float:
        """Deliver data to all nodes without a new ring, and return the Mbit/s in virtual time."""
        self.network.port = port
        start, views = self.now, self.trace.counts["Installed"]
        self.offer(megabytes, *senders)
        assert self.run_until_settled(start + 30 * SECOND), port
        assert self.trace.counts["Installed"] == views
        return 8 * megabytes * SECOND / (self.now - start)


def run_congested(seed: int) -> BottleneckCluster:
    """Slow a port down in the middle of a transfer, perhaps crash a node, and check the outcome.

    On odd seeds, the ring is large enough for loans, and the transfer may find the token lent.
    """
    random = Random(seed)
    lends = seed % 2 == 1
    cluster = BottleneckCluster(random.randint(5, 7) if lends else random.randint(2, 5))
    nodes = list(cluster.nodes)
    senders = random.sample(nodes, random.randint(1, len(nodes)))
    cluster.transfer(Port(10_000, 10_000_000), random.choice((0.2, 1.5)), *senders)
    cluster.network.port = Port(
        megabits_s=random.choice((10, 100, 1_000)),
        queue_bytes=random.choice((16_000, 64_000, 200_000)),
        loss=random.choice((0, 0, 0.01, 0.05)),
        drops_tokens=random.random() < 0.5,
    )
    if lends:
        _take_turns(cluster, random)
    cluster.offer(1, *senders)
    _take_turns(cluster, random)
    if random.random() < 0.5:
        cluster.kill(random.choice(nodes))
    assert cluster.run_until_settled(cluster.now + 60 * SECOND), cluster.network.port
    cluster.conclude()
    return cluster


def _take_turns(cluster: BottleneckCluster, random: Random) -> None:
    nodes = list(cluster.nodes)
    for _ in range(random.randint(1, 20)):
        cluster.send(random.choice(nodes), random.choice((50, 20_000)), safe=random.random() < 0.5)
        cluster.run_until(cluster.now + random.randrange(5 * MS))
