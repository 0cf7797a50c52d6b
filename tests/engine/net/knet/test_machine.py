"""Tests of the knet state machine with several nodes on a simulated network."""

from random import Random

import pytest

from tests.engine.net.knet.wires import CLEAR, KEY, SEALED, Wires, link_settings
from unisono._base.errors import UsageError
from unisono._base.ids import MS, Nanos, NodeId, RingId, RingSeq
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import SendAll, SendTo
from unisono._engine.net.knet.context import KnetContext
from unisono._engine.net.knet.events import CryptoDiffers, FinishCrypto, PrepareCrypto, SwitchCrypto
from unisono._engine.net.knet.machine import OLD_CRYPTO_TIMEOUT_NS, KnetTransport
from unisono._engine.net.knet.message_window import AHEAD_MAX
from unisono._engine.net.knet.packet_seal import PacketCrypto, make_seal
from unisono._engine.net.knet.statistics import (
    HANDLE_KEYS,
    LINK_KEYS_U8,
    LINK_KEYS_U32,
    LINK_KEYS_U64,
)
from unisono._engine.net.knet.wire.packets import Data, Ping, decode_packet, encode_packet
from unisono._engine.net.links.events import (
    FramesReceived,
    PathLimit,
    Paused,
    PeerGone,
    Reconfigure,
    Shutdown,
    Transmit,
    Unreachable,
)
from unisono._engine.net.links.link_config import LinkConfig
from unisono._engine.net.ust.wire import header as ust
from unisono._engine.totem.wire.srp import MergeDetect, encode_merge_detect


@pytest.mark.parametrize("count", [2, 3, 8])
@pytest.mark.parametrize("links", [1, 2])
@pytest.mark.parametrize("crypto", [CLEAR, SEALED], ids=["clear", "sealed"])
def test_messages_reach_all_nodes_after_startup(
    count: int, links: int, crypto: PacketCrypto
) -> None:
    wires = Wires(count, links=links, crypto=crypto)
    begun = wires.now
    wires.form()
    assert wires.now - begun < 200 * MS
    wires.exchange()
    assert not any(map(wires.dropped, wires.machines))


@pytest.mark.parametrize("size", [1_397, 1_398, 10_000, 61_400, 65_536])
@pytest.mark.parametrize("model", ["none", "zlib"])
def test_large_messages_arrive_intact(size: int, model: str) -> None:
    wires = Wires(3, compression=model)
    wires.form()
    messages = [Random(size).randbytes(size), bytes(size)]
    for message in messages:
        wires.send(1, message)
    wires.run(5)
    assert wires.frames[2] == wires.frames[3] == [(1, message) for message in messages]
    sent = wires.machines[1].handle_statistics()
    came = wires.machines[2].handle_statistics()
    assert sent["tx_compressed_packets"] == came["rx_compressed_packets"] == (model == "zlib")
    assert sent["tx_compressed_size_bytes"] == came["rx_compressed_size_bytes"]


def test_reordered_fragments_are_reassembled_once() -> None:
    wires = Wires(2)
    wires.form()
    held = hold(wires)
    message = Random(1).randbytes(20_000)
    wires.send(1, message)
    Random(2).shuffle(held)
    for packet in held:
        wires.hand(2, [packet], 1)
    assert wires.frames[2] == [(1, message)]
    for packet in held:
        wires.hand(2, [packet], 1)
    assert wires.frames[2] == [(1, message)]


def test_mixed_size_datagrams_arrive_in_order() -> None:
    wires = Wires(2)
    wires.form()
    datagrams = [b"a", b"b", bytes(5_000), b"c", b"d"]
    wires.submit(1, SendAll(datagrams))
    wires.submit(1, SendTo(NodeId(9), b"to nobody"))
    wires.run(5)
    assert wires.frames[2] == [(1, datagram) for datagram in datagrams]


def test_consecutive_reads_merge_into_one_effect() -> None:
    wires = Wires(2)
    wires.form()
    held = hold(wires)
    for number in range(3):
        wires.send(1, b"%d" % number)
    machine = wires.machines[2]
    for packet in held:
        machine.receive([packet], "10.0.0.1:5405", NodeId(1), 0, wires.now)
    assert machine.try_fast_receive(held[0], NodeId(1), 0, wires.now) is None
    (effect,) = machine.drain()
    assert isinstance(effect, FramesReceived) and effect.frames == [b"0", b"1", b"2"]


