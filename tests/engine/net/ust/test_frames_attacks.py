"""Tests of frame reassembly against an attacker that can inject packets but has no key."""

from collections.abc import Callable
from itertools import product
from struct import pack

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.engine.net.ust.line import PREFIX_BYTES, SENDER, Line
from tests.support.cases import examples, in_one_test
from unisono._base.ids import MS, Buffer, Nanos, NodeId
from unisono.engine.limits import SECURE_PARTIAL_BYTES_MAX, SECURE_PARTIAL_FRAMES_MAX
from unisono.engine.net.ust.frames import LOSS_AGE_NS
from unisono.engine.net.ust.sender_keys import OwnKey
from unisono.engine.net.ust.wire import HEADER_BYTES, Flag, Header, PacketType

LARGE = 9_000
"""The size of a frame with seven fragments."""


def forged_fragment(line: Line, count: int = 2, step: int = 1_000) -> bytes:
    """Return the first fragment of a frame that was never sent."""
    random = line.random
    salt, counter, frame = (random.getrandbits(bits) for bits in (32, 40, 64))
    header = Header(PacketType.GROUP, Flag.FRAGMENT, 1, SENDER, salt, counter)
    numbers = pack(">QHHI", frame, 0, count, count * step)
    return header.encode() + numbers + random.randbytes(step)


def held_bytes(line: Line) -> int:
    return sum(partial.bytes for partial in line.opener._unverified._partials.values())


# -- forged fragments of real frames ---------------------------------------------------------------


def before_each(packets: list[bytes], forge_copy: Callable[[bytes], bytes]) -> list[bytes]:
    return [sent for packet in packets for sent in (forge_copy(packet), packet)]


@in_one_test("reads", [1, 5, 1_000])
def test_forged_fragments_corrupt_frames_and_are_reported(reads: int) -> None:
    line = Line()
    frames = 10
    for _ in range(frames):
        sent = before_each(line.seal(line.frame(LARGE)), line.forge_copy)
        for at in range(0, len(sent), reads):
            assert line.open(*sent[at : at + reads]) == []
    assert line.opener.take_corrupted() == frames
    assert line.opener.take_corrupted() == 0
    assert line.opener.counters["forged"] > 0
    assert line.opener.counters["replayed"] == 0


@in_one_test("reads, size", product([1, 5, 1_000], [10, LARGE, 62_400]))
def test_per_fragment_sealing_defeats_forged_fragments(size: int, reads: int) -> None:
    line = Line()
    line.seal_per_fragment()
    count = 0
    for _ in range(3):
        frame = line.frame(size)
        sent = before_each(line.seal(frame), line.forge_copy)
        count += len(sent) // 2
        opened: list[Buffer] = []
        for at in range(0, len(sent), reads):
            opened += line.open(*sent[at : at + reads])
        assert opened == [frame]
    assert line.dropped() == {"forged": count}
    assert line.opener.take_corrupted() == 0


def test_persistent_injector_costs_only_one_frame() -> None:
    """The first corrupted frame is reported, and the sender switches to per-fragment sealing."""
    line = Line()
    opened = []
    for _ in range(100):
        opened += line.open(*before_each(line.seal(line.frame(LARGE)), line.forge_copy))
        if line.opener.take_corrupted():
            line.sealer.on_corrupted(line.now)
        line.now = Nanos(line.now + MS)
    assert len(opened) == 99


def test_forgery_after_delivery_has_no_effect() -> None:
    line = Line()
    frame = line.frame(LARGE)
    packets = line.seal(frame)
    assert line.open(*packets) == [frame]
    for packet in packets:
        assert line.open(line.forge_copy(packet)) == []
    assert line.opener.take_corrupted() == 0
    assert line.opener.deadline is None


def test_complete_batch_overrides_earlier_forged_fragment() -> None:
    line = Line()
    frame = line.frame(LARGE)
    packets = line.seal(frame)
    assert line.open(line.forge_copy(packets[1])) == []
    assert line.open(*packets) == [frame]
    assert line.opener.deadline is None
    assert line.dropped() == {}


@in_one_test("at", range(7))
def test_forged_fragment_does_not_affect_other_frames_in_read(at: int) -> None:
    line = Line()
    before, after = line.frame(10), line.frame(LARGE)
    packets = line.seal(line.frame(LARGE))
    packets[at] = line.forge_copy(packets[at])
    assert line.open(*packets, *line.seal(before), *line.seal(after)) == [before, after]
    assert line.dropped() == {"spoiled": 1}


