"""Tests of the knet state machine with several nodes on a simulated network."""

from itertools import product
from random import Random

import pytest

from tests.engine.net.knet.network import CLEAR, KEY, SEALED, Network, link_settings
from tests.support.cases import in_one_test
from unisono._base.errors import UsageError
from unisono._base.ids import MS, Nanos, NodeId, RingId, RingSeq
from unisono._base.log_events import LogEvent
from unisono.engine.net.knet.crypto import (
    CryptoDiffers,
    FinishCrypto,
    KnetContext,
    PacketCrypto,
    PrepareCrypto,
    SwitchCrypto,
    make_seal,
)
from unisono.engine.net.knet.host import AHEAD_MAX, HANDLE_KEYS, LINK_KEYS
from unisono.engine.net.knet.machine import OLD_CRYPTO_TIMEOUT_NS, KnetTransport
from unisono.engine.net.knet.wire import Data, Ping, decode_packet, encode_packet
from unisono.engine.net.links.events import (
    FramesReceived,
    PathLimit,
    Paused,
    Reconfigure,
    Shutdown,
    Transmit,
    Unreachable,
)
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.net.ust import wire
from unisono.engine.ring_interface import RingInstalled, SendAll, SendTo
from unisono.engine.totem.wire import MergeDetect, encode_merge_detect


@pytest.mark.parametrize("count", [2, 3, pytest.param(8, marks=pytest.mark.long)])
@pytest.mark.parametrize("links", [1, 2])
@pytest.mark.parametrize("crypto", [CLEAR, SEALED], ids=["clear", "sealed"])
def test_messages_reach_all_nodes_after_startup(
    count: int, links: int, crypto: PacketCrypto
) -> None:
    network = Network(count, links=links, crypto=crypto)
    begun = network.now
    network.form()
    assert network.now - begun < 200 * MS
    network.exchange()
    assert not any(map(network.dropped, network.machines))


@in_one_test("size, model", product([1_397, 1_398, 65_536], ["none", "zlib"]))
def test_large_messages_arrive_intact(size: int, model: str) -> None:
    network = Network(3, compression=model)
    network.form()
    messages = [Random(size).randbytes(size), bytes(size)]
    for message in messages:
        network.send(1, message)
    network.run(5)
    assert network.frames[2] == network.frames[3] == [(1, message) for message in messages]
    sent = network.machines[1].handle_statistics()
    came = network.machines[2].handle_statistics()
    assert sent["tx_compressed_packets"] == came["rx_compressed_packets"] == (model == "zlib")
    assert sent["tx_compressed_size_bytes"] == came["rx_compressed_size_bytes"]


def test_reordered_fragments_are_reassembled_once() -> None:
    network = Network(2)
    network.form()
    held = hold(network)
    message = Random(1).randbytes(20_000)
    network.send(1, message)
    Random(2).shuffle(held)
    for packet in held:
        network.inject(2, [packet], 1)
    assert network.frames[2] == [(1, message)]
    for packet in held:
        network.inject(2, [packet], 1)
    assert network.frames[2] == [(1, message)]


def test_mixed_size_datagrams_arrive_in_order() -> None:
    network = Network(2)
    network.form()
    datagrams = [b"a", b"b", bytes(5_000), b"c", b"d"]
    network.submit(1, SendAll(datagrams))
    network.submit(1, SendTo(NodeId(9), b"to nobody"))
    network.run(5)
    assert network.frames[2] == [(1, datagram) for datagram in datagrams]


def test_consecutive_reads_merge_into_one_effect() -> None:
    network = Network(2)
    network.form()
    held = hold(network)
    for number in range(3):
        network.send(1, b"%d" % number)
    machine = network.machines[2]
    for packet in held:
        machine.receive([packet], "10.0.0.1:5405", NodeId(1), 0, network.now)
    assert machine.try_fast_receive(held[0], NodeId(1), 0, network.now) is None
    (effect,) = machine.drain()
    assert isinstance(effect, FramesReceived) and effect.frames == [b"0", b"1", b"2"]


def hold(network: Network) -> list[bytes]:
    """Intercept packets to node 2, and return the list that collects them."""
    held: list[bytes] = []
    network.lose = lambda _source, target, _link, packet: target == 2 and not held.append(packet)
    return held


