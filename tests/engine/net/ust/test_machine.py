"""Tests of the secure transport's state machine with several nodes on a simulated network."""

from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from tests.engine.net.ust.network import KEYS, Network
from tests.support.cases import fuzzed, in_one_test
from unisono._base.crypto import derive
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.net.links.events import Paused, PeerGone, Reconfigure, Shutdown, Unreachable
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.net.ust.noise import StaticKeys
from unisono.engine.net.ust.sender_keys import KEY_LIFETIME_NS
from unisono.engine.net.ust.wire import PacketType

OTHER_KEYS = derive(bytes(reversed(range(256))), "demo")


def packet_type(packet: bytes) -> int:
    return packet[1] & 0x0F


@pytest.mark.parametrize("count", [2, 3, pytest.param(8, marks=pytest.mark.long)])
@pytest.mark.parametrize("links", [1, 2])
def test_frames_reach_all_nodes_after_startup(count: int, links: int) -> None:
    network = Network(count, links=links)
    begun = network.now
    network.form()
    assert network.now - begun < 300 * MS
    network.exchange()


def test_status_reports_clock_skew() -> None:
    network = Network(3, wall_ms={1: 1_000_000, 2: 1_042_000})  # node 3 reports no time
    network.form()
    skew = {
        (number, peer["node"]): peer["clock_ahead_ms"]
        for number, machine in network.machines.items()
        for peer in machine.status(network.now)["peers"]
    }
    assert (skew[1, 2], skew[2, 1]) == (42_000, -42_000)
    assert {skew[pair] for pair in ((1, 3), (2, 3), (3, 1), (3, 2))} == {None}


@in_one_test("count", [2, 3])
def test_idle_pair_exchanges_three_packets_per_heartbeat(
    count: int,
) -> None:
    network = Network(count)
    network.form()
    network.run(2_000)
    before = len(network.recorded)
    network.run(5_000)
    pairs = count * (count - 1) // 2
    assert len(network.recorded) - before <= pairs * 3 * 16
    assert all(
        channel.links.any_up
        for machine in network.machines.values()
        for channel in machine._peers.values()
    )


@in_one_test("size", [1_400, 1_472, 10_000, 62_400])
def test_large_frames_arrive_intact(size: int) -> None:
    network = Network(3)
    network.form()
    frame = Random(size).randbytes(size)
    network.send(1, frame)
    network.run(5)
    assert network.frames[2] == network.frames[3] == [(1, frame)]


def test_replayed_traffic_is_dropped_and_counted() -> None:
    network = Network(3)
    network.form()
    for number in range(200):
        network.send(1 + number % 3, b"%d" % number * 50)
    network.run(20)
    before = {number: list(frames) for number, frames in network.frames.items()}
    start = len(network.recorded)
    to_two = [
        (source, link, packet) for source, node, link, packet in network.recorded if node == 2
    ]
    for source, link, packet in to_two:
        network.inject(2, [packet], source, link)
    network.run(50)
    assert network.frames == before
    assert start > 200
    status = network.machines[2].status(network.now)
    frames = [packet for _, _, packet in to_two if packet_type(packet) == PacketType.GROUP]
    replayed = sum(peer["frames"]["replayed"] for peer in status["peers"])  # type: ignore[index, attr-defined]  # status holds only JSON values
    assert replayed == len(frames)


def test_packets_from_before_restart_are_rejected() -> None:
    network = Network(2)
    network.form()
    network.send(1, b"of the former life")
    network.run(5)
    recorded = [packet for source, _, _, packet in network.recorded if source == 1]
    network.kill(1)
    network.kill(2)
    network.run(1_000)
    network.start(1)
    network.start(2)
    network.form()
    for packet in recorded:
        network.inject(2, [packet], 1)
    network.run(100)
    assert network.frames[2] == []
    assert network.is_formed()
    network.send(1, b"news")
    network.run(5)
    assert network.frames[2] == [(1, b"news")]


def test_traffic_resumes_quickly_after_peer_restart() -> None:
    network = Network(3)
    network.form()
    network.kill(3)
    network.run(50)
    network.start(3)
    begun = network.now
    network.form()
    assert network.now - begun < 1_000 * MS
    network.send(1, b"hello again")
    network.run(5)
    assert (1, b"hello again") in network.frames[3]