def test_fragments_with_different_geometry_are_kept_apart() -> None:
    line = Line()
    frame = line.frame(LARGE)
    packets = line.seal(frame)
    prefix = packets[0][: HEADER_BYTES + 8]
    claims = [
        (0, 7, 9_010, 1_431),
        (1, 7, 9_015, 1_432),
        (0, 8, 9_016, 1_400),
        (6, 7, 9_016, 10),
        (0, 1, 50, 50),
    ]
    for index, count, total, size in claims:
        line.open(prefix + pack(">HHI", index, count, total) + bytes(size))
    assert line.open_singly(packets) == [frame]


@in_one_test("size", [0, 17, 1_431, 1_433])
def test_fragment_of_wrong_size_is_dropped(size: int) -> None:
    """Within one read, only the first fragment's header is fully decoded."""
    line = Line()
    frame = line.frame(LARGE)
    packets = line.seal(frame)
    wrong = packets[1][:PREFIX_BYTES] + bytes(size)
    assert line.open(packets[0], wrong, packets[2]) == []
    assert line.open(*packets[1:]) == [frame]
    assert line.dropped() == {"malformed": 1, "replayed": 1}


# -- floods --------------------------------------------------------------------------------------


def test_flood_is_bounded_and_reported() -> None:
    line = Line()
    flood = 10 * SECURE_PARTIAL_FRAMES_MAX
    for _ in range(flood):
        line.open(forged_fragment(line))
        assert len(line.opener._unverified._partials) <= SECURE_PARTIAL_FRAMES_MAX
    assert line.opener.take_corrupted() == flood - SECURE_PARTIAL_FRAMES_MAX


def test_flood_of_large_fragments_is_bounded_in_bytes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("unisono.engine.net.links.assembly.SECURE_PARTIAL_BYTES_MAX", 100_000)
    line = Line()
    for _ in range(100):
        line.open(forged_fragment(line, step=30_000))
        line.open_singly(line.seal(line.frame(3_000)))
        assert held_bytes(line) == line.opener._unverified._bytes <= 100_000
    assert line.opener.counters["spoiled"] == 97
    assert line.opener.counters["delivered"] == 100
    line.wait(2_000 * MS)
    assert line.opener._unverified._bytes == 0


def test_byte_limit_is_reachable_within_frame_limit() -> None:
    assert SECURE_PARTIAL_FRAMES_MAX * 65_600 >= SECURE_PARTIAL_BYTES_MAX


def test_per_fragment_sealing_survives_eviction_flood() -> None:
    line = Line()

    def flood() -> None:
        for _ in range(SECURE_PARTIAL_FRAMES_MAX + 1):
            line.open(forged_fragment(line))

    first, *others = line.seal(line.frame(LARGE))
    line.open(first)
    flood()
    assert line.open(*others) == []
    assert line.opener.take_corrupted() > 0
    line.seal_per_fragment()
    frame = line.frame(LARGE)
    first, *others = line.seal(frame)
    line.open(first)
    flood()
    assert line.open(*others) == [frame]


def test_complete_batches_survive_flood() -> None:
    """Fragments that arrive in one read bypass the reassembly table."""
    line = Line()
    for _ in range(200):
        line.open(forged_fragment(line))
        frame = line.frame(LARGE)
        assert line.open(*line.seal(frame)) == [frame]


def test_evicting_already_delivered_frame_is_not_corruption() -> None:
    """The frame ID is not authenticated, so copies with another ID can complete the frame."""
    line = Line()
    frame = line.frame(LARGE)
    packets = line.seal(frame)
    line.open(packets[0])
    renamed = [p[:HEADER_BYTES] + bytes(8) + p[HEADER_BYTES + 8 :] for p in packets]
    assert line.open(*renamed) == [frame]
    for _ in range(SECURE_PARTIAL_FRAMES_MAX):
        line.open(forged_fragment(line))
    assert line.opener.take_corrupted() == 0


def test_evicting_old_partial_frame_counts_as_loss() -> None:
    line = Line()
    line.open(line.seal(bytes(LARGE))[0])
    line.now = Nanos(line.now + LOSS_AGE_NS)
    for _ in range(SECURE_PARTIAL_FRAMES_MAX):
        line.open(forged_fragment(line))
    assert line.dropped() == {"lost": 1}


def test_evicting_authenticated_fragments_counts_as_loss() -> None:
    line = Line()
    line.seal_per_fragment()
    partial_packets = [line.seal(line.frame(LARGE)) for _ in range(SECURE_PARTIAL_FRAMES_MAX + 1)]
    for packets in partial_packets:
        line.open(packets[0])
    assert line.dropped() == {"lost": 1}
    assert line.open(*partial_packets[0][1:]) == []
    assert len(line.open(*partial_packets[-1][1:])) == 1


# -- replays -------------------------------------------------------------------------------------


