"""Tests for frame encryption and fragmentation under loss, reordering and key changes."""

from itertools import chain, product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.engine.net.ust.line import LINGER_NS, MAX_PAYLOAD, READER, SENDER, Line
from tests.support.cases import examples, in_one_test
from unisono._base.errors import UsageError
from unisono._base.ids import SECOND, Nanos, NodeId
from unisono._base.limits import SECURE_FRAME_BYTES_MAX
from unisono.engine.limits import PAYLOAD_BYTES_BASE, SECURE_PARTIAL_FRAMES_MAX
from unisono.engine.net.links.assembly import REASSEMBLY_TIMEOUT_NS
from unisono.engine.net.ust.frames import PER_FRAGMENT_NS
from unisono.engine.net.ust.sender_keys import CIPHERS, OwnKey
from unisono.engine.net.ust.wire import HEADER_BYTES, TAG_BYTES, Flag, PacketType, decode_header

MAX_PAYLOADS = (PAYLOAD_BYTES_BASE, 1_452, 1_472, 8_972, 65_507)
SEGMENTS_MAX = 64
DATAGRAM_BYTES_MAX = 65_507


def sizes(max_payload: int) -> list[int]:
    """Return the frame sizes around each fragmentation boundary."""
    edge = max_payload - HEADER_BYTES - TAG_BYTES
    cut = 2 * (max_payload - 40) - TAG_BYTES
    cut_each = 2 * (max_payload - 56)
    around = [edge + d for d in (-1, 0, 1)] + [cut + d for d in (-1, 0, 1)]
    around += [cut_each + d for d in (-1, 0, 1)]
    return [0, 1, *(n for n in around if n <= SECURE_FRAME_BYTES_MAX), SECURE_FRAME_BYTES_MAX]


@in_one_test("per_fragment, max_payload, cipher", product([False, True], MAX_PAYLOADS, CIPHERS))
def test_frame_of_any_size_fits_one_batch_and_round_trips(
    cipher: str, max_payload: int, per_fragment: bool
) -> None:
    line = Line(cipher=cipher)
    if per_fragment:
        line.seal_per_fragment()
    for size in sizes(max_payload):
        frame = line.frame(size)
        packets = line.seal(frame, max_payload)
        assert len(packets) <= SEGMENTS_MAX
        assert sum(map(len, packets)) <= DATAGRAM_BYTES_MAX
        assert {len(packet) for packet in packets[:-1]} <= {max_payload}
        assert len(packets[-1]) <= max_payload
        assert line.open(*packets) == [frame]
    assert line.dropped() == {}
    assert line.opener.deadline is None


@in_one_test("max_payload", MAX_PAYLOADS)
def test_exactly_fitting_frame_is_not_fragmented(max_payload: int) -> None:
    line = Line()
    fitting = min(max_payload - HEADER_BYTES - TAG_BYTES, SECURE_FRAME_BYTES_MAX)
    [packet] = line.seal(line.frame(fitting), max_payload)
    assert decode_header(packet).flags == 0


def test_fragments_share_one_header_and_hide_plaintext() -> None:
    line = Line()
    frame = bytes(5_000)
    first, second = line.seal(frame), line.seal(frame)
    assert {decode_header(packet) for packet in first} == {decode_header(first[0])}
    header = decode_header(first[0])
    assert (header.type, header.flags, header.counter) == (PacketType.GROUP, Flag.FRAGMENT, 0)
    assert decode_header(second[0]).counter == 1
    assert decode_header(second[0]).salt != header.salt
    assert first[0][24:32] != second[0][24:32]
    assert all(bytes(16) not in packet for packet in first)


def test_separately_sealed_fragments_have_own_counters() -> None:
    line = Line()
    line.seal_per_fragment()
    headers = [decode_header(packet) for packet in line.seal(line.frame(5_000))]
    assert [header.counter for header in headers] == list(range(len(headers)))
    assert {header.flags for header in headers} == {Flag.SEALED_FRAGMENT}


def test_oversized_frame_is_rejected() -> None:
    line = Line()
    with pytest.raises(UsageError):
        line.seal(bytes(70_000))
    with pytest.raises(UsageError):
        line.seal(bytes(100), 40)