def test_lost_fragment_does_not_block_next_message() -> None:
    network = Network(2)
    network.form()
    network.lose = lambda *_: len(network.recorded) % 5 == 0
    network.send(1, bytes(20_000))
    network.lose = lambda *_: False
    network.send(1, b"next")
    network.run(1_500)
    assert network.frames[2] == [(1, b"next")]
    (peer,) = network.machines[2].status(network.now)["peers"]  # type: ignore[misc, attr-defined]  # status holds only JSON values
    assert peer["frames"]["lost"] == 1  # type: ignore[has-type]  # status holds only JSON values


@in_one_test("mode", ["passive", "active", "rr"])
def test_link_mode_selects_links(mode: str) -> None:
    network = Network(2, links=2, mode=mode)
    network.form()
    for number in range(10):
        network.send(1, b"%d" % number)
        network.run(1)
    assert network.frames[2] == [(1, b"%d" % number) for number in range(10)]
    sent = [network.statistics(1, 2, link)["tx_data_packets"] for link in (0, 1)]
    assert sent == {"passive": [10, 0], "active": [10, 10], "rr": [5, 5]}[mode]


def test_traffic_fails_over_and_back() -> None:
    network = Network(2, links=2)
    network.form()
    network.lose = lambda _source, _target, link, _packet: link == 0
    network.run(2_500)
    assert [network.statistics(1, 2, link)["connected"] for link in (0, 1)] == [0, 1]
    network.send(1, b"over the second")
    network.lose = lambda *_: False
    network.run(1_000)
    assert network.frames[2] == [(1, b"over the second")]
    assert network.statistics(1, 2, 0) | {"connected": 1, "down_count": 1, "up_count": 2} == (
        network.statistics(1, 2, 0)
    )


@pytest.mark.parametrize("is_recent", [True, False])
def test_recent_unicast_is_sent_when_the_link_comes_up(is_recent: bool) -> None:
    network = Network(2)
    network.form()
    for number in (1, 2):  # Only a member is tolerated, and only until the consensus timeout.
        network.submit(number, RingInstalled(RingId(NodeId(1), RingSeq(4)), (NodeId(1), NodeId(2))))
        network.submit(number, Reconfigure(network.plan(number, consensus_ns=60_000 * MS)))
    network.lose = lambda *_: True
    network.run_until(lambda: bool(network.logged(1, LogEvent.LINK_DOWN)))
    network.submit(1, SendTo(NodeId(2), b"old"))
    network.run(2_000)
    network.lose = lambda *_: False
    for _ in range(50):
        if is_recent and len(network.logged(1, LogEvent.LINK_UP)) == 1:
            network.submit(1, SendTo(NodeId(2), b"recent"))
        network.run(100)
    assert len(network.logged(1, LogEvent.LINK_UP)) == 2
    assert network.frames[2] == ([(1, b"recent")] if is_recent else [])


def test_process_pause_does_not_take_link_down() -> None:
    network = Network(2)
    network.form()
    network.now = Nanos(network.now + 10_000 * MS)
    for number in (1, 2):
        network.submit(number, Paused())
    network.run(3_000)
    assert network.logged(1, LogEvent.LINK_DOWN) == network.logged(2, LogEvent.LINK_DOWN) == []