@in_one_test("reads, per_fragment, size", product([1, 3, 1_000], [False, True], [10, LARGE]))
def test_replayed_packets_are_counted_but_not_reported(
    size: int, per_fragment: bool, reads: int
) -> None:
    line = Line()
    if per_fragment:
        line.seal_per_fragment()
    frames = [line.frame(size) for _ in range(10)]
    recorded = [packet for frame in frames for packet in line.seal(frame)]
    assert line.open(*recorded) == frames
    for at in range(0, len(recorded), reads):
        assert line.open(*recorded[at : at + reads]) == []
    assert line.dropped() == {"replayed": len(recorded)}
    assert line.opener.take_corrupted() == 0
    assert line.opener.deadline is None


def test_replay_with_new_frame_id_is_rejected() -> None:
    """The frame ID is not authenticated, but the counter is."""
    line = Line()
    frame = line.frame(LARGE)
    packets = line.seal(frame)
    assert line.open(*packets) == [frame]
    renamed = [p[:HEADER_BYTES] + bytes(8) + p[HEADER_BYTES + 8 :] for p in packets]
    assert line.open(*renamed) == []
    assert line.open_singly(renamed) == []


def test_frames_sent_before_key_distribution_are_replays() -> None:
    line = Line()
    line.own = OwnKey(line.cipher, SENDER, 2, line.random.randbytes(32))
    recorded = [line.seal(line.frame(size)) for size in (10, LARGE)]
    line.learn(line.own)
    assert [line.open(*packets) for packets in recorded] == [[], []]
    assert line.dropped() == {"replayed": sum(map(len, recorded))}


def test_forged_counter_does_not_move_replay_window() -> None:
    line = Line()
    for flags in (0, Flag.FRAGMENT, Flag.SEALED_FRAGMENT):
        header = Header(PacketType.GROUP, flags, 1, SENDER, 0, 2**64 - 1).encode()
        line.open(header + pack(">QHHI", 1, 0, 1, 50) + bytes(50))
    frames = [line.frame(10), line.frame(LARGE)]
    assert [line.open(*line.seal(frame)) for frame in frames] == [[frames[0]], [frames[1]]]


def test_non_group_packets_are_malformed() -> None:
    line = Line()
    packets = [
        Header(kind, 0, 1, SENDER, 0, 0).encode() + bytes(50)
        for kind in PacketType
        if kind is not PacketType.GROUP
    ]
    assert line.open(*packets) == []
    assert line.dropped() == {"malformed": len(packets)}


# -- fuzzing ---------------------------------------------------------------------------------------


@pytest.mark.long
def test_opener_survives_100_000_corrupted_packets() -> None:
    """Fragment headers are not authenticated, so a corrupted one may still complete its frame."""
    line = Line()
    random = line.random
    frames = [line.frame(size) for size in (100, 3_000, 3_000)]
    genuine = line.seal(frames[0]) + line.seal(frames[1], 1_200)
    line.seal_per_fragment()
    genuine += line.seal(frames[2], 1_200)
    opened: list[Buffer] = []
    for _ in range(100_000 // 20):
        batch = []
        for _ in range(20):
            packet = bytearray(random.choice(genuine))
            kind = random.randrange(4)
            if kind == 0:
                packet = packet[: random.randrange(len(packet))]
            elif kind == 1:
                # Favour the headers, where the decoders branch.
                at = random.randrange(random.choice((HEADER_BYTES, PREFIX_BYTES, len(packet))))
                packet[at] ^= 1 << random.randrange(8)
            elif kind == 2:
                packet[HEADER_BYTES:] = random.randbytes(random.randrange(60))
            else:
                packet = bytearray(random.randbytes(random.randrange(80)))
            if packet not in genuine:
                batch.append(packet)
        opened += line.open(*batch)
        line.opener.take_unknown()
    assert {"malformed", "foreign", "unknown", "forged"} <= line.dropped().keys()
    line.wait(2_000 * MS)
    assert line.opener.deadline is None
    opened += line.open(*genuine)
    assert sorted(opened, key=bytes) == sorted(frames)


@settings(max_examples=examples(300))
@given(st.lists(st.binary(max_size=100), max_size=8), st.data())
@pytest.mark.long
def test_opener_never_raises_on_random_input(packets: list[bytes], data: st.DataObject) -> None:
    line = Line()
    flags = st.sampled_from([0, Flag.FRAGMENT, Flag.SEALED_FRAGMENT])
    salts, counters = st.integers(0, 3), st.integers(0, 3)
    headed = []
    for packet in packets:
        sender = NodeId(data.draw(st.sampled_from([SENDER, 9])))
        header = Header(
            PacketType.GROUP, data.draw(flags), 1, sender, data.draw(salts), data.draw(counters)
        )
        headed.append(header.encode() + packet)
    assert line.open(*headed) == []