def hold(wires: Wires) -> list[bytes]:
    """Intercept packets to node 2, and return the list that collects them."""
    held: list[bytes] = []
    wires.lose = lambda _source, target, _link, packet: target == 2 and not held.append(packet)
    return held


def test_lost_fragment_does_not_block_next_message() -> None:
    wires = Wires(2)
    wires.form()
    wires.lose = lambda *_: len(wires.recorded) % 5 == 0
    wires.send(1, bytes(20_000))
    wires.lose = lambda *_: False
    wires.send(1, b"next")
    wires.run(1_500)
    assert wires.frames[2] == [(1, b"next")]
    (peer,) = wires.machines[2].status(wires.now)["peers"]  # type: ignore[misc, attr-defined]  # status holds only JSON values
    assert peer["frames"]["lost"] == 1  # type: ignore[has-type]  # status holds only JSON values


@pytest.mark.parametrize("mode", ["passive", "active", "rr"])
def test_link_mode_selects_links(mode: str) -> None:
    wires = Wires(2, links=2, mode=mode)
    wires.form()
    for number in range(10):
        wires.send(1, b"%d" % number)
        wires.run(1)
    assert wires.frames[2] == [(1, b"%d" % number) for number in range(10)]
    sent = [wires.statistics(1, 2, link)["tx_data_packets"] for link in (0, 1)]
    assert sent == {"passive": [10, 0], "active": [10, 10], "rr": [5, 5]}[mode]


def test_traffic_fails_over_and_back() -> None:
    wires = Wires(2, links=2)
    wires.form()
    wires.lose = lambda _source, _target, link, _packet: link == 0
    wires.run(2_500)
    assert [wires.statistics(1, 2, link)["connected"] for link in (0, 1)] == [0, 1]
    wires.send(1, b"over the second")
    wires.lose = lambda *_: False
    wires.run(1_000)
    assert wires.frames[2] == [(1, b"over the second")]
    assert wires.statistics(1, 2, 0) | {"connected": 1, "down_count": 1, "up_count": 2} == (
        wires.statistics(1, 2, 0)
    )


def test_process_pause_does_not_take_link_down() -> None:
    wires = Wires(2)
    wires.form()
    wires.now = Nanos(wires.now + 10_000 * MS)
    for number in (1, 2):
        wires.submit(number, Paused())
    wires.run(3_000)
    assert wires.logged(1, LogEvent.LINK_DOWN) == wires.logged(2, LogEvent.LINK_DOWN) == []


