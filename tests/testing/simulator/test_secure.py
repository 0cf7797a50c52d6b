"""Tests of the secure transport on simulated nodes: links, keys, closed ports and attacks."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from unisono._base.ids import MS, SECOND, NodeId
from unisono._base.log_events import LogEvent
from unisono.testing._simulator.checkers import Checker, ring_checkers, secure_checkers
from unisono.testing._simulator.checkers.secure_transport import ViewStability
from unisono.testing._simulator.cluster import ring_settings
from unisono.testing._simulator.network import NetworkOptions
from unisono.testing._simulator.secure_cluster import SecureCluster
from unisono.testing._simulator.secure_node import Keys
from unisono.testing._simulator.secure_options import SecureOptions

ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)
CALM = NetworkOptions(delay_min_ns=50_000, delay_mean_ns=10_000)
PLAIN = SecureOptions()


def cluster(
    secure_options: SecureOptions = PLAIN, *more: Checker, token_ms: int = 300
) -> SecureCluster:
    return SecureCluster(
        (ONE, TWO, THREE),
        seed="test",
        settings=ring_settings(token_ms),
        options=CALM,
        checkers=[*ring_checkers(), *secure_checkers(), *more],
        secure_options=secure_options,
    )


def formed(secure_options: SecureOptions = PLAIN, token_ms: int = 300) -> SecureCluster:
    made = cluster(secure_options, token_ms=token_ms)
    for node in made.nodes:
        made.start(node)
    assert made.run_until_together(made.now + 5 * SECOND)
    return made


def views(made: SecureCluster) -> int:
    return made.trace.counts["Installed"]


def log_events(made: SecureCluster, event: LogEvent) -> int:
    return made.world.log_events.get(event, 0)


def dropped(made: SecureCluster, reason: str) -> int:
    """Return the total number of packets that the nodes dropped for `reason`."""
    total = 0
    for node in made.nodes.values():
        assert node.machine is not None
        status: Any = node.machine.status(node.world.scheduler.now)
        total += status["dropped"].get(reason, 0)
        total += sum(peer["frames"].get(reason, 0) for peer in status["peers"])
    return total


# -- nodes ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("links", [1, 3])
@pytest.mark.parametrize("mode", ["passive", "active", "rr"])
def test_ring_forms_and_delivers_in_every_link_mode(links: int, mode: str) -> None:
    made = formed(SecureOptions(links=links, link_mode=mode, has_node_keys=links == 3))
    made.send(ONE, 5_000, safe=True)
    assert made.run_until_settled(made.now + 5 * SECOND)
    made.conclude()
    assert made.trace.counts["Delivered"] >= 3


def test_large_frames_are_fragmented_by_the_transport() -> None:
    made = cluster()
    made.settings = replace(made.settings, net_mtu_bytes=60_000)
    sizes: list[int] = []
    made.fabric.listeners.append(lambda _s, _t, _link, packet: sizes.append(len(packet)))
    for node in made.nodes.values():
        node.settings = made.settings
        made.start(node.node)
    assert made.run_until_together(made.now + 5 * SECOND)
    before = made.datagrams_sent
    made.send(ONE, 50_000, safe=False)
    assert made.run_until_settled(made.now + SECOND)
    assert max(sizes) <= 1_472
    assert made.datagrams_sent - before < 50, "one frame, not fifty"


def test_closed_port_reveals_dead_daemon_before_token_timeout() -> None:
    made = formed(token_ms=3_000)
    made.send(ONE, 100, safe=False)
    made.run_until(made.now + 100 * MS)
    before, died = views(made), made.now
    made.kill(TWO)
    made.send(ONE, 100, safe=False)
    while views(made) == before:
        made.run_until(made.now + MS)
    assert made.now - died < 300 * MS
    assert log_events(made, LogEvent.MEMBER_SILENT) >= 1


def test_dead_host_is_not_detected_early() -> None:
    made = formed(SecureOptions(hints=0.0), token_ms=1_000)
    made.kill(TWO)
    before = views(made)
    made.run_until(made.now + 500 * MS)
    assert views(made) == before


def test_forged_port_unreachable_causes_no_view_change() -> None:
    made = formed()
    before = views(made)
    for _ in range(50):
        made.hint(ONE, TWO, 0)
        made.run_until(made.now + 20 * MS)
    assert views(made) == before
    assert log_events(made, LogEvent.PEER_GONE) == 0


def test_newcomer_joins_only_after_handshakes_with_all_members() -> None:
    """An attacker blocks handshakes between nodes 2 and 3, while node 1 can reach both."""
    made = cluster(PLAIN, ViewStability(), token_ms=1_000)
    for node in (ONE, THREE):
        made.start(node)
    made.run_until(made.now + 5 * SECOND)
    for ends in ((TWO, THREE), (THREE, TWO)):
        made.sieve("hello", *ends, 1.0)
    before = views(made)
    made.start(TWO)
    made.run_until(made.now + 2 * SECOND)
    assert views(made) - before == 2, "it is alone, and the others do not notice"
    for ends in ((TWO, THREE), (THREE, TWO)):
        made.unsieve("hello", *ends, 1.0)
    assert made.run_until_together(made.now + 2 * SECOND)
    assert views(made) - before == 8, "one change for all three: transitional and regular"
    made.conclude()


def test_node_with_wrong_key_is_isolated_until_rekeyed() -> None:
    made = cluster()
    made.rekey(THREE, 9, 0, 0, False)
    for node in made.nodes:
        made.start(node)
    made.run_until(3 * SECOND)
    assert dropped(made, "other_key") > 0
    assert log_events(made, LogEvent.INVALID_DIGEST) >= 2
    assert not made.liveness.settled
    made.rekey(THREE, 1, 0, 0, True)
    assert made.run_until_together(made.now + made.recovery_bound(CALM))
    made.conclude()


def test_key_rotation_causes_no_view_change() -> None:
    made = formed()
    before = views(made)
    for keys in ((1, 2, 0), (2, 0, 1), (2, 0, 0)):
        for node in made.nodes:
            made.rekey(node, *keys, True)
            made.run_until(made.now + 300 * MS)
    assert views(made) == before
    made.kill(THREE)
    made.start(THREE)
    assert made.nodes[THREE].keys == Keys(2, 0, 0)
    assert made.run_until_together(made.now + made.recovery_bound(CALM))
    made.conclude()


@pytest.mark.parametrize("noticed", [True, False])
def test_rolled_back_node_recovers_without_nonce_reuse(
    noticed: bool,
) -> None:
    made = formed()
    made.snapshot(TWO)
    for _ in range(20):
        made.send(TWO, 1_000, safe=False)
    made.run_until(made.now + SECOND)
    made.roll_back(TWO, noticed)
    for _ in range(20):
        made.send(TWO, 1_000, safe=False)
    deadline = made.calm(CALM)
    assert made.run_until_settled(deadline)
    made.conclude()


def test_queued_packets_are_read_in_batches() -> None:
    made = formed()
    batches: list[int] = []
    secure: Any = made.nodes[TWO].machine

    class Counting:
        def __getattr__(self, name: str) -> Any:
            return getattr(secure, name)

        def receive(self, batch: Sequence[bytes], *rest: Any) -> None:
            batches.append(len(batch))
            secure.receive(batch, *rest)

    made.nodes[TWO].machine = Counting()  # type: ignore[assignment]  # A proxy that counts batches.
    made.pause(TWO)
    for _ in range(20):
        made.send(ONE, 1_300, safe=False)
    made.run_until(made.now + 50 * MS)
    assert not batches
    made.resume(TWO)
    assert max(batches) > 1


# -- the attacker ---------------------------------------------------------------------------------


def busy(made: SecureCluster, times: int = 10) -> None:
    for _ in range(times):
        made.send(ONE, 3_000, safe=False)
        made.run_until(made.now + 10 * MS)


def test_replayed_packets_are_counted_and_cause_no_view_change() -> None:
    made = formed()
    made.eavesdrop()
    busy(made)
    before = views(made)
    for way in range(4):
        for target in made.nodes:
            made.replay(target, 0, 300, way)
        busy(made, 3)
    assert views(made) == before
    assert dropped(made, "replayed") > 100
    made.conclude()


def test_restarted_node_rejects_replayed_frames() -> None:
    made = formed()
    made.eavesdrop()
    busy(made)
    made.kill(TWO)
    made.start(TWO)
    made.replay(TWO, 0, 500, 0, "group")
    assert made.run_until_together(made.now + made.recovery_bound(CALM))
    made.conclude()


@pytest.mark.parametrize("how", ["noise", "magic", "flip", "cut", "piece", "claim", "handshake"])
def test_forged_packets_cause_no_view_change(how: str) -> None:
    made = formed()
    made.eavesdrop()
    busy(made, 3)
    before = views(made)
    for target in made.nodes:
        made.forge_packets(target, how, 0, 100)
    busy(made, 3)
    assert made.attacker.sent >= 300
    assert views(made) == before


def test_redirected_frames_are_rejected() -> None:
    made = cluster()
    made.redirect(1.0)
    for node in made.nodes:
        made.start(node)
    assert made.run_until_together(made.now + 5 * SECOND)
    busy(made)
    made.conclude()
    assert made.attacker.sent > 100


def test_forged_fragments_trigger_per_fragment_encryption() -> None:
    made = cluster()
    for node in made.nodes.values():
        node.settings = replace(node.settings, net_mtu_bytes=9_000)
        made.start(node.node)
    assert made.run_until_together(made.now + 5 * SECOND)
    before = views(made)
    made.spoil(1.0)
    for _ in range(30):
        made.send(ONE, 8_000, safe=False)
        made.run_until(made.now + 20 * MS)
    assert log_events(made, LogEvent.FRAMES_SPOILED) >= 1
    assert views(made) == before
    assert made.run_until_settled(made.now + 2 * SECOND)


def test_hello_flood_triggers_cookies_and_does_not_block_joins() -> None:
    made = cluster()
    made.eavesdrop()
    for node in (ONE, TWO):
        made.start(node)
    made.run_until(SECOND)
    made.flood(ONE, 1_500, MS)
    made.run_until(made.now + 300 * MS)
    made.start(THREE)
    assert made.run_until_together(made.now + 1_400 * MS)
    assert dropped(made, "cookies_sent") > 0
