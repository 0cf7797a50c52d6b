"""Tests of the secure transport's state machine with several nodes on a simulated network."""

from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from tests.engine.net.ust.wires import KEYS, Wires
from unisono._base.crypto.keys import derive
from unisono._base.crypto.noise import StaticKeys
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.log_events import LogEvent
from unisono._engine.net.links.events import Paused, PeerGone, Reconfigure, Shutdown, Unreachable
from unisono._engine.net.links.link_config import LinkConfig
from unisono._engine.net.ust.events import PeerExcluded
from unisono._engine.net.ust.key_epochs import LIFETIME_NS
from unisono._engine.net.ust.wire.header import PacketType

OTHER_KEYS = derive(bytes(reversed(range(256))), "demo")


def kind(packet: bytes) -> int:
    return packet[1] & 0x0F


@pytest.mark.parametrize("count", [2, 3, 8])
@pytest.mark.parametrize("links", [1, 2])
def test_frames_reach_all_nodes_after_startup(count: int, links: int) -> None:
    wires = Wires(count, links=links)
    begun = wires.now
    wires.form()
    assert wires.now - begun < 300 * MS
    wires.exchange()


def test_status_reports_clock_skew() -> None:
    wires = Wires(3, wall_ms={1: 1_000_000, 2: 1_042_000})  # node 3 reports no time
    wires.form()
    told = {
        (number, peer["node"]): peer["clock_ahead_ms"]
        for number, machine in wires.machines.items()
        for peer in machine.status(wires.now)["peers"]
    }
    assert (told[1, 2], told[2, 1]) == (42_000, -42_000)
    assert {told[pair] for pair in ((1, 3), (2, 3), (3, 1), (3, 2))} == {None}


@pytest.mark.parametrize("count", [2, 3])
def test_idle_pair_exchanges_three_packets_per_heartbeat(
    count: int,
) -> None:
    wires = Wires(count)
    wires.form()
    wires.run(2_000)
    before = len(wires.recorded)
    wires.run(10_000)
    pairs = count * (count - 1) // 2
    assert len(wires.recorded) - before <= pairs * 3 * 31
    assert all(
        channel.links.any_up
        for machine in wires.machines.values()
        for channel in machine._channels.values()
    )


@pytest.mark.parametrize("size", [1_400, 1_472, 10_000, 62_400])
def test_large_frames_arrive_intact(size: int) -> None:
    wires = Wires(3)
    wires.form()
    frame = Random(size).randbytes(size)
    wires.send(1, frame)
    wires.run(5)
    assert wires.frames[2] == wires.frames[3] == [(1, frame)]


def test_replayed_traffic_is_dropped_and_counted() -> None:
    wires = Wires(3)
    wires.form()
    for number in range(200):
        wires.send(1 + number % 3, b"%d" % number * 50)
    wires.run(20)
    before = {number: list(frames) for number, frames in wires.frames.items()}
    gone = len(wires.recorded)
    to_two = [(source, link, packet) for source, node, link, packet in wires.recorded if node == 2]
    for source, link, packet in to_two:
        wires.hand(2, [packet], source, link)
    wires.run(50)
    assert wires.frames == before
    assert gone > 200
    status = wires.machines[2].status(wires.now)
    frames = [packet for _, _, packet in to_two if kind(packet) == PacketType.GROUP]
    replayed = sum(peer["frames"]["replayed"] for peer in status["peers"])  # type: ignore[index, attr-defined]  # status holds only JSON values
    assert replayed == len(frames)


def test_packets_from_before_restart_are_rejected() -> None:
    wires = Wires(2)
    wires.form()
    wires.send(1, b"of the former life")
    wires.run(5)
    recorded = [packet for source, _, _, packet in wires.recorded if source == 1]
    wires.kill(1)
    wires.kill(2)
    wires.run(1_000)
    wires.start(1)
    wires.start(2)
    wires.form()
    for packet in recorded:
        wires.hand(2, [packet], 1)
    wires.run(100)
    assert wires.frames[2] == []
    assert wires.is_formed()
    wires.send(1, b"news")
    wires.run(5)
    assert wires.frames[2] == [(1, b"news")]


def test_traffic_resumes_quickly_after_peer_restart() -> None:
    wires = Wires(3)
    wires.form()
    wires.kill(3)
    wires.run(50)
    wires.start(3)
    begun = wires.now
    wires.form()
    assert wires.now - begun < 1_000 * MS
    wires.send(1, b"hello again")
    wires.run(5)
    assert (1, b"hello again") in wires.frames[3]