def test_link_stays_up_with_half_of_pings_lost_and_jitter(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    wires = Wires(2, crypto=CLEAR)
    wires.form()
    wires.run(3_000)
    asked = 0

    def every_second(source: int, _target: int, _link: int, packet: bytes) -> bool:
        nonlocal asked
        found = decode_packet(packet)
        if source != 1 or not isinstance(found, Ping) or found.is_answer:
            return False
        asked += 1
        monkeypatch.setattr("tests.support.harness.HOP_NS", asked % 5 * MS)
        return asked % 2 == 0

    wires.lose = every_second
    wires.run(20_000)
    assert asked > 20
    assert wires.logged(1, LogEvent.LINK_DOWN) == []


# -- restarts --------------------------------------------------------------------------------------


def test_restarted_peers_messages_are_not_duplicates() -> None:
    wires = Wires(2)
    wires.form()
    for number in range(50):
        wires.send(1, b"%d" % number)
    wires.run(10)
    wires.kill(1)
    wires.run(20)
    wires.start(1)
    wires.form()
    wires.frames[2].clear()
    for number in range(50):
        wires.send(1, b"again %d" % number)
    wires.run(10)
    assert wires.frames[2] == [(1, b"again %d" % number) for number in range(50)]


def test_new_peer_is_pinged_with_seq_zero_until_first_message() -> None:
    wires = Wires(3, crypto=CLEAR)
    wires.kill(3)
    wires.run_until(lambda: bool(wires.statistics(1, 2)["connected"]))
    for number in range(100):
        wires.send(1, b"%d" % number)
    wires.start(3)
    wires.form()
    to_three = [decode_packet(packet) for source, to, _, packet in wires.recorded
                if (source, to) == (1, 3)]  # fmt: skip
    assert {each.seq for each in to_three if isinstance(each, Ping) and not each.is_answer} == {0}
    wires.send(1, b"for both")
    wires.run(5)
    assert wires.frames[3] == [(1, b"for both")]


def test_closed_port_marks_peer_gone_until_restart() -> None:
    wires = Wires(3)
    wires.form()
    wires.kill(3)
    wires.submit(1, Unreachable(NodeId(3), 0))
    wires.submit(1, Unreachable(NodeId(2), 0))
    begun = wires.now
    wires.run_until(lambda: wires.events[1] == [PeerGone(NodeId(3))])
    assert wires.now - begun < 100 * MS
    assert wires.logged(1, LogEvent.PEER_GONE)
    for _ in range(20):  # the exit must be reported only once
        wires.submit(1, Unreachable(NodeId(3), 0))
        wires.run(100)
    wires.start(3)
    wires.form()
    wires.send(1, b"news")
    wires.run(5)
    assert wires.frames[3] == [(1, b"news")]
    assert wires.events == {1: [PeerGone(NodeId(3))], 2: [], 3: []}


def test_sequence_wraparound_loses_and_duplicates_nothing() -> None:
    wires = Wires(2, crypto=CLEAR)
    wires.form()
    wires.machines[1]._sealer.seq = 65_400
    for number in range(300):
        wires.send(1, b"%d" % number)
    wires.run(5)
    assert wires.frames[2] == [(1, b"%d" % number) for number in range(300)]


def test_large_sequence_advance_is_announced_by_ping() -> None:
    wires = Wires(3, links=2, crypto=CLEAR)
    wires.form()
    wires.send(1, b"first")
    wires.run(5)
    wires.machines[1]._sealer.seq = AHEAD_MAX - 1
    sent = len(wires.recorded)
    assert wires.machines[1].try_fast_send(b"not this way", wires.now) is None
    wires.send(1, b"token", to=2)
    *pings, token = [decode_packet(packet) for _, _, _, packet in wires.recorded[sent:]]
    assert isinstance(token, Data) and token.seq == AHEAD_MAX
    assert [(ping.seq, ping.is_timed) for ping in pings if isinstance(ping, Ping)] == [
        (AHEAD_MAX, False)
    ] * 4
    wires.run(5)
    wires.send(1, b"for all")
    wires.run(5)
    assert wires.frames[3] == [(1, b"first"), (1, b"for all")]


@pytest.mark.long
def test_unaddressed_host_keeps_up_with_sequence_wraparound() -> None:
    wires = Wires(3, crypto=CLEAR)
    wires.form()
    wires.send(1, b"first")
    for _ in range(66):
        for _ in range(1_000):
            wires.send(1, b"token", to=2)
        wires.run(10)
    wires.send(1, b"second")
    wires.run(5)
    assert len(wires.frames[2]) == 66_002
    assert wires.frames[3] == [(1, b"first"), (1, b"second")]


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
    wires = Wires(3, crypto=before)
    wires.form()
    sent = 0
    for step in (PrepareCrypto(after), SwitchCrypto(), FinishCrypto()):
        for number in (3, 1, 2):
            wires.submit(number, step)
            for size in (10, 5_000):
                wires.send(1, bytes(size))
                sent += 1
            wires.run(3)
    wires.run(5_000)
    assert len(wires.frames[2]) == len(wires.frames[3]) == sent
    assert not wires.dropped(2) and not wires.logged(1, LogEvent.LINK_DOWN)
    assert wires.machines[1].status(wires.now)["crypto"] == (
        "none" if after.is_clear else f"{after.cipher}/{after.hash}"
    )


@pytest.mark.parametrize("after", [CLEAR, PacketCrypto("aes128", "sha1", KEY[::-1])])
def test_lagging_node_follows_peers_to_prepared_crypto(
    after: PacketCrypto,
) -> None:
    """The peers no longer accept its packets, so it cannot wait for the ordered switch."""
    wires = Wires(3)
    wires.form()
    for step in (PrepareCrypto(after), SwitchCrypto(), FinishCrypto()):
        for number in (1, 2):
            wires.submit(number, step)
    wires.submit(3, PrepareCrypto(after))
    wires.send(1, b"for all")
    wires.run(3)
    wires.send(3, b"an answer")
    wires.run(3)
    assert (1, b"for all") in wires.frames[3]
    assert wires.frames[1] == wires.frames[2][1:] == [(3, b"an answer")]
    for step in (SwitchCrypto(), FinishCrypto()):  # these arrive late
        wires.submit(3, step)
    wires.run(3_000)
    assert wires.statistics(1, 3)["connected"] == wires.statistics(3, 1)["connected"] == 1


def test_unknown_peer_crypto_requests_reload() -> None:
    """The reload message may be lost, and nothing can be decrypted after it."""
    wires = Wires(2)
    wires.form()
    after = PacketCrypto("aes256", "sha256", KEY[::-1])
    for step in (PrepareCrypto(after), SwitchCrypto(), FinishCrypto()):
        wires.submit(1, step)
    wires.run(2_500)
    assert 1 <= len(wires.events[2]) <= 3
    assert all(event == CryptoDiffers(NodeId(1)) for event in wires.events[2])
    wires.submit(2, PrepareCrypto(after))
    wires.submit(2, PrepareCrypto(after))
    wires.run(3_000)
    assert wires.statistics(1, 2)["connected"] == wires.statistics(2, 1)["connected"] == 1


def test_reload_requests_back_off_under_forged_packets() -> None:
    wires = Wires(2)
    wires.form()
    for _ in range(130):
        wires.hand(2, [bytes(range(80))], 1)
        wires.run(1_000)
    assert len(wires.events[2]) == 8
    wires.run(130_000)
    for _ in range(2):
        wires.hand(2, [bytes(range(80))], 1)
        wires.run(1_000)
    assert len(wires.events[2]) == 10


@pytest.mark.parametrize(
    ("packet", "reason"),
    [
        (bytes((ust.MAGIC, ust.VERSION << 4)) + bytes(60), "secure-peer"),
        (encode_merge_detect(MergeDetect(NodeId(1), RingId(NodeId(1), RingSeq(4)))), "plain-peer"),
        (bytes(range(80)), "crypto-differs"),
        (b"\x01\x01" + bytes(20), ""),
    ],
)
def test_plaintext_node_logs_why_peer_packets_are_unreadable(packet: bytes, reason: str) -> None:
    wires = Wires(2, crypto=CLEAR)
    wires.form()
    wires.hand(2, [packet], 1)
    assert wires.dropped(2) == {"unreadable": 1}
    told = [log.text for log in wires.logged(2, LogEvent.INVALID_DIGEST)]
    assert len(told) == bool(reason) and all(f"reason={reason} " in text for text in told)
    assert wires.events[2] == [CryptoDiffers(NodeId(1))] * (reason == "crypto-differs")


def test_old_plaintext_settings_expire_without_finish() -> None:
    wires = Wires(3, crypto=CLEAR)
    wires.form()
    for number in (1, 2):
        for step in (PrepareCrypto(SEALED), SwitchCrypto(), FinishCrypto()):
            wires.submit(number, step)
    wires.submit(3, PrepareCrypto(SEALED))  # it missed the ordered switch
    wires.run(OLD_CRYPTO_TIMEOUT_NS // MS + 2_000)
    assert wires.machines[3].status(wires.now)["crypto"] == "aes256/sha256"
    wires.hand(3, [encode_packet(Data(NodeId(1), 1, 0, True, 1, 0, b"made"))], 1)
    assert wires.frames[3] == []
    assert wires.dropped(3) == {"unreadable": 1}


def test_replayed_packet_does_not_trigger_crypto_switch() -> None:
    """The prepared settings may have been in use before, when the packet was recorded."""
    wires = Wires(2)
    wires.form()
    wires.send(1, b"first")
    wires.run(5)
    after = PacketCrypto("aes128", "sha1", KEY)
    wires.submit(2, PrepareCrypto(after))
    seal = make_seal(after, Random(1).randbytes)
    for seq, crypto in ((1, "aes256/sha256"), (2, "aes128/sha1")):
        packet = encode_packet(Data(NodeId(1), seq, 0, True, 1, 0, b"again"))
        wires.hand(2, [seal.seal(packet)], 1)
        assert wires.machines[2].status(wires.now)["crypto"] == crypto


def test_cancelled_crypto_change_does_not_switch() -> None:
    wires = Wires(2)
    wires.form()
    for number in (1, 2):
        for step in (PrepareCrypto(CLEAR), PrepareCrypto(SEALED), SwitchCrypto(), FinishCrypto()):
            wires.submit(number, step)
    wires.run(10)
    assert wires.machines[1].status(wires.now)["crypto"] == "aes256/sha256"


def test_node_with_old_crypto_is_disconnected_and_logs_reason() -> None:
    wires = Wires(3)
    wires.form()
    after = PacketCrypto("aes256", "sha256", KEY[::-1])
    for step in (PrepareCrypto(after), SwitchCrypto(), FinishCrypto()):
        for number in (1, 2):
            wires.submit(number, step)
    for step in (SwitchCrypto(), FinishCrypto()):
        wires.submit(3, step)
    wires.run(3_000)
    assert [wires.statistics(1, node)["connected"] for node in (2, 3)] == [1, 0]
    told = wires.logged(3, LogEvent.INVALID_DIGEST)
    assert {log.a for log in told} == {1, 2} and "reason=crypto-differs" in told[0].text


def test_plaintext_packets_are_dropped_and_logged_if_key_is_set() -> None:
    wires = Wires(3, crypto=CLEAR)
    wires.crypto[3] = SEALED
    wires.kill(3)
    wires.start(3)
    wires.run(3_000)
    assert wires.statistics(3, 1)["connected"] == wires.statistics(1, 3)["connected"] == 0
    assert wires.dropped(3)["unreadable"] > 3
    assert "reason=unencrypted-peer" in wires.logged(3, LogEvent.INVALID_DIGEST)[0].text


def test_fragments_from_different_incarnations_are_not_joined() -> None:
    wires = Wires(2)
    wires.form()
    first, second = bytes(2_000), bytes([1]) * 2_000
    for message, place in ((first, 0), (second, 1)):
        held = hold(wires)
        wires.send(1, message)
        wires.lose = lambda *_: False
        wires.hand(2, [held[place]], 1)
        wires.kill(1)
        wires.start(1)
        wires.run(400)
    assert wires.frames[2] == []


def test_window_resets_after_link_outage() -> None:
    wires = Wires(3, crypto=CLEAR)
    wires.form()
    for _ in range(200):
        wires.send(1, b"before")
    wires.run(5)
    wires.lose = lambda source, target, *_: {source, target} == {1, 2}
    wires.run_until(lambda: not wires.statistics(2, 1)["connected"])
    wires.frames[2].clear()
    machine = wires.machines[1]
    for _ in range(65_535 - 100):
        if machine.try_fast_send(b"x", wires.now, NodeId(3)) is None:
            wires.send(1, b"x", to=3)
    wires.lose = lambda *_: False
    wires.form()
    wires.send(1, b"after")
    wires.run(5)
    assert wires.frames[2] == [(1, b"after")]


# -- configuration ---------------------------------------------------------------------------------


def test_removing_a_node_does_not_disturb_other_peers() -> None:
    wires = Wires(3, links=2)
    wires.form()
    before = wires.plan(1)
    wires.submit(1, Reconfigure(LinkConfig({NodeId(2): before.links[NodeId(2)]})))
    wires.run(5)
    assert list(wires.machines[1].link_statistics()) == [(2, 0), (2, 1)]
    assert wires.logged(1, LogEvent.LINK_DOWN) == []
    wires.submit(1, Reconfigure(wires.plan(1, link_mode="active")))
    wires.form()
    wires.send(1, b"to both")
    wires.run(5)
    assert wires.frames[2] == wires.frames[3] == [(1, b"to both")]
    assert wires.statistics(1, 2, 1)["tx_data_packets"] == 1


def test_unchanged_link_stays_up_during_reconfigure() -> None:
    wires = Wires(2, links=2)
    wires.form()
    wires.links = wires.links[1:]
    for number in (1, 2):
        wires.submit(number, Reconfigure(wires.plan(number)))
    wires.send(1, b"over the second")
    wires.run(5)
    wires.links = link_settings(3)[1:]
    for number in (1, 2):
        wires.submit(number, Reconfigure(wires.plan(number)))
        wires.submit(number, PathLimit(2, 1_472))
    wires.send(1, b"still")
    wires.form()
    assert wires.frames[2] == [(1, b"over the second"), (1, b"still")]
    assert list(wires.machines[1].link_statistics()) == [(2, 1), (2, 2)]
    assert [log.b for log in wires.logged(1, LogEvent.LINK_DOWN)] == [0]


@pytest.mark.parametrize("mode", ["passive", "active"])
def test_active_link_can_be_removed(mode: str) -> None:
    wires = Wires(2, links=2, mode=mode)
    wires.form()
    wires.send(1, b"over the first")
    wires.links = wires.links[1:]
    wires.submit(1, Reconfigure(wires.plan(1)))
    wires.send(1, b"over the second")
    wires.run(5)
    assert {frame for _, frame in wires.frames[2]} == {b"over the first", b"over the second"}
    assert list(wires.machines[1].link_statistics()) == [(2, 1)]


def test_fixed_mtu_can_be_set_and_cleared() -> None:
    wires = Wires(2)
    wires.form()
    wires.submit(1, Reconfigure(wires.plan(1, mtu_bytes=1_300)))
    wires.run(60_000)
    assert wires.statistics(1, 2)["mtu"] == 1_173
    wires.submit(1, Reconfigure(wires.plan(1)))
    wires.run(5)
    assert wires.statistics(1, 2)["mtu"] == 1_397


@pytest.mark.parametrize("mode", ["passive", "rr"])
def test_fast_path_matches_general_path(mode: str) -> None:
    wires = Wires(3, mode=mode, crypto=CLEAR)
    wires.form()
    one, two, now = wires.machines[1], wires.machines[2], wires.now
    assert one.try_fast_send(b"nobody was found yet", now) is None
    for target, request in ((0, SendAll([b"text"])), (2, SendTo(NodeId(2), b"text"))):
        one.submit(request, now)
        (long_way,) = one.drain()
        short_way = one.try_fast_send(b"text", now, NodeId(target))
        if mode == "rr":
            assert short_way is None
            continue
        assert isinstance(long_way, Transmit) and short_way is not None
        assert short_way.paths == long_way.paths
        packets = [*long_way.packets, *short_way.packets]
        first, second = map(decode_packet, packets)
        assert isinstance(first, Data) and second == first._replace(seq=first.seq + 1)
        assert [two.try_fast_receive(packet, NodeId(1), 0, now) for packet in packets] == [
            b"text", b"text",
        ]  # fmt: skip
        assert two.try_fast_receive(packets[0], NodeId(1), 0, now) is None
    assert one.try_fast_send(bytes(2_000), now) is None


def test_nothing_is_sent_after_shutdown() -> None:
    wires = Wires(2)
    wires.form()
    wires.submit(1, Shutdown())
    wires.run(10)
    before = len(wires.recorded)
    wires.send(1, b"nobody hears")
    wires.run(100)
    assert [one for one in wires.recorded[before:] if one[0] == 1] == []
    assert wires.machines[1].deadline() is None


@pytest.mark.parametrize("node", [0, 65_536])
def test_node_id_must_fit_in_16_bits(node: int) -> None:
    with pytest.raises(UsageError, match=r"1\.\.65535"):
        KnetTransport(LinkConfig({}), KnetContext(NodeId(node), CLEAR, bytes), Nanos(0))


# -- statistics ------------------------------------------------------------------------------------


def test_statistics_have_all_keys_and_count_traffic() -> None:
    wires = Wires(2)
    wires.form()
    wires.run(10_000)
    wires.send(1, bytes(57))
    wires.send(1, bytes(3_000))
    wires.run(5)
    found, other = wires.statistics(1, 2), wires.statistics(2, 1)
    assert set(found) == {*LINK_KEYS_U8, *LINK_KEYS_U32, *LINK_KEYS_U64}
    assert (found["tx_data_packets"], found["tx_data_bytes"]) == (4, 128 + 2 * 1_472 + 272)
    assert (other["rx_data_packets"], other["rx_data_bytes"]) == (4, 4 * 14 + 3_057)
    assert found["mtu"] == 1_397
    assert found["rx_pong_packets"] == found["latency_samples"] == found["tx_ping_packets"] > 10
    assert found["tx_ping_bytes"] == 80 * found["tx_ping_packets"]
    assert found["rx_pong_bytes"] == 26 * found["rx_pong_packets"]
    assert 99 <= found["latency_min"] <= found["latency_ave"] <= found["latency_max"] < 1_000
    handle = wires.machines[1].handle_statistics()
    assert set(handle) == set(HANDLE_KEYS)
    assert handle["tx_crypt_packets"] == 4
    assert wires.machines[2].handle_statistics()["rx_crypt_packets"] == 4
