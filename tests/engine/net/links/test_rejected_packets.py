"""Tests for the content and rate limits of rejected-packet log lines."""

import re

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.cases import examples, in_one_test
from unisono._base.ids import MS, NO_RING, SECOND, Nanos, NodeId, RingSeq
from unisono._base.levels import Levels
from unisono._base.version import VERSION
from unisono.engine.limits import BAD_PACKET_LOG_LINES_MAX, BAD_PACKET_SOURCES_MAX
from unisono.engine.net.knet.machine import classify_for_knet
from unisono.engine.net.links.rejected_packets import (
    LOG_INTERVAL_NS,
    STATUS_RETENTION_NS,
    Reason,
    RejectedPackets,
    classify,
)
from unisono.engine.net.ust.wire import Header, PacketType
from unisono.engine.totem.wire import Join, MergeDetect, encode_join, encode_merge_detect
from unisono.engine.wire.announcement import THIS_NODE, Announcement

A = "10.0.0.3:5405"
START = Nanos(500 * SECOND)


def at(seconds: float) -> Nanos:
    return Nanos(START + int(seconds * SECOND))


def note(
    rejected: RejectedPackets, source: str = A, seconds: float = 0, **more: object
) -> str | None:
    reason = more.pop("reason", Reason.CORRUPT_OR_FORGED)
    node = more.pop("node", NodeId(3))
    assert isinstance(reason, Reason) and not more
    return rejected.note(source, 0, node, reason, at(seconds))  # type: ignore[arg-type] # a NodeId or None


# -- message text ----------------------------------------------------------------------------------


def test_key_mismatch_line_has_exact_format() -> None:
    rejected = RejectedPackets()
    fingerprints = {"theirs": "9a8b7c6d", "ours": "1f2e3d4c"}
    first = rejected.note(A, 0, NodeId(3), Reason.KEY_DIFFERS, at(0), **fingerprints)
    assert first == (
        "Invalid digest from 10.0.0.3:5405 link=0 claims-node=3 reason=key-differs "
        "theirs=9a8b7c6d ours=1f2e3d4c packets=1 in=0s: the authkey files differ; "
        "copy the one that most nodes use to the others (scp -p), then restart unisonod there"
    )
    for count in range(127):
        assert (
            rejected.note(A, 0, NodeId(3), Reason.KEY_DIFFERS, at(count * 0.2), **fingerprints)
            is None
        )
    assert rejected.note(A, 0, NodeId(3), Reason.KEY_DIFFERS, at(30), **fingerprints) == (
        "Invalid digest from 10.0.0.3:5405 link=0 claims-node=3 reason=key-differs "
        "theirs=9a8b7c6d ours=1f2e3d4c packets=128 in=30s: the authkey files differ; "
        "copy the one that most nodes use to the others (scp -p), then restart unisonod there"
    )


@in_one_test("reason", Reason)
def test_every_reason_has_its_own_remedy(reason: Reason) -> None:
    line = RejectedPackets().note(A, 2, None, reason, at(0))
    assert line is not None
    form = r"Invalid digest from (\S+) link=2 claims-node=- reason=(\S+) packets=1 in=0s: (.{20,})"
    found = re.fullmatch(form, line)
    assert found is not None and found[1] == A and found[2] == reason.value
    others = [RejectedPackets().note(A, 2, None, one, at(0)) for one in Reason if one is not reason]
    assert not any(found[3] in str(other) for other in others)
    assert "{" not in line


def test_plaintext_line_names_sender() -> None:
    line = note(RejectedPackets(), reason=Reason.UNENCRYPTED_PEER)
    assert line is not None and "node 3 sends clear text, this node requires crypto" in line
    line = note(RejectedPackets(), reason=Reason.UNENCRYPTED_PEER, node=None)
    assert line is not None and ": the peer sends clear text" in line


def test_version_mismatch_line_shows_both_versions() -> None:
    rejected = RejectedPackets()
    theirs = Announcement(Levels(8, 9), "9.0")
    [entry] = rejected.note_incompatible(A, None, 0, THIS_NODE, theirs, at(0))
    assert "release 9.0" in entry.text and f"release {VERSION}" in entry.text
    assert not rejected.note_incompatible(A, None, 0, THIS_NODE, theirs, at(1))


# -- rate limiting ---------------------------------------------------------------------------------


