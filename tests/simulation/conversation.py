"""Short runs in which a fault strikes while the token is carrying messages."""

from dataclasses import replace
from random import Random

from tests.simulation.campaign_cluster import CampaignCluster
from unisono._base.ids import SECOND, NodeId
from unisono.testing.simulator.checkers import ring_checkers
from unisono.testing.simulator.cluster import ring_settings
from unisono.testing.simulator.network import NetworkOptions


def run_conversation(seed: int) -> CampaignCluster:
    """Let all nodes send in turn, split the ring or crash a node, and check the outcome."""
    random, quiet = Random(seed), NetworkOptions(delay_mean_ns=20_000)
    nodes = [NodeId(number) for number in range(1, random.randint(2, 7) + 1)]
    settings = ring_settings(300)
    if seed % 2:  # as on knet and ust, where the token may take several packets
        settings = replace(settings, net_mtu_bytes=65_000)
    cluster = CampaignCluster(
        nodes, seed=str(seed), settings=settings, options=quiet, checkers=ring_checkers()
    )
    for node in nodes:
        cluster.start(node)
    assert cluster.run_until_converged(10 * SECOND)
    cluster.set_network(loss=random.choice((0, 0, 0.02)), duplicate=0.05, reorder=0.01)
    safe_share, size_max = random.choice((0, 0.3, 1)), random.choice((40, 40, 400))
    for remaining in range(random.randint(30, 90), 0, -1):
        safe = remaining < 20 and random.random() < safe_share  # they start no cargo, but join one
        cluster.send(random.choice(nodes), random.randint(8, size_max), safe=safe)
        cluster.run_until(cluster.now + random.randrange(100_000))
    shuffled, cut = random.sample(nodes, len(nodes)), random.randrange(1, len(nodes))
    if random.random() < 0.7:
        cluster.partition([shuffled[:cut], shuffled[cut:]])
    else:
        cluster.kill_within(shuffled[0], random.randrange(10))
    cluster.run_until(cluster.now + SECOND)
    assert cluster.run_until_settled(cluster.clear_faults(quiet))
    cluster.conclude()
    return cluster