@in_one_test("after_ms", [150, 400, 650, 900])
def test_new_daemon_connects_without_waiting_for_hello_retry(
    after_ms: int,
) -> None:
    network = Network(2)
    network.kill(2)
    network.run(5_000)
    hellos: list[Nanos] = []

    def lose(*_: object) -> bool:
        hellos.append(network.now)
        return True

    network.lose = lose
    network.run_until(lambda: bool(hellos))
    network.lose = lambda *_: False
    network.run(after_ms)
    network.start(2)
    network.run(5)
    assert network.is_formed()


@pytest.mark.long
def test_handshakes_complete_under_heavy_loss() -> None:
    network = Network(3)
    random = Random(7)
    network.lose = lambda *_: random.random() < 0.5
    network.run(10_000)
    assert (
        len({packet[4:8] for _, _, _, packet in network.recorded if packet_type(packet) == 5}) >= 3
    )
    network.lose = lambda *_: False
    network.run_until(network.is_formed, limit_ms=5_000)


def test_session_renewal_loses_no_frames(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("unisono.engine.net.ust.peer.SESSION_RENEW_NS", 12 * SECOND)
    network = Network(2)
    network.form()
    sent = 0
    for _ in range(150):
        network.send(1, b"%d" % sent)
        sent += 1
        network.run(100)
    assert len(network.frames[2]) == sent
    sessions = {packet[4:8] for source, _, _, packet in network.recorded
                if source == 1 and packet_type(packet) == PacketType.PAIR}  # fmt: skip
    assert len(sessions) >= 2


@pytest.mark.slow
def test_hourly_sender_key_renewal_loses_no_frames() -> None:
    network = Network(2)
    network.form()
    network.run((KEY_LIFETIME_NS - 5 * SECOND) // MS)
    for number in range(200):
        network.send(1, b"%d" % number)
        network.run(50)
    assert [text for _, text in network.frames[2]] == [b"%d" % n for n in range(200)]
    assert len(network.logged(1, LogEvent.SENDER_KEY_RENEWED)) == 1


def test_process_pause_renews_sender_key() -> None:
    network = Network(2)
    network.form()
    network.submit(1, Paused())
    network.run(10)
    assert len(network.logged(1, LogEvent.SENDER_KEY_RENEWED)) == 1
    network.send(1, b"fresh")
    network.run(5)
    assert network.frames[2] == [(1, b"fresh")]


def test_key_mismatch_blocks_frames_and_is_logged_on_both_sides() -> None:
    network = Network(3, keys={3: OTHER_KEYS})
    network.run(5_000)
    network.send(1, b"secret")
    network.run(10)
    assert network.frames[3] == []
    assert network.frames[2] == [(1, b"secret")]
    for number, theirs, ours in (
        (1, OTHER_KEYS.fingerprint, KEYS.fingerprint),
        (3, KEYS.fingerprint, OTHER_KEYS.fingerprint),
    ):
        lines = [event.text for event in network.logged(number, LogEvent.INVALID_DIGEST)]
        assert lines
        assert all(line.startswith("Invalid digest from 10.0.0.") for line in lines)
        assert all(f"theirs={theirs} ours={ours}" in line for line in lines)
        assert len(lines) <= 2
        assert network.machines[number].status(network.now)["complaints"]


def test_cluster_name_mismatch_is_logged_as_such() -> None:
    network = Network(2, keys={2: derive(bytes(range(256)), "prod")})
    network.run(5_000)
    for number in (1, 2):
        lines = [event.text for event in network.logged(number, LogEvent.INVALID_DIGEST)]
        assert lines
        assert all("reason=cluster-name" in line for line in lines)
        assert all("set the same totem.cluster_name on all nodes" in line for line in lines)


def test_swapped_addresses_are_logged_on_both_sides() -> None:
    """Node 3's nodelist assigns node 1's address to node 2."""
    network = Network(3)
    network.lose = lambda _source, target, _link, packet: target == 3 or packet[8:12] == b"\0\0\0\3"
    network.run(200)
    hellos = {
        source: packet for source, _, _, packet in network.recorded if packet_type(packet) == 1
    }
    network.inject(3, [hellos[1]], node=2)
    to_two = next(p for s, to, _, p in network.recorded if (s, to, packet_type(p)) == (3, 2, 1))
    network.inject(1, [to_two], node=3)
    for number in (1, 3):
        [line] = [event.text for event in network.logged(number, LogEvent.INVALID_DIGEST)]
        assert "reason=wrong-address" in line
        assert "compare ringN_addr and nodeid" in line


def test_closed_port_of_a_silent_peer_is_only_logged() -> None:
    network = Network(3)
    network.form()
    network.run(1_000)
    network.kill(3)
    network.run(3_000)
    network.submit(1, Unreachable(NodeId(3), 0))
    assert PeerGone(NodeId(3)) not in network.events[1]
    assert network.logged(1, LogEvent.PEER_GONE)


def test_forged_hint_does_not_evict_live_peer() -> None:
    network = Network(3)
    network.form()
    network.run(1_000)
    for _ in range(100):
        network.submit(1, Unreachable(NodeId(3), 0))
        network.run(7)
    assert network.events[1].count(PeerGone(NodeId(3))) == 0
    assert network.is_formed()


def test_shutdown_is_noticed_immediately_and_peer_can_rejoin() -> None:
    network = Network(2)
    network.form()
    network.submit(2, Shutdown())
    network.run(1)
    assert PeerGone(NodeId(2)) in network.events[1]
    network.kill(2)
    network.run(20)
    network.start(2)
    network.form()


@in_one_test("mode", ["passive", "active", "rr"])
def test_link_failover_causes_no_duplicates(mode: str) -> None:
    network = Network(2, links=2, mode=mode)
    network.form()
    network.run(1_000)
    network.lose = lambda source, target, link, packet: link == 0
    network.run(1_000)
    for number in range(20):
        network.send(1, b"%d" % number)
    network.run(10)
    assert [text for _, text in network.frames[2]] == [b"%d" % n for n in range(20)]
    network.lose = lambda *_: False
    network.run(7_000)
    assert network.logged(1, LogEvent.LINK_DOWN)
    network.frames[2].clear()
    start = len(network.recorded)
    network.send(1, b"both again")
    network.send(1, b"and again")
    network.run(10)
    assert [text for _, text in network.frames[2]] == [b"both again", b"and again"]
    used = {link for source, _, link, packet in network.recorded[start:]
            if source == 1 and packet_type(packet) == PacketType.GROUP}  # fmt: skip
    assert used == ({0} if mode == "passive" else {0, 1})


@pytest.mark.long
@in_one_test("mode", ["passive", "rr"])
def test_unicast_frames_follow_link_failover(mode: str) -> None:
    network = Network(2, links=2, mode=mode)
    network.form()
    network.run(1_000)
    used = []
    for loses in (False, True, False):
        network.lose = lambda _source, _target, link, _packet, loses=loses: loses and link == 0
        network.run(7_000)
        start = len(network.recorded)
        for _ in range(4):
            network.send(1, b"token", to=2)
        used.append({link for source, _, link, packet in network.recorded[start:]
                     if source == 1 and packet_type(packet) == PacketType.GROUP})  # fmt: skip
    network.run(5)
    usual = {0} if mode == "passive" else {0, 1}
    assert used == [usual, {1}, usual]
    assert network.frames[2] == [(1, b"token")] * 12


def test_jumbo_path_is_discovered_and_used() -> None:
    network = Network(2, limit=8_972)
    network.form()
    network.run(2_000)
    start = len(network.recorded)
    network.send(1, bytes(8_000))
    network.run(5)
    group = [packet for source, _, _, packet in network.recorded[start:]
             if source == 1 and packet_type(packet) == PacketType.GROUP]  # fmt: skip
    assert len(group) == 1


def test_traffic_resumes_after_partition_heals() -> None:
    network = Network(2)
    network.form()
    network.lose = lambda *_: True
    network.run(12_000)
    network.lose = lambda *_: False
    network.run(3_000)
    network.send(1, b"together")
    network.run(5)
    assert network.frames[2] == [(1, b"together")]


def test_hello_flood_triggers_cookies_and_peers_still_connect() -> None:
    network = Network(3)
    network.form()
    hellos = [(source, packet) for source, node, _, packet in network.recorded
              if node == 2 and packet_type(packet) == PacketType.HELLO]  # fmt: skip
    assert hellos
    for _ in range(200):
        for source, packet in hellos:
            network.inject(2, [packet], source)
    status = network.machines[2].status(network.now)
    dropped = status["dropped"]
    assert isinstance(dropped, dict)
    assert 0 < dropped["cookies_sent"] <= len(hellos)
    assert dropped["hellos_repeated"] > 100
    network.kill(3)
    network.run(400)
    network.start(3)
    for _ in range(100):
        for source, packet in hellos:
            network.inject(2, [packet], source)
        network.run(10)
    network.form()


def test_idle_traffic_is_bounded() -> None:
    network = Network(2)
    network.form()
    network.run(5_000)
    start = len(network.recorded)
    network.run(10_000)
    # One ping and pong each way every 100 ms, with an MTU check on every second one.
    assert len(network.recorded) - start <= 10 * 10 * 2 * 2 * 3 // 2 + 50


@pytest.mark.parametrize(
    ("seed", "count"),
    [(3, 500), *(pytest.param(n, 5_000, marks=pytest.mark.long) for n in fuzzed(range(3)))],
)
def test_corrupted_packets_never_raise_or_produce_frames(
    seed: int,
    count: int,
) -> None:
    network = Network(2)
    network.form()
    for number in range(20):
        network.send(1, b"%d" % number * 200)
    network.run(10)
    random = Random(seed)
    genuine = [packet for source, _, _, packet in network.recorded if source == 1]
    known = set(network.frames[2])
    for _ in range(count):
        packet = bytearray(random.choice(genuine))
        for _ in range(random.randrange(1, 4)):
            packet[random.randrange(len(packet))] ^= 1 << random.randrange(8)
        cut = random.randrange(len(packet)) if random.random() < 0.3 else len(packet)
        network.inject(2, [bytes(packet[:cut])], random.choice([1, None]))
    network.run(100)
    assert set(network.frames[2]) == known
    network.send(1, b"still here")
    network.run(5)
    assert network.frames[2][-1] == (1, b"still here")


def test_static_keys_prevent_impersonation_with_stolen_authkey() -> None:
    secrets = {number: bytes([number]) * 32 for number in (1, 2, 9)}
    public = {
        number: X25519PrivateKey.from_private_bytes(secret).public_key().public_bytes_raw()
        for number, secret in secrets.items()
    }

    def pair(other: int) -> Network:
        """Return nodes 1 and 2, where node 2 has the private key of `other`."""
        return Network(
            2,
            static_keys={
                1: {NodeId(2): StaticKeys(secrets[1], public[2])},
                2: {NodeId(1): StaticKeys(secrets[other], public[1])},
            },
        )

    legitimate = pair(2)
    legitimate.form()
    legitimate.send(1, b"level 2")
    legitimate.run(5)
    assert legitimate.frames[2] == [(1, b"level 2")]
    attacker = pair(9)
    attacker.run(10_000)
    assert not attacker.is_formed()
    attacker.send(1, b"secret")
    attacker.send(2, b"forged")
    attacker.run(5)
    assert attacker.frames == {1: [], 2: []}


def test_nodelist_mismatch_is_logged_once_on_each_side() -> None:
    network = Network(2)
    network.machines[2].submit(Reconfigure(LinkConfig({})), network.now)
    network.run(25_000)
    rejected = [entry.text for entry in network.logged(2, LogEvent.DATAGRAM_UNLISTED_SOURCE)]
    assert rejected == ["10.0.0.1"]
    assert [entry.a for entry in network.logged(1, LogEvent.NO_ANSWER)] == [2]


def test_spoofed_hello_from_listed_address_is_not_logged_as_unlisted() -> None:
    network = Network(3)
    network.lose = lambda *_: True
    network.run(50)
    hello = next(packet for source, _, _, packet in network.recorded if source == 1)
    assert packet_type(hello) == PacketType.HELLO
    network.submit(2, Reconfigure(LinkConfig({NodeId(3): network.links})))
    for node, lines in ((3, 0), (None, 1)):
        network.inject(2, [hello], node)
        assert len(network.logged(2, LogEvent.DATAGRAM_UNLISTED_SOURCE)) == lines


def test_long_ping_interval_does_not_exclude_peers() -> None:
    network = Network(3, ping_ms=5_000)
    network.form()
    network.run(7_000)
    assert not any(network.excluded.values())
