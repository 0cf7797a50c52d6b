"""Tests of the secure transport on simulated nodes: links, keys, closed ports and attacks."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from tests.simulation.attacked_cluster import AttackedCluster
from tests.simulation.checkers import secure_checkers
from tests.simulation.checkers.secure_transport import ViewStability
from unisono._base.ids import MS, SECOND, NodeId
from unisono._base.log_events import LogEvent
from unisono.testing.simulator.checkers import Checker, ring_checkers
from unisono.testing.simulator.cluster import ring_settings
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.secure_cluster import Keys, SecureOptions

ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)
QUIET_NETWORK = NetworkOptions(delay_min_ns=50_000, delay_mean_ns=10_000)
PLAIN = SecureOptions()


def create_cluster(
    secure_options: SecureOptions = PLAIN, *more: Checker, token_ms: int = 300
) -> AttackedCluster:
    return AttackedCluster(
        (ONE, TWO, THREE),
        seed="test",
        settings=ring_settings(token_ms),
        options=QUIET_NETWORK,
        checkers=[*ring_checkers(), *secure_checkers(), *more],
        secure_options=secure_options,
    )


def formed_cluster(secure_options: SecureOptions = PLAIN, token_ms: int = 300) -> AttackedCluster:
    cluster = create_cluster(secure_options, token_ms=token_ms)
    for node in cluster.nodes:
        cluster.start(node)
    assert cluster.run_until_converged(cluster.now + 5 * SECOND)
    return cluster


def views(cluster: AttackedCluster) -> int:
    return cluster.trace.counts["Installed"]


def log_events(cluster: AttackedCluster, event: LogEvent) -> int:
    return cluster.world.log_events.get(event, 0)


def dropped(cluster: AttackedCluster, reason: str) -> int:
    """Return the total number of packets that the nodes dropped for `reason`."""
    total = 0
    for node in cluster.nodes.values():
        assert node.transport is not None
        status: Any = node.transport.status(node.world.scheduler.now)
        total += status["dropped"].get(reason, 0)
        total += sum(peer["frames"].get(reason, 0) for peer in status["peers"])
    return total


# -- nodes ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("links", [1, 3])
@pytest.mark.parametrize("mode", ["passive", "active", "rr"])
def test_ring_forms_and_delivers_in_every_link_mode(links: int, mode: str) -> None:
    cluster = formed_cluster(SecureOptions(links=links, link_mode=mode, has_node_keys=links == 3))
    cluster.send(ONE, 5_000, safe=True)
    assert cluster.run_until_settled(cluster.now + 5 * SECOND)
    cluster.conclude()
    assert cluster.trace.counts["Delivered"] >= 3


def test_large_frames_are_fragmented_by_the_transport() -> None:
    cluster = create_cluster()
    cluster.settings = replace(cluster.settings, net_mtu_bytes=60_000)
    sizes: list[int] = []
    cluster.fabric.listeners.append(lambda _s, _t, _link, packet: sizes.append(len(packet)))
    for node in cluster.nodes.values():
        node.settings = cluster.settings
        cluster.start(node.node)
    assert cluster.run_until_converged(cluster.now + 5 * SECOND)
    before = cluster.datagrams_sent
    cluster.send(ONE, 50_000, safe=False)
    assert cluster.run_until_settled(cluster.now + SECOND)
    assert max(sizes) <= 1_472
    assert cluster.datagrams_sent - before < 50, "one frame, not fifty"


def test_closed_port_does_not_shorten_the_token_timeout() -> None:
    cluster = formed_cluster(SecureOptions(hints=1.0), token_ms=1_000)
    cluster.kill(TWO)
    before = views(cluster)
    cluster.run_until(cluster.now + 500 * MS)
    assert views(cluster) == before


def test_forged_port_unreachable_causes_no_view_change() -> None:
    cluster = formed_cluster()
    before = views(cluster)
    for _ in range(50):
        cluster.forge_unreachable(ONE, TWO, 0)
        cluster.run_until(cluster.now + 20 * MS)
    assert views(cluster) == before
    assert log_events(cluster, LogEvent.PEER_GONE) == 0


def test_newcomer_joins_only_after_handshakes_with_all_members() -> None:
    """An attacker blocks handshakes between nodes 2 and 3, while node 1 can reach both."""
    cluster = create_cluster(PLAIN, ViewStability(), token_ms=1_000)
    for node in (ONE, THREE):
        cluster.start(node)
    cluster.run_until(cluster.now + 5 * SECOND)
    for ends in ((TWO, THREE), (THREE, TWO)):
        cluster.add_loss_filter("hello", *ends, 1.0)
    before = views(cluster)
    cluster.start(TWO)
    cluster.run_until(cluster.now + 2 * SECOND)
    assert views(cluster) - before == 2, "it is alone, and the others do not notice"
    for ends in ((TWO, THREE), (THREE, TWO)):
        cluster.remove_loss_filter("hello", *ends, 1.0)
    assert cluster.run_until_converged(cluster.now + 2 * SECOND)
    assert views(cluster) - before == 8, "one change for all three: transitional and regular"
    cluster.conclude()


def test_node_with_wrong_key_is_isolated_until_rekeyed() -> None:
    cluster = create_cluster()
    cluster.rekey(THREE, 9, 0, 0, False)
    for node in cluster.nodes:
        cluster.start(node)
    cluster.run_until(3 * SECOND)
    assert dropped(cluster, "other_key") > 0
    assert log_events(cluster, LogEvent.INVALID_DIGEST) >= 2
    assert not cluster.liveness.settled
    cluster.rekey(THREE, 1, 0, 0, True)
    assert cluster.run_until_converged(cluster.now + cluster.recovery_bound(QUIET_NETWORK))
    cluster.conclude()


@pytest.mark.long
def test_key_rotation_causes_no_view_change() -> None:
    cluster = formed_cluster()
    before = views(cluster)
    for keys in ((1, 2, 0), (2, 0, 1), (2, 0, 0)):
        for node in cluster.nodes:
            cluster.rekey(node, *keys, True)
            cluster.run_until(cluster.now + 300 * MS)
    assert views(cluster) == before
    cluster.kill(THREE)
    cluster.start(THREE)
    assert cluster.nodes[THREE].keys == Keys(2, 0, 0)
    assert cluster.run_until_converged(cluster.now + cluster.recovery_bound(QUIET_NETWORK))
    cluster.conclude()


@pytest.mark.parametrize("noticed", [True, False])
def test_rolled_back_node_recovers_without_nonce_reuse(
    noticed: bool,
) -> None:
    cluster = formed_cluster()
    cluster.snapshot(TWO)
    for _ in range(20):
        cluster.send(TWO, 1_000, safe=False)
    cluster.run_until(cluster.now + SECOND)
    cluster.roll_back(TWO, noticed)
    for _ in range(20):
        cluster.send(TWO, 1_000, safe=False)
    deadline = cluster.clear_faults(QUIET_NETWORK)
    assert cluster.run_until_settled(deadline)
    cluster.conclude()


def test_queued_packets_are_read_in_batches() -> None:
    cluster = formed_cluster()
    batches: list[int] = []
    secure: Any = cluster.nodes[TWO].transport

    class Counting:
        def __getattr__(self, name: str) -> Any:
            return getattr(secure, name)

        def receive(self, batch: Sequence[bytes], *rest: Any) -> None:
            batches.append(len(batch))
            secure.receive(batch, *rest)

    cluster.nodes[TWO].transport = Counting()  # type: ignore[assignment]  # A proxy that counts batches.
    cluster.pause(TWO)
    for _ in range(20):
        cluster.send(ONE, 1_300, safe=False)
    cluster.run_until(cluster.now + 50 * MS)
    assert not batches
    cluster.resume(TWO)
    assert max(batches) > 1


# -- the attacker ---------------------------------------------------------------------------------


def busy(cluster: AttackedCluster, times: int = 10) -> None:
    for _ in range(times):
        cluster.send(ONE, 3_000, safe=False)
        cluster.run_until(cluster.now + 10 * MS)


def test_replayed_packets_are_counted_and_cause_no_view_change() -> None:
    cluster = formed_cluster()
    cluster.eavesdrop()
    busy(cluster)
    before = views(cluster)
    for spoofing in range(4):
        for target in cluster.nodes:
            cluster.replay(target, 0, 300, spoofing)
        busy(cluster, 3)
    assert views(cluster) == before
    assert dropped(cluster, "replayed") > 100
    cluster.conclude()


def test_restarted_node_rejects_replayed_frames() -> None:
    cluster = formed_cluster()
    cluster.eavesdrop()
    busy(cluster)
    cluster.kill(TWO)
    cluster.start(TWO)
    cluster.replay(TWO, 0, 500, 0, "group")
    assert cluster.run_until_converged(cluster.now + cluster.recovery_bound(QUIET_NETWORK))
    cluster.conclude()


@pytest.mark.parametrize(
    "technique", ["noise", "magic", "flip", "cut", "piece", "claim", "handshake"]
)
def test_forged_packets_cause_no_view_change(technique: str) -> None:
    cluster = formed_cluster()
    cluster.eavesdrop()
    busy(cluster, 3)
    before = views(cluster)
    for target in cluster.nodes:
        cluster.forge_packets(target, technique, 0, 100)
    busy(cluster, 3)
    assert cluster.attacker.sent >= 300
    assert views(cluster) == before


def test_redirected_frames_are_rejected() -> None:
    cluster = create_cluster()
    cluster.redirect(1.0)
    for node in cluster.nodes:
        cluster.start(node)
    assert cluster.run_until_converged(cluster.now + 5 * SECOND)
    busy(cluster)
    cluster.conclude()
    assert cluster.attacker.sent > 100


def test_forged_fragments_trigger_per_fragment_encryption() -> None:
    cluster = create_cluster()
    for node in cluster.nodes.values():
        node.settings = replace(node.settings, net_mtu_bytes=9_000)
        cluster.start(node.node)
    assert cluster.run_until_converged(cluster.now + 5 * SECOND)
    before = views(cluster)
    cluster.spoil(1.0)
    for _ in range(30):
        cluster.send(ONE, 8_000, safe=False)
        cluster.run_until(cluster.now + 20 * MS)
    assert log_events(cluster, LogEvent.FRAMES_SPOILED) >= 1
    assert views(cluster) == before
    assert cluster.run_until_settled(cluster.now + 2 * SECOND)


def test_hello_flood_triggers_cookies_and_does_not_block_joins() -> None:
    cluster = create_cluster()
    cluster.eavesdrop()
    for node in (ONE, TWO):
        cluster.start(node)
    cluster.run_until(SECOND)
    cluster.flood(ONE, 1_500, MS)
    cluster.run_until(cluster.now + 300 * MS)
    cluster.start(THREE)
    assert cluster.run_until_converged(cluster.now + 1_400 * MS)
    assert dropped(cluster, "cookies_sent") > 0