def test_per_fragment_sealing_lasts_a_minute_after_last_report() -> None:
    line = Line()
    assert line.sealer.on_corrupted(line.now)
    line.now = Nanos(line.now + PER_FRAGMENT_NS - 1)
    assert not line.sealer.on_corrupted(line.now)
    line.now = Nanos(line.now + PER_FRAGMENT_NS - 1)
    assert decode_header(line.seal(bytes(5_000))[0]).flags == Flag.SEALED_FRAGMENT
    line.now = Nanos(line.now + 1)
    assert decode_header(line.seal(bytes(5_000))[0]).flags == Flag.FRAGMENT
    assert line.sealer.on_corrupted(line.now)


# -- read boundaries -------------------------------------------------------------------------------


@in_one_test("per_fragment", [False, True])
def test_frames_arrive_in_order_for_any_read_boundaries(per_fragment: bool) -> None:
    line = Line()
    if per_fragment:
        line.seal_per_fragment()
    for reads in (1, 2, 3, 7, 13, 29):
        frames = [line.frame(size) for size in (3_000, 0, 10, 9_000, 1_500, 62_400, 4_000)]
        packets = list(chain.from_iterable(map(line.seal, frames)))
        step = -(-len(packets) // reads)
        opened = [
            frame
            for at in range(0, len(packets), step)
            for frame in line.open(*packets[at : at + step])
        ]
        assert opened == frames
    assert line.dropped() == {}
    assert line.opener.deadline is None


@in_one_test("kind", [bytes, bytearray, memoryview])
def test_read_buffer_can_be_reused(
    kind: type[bytes] | type[bytearray] | type[memoryview],
) -> None:
    line = Line()
    frame = line.frame(4_000)
    packets = line.seal(frame)
    buffer = bytearray(MAX_PAYLOAD)
    opened = []
    for packet in packets:
        buffer[: len(packet)] = packet
        opened += line.open(kind(memoryview(buffer)[: len(packet)]))
        buffer[:] = bytes(MAX_PAYLOAD)
    assert opened == [frame]


@settings(max_examples=examples(40))
@given(st.data())
def test_complete_frames_arrive_once_under_loss_and_duplication(
    data: st.DataObject,
) -> None:
    """A frame is delivered exactly when its last missing fragment arrives."""
    line = Line(data.draw(st.integers(0, 1_000)))
    if data.draw(st.booleans()):
        line.seal_per_fragment()
    frames = [line.frame(n) for n in data.draw(st.lists(st.integers(0, 9_000), max_size=6))]
    packets = [(n, packet) for n, frame in enumerate(frames) for packet in line.seal(frame)]
    kept = [pair for pair in packets if not data.draw(st.booleans(), label="lost")] or packets
    doubled = kept + data.draw(st.lists(st.sampled_from(kept), max_size=9)) if kept else []
    sent = data.draw(st.permutations(doubled)) if data.draw(st.booleans()) else doubled
    missing = {n: {p for m, p in packets if m == n} for n in range(len(frames))}
    expected = []
    for n, packet in sent:
        if packet in missing[n]:
            missing[n].remove(packet)
            if not missing[n]:
                expected.append(frames[n])
    reads = data.draw(st.integers(1, 8))
    opened = []
    for at in range(0, len(sent), reads):
        opened += line.open(*(packet for _, packet in sent[at : at + reads]))
    assert opened == expected
    assert set(line.dropped()) <= {"replayed"}
    # Leftover fragments expire without being reported as corruption.
    line.wait(REASSEMBLY_TIMEOUT_NS)
    assert line.opener.deadline is None
    assert line.opener.take_corrupted() == 0


def test_interleaved_fragments_are_reassembled() -> None:
    line = Line()
    frames = [line.frame(9_000), line.frame(9_000)]
    interleaved = chain.from_iterable(zip(*map(line.seal, frames), strict=True))
    assert line.open(*interleaved) == frames
    assert line.dropped() == {}


# -- loss and timeouts -----------------------------------------------------------------------------


@in_one_test("per_fragment", [False, True])
def test_partial_frame_times_out_as_lost(per_fragment: bool) -> None:
    line = Line()
    if per_fragment:
        line.seal_per_fragment()
    packets = line.seal(line.frame(5_000))
    line.open(*packets[:-1])
    assert line.opener.deadline == line.now + REASSEMBLY_TIMEOUT_NS
    line.wait(REASSEMBLY_TIMEOUT_NS - 1)
    assert line.dropped() == {}
    line.wait(1)
    assert line.dropped() == {"lost": 1}
    assert line.opener.counters["pieces"] == len(packets) - 1
    assert line.opener.take_corrupted() == 0
    assert line.open(packets[-1]) == []


def test_packet_loss_is_not_reported_as_corruption() -> None:
    """Losing one frame in twenty at full speed fills the reassembly table."""
    line = Line()
    for number in range(2_000):
        packets = line.seal(line.frame(2_000), 1_200)
        line.open(*packets[number % 20 == 0 :])
        line.wait(SECOND // 5_000)
    assert line.opener.counters["delivered"] == 1_900
    assert line.opener.take_corrupted() == 0
    assert 0 < line.opener.counters["lost"] <= 100


def test_frame_sent_over_two_links_is_delivered_once() -> None:
    """In active mode the first copy may be incomplete; its fragments must not linger."""
    line = Line()
    frame = line.frame(5_000)
    packets = line.seal(frame)
    assert line.open(*packets[1:]) == []
    assert line.open(*packets) == [frame]
    assert line.opener.deadline is None
    assert line.open(*packets) == []
    assert line.dropped() == {"replayed": len(packets)}


# -- senders and keys ------------------------------------------------------------------------------


@in_one_test("size", [10, 5_000])
def test_frame_from_wrong_sender_is_dropped(size: int) -> None:
    line = Line()
    other = OwnKey(line.cipher, NodeId(4), 1, line.own.secret)
    packets = line.sealer.seal(other, line.frame(size), MAX_PAYLOAD, line.now)
    assert line.open(*packets) == []
    assert line.dropped() == {"foreign": len(packets)}


@in_one_test("per_fragment, size", product([False, True], [10, 5_000]))
def test_unicast_frame_opens_only_at_its_target(size: int, per_fragment: bool) -> None:
    line = Line()
    if per_fragment:
        line.seal_per_fragment()
    for reader, opens in ((READER, True), (NodeId(98), False)):
        frame = line.frame(size)
        packets = line.sealer.seal(line.own, frame, MAX_PAYLOAD, line.now, reader)
        assert line.open(*packets) == ([frame] if opens else [])


@in_one_test("per_fragment, size", product([False, True], [10, 5_000]))
def test_unknown_generation_is_reported_once(size: int, per_fragment: bool) -> None:
    line = Line()
    if per_fragment:
        line.seal_per_fragment()
    line.own = OwnKey(line.cipher, SENDER, 2, line.random.randbytes(32))
    packets = line.seal(line.frame(size))
    assert line.opener.take_unknown() is None
    assert line.open(*packets) == []
    assert line.dropped() == {"unknown": len(packets)}
    assert line.opener.take_unknown() == 2
    assert line.opener.take_unknown() is None
    line.learn(line.own)
    frame = line.frame(size)
    assert line.open(*line.seal(frame)) == [frame]
    assert line.opener.take_unknown() is None


def test_fragmented_frame_under_new_key_expires_old_key() -> None:
    line = Line()
    older, line.own = line.own, OwnKey(line.cipher, SENDER, 2, line.random.randbytes(32))
    line.learn(line.own)
    partial_packets = line.sealer.seal(older, bytes(5_000), MAX_PAYLOAD, line.now)
    line.open(*partial_packets[:-1])
    line.open(*line.seal(bytes(5_000)))
    assert line.keys.deadline == line.now + LINGER_NS
    assert line.open(partial_packets[-1]) == [bytes(5_000)]
    partial_packets = line.sealer.seal(older, bytes(5_000), MAX_PAYLOAD, line.now)
    line.open(*partial_packets[:-1])
    line.keys.expire(Nanos(line.now + LINGER_NS))
    assert line.open(partial_packets[-1]) == []
    assert line.dropped() == {"unknown": 1}


def test_fragments_under_discarded_key_are_evicted_safely() -> None:
    """Partial frames from before a peer's restart refer to a key that no longer exists."""
    line = Line()
    line.open(line.seal(bytes(5_000))[0])
    line.keys.forget()
    line.own = OwnKey(line.cipher, SENDER, 7, line.random.randbytes(32))
    line.learn(line.own)
    for _ in range(SECURE_PARTIAL_FRAMES_MAX):
        line.open(line.seal(bytes(5_000))[0])
    assert line.dropped() == {"spoiled": 1}
    frame = line.frame(5_000)
    assert line.open(*line.seal(frame)) == [frame]