def test_link_stays_up_with_half_of_pings_lost_and_jitter(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    network = Network(2, crypto=CLEAR)
    network.form()
    network.run(3_000)
    asked = 0

    def every_second(source: int, _target: int, _link: int, packet: bytes) -> bool:
        nonlocal asked
        found = decode_packet(packet)
        if source != 1 or not isinstance(found, Ping) or found.is_answer:
            return False
        asked += 1
        monkeypatch.setattr("tests.support.harness.HOP_NS", asked % 5 * MS)
        return asked % 2 == 0

    network.lose = every_second
    network.run(20_000)
    assert asked > 20
    assert network.logged(1, LogEvent.LINK_DOWN) == []


# -- restarts --------------------------------------------------------------------------------------


def test_restarted_peers_messages_are_not_duplicates() -> None:
    network = Network(2)
    network.form()
    for number in range(50):
        network.send(1, b"%d" % number)
    network.run(10)
    network.kill(1)
    network.run(20)
    network.start(1)
    network.form()
    network.frames[2].clear()
    for number in range(50):
        network.send(1, b"again %d" % number)
    network.run(10)
    assert network.frames[2] == [(1, b"again %d" % number) for number in range(50)]


def test_new_peer_is_pinged_with_seq_zero_until_first_message() -> None:
    network = Network(3, crypto=CLEAR)
    network.kill(3)
    network.run_until(lambda: bool(network.statistics(1, 2)["connected"]))
    for number in range(100):
        network.send(1, b"%d" % number)
    network.start(3)
    network.form()
    to_three = [decode_packet(packet) for source, to, _, packet in network.recorded
                if (source, to) == (1, 3)]  # fmt: skip
    assert {each.seq for each in to_three if isinstance(each, Ping) and not each.is_answer} == {0}
    network.send(1, b"for both")
    network.run(5)
    assert network.frames[3] == [(1, b"for both")]


def test_closed_port_of_a_silent_peer_is_only_logged() -> None:
    network = Network(3)
    network.form()
    network.kill(3)
    network.run(3_000)
    for node in (2, 3):
        network.submit(1, Unreachable(NodeId(node), 0))
    assert len(network.logged(1, LogEvent.PEER_GONE)) == 1
    assert network.events[1] == []


def test_sequence_wraparound_loses_and_duplicates_nothing() -> None:
    network = Network(2, crypto=CLEAR)
    network.form()
    network.machines[1]._sealer.seq = 65_400
    for number in range(300):
        network.send(1, b"%d" % number)
    network.run(5)
    assert network.frames[2] == [(1, b"%d" % number) for number in range(300)]


def test_large_sequence_advance_is_announced_by_ping() -> None:
    network = Network(3, links=2, crypto=CLEAR)
    network.form()
    network.send(1, b"first")
    network.run(5)
    network.machines[1]._sealer.seq = AHEAD_MAX - 1
    sent = len(network.recorded)
    assert network.machines[1].try_fast_send(b"not this way", network.now) is None
    network.send(1, b"token", to=2)
    *pings, token = [decode_packet(packet) for _, _, _, packet in network.recorded[sent:]]
    assert isinstance(token, Data) and token.seq == AHEAD_MAX
    assert [(ping.seq, ping.is_timed) for ping in pings if isinstance(ping, Ping)] == [
        (AHEAD_MAX, False)
    ] * 4
    network.run(5)
    network.send(1, b"for all")
    network.run(5)
    assert network.frames[3] == [(1, b"first"), (1, b"for all")]


@pytest.mark.long
def test_unaddressed_host_keeps_up_with_sequence_wraparound() -> None:
    network = Network(3, crypto=CLEAR)
    network.form()
    network.send(1, b"first")
    for _ in range(66):
        for _ in range(1_000):
            network.send(1, b"token", to=2)
        network.run(10)
    network.send(1, b"second")
    network.run(5)
    assert len(network.frames[2]) == 66_002
    assert network.frames[3] == [(1, b"first"), (1, b"second")]


# -- keys ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "after",
    [
        CLEAR,
        PacketCrypto("aes128", "sha1", KEY[::-1]),
        PacketCrypto("aes128", "sha256", KEY),  # same key and hash as SEALED
        PacketCrypto("none", "sha256", KEY),
    ],
)
@pytest.mark.parametrize("before", [CLEAR, SEALED], ids=["clear", "sealed"])
def test_live_crypto_change_loses_no_messages(before: PacketCrypto, after: PacketCrypto) -> None:
    network = Network(3, crypto=before)
    network.form()
    sent = 0
    for step in (PrepareCrypto(after), SwitchCrypto(), FinishCrypto()):
        for number in (3, 1, 2):
            network.submit(number, step)
            for size in (10, 5_000):
                network.send(1, bytes(size))
                sent += 1
            network.run(3)
    network.run(2_500)
    assert len(network.frames[2]) == len(network.frames[3]) == sent
    assert not network.dropped(2) and not network.logged(1, LogEvent.LINK_DOWN)
    assert network.machines[1].status(network.now)["crypto"] == (
        "none" if after.is_clear else f"{after.cipher}/{after.hash}"
    )


