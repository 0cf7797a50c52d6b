"""Short runs with default timers, in which faults strike while one node after another sends.

On small rings the token then keeps moving, and on the others it is lent.
"""

from dataclasses import replace
from random import Random

from tests.simulation.campaign_cluster import CampaignCluster
from unisono._base.ids import MS, NO_NODE, SECOND, NodeId
from unisono.engine.config.settings import SECURE_MAX_MESSAGES, SECURE_WINDOW_SIZE, RingSettings
from unisono.engine.totem.loans import LOSS_PENALTY_NS
from unisono.testing.simulator.checkers import ring_checkers
from unisono.testing.simulator.network import NetworkOptions


def run_turns(seed: int) -> CampaignCluster:
    """Check that mild faults neither stop nor change the ring, and that it recovers from others."""
    random = Random(seed)
    quiet = NetworkOptions(delay_mean_ns=random.choice((20_000, 100_000)))
    nodes = [NodeId(number) for number in range(1, random.choice((2, 3, 4, 5, 5, 6, 6, 7, 9)) + 1)]
    settings = RingSettings()
    if seed % 2:  # as on knet and ust
        settings = replace(
            settings,
            net_mtu_bytes=65_000,
            all_unisono_window_size=SECURE_WINDOW_SIZE,
            all_unisono_max_messages=SECURE_MAX_MESSAGES,
        )
    cluster = CampaignCluster(
        nodes, seed=str(seed), settings=settings, options=quiet, checkers=ring_checkers()
    )
    for node in nodes:
        cluster.start(node)
    assert cluster.run_until_converged(30 * SECOND)

    rings = _rings(cluster)
    for _ in range(3):
        _take_turns(cluster, random, 5)
        _disturb(cluster, random, nodes)
        _take_turns(cluster, random, 20)
        assert cluster.run_until_settled(cluster.now + 3 * SECOND), "a mild fault stopped the ring"
        assert _rings(cluster) == rings, "a mild fault changed the ring"
        cluster.network.clear_faults(quiet)
        cluster.run_until(cluster.now + LOSS_PENALTY_NS)

    _take_turns(cluster, random, 10)
    _break(cluster, random, nodes)
    _take_turns(cluster, random, 15)
    cluster.run_until(cluster.now + random.choice((100 * MS, 4 * SECOND, 8 * SECOND)))
    assert cluster.run_until_settled(cluster.clear_faults(quiet))
    cluster.conclude()
    return cluster


def _rings(cluster: CampaignCluster) -> list[object]:
    return [host.totem and host.totem.ring for host in cluster.nodes.values()]


def _take_turns(cluster: CampaignCluster, random: Random, count: int) -> None:
    """Send from random nodes, mostly after the last message has arrived, but not always."""
    gap_ns = random.choice((1, 2, 5)) * MS
    safe_share = random.choice((0, 0, 0.1, 0.5))
    for _ in range(count):
        node = random.choice([node for node, host in cluster.nodes.items() if host.running])
        size = random.choice((40,) * 20 + (3_000, 60_000))
        cluster.send(node, size, safe=random.random() < safe_share)
        cluster.run_until(cluster.now + random.randrange(2 * gap_ns))


def _disturb(cluster: CampaignCluster, random: Random, nodes: list[NodeId]) -> None:
    """Inject faults that the ring must survive as it is."""
    cluster.set_network(
        loss=random.choice((0, 0, 0.01, 0.03)),
        duplicate=random.choice((0, 0.3)),
        reorder=random.choice((0, 0.1)),
        reorder_ns=random.choice((2, 6)) * MS,
    )
    source = random.randrange(len(nodes))
    match random.choice(("loan", "loan", "borrow", "cancel", "mcast", "path", "pause", "clog")):
        case "path":
            if len(nodes) > 2:  # the token does not take this one
                cluster.cut_one_way(nodes[source], nodes[source - 1])
        case "pause":
            cluster.pause(nodes[source])
            _take_turns(cluster, random, 10)
            cluster.resume(nodes[source])
        case "clog":  # whatever it holds back arrives after the recall
            links = [(node, nodes[source]) for node in nodes if node != nodes[source - 1]]
            links.remove((nodes[source], nodes[source]))
            cluster.clog(links)
            _take_turns(cluster, random, 20)
            cluster.unclog(links)
        case kind:
            cluster.add_loss_filter(kind, NO_NODE, nodes[source], 0.5)


def _break(cluster: CampaignCluster, random: Random, nodes: list[NodeId]) -> None:
    shuffled = random.sample(nodes, len(nodes))
    cut = random.randrange(1, len(nodes))
    match random.choice(("partition", "crash", "pause", "leave")):
        case "partition":
            cluster.partition([shuffled[:cut], shuffled[cut:]])
        case "crash":
            cluster.kill_within(shuffled[0], random.randrange(10))
        case "pause":
            cluster.pause(shuffled[0])
        case "leave":
            cluster.leave(shuffled[0])