def test_flood_logs_once_per_interval_and_counts_every_packet() -> None:
    rejected = RejectedPackets()
    lines = [note(rejected, seconds=step * 0.01) for step in range(9_001)]
    emitted = [line for line in lines if line]
    counts = [int(re.findall(r"packets=(\d+)", line)[0]) for line in emitted]
    assert counts == [1, 3_000, 3_000, 3_000] and sum(counts) == 9_001
    assert [re.findall(r"in=(\d+)s", line)[0] for line in emitted] == ["0", "30", "30", "30"]


def test_each_address_and_reason_is_logged_separately() -> None:
    rejected = RejectedPackets()
    assert note(rejected) and not note(rejected)
    assert note(rejected, reason=Reason.KEY_DIFFERS)
    assert note(rejected, "10.0.0.4:5405")
    assert note(rejected, "[fe80::1]:5405") and not note(rejected, "[fe80::1]:5406")
    assert note(rejected, "fe80::2") and not note(rejected, "fe80::2") and note(rejected, "fe80::3")


def test_source_port_is_ignored_for_rate_limiting() -> None:
    rejected = RejectedPackets()
    assert sum(note(rejected, f"10.0.0.3:{port}") is not None for port in range(1, 60_000, 7)) == 1


def test_suppressed_count_is_reported_with_next_line() -> None:
    rejected = RejectedPackets()
    note(rejected)
    for _ in range(9):
        note(rejected, seconds=1)
    line = note(rejected, seconds=100)
    assert line is not None and "packets=10 in=100s" in line


# -- bounds ----------------------------------------------------------------------------------------


def test_spoofed_addresses_keep_table_and_log_bounded() -> None:
    rejected = RejectedPackets()
    lines = [note(rejected, f"10.1.{n // 250}.{n % 250}:5405", n / 1_000) for n in range(2_000)]
    assert sum(line is not None for line in lines) == BAD_PACKET_LOG_LINES_MAX
    rows = rejected.status(at(20))
    assert len(rows) == BAD_PACKET_SOURCES_MAX
    assert sum(int(str(row["packets"])) for row in rows) == 2_000


def test_full_table_uses_overflow_entry() -> None:
    rejected = RejectedPackets()
    for n in range(BAD_PACKET_SOURCES_MAX - 1):
        note(rejected, f"10.1.0.{n}:5405", n * 0.01)
    lines = [note(rejected, f"10.2.0.{n % 200}:5405", 2.6 + n * 0.01) for n in range(2_700)]
    assert not any(lines)  # the first sources used up this period's lines
    for n in range(BAD_PACKET_SOURCES_MAX - 1):
        note(rejected, f"10.1.0.{n}:5405", 29.6)
    late = [note(rejected, f"10.2.0.{n}:5405", 30 + n * 0.01) for n in range(200)]
    emitted = [line for line in late if line]
    assert (
        len(emitted) == 1
        and "packets=2701 in=0s: and from other sources (more than 256" in emitted[0]
    )
    assert {row["source"] for row in rejected.status(at(33))} >= {"others"}


def test_full_table_evicts_expired_entries() -> None:
    rejected = RejectedPackets()
    for n in range(BAD_PACKET_SOURCES_MAX + 50):
        note(rejected, f"10.1.{n // 250}.{n % 250}:5405")
    line = note(rejected, "10.9.9.9:5405", 31)
    assert line is not None and line.startswith("Invalid digest from 10.9.9.9:5405 ")
    assert "from other sources" not in line


def test_active_entry_is_not_evicted() -> None:
    rejected = RejectedPackets()
    for n in range(BAD_PACKET_SOURCES_MAX):
        note(rejected, f"10.1.{n // 250}.{n % 250}:5405")
    note(rejected, "10.1.0.0:5405", 20)
    line = note(rejected, "10.9.9.9:5405", 31)
    assert line is not None and "from other sources" not in line


def test_line_over_budget_is_logged_in_next_period() -> None:
    rejected = RejectedPackets()
    for n in range(BAD_PACKET_LOG_LINES_MAX):
        assert note(rejected, f"10.1.0.{n}:5405")
    assert note(rejected, seconds=29) is None
    line = note(rejected, seconds=30)
    assert line is not None and "packets=2 in=0s" in line