@in_one_test("after", [CLEAR, PacketCrypto("aes128", "sha1", KEY[::-1])])
def test_lagging_node_follows_peers_to_prepared_crypto(
    after: PacketCrypto,
) -> None:
    """The peers no longer accept its packets, so it cannot wait for the ordered switch."""
    network = Network(3)
    network.form()
    for step in (PrepareCrypto(after), SwitchCrypto(), FinishCrypto()):
        for number in (1, 2):
            network.submit(number, step)
    network.submit(3, PrepareCrypto(after))
    network.send(1, b"for all")
    network.run(3)
    network.send(3, b"an answer")
    network.run(3)
    assert (1, b"for all") in network.frames[3]
    assert network.frames[1] == network.frames[2][1:] == [(3, b"an answer")]
    for step in (SwitchCrypto(), FinishCrypto()):  # these arrive late
        network.submit(3, step)
    network.run(3_000)
    assert network.statistics(1, 3)["connected"] == network.statistics(3, 1)["connected"] == 1


def test_unknown_peer_crypto_requests_reload() -> None:
    """The reload message may be lost, and nothing can be decrypted after it."""
    network = Network(2)
    network.form()
    after = PacketCrypto("aes256", "sha256", KEY[::-1])
    for step in (PrepareCrypto(after), SwitchCrypto(), FinishCrypto()):
        network.submit(1, step)
    network.run(2_500)
    assert 1 <= len(network.events[2]) <= 3
    assert all(event == CryptoDiffers(NodeId(1)) for event in network.events[2])
    network.submit(2, PrepareCrypto(after))
    network.submit(2, PrepareCrypto(after))
    network.run(3_000)
    assert network.statistics(1, 2)["connected"] == network.statistics(2, 1)["connected"] == 1


@pytest.mark.long
def test_reload_requests_back_off_under_forged_packets() -> None:
    network = Network(2)
    network.form()
    for _ in range(130):
        network.inject(2, [bytes(range(80))], 1)
        network.run(1_000)
    assert len(network.events[2]) == 8
    network.run(130_000)
    for _ in range(2):
        network.inject(2, [bytes(range(80))], 1)
        network.run(1_000)
    assert len(network.events[2]) == 10


@in_one_test(
    ("packet", "reason"),
    [
        (bytes((wire.MAGIC, wire.VERSION << 4)) + bytes(60), "secure-peer"),
        (encode_merge_detect(MergeDetect(NodeId(1), RingId(NodeId(1), RingSeq(4)))), "plain-peer"),
        (bytes(range(80)), "crypto-differs"),
        (b"\x01\x01" + bytes(20), ""),
    ],
)
def test_plaintext_node_logs_why_peer_packets_are_unreadable(packet: bytes, reason: str) -> None:
    network = Network(2, crypto=CLEAR)
    network.form()
    network.inject(2, [packet], 1)
    assert network.dropped(2) == {"unreadable": 1}
    emitted = [log.text for log in network.logged(2, LogEvent.INVALID_DIGEST)]
    assert len(emitted) == bool(reason) and all(f"reason={reason} " in text for text in emitted)
    assert network.events[2] == [CryptoDiffers(NodeId(1))] * (reason == "crypto-differs")


