"""Tests that arbitrary packets from a peer cause no lasting harm and use bounded memory."""

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.engine.net.knet.network import CLEAR, Network
from tests.support.cases import examples
from unisono._base.ids import NodeId
from unisono.engine.limits import SECURE_PARTIAL_BYTES_MAX
from unisono.engine.net.knet.wire import Data, MtuProbe, MtuReply, Ping, encode_packet

HOST = st.sampled_from([NodeId(1), NodeId(1), NodeId(1), NodeId(3)])
SEQ = st.one_of(st.integers(0, 65_535), st.integers(0, 5))
CLOCK = st.one_of(st.binary(min_size=16, max_size=16), st.just(bytes(16)))
LINK, SIZE, BYTE = st.integers(0, 2), st.integers(0, 65_535), st.integers(0, 255)
FRAGMENTS = st.integers(2, 254).flatmap(
    lambda count: st.tuples(st.just(count), st.integers(1, count))
)
PACKETS = st.one_of(
    st.builds(
        lambda host, seq, how, fragments, data: Data(host, seq, how, True, *fragments, data),
        HOST,
        SEQ,
        st.sampled_from([0, 0, 0, 1, 2, 7]),
        st.one_of(st.just((1, 0)), FRAGMENTS),
        st.binary(min_size=1, max_size=60),
    ),
    st.builds(Ping, HOST, LINK, CLOCK, SEQ, st.booleans(), st.booleans(), BYTE),
    st.builds(MtuProbe, HOST, LINK, SIZE, st.integers(0, 50), BYTE),
    st.builds(MtuReply, HOST, LINK, SIZE, BYTE),
)
READS = st.lists(st.one_of(PACKETS.map(encode_packet), st.binary(max_size=40)), max_size=8)


@settings(max_examples=examples(20))
@given(st.lists(st.tuples(READS, st.integers(0, 1), st.integers(0, 900)), max_size=6))
def test_transport_recovers_from_arbitrary_packets(
    steps: list[tuple[list[bytes], int, int]],
) -> None:
    network = Network(2, links=2, crypto=CLEAR)
    network.form()
    for packets, link, wait_ms in steps:
        network.inject(2, packets, 1, link)
        network.run(wait_ms)
    network.run(5_000)  # pings repair the window within two seconds
    network.frames[2].clear()
    network.send(1, b"true")
    network.run(5)
    assert network.frames[2] == [(1, b"true")]


def test_incomplete_messages_use_bounded_memory() -> None:
    network = Network(2, crypto=CLEAR)
    network.form()
    for seq in range(1, 500):
        fragment = Data(NodeId(1), seq, 0, True, 254, 1, bytes(1_400))
        network.inject(2, [encode_packet(fragment)], 1)
    held = network.machines[2]._peers[NodeId(1)]._assembly
    assert len(held) <= 64 and held._bytes <= SECURE_PARTIAL_BYTES_MAX
    network.run(2_000)
    assert not held and held._bytes == 0