@settings(max_examples=examples(48))
@given(
    st.lists(
        st.tuples(
            st.integers(0, 400), st.sampled_from(Reason), st.integers(0, 40_000), st.booleans()
        ),
        max_size=400,
    )
)
def test_log_rate_is_bounded_for_any_input(
    packets: list[tuple[int, Reason, int, bool]],
) -> None:
    rejected = RejectedPackets()
    now = START
    emitted: list[tuple[int, tuple[str, Reason]]] = []
    for number, reason, milliseconds, claims in packets:
        now = Nanos(now + milliseconds * MS // 20)
        source = f"10.0.{number // 200}.{number % 200}:5405"
        line = rejected.note(source, 0, NodeId(9) if claims else None, reason, now)
        if line is not None:
            assert line.startswith("Invalid digest from ") and "\n" not in line
            emitted.append((now, (source, reason)))
        assert len(rejected.status(now)) <= BAD_PACKET_SOURCES_MAX
    for index, (when, key) in enumerate(emitted):
        window = [one for one in emitted[index:] if one[0] < when + LOG_INTERVAL_NS]
        assert len(window) <= 2 * BAD_PACKET_LOG_LINES_MAX
        assert [one[1] for one in window].count(key) == 1


# -- status ----------------------------------------------------------------------------------------


def test_status_entries_expire_after_a_minute() -> None:
    rejected = RejectedPackets()
    rejected.note(A, 1, NodeId(3), Reason.KEY_DIFFERS, at(0), theirs="aa", ours="bb")
    note(rejected, "10.0.0.4:5405", 30)
    status = rejected.status(at(31))
    assert "copy the one that most nodes use" in str(status[0].pop("help"))
    assert "corrupted or forged" in str(status[1].pop("help"))
    assert status == [
        {
            "source": A, "link": 1, "node": 3, "reason": "key-differs", "packets": 1,
            "theirs": "aa", "ours": "bb", "seconds_ago": 31,
        },
        {
            "source": "10.0.0.4:5405", "link": 0, "node": 3, "reason": "corrupt-or-forged",
            "packets": 1, "theirs": "", "ours": "", "seconds_ago": 1,
        },
    ]  # fmt: skip
    assert len(rejected.status(Nanos(START + STATUS_RETENTION_NS))) == 1
    assert rejected.status(at(90)) == []


# -- classification --------------------------------------------------------------------------------


def test_classify_checks_the_ust_header_version() -> None:
    packet = bytearray(Header(PacketType.PAIR, 0, 1, NodeId(3), 0, 1).encode())
    assert classify(packet) is Reason.CORRUPT_OR_FORGED
    packet[1] = 15 << 4 | 5
    assert classify(memoryview(packet)) is Reason.OTHER_TRANSPORT


def test_classify_detects_plaintext_totem() -> None:
    join = Join(NodeId(1), [NodeId(1)], [], RingSeq(4))
    assert classify(encode_join(join)) is Reason.UNENCRYPTED_PEER
    assert classify(encode_merge_detect(MergeDetect(NodeId(1), NO_RING))) is Reason.UNENCRYPTED_PEER
    assert classify(encode_join(join)[:12]) is Reason.OTHER_TRANSPORT


@in_one_test(
    "packet",
    [
        # libknet's onwire.h: version, type, node ID, maximum version, padding, payload.
        bytes.fromhex("018100030100") + bytes(24),
        bytes.fromhex("010000030100") + b"\x00\x01\x00\x00\x01\x00" + bytes(40),
        bytes.fromhex("018300020100") + bytes(1_400),
    ],
)
def test_plaintext_knet_is_classified_per_transport(
    packet: bytes,
) -> None:
    assert classify(packet) is Reason.OTHER_TRANSPORT
    assert classify_for_knet(packet) is Reason.UNENCRYPTED_PEER
    for other in (
        packet[:6],
        b"\x02" + packet[1:],
        packet[:1] + b"\x42" + packet[2:],
        packet[:5] + b"\x01" + packet[6:],
    ):
        assert classify_for_knet(other) is Reason.CRYPTO_DIFFERS


@given(st.binary(max_size=100))
def test_classify_accepts_any_bytes(packet: bytes) -> None:
    reason = classify(packet)
    if packet[:1] not in (b"\x55", b"\x70"):
        assert reason is Reason.OTHER_TRANSPORT