def test_old_plaintext_settings_expire_without_finish() -> None:
    network = Network(3, crypto=CLEAR)
    network.form()
    for number in (1, 2):
        for step in (PrepareCrypto(SEALED), SwitchCrypto(), FinishCrypto()):
            network.submit(number, step)
    network.submit(3, PrepareCrypto(SEALED))  # it missed the ordered switch
    network.run(OLD_CRYPTO_TIMEOUT_NS // MS + 2_000)
    assert network.machines[3].status(network.now)["crypto"] == "aes256/sha256"
    network.inject(3, [encode_packet(Data(NodeId(1), 1, 0, True, 1, 0, b"made"))], 1)
    assert network.frames[3] == []
    assert network.dropped(3) == {"unreadable": 1}


def test_replayed_packet_does_not_trigger_crypto_switch() -> None:
    """The prepared settings may have been in use before, when the packet was recorded."""
    network = Network(2)
    network.form()
    network.send(1, b"first")
    network.run(5)
    after = PacketCrypto("aes128", "sha1", KEY)
    network.submit(2, PrepareCrypto(after))
    seal = make_seal(after, Random(1).randbytes)
    for seq, crypto in ((1, "aes256/sha256"), (2, "aes128/sha1")):
        packet = encode_packet(Data(NodeId(1), seq, 0, True, 1, 0, b"again"))
        network.inject(2, [seal.seal(packet)], 1)
        assert network.machines[2].status(network.now)["crypto"] == crypto


def test_cancelled_crypto_change_does_not_switch() -> None:
    network = Network(2)
    network.form()
    for number in (1, 2):
        for step in (PrepareCrypto(CLEAR), PrepareCrypto(SEALED), SwitchCrypto(), FinishCrypto()):
            network.submit(number, step)
    network.run(10)
    assert network.machines[1].status(network.now)["crypto"] == "aes256/sha256"


def test_node_with_old_crypto_is_disconnected_and_logs_reason() -> None:
    network = Network(3)
    network.form()
    after = PacketCrypto("aes256", "sha256", KEY[::-1])
    for step in (PrepareCrypto(after), SwitchCrypto(), FinishCrypto()):
        for number in (1, 2):
            network.submit(number, step)
    for step in (SwitchCrypto(), FinishCrypto()):
        network.submit(3, step)
    network.run(3_000)
    assert [network.statistics(1, node)["connected"] for node in (2, 3)] == [1, 0]
    emitted = network.logged(3, LogEvent.INVALID_DIGEST)
    assert {log.a for log in emitted} == {1, 2} and "reason=crypto-differs" in emitted[0].text


def test_plaintext_packets_are_dropped_and_logged_if_key_is_set() -> None:
    network = Network(3, crypto=CLEAR)
    network.crypto[3] = SEALED
    network.kill(3)
    network.start(3)
    network.run(3_000)
    assert network.statistics(3, 1)["connected"] == network.statistics(1, 3)["connected"] == 0
    assert network.dropped(3)["unreadable"] > 3
    assert "reason=unencrypted-peer" in network.logged(3, LogEvent.INVALID_DIGEST)[0].text


def test_fragments_from_different_incarnations_are_not_joined() -> None:
    network = Network(2)
    network.form()
    first, second = bytes(2_000), bytes([1]) * 2_000
    for message, place in ((first, 0), (second, 1)):
        held = hold(network)
        network.send(1, message)
        network.lose = lambda *_: False
        network.inject(2, [held[place]], 1)
        network.kill(1)
        network.start(1)
        network.run(400)
    assert network.frames[2] == []


def test_window_resets_after_link_outage() -> None:
    network = Network(3, crypto=CLEAR)
    network.form()
    for _ in range(200):
        network.send(1, b"before")
    network.run(5)
    network.lose = lambda source, target, *_: {source, target} == {1, 2}
    network.run_until(lambda: not network.statistics(2, 1)["connected"])
    network.frames[2].clear()
    network.machines[
        1
    ]._sealer.seq -= 100  # as if messages to node 3 had almost wrapped the counter
    network.lose = lambda *_: False
    network.form()
    network.send(1, b"after")
    network.run(5)
    assert network.frames[2] == [(1, b"after")]


# -- configuration ---------------------------------------------------------------------------------


def test_removing_a_node_does_not_disturb_other_peers() -> None:
    network = Network(3, links=2)
    network.form()
    before = network.plan(1)
    network.submit(1, Reconfigure(LinkConfig({NodeId(2): before.links[NodeId(2)]})))
    network.run(5)
    assert network.paths(1) == [(2, 0), (2, 1)]
    assert network.logged(1, LogEvent.LINK_DOWN) == []
    network.submit(1, Reconfigure(network.plan(1, link_mode="active")))
    network.form()
    network.send(1, b"to both")
    network.run(5)
    assert network.frames[2] == network.frames[3] == [(1, b"to both")]
    assert network.statistics(1, 2, 1)["tx_data_packets"] == 1


def test_unchanged_link_stays_up_during_reconfigure() -> None:
    network = Network(2, links=2)
    network.form()
    network.links = network.links[1:]
    for number in (1, 2):
        network.submit(number, Reconfigure(network.plan(number)))
    network.send(1, b"over the second")
    network.run(5)
    network.links = link_settings(3)[1:]
    for number in (1, 2):
        network.submit(number, Reconfigure(network.plan(number)))
        network.submit(number, PathLimit(2, 1_472))
    network.send(1, b"still")
    network.form()
    assert network.frames[2] == [(1, b"over the second"), (1, b"still")]
    assert network.paths(1) == [(2, 1), (2, 2)]
    assert [log.b for log in network.logged(1, LogEvent.LINK_DOWN)] == [0]


@in_one_test("mode", ["passive", "active"])
def test_active_link_can_be_removed(mode: str) -> None:
    network = Network(2, links=2, mode=mode)
    network.form()
    network.send(1, b"over the first")
    network.links = network.links[1:]
    network.submit(1, Reconfigure(network.plan(1)))
    network.send(1, b"over the second")
    network.run(5)
    assert {frame for _, frame in network.frames[2]} == {b"over the first", b"over the second"}
    assert network.paths(1) == [(2, 1)]


def test_fixed_mtu_can_be_set_and_cleared() -> None:
    network = Network(2)
    network.form()
    network.submit(1, Reconfigure(network.plan(1, mtu_bytes=1_300)))
    network.run(60_000)
    assert network.statistics(1, 2)["mtu"] == 1_173
    network.submit(1, Reconfigure(network.plan(1)))
    network.run(5)
    assert network.statistics(1, 2)["mtu"] == 1_397


@in_one_test("mode", ["passive", "rr"])
def test_fast_path_matches_general_path(mode: str) -> None:
    network = Network(3, mode=mode, crypto=CLEAR)
    network.form()
    one, two, now = network.machines[1], network.machines[2], network.now
    assert one.try_fast_send(b"nobody was found yet", now) is None
    for target, request in ((0, SendAll([b"text"])), (2, SendTo(NodeId(2), b"text"))):
        one.submit(request, now)
        (general_result,) = one.drain()
        fast_result = one.try_fast_send(b"text", now, NodeId(target))
        if mode == "rr":
            assert fast_result is None
            continue
        assert isinstance(general_result, Transmit) and fast_result is not None
        assert fast_result.paths == general_result.paths
        packets = [*general_result.packets, *fast_result.packets]
        first, second = map(decode_packet, packets)
        assert isinstance(first, Data) and second == first._replace(seq=first.seq + 1)
        assert [two.try_fast_receive(packet, NodeId(1), 0, now) for packet in packets] == [
            b"text", b"text",
        ]  # fmt: skip
        assert two.try_fast_receive(packets[0], NodeId(1), 0, now) is None
    assert one.try_fast_send(bytes(2_000), now) is None


def test_nothing_is_sent_after_shutdown() -> None:
    network = Network(2)
    network.form()
    network.submit(1, Shutdown())
    network.run(10)
    before = len(network.recorded)
    network.send(1, b"nobody hears")
    network.run(100)
    assert [one for one in network.recorded[before:] if one[0] == 1] == []
    assert network.machines[1].deadline() is None


@in_one_test("node", [0, 65_536])
def test_node_id_must_fit_in_16_bits(node: int) -> None:
    with pytest.raises(UsageError, match=r"1\.\.65535"):
        KnetTransport(LinkConfig({}), KnetContext(NodeId(node), CLEAR, bytes), Nanos(0))


# -- statistics ------------------------------------------------------------------------------------


def test_statistics_have_all_keys_and_count_traffic() -> None:
    network = Network(2)
    network.form()
    network.run(10_000)
    network.send(1, bytes(57))
    network.send(1, bytes(3_000))
    network.run(5)
    found, other = network.statistics(1, 2), network.statistics(2, 1)
    assert set(found) == {
        "enabled", "connected", "mtu", "up_count", "down_count", "latency_min", "latency_max",
        "latency_ave", "latency_samples", *LINK_KEYS,
    }  # fmt: skip
    assert (found["tx_data_packets"], found["tx_data_bytes"]) == (4, 128 + 2 * 1_472 + 272)
    assert (other["rx_data_packets"], other["rx_data_bytes"]) == (4, 4 * 14 + 3_057)
    assert found["mtu"] == 1_397
    assert found["rx_pong_packets"] == found["latency_samples"] == found["tx_ping_packets"] > 10
    assert found["tx_ping_bytes"] == 80 * found["tx_ping_packets"]
    assert found["rx_pong_bytes"] == 26 * found["rx_pong_packets"]
    assert 99 <= found["latency_min"] <= found["latency_ave"] <= found["latency_max"] < 1_000
    handle = network.machines[1].handle_statistics()
    assert set(handle) == set(HANDLE_KEYS)
    assert handle["tx_crypt_packets"] == 4
    assert network.machines[2].handle_statistics()["rx_crypt_packets"] == 4