@pytest.mark.parametrize("after_ms", [150, 400, 650, 900])
def test_new_daemon_connects_without_waiting_for_hello_retry(
    after_ms: int,
) -> None:
    wires = Wires(2)
    wires.kill(2)
    wires.run(5_000)
    greetings: list[Nanos] = []

    def lose(*_: object) -> bool:
        greetings.append(wires.now)
        return True

    wires.lose = lose
    wires.run_until(lambda: bool(greetings))
    wires.lose = lambda *_: False
    wires.run(after_ms)
    wires.start(2)
    wires.run(5)
    assert wires.is_formed()


def test_handshakes_complete_under_heavy_loss() -> None:
    wires = Wires(3)
    random = Random(7)
    wires.lose = lambda *_: random.random() < 0.5
    wires.run(5_000)
    assert len({packet[4:8] for _, _, _, packet in wires.recorded if kind(packet) == 5}) >= 3
    wires.lose = lambda *_: False
    wires.run_until(wires.is_formed, limit_ms=5_000)


def test_session_renewal_loses_no_frames() -> None:
    wires = Wires(2)
    wires.form()
    sent = 0
    for _ in range(1_500):
        wires.send(1, b"%d" % sent)
        sent += 1
        wires.run(100)
    assert len(wires.frames[2]) == sent
    sessions = {packet[4:8] for source, _, _, packet in wires.recorded
                if source == 1 and kind(packet) == PacketType.PAIR}  # fmt: skip
    assert len(sessions) >= 2


