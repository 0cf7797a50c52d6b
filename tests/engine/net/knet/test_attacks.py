"""Tests with forged packets, including some that libknet would accept."""

from collections.abc import Callable

from tests.engine.net.knet.network import CLEAR, SEALED, Network
from tests.support.cases import in_one_test
from unisono._base.ids import NodeId, RingId, RingSeq
from unisono._base.log_events import LogEvent
from unisono.engine.net.knet.wire import (
    Data,
    MtuReply,
    Packet,
    Ping,
    decode_packet,
    encode_clock,
    encode_packet,
)
from unisono.engine.totem.wire import Token, encode_token

ONE = NodeId(1)


def inject(network: Network, packet: Packet, node: int | None = 1, link: int = 0) -> None:
    """Deliver a forged packet to node 2."""
    network.inject(2, [encode_packet(packet)], node, link)


def link_view(network: Network) -> tuple[object, ...]:
    """Return node 2's view of node 1 and its link."""
    entry = network.statistics(2, 1)
    names = "connected", "mtu", "latency_samples", "up_count", "down_count"
    return *(entry[name] for name in names), len(network.frames[2])


def unsolicited_replies(network: Network) -> list[Packet]:
    """Return a replayed pong, an unsolicited pong and an unsolicited MTU reply."""
    pongs = [packet for source, _, _, packet in network.recorded if source == 1]
    old = [one for one in map(decode_packet, pongs) if isinstance(one, Ping) and one.is_answer]
    clock = encode_clock(network.now)
    return [old[0], Ping(ONE, 0, clock, 0, is_answer=True), MtuReply(ONE, 0, 9_000)]


def test_unsolicited_replies_do_not_affect_link_state() -> None:
    network = Network(2, crypto=CLEAR)
    network.form()
    network.run(1_000)
    before = link_view(network)
    for packet in unsolicited_replies(network):
        inject(network, packet)
    assert link_view(network) == before
    network.kill(1)
    for _ in range(60):  # only replies to outstanding pings keep a link up
        for packet in unsolicited_replies(network):
            inject(network, packet)
        network.run(50)
    assert network.statistics(2, 1)["connected"] == 0


def test_data_far_outside_window_is_dropped() -> None:
    network = Network(2, crypto=CLEAR)
    network.form()
    network.send(1, b"first")
    network.run(5)
    for seq in (20_000, 40_000):
        inject(network, Data(ONE, seq, 0, True, 1, 0, b"made"))
    network.send(1, b"second")
    network.run(5)
    assert network.frames[2] == [(1, b"first"), (1, b"second")]


@in_one_test(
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
    network = Network(3, links=2, crypto=CLEAR)
    network.form()
    before, sent = link_view(network), len(network.recorded)
    inject(network, packet(), node, link)
    assert network.dropped(2) == {reason: 1}
    assert (link_view(network), len(network.recorded)) == (before, sent)
    assert len(network.logged(2, LogEvent.INVALID_DIGEST)) == (reason == "impostor")


def test_fast_receive_declines_invalid_packets() -> None:
    network = Network(2, crypto=CLEAR)
    network.form()
    machine = network.machines[2]
    for packet in (b"", b"short", encode_packet(Data(NodeId(3), 9, 0, True, 1, 0, b"x"))):
        assert machine.try_fast_receive(packet, ONE, 0, network.now) is None
    assert machine.try_fast_receive(b"x", NodeId(9), 0, network.now) is None
    sealed = Network(2).machines[2]
    assert sealed.try_fast_receive(bytes(80), ONE, 0, network.now) is None


def test_oversized_reassembled_message_is_dropped() -> None:
    network = Network(2, crypto=CLEAR)
    network.form()
    fragments = [Data(ONE, 9, 0, True, 50, fragment, bytes(1_400)) for fragment in range(1, 51)]
    network.inject(2, [encode_packet(fragment) for fragment in fragments], 1)
    assert network.frames[2] == [] and network.dropped(2) == {"malformed": 1}


def test_corrupted_packets_are_not_delivered() -> None:
    network = Network(2, crypto=SEALED)
    network.form()
    network.send(1, b"true")
    network.run(5)
    (packet,) = [packet for source, _, _, packet in network.recorded[-1:] if source == 1]
    for position in range(len(packet)):
        damaged = bytearray(packet)
        damaged[position] ^= 1
        network.inject(2, [bytes(damaged)], 1)
        network.inject(2, [packet[:position]], 1)
    network.inject(2, [packet], 1)
    assert network.frames[2] == [(1, b"true")]
    assert network.dropped(2) == {"unreadable": 2 * len(packet)}
    assert len(network.logged(2, LogEvent.INVALID_DIGEST)) < 5


def test_token_for_another_node_is_dropped_on_both_paths() -> None:
    network = Network(3, crypto=CLEAR)
    network.form()
    for number, target in enumerate((3, 2, 0), 9):
        ring = RingId(ONE, RingSeq(4))
        token = encode_token(Token(ONE, ring, 1, number, 1, ONE, 0, 0, 0, [], target))
        packet = encode_packet(Data(ONE, 2 * number, 0, False, 1, 0, token))
        found = network.machines[2].try_fast_receive(packet, ONE, 0, network.now)
        assert found == (None if target == 3 else token)
        inject(network, Data(ONE, 2 * number + 1, 0, False, 1, 0, token))
    assert len(network.frames[2]) == 2
    assert network.dropped(2) == {"misdirected": 2}
