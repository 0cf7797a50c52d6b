"""Tests with forged packets, including some that libknet would accept."""

from collections.abc import Callable

import pytest

from tests.engine.net.knet.wires import CLEAR, SEALED, Wires
from unisono._base.ids import NodeId, RingId, RingSeq
from unisono._base.log_events import LogEvent
from unisono._engine.net.knet.wire.packets import (
    Data,
    MtuReply,
    Packet,
    Ping,
    decode_packet,
    encode_clock,
    encode_packet,
)
from unisono._engine.totem.wire.srp import Token, encode_token

ONE = NodeId(1)


def hand(wires: Wires, packet: Packet, node: int | None = 1, link: int = 0) -> None:
    """Deliver a forged packet to node 2."""
    wires.hand(2, [encode_packet(packet)], node, link)


def is_known(wires: Wires) -> tuple[object, ...]:
    """Return node 2's view of node 1 and its link."""
    entry = wires.statistics(2, 1)
    names = "connected", "mtu", "latency_samples", "up_count", "down_count"
    return *(entry[name] for name in names), len(wires.frames[2])


def made(wires: Wires) -> list[Packet]:
    """Return a replayed pong, an unsolicited pong and an unsolicited MTU reply."""
    pongs = [packet for source, _, _, packet in wires.recorded if source == 1]
    old = [one for one in map(decode_packet, pongs) if isinstance(one, Ping) and one.is_answer]
    clock = encode_clock(wires.now)
    return [old[0], Ping(ONE, 0, clock, 0, is_answer=True), MtuReply(ONE, 0, 9_000)]


def test_unsolicited_replies_do_not_affect_link_state() -> None:
    wires = Wires(2, crypto=CLEAR)
    wires.form()
    wires.run(1_000)
    before = is_known(wires)
    for packet in made(wires):
        hand(wires, packet)
    assert is_known(wires) == before
    wires.kill(1)
    for _ in range(60):  # only replies to outstanding pings keep a link up
        for packet in made(wires):
            hand(wires, packet)
        wires.run(50)
    assert wires.statistics(2, 1)["connected"] == 0


def test_data_far_outside_window_is_dropped() -> None:
    wires = Wires(2, crypto=CLEAR)
    wires.form()
    wires.send(1, b"first")
    wires.run(5)
    for seq in (20_000, 40_000):
        hand(wires, Data(ONE, seq, 0, True, 1, 0, b"made"))
    wires.send(1, b"second")
    wires.run(5)
    assert wires.frames[2] == [(1, b"first"), (1, b"second")]


@pytest.mark.parametrize(
    ("packet", "node", "link", "reason"),
    [
        (lambda: Data(NodeId(3), 9, 0, True, 1, 0, b"x"), 1, 0, "impostor"),
        (lambda: Data(ONE, 9, 0, True, 1, 0, b"x"), None, 0, "stranger"),
        (lambda: Data(ONE, 9, 0, True, 1, 0, b"x"), 1, 5, "stranger"),
        (lambda: Ping(ONE, 1, encode_clock(1), 9), 1, 0, "wrong_link"),
        (lambda: Data(ONE, 9, 1, True, 1, 0, b"no zlib"), 1, 0, "malformed"),
    ],
)
def test_invalid_packet_is_counted_and_not_answered(
    packet: Callable[[], Packet], node: int | None, link: int, reason: str
) -> None:
    wires = Wires(3, links=2, crypto=CLEAR)
    wires.form()
    before, sent = is_known(wires), len(wires.recorded)
    hand(wires, packet(), node, link)
    assert wires.dropped(2) == {reason: 1}
    assert (is_known(wires), len(wires.recorded)) == (before, sent)
    assert len(wires.logged(2, LogEvent.INVALID_DIGEST)) == (reason == "impostor")


def test_fast_receive_declines_invalid_packets() -> None:
    wires = Wires(2, crypto=CLEAR)
    wires.form()
    machine = wires.machines[2]
    for packet in (b"", b"short", encode_packet(Data(NodeId(3), 9, 0, True, 1, 0, b"x"))):
        assert machine.try_fast_receive(packet, ONE, 0, wires.now) is None
    assert machine.try_fast_receive(b"x", NodeId(9), 0, wires.now) is None
    sealed = Wires(2).machines[2]
    assert sealed.try_fast_receive(bytes(80), ONE, 0, wires.now) is None


def test_oversized_reassembled_message_is_dropped() -> None:
    wires = Wires(2, crypto=CLEAR)
    wires.form()
    fragments = [Data(ONE, 9, 0, True, 50, fragment, bytes(1_400)) for fragment in range(1, 51)]
    wires.hand(2, [encode_packet(fragment) for fragment in fragments], 1)
    assert wires.frames[2] == [] and wires.dropped(2) == {"malformed": 1}


def test_corrupted_packets_are_not_delivered() -> None:
    wires = Wires(2, crypto=SEALED)
    wires.form()
    wires.send(1, b"true")
    wires.run(5)
    (packet,) = [packet for source, _, _, packet in wires.recorded[-1:] if source == 1]
    for place in range(len(packet)):
        damaged = bytearray(packet)
        damaged[place] ^= 1
        wires.hand(2, [bytes(damaged)], 1)
        wires.hand(2, [packet[:place]], 1)
    wires.hand(2, [packet], 1)
    assert wires.frames[2] == [(1, b"true")]
    assert wires.dropped(2) == {"unreadable": 2 * len(packet)}
    assert len(wires.logged(2, LogEvent.INVALID_DIGEST)) < 5


def test_token_for_another_node_is_dropped_on_both_paths() -> None:
    wires = Wires(3, crypto=CLEAR)
    wires.form()
    for number, target in enumerate((3, 2, 0), 9):
        ring = RingId(ONE, RingSeq(4))
        token = encode_token(Token(ONE, ring, 1, number, 1, ONE, 0, 0, 0, [], target))
        packet = encode_packet(Data(ONE, 2 * number, 0, False, 1, 0, token))
        found = wires.machines[2].try_fast_receive(packet, ONE, 0, wires.now)
        assert found == (None if target == 3 else token)
        hand(wires, Data(ONE, 2 * number + 1, 0, False, 1, 0, token))
    assert len(wires.frames[2]) == 2
    assert wires.dropped(2) == {"misdirected": 2}