@pytest.mark.long
def test_hourly_sender_key_renewal_loses_no_frames() -> None:
    wires = Wires(2)
    wires.form()
    wires.run((LIFETIME_NS - 5 * SECOND) // MS)
    for number in range(200):
        wires.send(1, b"%d" % number)
        wires.run(50)
    assert [text for _, text in wires.frames[2]] == [b"%d" % n for n in range(200)]
    assert len(wires.logged(1, LogEvent.SENDER_KEY_RENEWED)) == 1


def test_process_pause_renews_sender_key() -> None:
    wires = Wires(2)
    wires.form()
    wires.submit(1, Paused())
    wires.run(10)
    assert len(wires.logged(1, LogEvent.SENDER_KEY_RENEWED)) == 1
    wires.send(1, b"fresh")
    wires.run(5)
    assert wires.frames[2] == [(1, b"fresh")]


def test_key_mismatch_blocks_frames_and_is_logged_on_both_sides() -> None:
    wires = Wires(3, keys={3: OTHER_KEYS})
    wires.run(5_000)
    wires.send(1, b"secret")
    wires.run(10)
    assert wires.frames[3] == []
    assert wires.frames[2] == [(1, b"secret")]
    for number, theirs, ours in (
        (1, OTHER_KEYS.fingerprint, KEYS.fingerprint),
        (3, KEYS.fingerprint, OTHER_KEYS.fingerprint),
    ):
        lines = [event.text for event in wires.logged(number, LogEvent.INVALID_DIGEST)]
        assert lines
        assert all(line.startswith("Invalid digest from 10.0.0.") for line in lines)
        assert all(f"theirs={theirs} ours={ours}" in line for line in lines)
        assert len(lines) <= 2
        assert wires.machines[number].status(wires.now)["complaints"]


def test_cluster_name_mismatch_is_logged_as_such() -> None:
    wires = Wires(2, keys={2: derive(bytes(range(256)), "prod")})
    wires.run(5_000)
    for number in (1, 2):
        lines = [event.text for event in wires.logged(number, LogEvent.INVALID_DIGEST)]
        assert lines
        assert all("reason=cluster-name" in line for line in lines)
        assert all("set the same totem.cluster_name on all nodes" in line for line in lines)


def test_swapped_addresses_are_logged_on_both_sides() -> None:
    """Node 3's nodelist assigns node 1's address to node 2."""
    wires = Wires(3)
    wires.lose = lambda _source, target, _link, packet: target == 3 or packet[8:12] == b"\0\0\0\3"
    wires.run(200)
    hellos = {source: packet for source, _, _, packet in wires.recorded if kind(packet) == 1}
    wires.hand(3, [hellos[1]], node=2)
    to_two = next(p for s, to, _, p in wires.recorded if (s, to, kind(p)) == (3, 2, 1))
    wires.hand(1, [to_two], node=3)
    for number in (1, 3):
        [line] = [event.text for event in wires.logged(number, LogEvent.INVALID_DIGEST)]
        assert "reason=wrong-address" in line
        assert "compare ringN_addr and nodeid" in line


def test_crash_with_closed_port_is_detected_within_90_ms() -> None:
    wires = Wires(3)
    wires.form()
    wires.run(1_000)
    wires.kill(3)
    died = wires.now
    wires.submit(1, Unreachable(NodeId(3), 0))
    wires.run_until(lambda: PeerGone(NodeId(3)) in wires.events[1], limit_ms=100)
    assert wires.now - died <= 90 * MS
    assert wires.logged(1, LogEvent.PEER_GONE)


def test_forged_hint_does_not_evict_live_peer() -> None:
    wires = Wires(3)
    wires.form()
    wires.run(1_000)
    for _ in range(100):
        wires.submit(1, Unreachable(NodeId(3), 0))
        wires.run(7)
    assert wires.events[1].count(PeerGone(NodeId(3))) == 0
    assert wires.is_formed()


def test_shutdown_is_noticed_immediately_and_peer_can_rejoin() -> None:
    wires = Wires(2)
    wires.form()
    wires.submit(2, Shutdown())
    wires.run(1)
    assert PeerGone(NodeId(2)) in wires.events[1]
    wires.kill(2)
    wires.run(20)
    wires.start(2)
    wires.form()


@pytest.mark.parametrize("mode", ["passive", "active", "rr"])
def test_link_failover_causes_no_duplicates(mode: str) -> None:
    wires = Wires(2, links=2, mode=mode)
    wires.form()
    wires.run(1_000)
    wires.lose = lambda source, target, link, packet: link == 0
    wires.run(1_000)
    for number in range(20):
        wires.send(1, b"%d" % number)
    wires.run(10)
    assert [text for _, text in wires.frames[2]] == [b"%d" % n for n in range(20)]
    wires.lose = lambda *_: False
    wires.run(2_000)
    assert wires.logged(1, LogEvent.LINK_DOWN)
    wires.frames[2].clear()
    gone = len(wires.recorded)
    wires.send(1, b"both again")
    wires.send(1, b"and again")
    wires.run(10)
    assert [text for _, text in wires.frames[2]] == [b"both again", b"and again"]
    used = {link for source, _, link, packet in wires.recorded[gone:]
            if source == 1 and kind(packet) == PacketType.GROUP}  # fmt: skip
    assert used == ({0} if mode == "passive" else {0, 1})


@pytest.mark.parametrize("mode", ["passive", "rr"])
def test_unicast_frames_follow_link_failover(mode: str) -> None:
    wires = Wires(2, links=2, mode=mode)
    wires.form()
    wires.run(1_000)
    used = []
    for loses in (False, True, False):
        wires.lose = lambda _source, _target, link, _packet, loses=loses: loses and link == 0
        wires.run(2_000)
        gone = len(wires.recorded)
        for _ in range(4):
            wires.send(1, b"token", to=2)
        used.append({link for source, _, link, packet in wires.recorded[gone:]
                     if source == 1 and kind(packet) == PacketType.GROUP})  # fmt: skip
    wires.run(5)
    usual = {0} if mode == "passive" else {0, 1}
    assert used == [usual, {1}, usual]
    assert wires.frames[2] == [(1, b"token")] * 12


def test_jumbo_path_is_discovered_and_used() -> None:
    wires = Wires(2, limit=8_972)
    wires.form()
    wires.run(2_000)
    gone = len(wires.recorded)
    wires.send(1, bytes(8_000))
    wires.run(5)
    group = [packet for source, _, _, packet in wires.recorded[gone:]
             if source == 1 and kind(packet) == PacketType.GROUP]  # fmt: skip
    assert len(group) == 1


def test_traffic_resumes_after_partition_heals() -> None:
    wires = Wires(2)
    wires.form()
    wires.lose = lambda *_: True
    wires.run(30_000)
    wires.lose = lambda *_: False
    wires.run(3_000)
    wires.send(1, b"together")
    wires.run(5)
    assert wires.frames[2] == [(1, b"together")]


def test_hello_flood_triggers_cookies_and_peers_still_connect() -> None:
    wires = Wires(3)
    wires.form()
    hellos = [(source, packet) for source, node, _, packet in wires.recorded
              if node == 2 and kind(packet) == PacketType.HELLO]  # fmt: skip
    assert hellos
    for _ in range(200):
        for source, packet in hellos:
            wires.hand(2, [packet], source)
    status = wires.machines[2].status(wires.now)
    dropped = status["dropped"]
    assert isinstance(dropped, dict)
    assert 0 < dropped["cookies_sent"] <= len(hellos)
    assert dropped["hellos_repeated"] > 100
    wires.kill(3)
    wires.run(400)
    wires.start(3)
    for _ in range(100):
        for source, packet in hellos:
            wires.hand(2, [packet], source)
        wires.run(10)
    wires.form()


def test_idle_traffic_is_bounded() -> None:
    wires = Wires(2)
    wires.form()
    wires.run(5_000)
    gone = len(wires.recorded)
    wires.run(10_000)
    # One ping and pong each way every 100 ms, with an MTU check on every second one.
    assert len(wires.recorded) - gone <= 10 * 10 * 2 * 2 * 3 // 2 + 50


@pytest.mark.parametrize("seed", range(3))
def test_corrupted_packets_never_raise_or_produce_frames(
    seed: int,
) -> None:
    wires = Wires(2)
    wires.form()
    for number in range(20):
        wires.send(1, b"%d" % number * 200)
    wires.run(10)
    random = Random(seed)
    genuine = [packet for source, _, _, packet in wires.recorded if source == 1]
    known = set(wires.frames[2])
    for _ in range(5_000):
        packet = bytearray(random.choice(genuine))
        for _ in range(random.randrange(1, 4)):
            packet[random.randrange(len(packet))] ^= 1 << random.randrange(8)
        cut = random.randrange(len(packet)) if random.random() < 0.3 else len(packet)
        wires.hand(2, [bytes(packet[:cut])], random.choice([1, None]))
    wires.run(100)
    assert set(wires.frames[2]) == known
    wires.send(1, b"still here")
    wires.run(5)
    assert wires.frames[2][-1] == (1, b"still here")


def test_static_keys_prevent_impersonation_with_stolen_authkey() -> None:
    secrets = {number: bytes([number]) * 32 for number in (1, 2, 9)}
    public = {
        number: X25519PrivateKey.from_private_bytes(secret).public_key().public_bytes_raw()
        for number, secret in secrets.items()
    }

    def pair(other: int) -> Wires:
        """Return nodes 1 and 2, where node 2 has the private key of `other`."""
        return Wires(
            2,
            static_keys={
                1: {NodeId(2): StaticKeys(secrets[1], public[2])},
                2: {NodeId(1): StaticKeys(secrets[other], public[1])},
            },
        )

    honest = pair(2)
    honest.form()
    honest.send(1, b"level 2")
    honest.run(5)
    assert honest.frames[2] == [(1, b"level 2")]
    thief = pair(9)
    thief.run(10_000)
    assert not thief.is_formed()
    thief.send(1, b"secret")
    thief.send(2, b"forged")
    thief.run(5)
    assert thief.frames == {1: [], 2: []}


def test_one_way_failure_excludes_same_node_everywhere() -> None:
    wires = Wires(3)
    wires.form()
    wires.lose = lambda source, target, _link, _packet: (source, target) == (1, 2)
    wires.run(3_000)
    assert [wires.events[number][-1] for number in (1, 3)] == [PeerExcluded(NodeId(2))] * 2
    for number in (1, 2, 3):
        wires.frames[number].clear()
        wires.send(number, b"from %d" % number)
    wires.run(10)
    assert wires.frames == {1: [(3, b"from 3")], 2: [], 3: [(1, b"from 1")]}
    said = [marked.text for marked in wires.logged(3, LogEvent.NODES_LEFT_OUT)]
    assert said == ["Nodes 1 and 2 cannot reach each other: excluding node 2 from the ring"]
    wires.lose = lambda *_: False
    wires.run(1_000)
    wires.send(2, b"again")
    wires.run(10)
    assert wires.frames[1][-1] == wires.frames[3][-1] == (2, b"again")


def test_nodelist_mismatch_is_logged_once_on_each_side() -> None:
    wires = Wires(2)
    wires.machines[2].submit(Reconfigure(LinkConfig({})), wires.now)
    wires.run(60_000)
    rejected = [marked.text for marked in wires.logged(2, LogEvent.DATAGRAM_UNLISTED_SOURCE)]
    assert rejected == ["10.0.0.1"]
    assert [marked.a for marked in wires.logged(1, LogEvent.NO_ANSWER)] == [2]


def test_spoofed_hello_from_listed_address_is_not_logged_as_unlisted() -> None:
    wires = Wires(3)
    wires.lose = lambda *_: True
    wires.run(50)
    hello = next(packet for source, _, _, packet in wires.recorded if source == 1)
    assert kind(hello) == PacketType.HELLO
    wires.submit(2, Reconfigure(LinkConfig({NodeId(3): wires.links})))
    for node, lines in ((3, 0), (None, 1)):
        wires.hand(2, [hello], node)
        assert len(wires.logged(2, LogEvent.DATAGRAM_UNLISTED_SOURCE)) == lines


def test_long_ping_interval_does_not_exclude_peers() -> None:
    wires = Wires(3, ping_ms=5_000)
    wires.form()
    wires.run(30_000)
    assert not [event for number in (1, 2, 3) for event in wires.events[number]
                if isinstance(event, PeerExcluded)]  # fmt: skip
