"""Tests of the wire format of health reports, and of their distribution."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from unisono._base.errors import WireError
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono.engine.net.health.gossip import EMPTY_REPEATS, EXPIRY_TOKENS, Gossip
from unisono.engine.net.health.reports import (
    ENTRIES_MAX,
    Entry,
    Envelope,
    Report,
    Verdict,
    decode_report,
    encode_report,
)
from unisono.engine.net.health.timing import NEVER, Timing
from unisono.engine.net.links.events import CONTROL_BYTES_MAX

ONE, TWO, THREE, FOUR = map(NodeId, (1, 2, 3, 4))
TIMING = Timing.derive(400 * MS, 3 * SECOND, 4 * SECOND)
START = Nanos(0)
U64 = st.integers(0, 2**64 - 1)
ENTRIES = st.dictionaries(
    st.integers(2, 2**32 - 1),
    st.builds(Entry, st.sampled_from(Verdict), st.booleans()),
    max_size=ENTRIES_MAX,
)


def silent(*nodes: NodeId) -> Report:
    return Report(dict.fromkeys(nodes, Entry(Verdict.SILENT)))


@given(
    st.builds(
        Envelope,
        st.just(1),
        U64,
        U64,
        st.builds(Report, ENTRIES, U64, store_quorum=st.integers(0, 3)),
    )
)
def test_report_round_trips(envelope: Envelope) -> None:
    assert decode_report(encode_report(envelope)) == envelope


def test_vote_of_a_guest_round_trips() -> None:
    envelope = Envelope(ONE, 0, 1, Report(store_quorum=1, is_store_guest=True))
    assert decode_report(encode_report(envelope)) == envelope


def test_largest_report_fits_in_a_control_message() -> None:
    report = Report(silent(*map(NodeId, range(2, 2 + ENTRIES_MAX))).entries, store_quorum=2)
    assert len(encode_report(Envelope(ONE, 0, 1, report))) <= CONTROL_BYTES_MAX


def test_malformed_reports_are_rejected() -> None:
    valid = encode_report(Envelope(ONE, 0, 1, silent(TWO)))
    about_itself = encode_report(Envelope(ONE, 0, 1, silent(ONE)))
    for payload in (b"", valid[:-1], b"\x02" + valid[1:], valid[:-1] + b"\x0f", about_itself):
        with pytest.raises(WireError):
            decode_report(payload)


def repeat_times(report: Report) -> list[int]:
    gossip, times = Gossip(ONE, 0), []
    gossip.own = report
    gossip.resend(START)
    while gossip.repeat_at < 10 * SECOND:
        times.append(gossip.repeat_at // MS)
        gossip.send([TWO], TIMING, gossip.repeat_at)
    return times


def test_complaint_is_repeated_with_backoff() -> None:
    assert repeat_times(silent(TWO)) == [0, 100, 300, 700, 1_500, 3_100, 6_100, 9_100]


def test_empty_report_is_repeated_only_briefly() -> None:
    assert len(repeat_times(Report())) == 1 + EMPTY_REPEATS


def test_relayed_copy_cannot_replace_a_newer_report() -> None:
    gossip = Gossip(ONE, 0)
    assert gossip.accept(Envelope(TWO, 7, 50, silent(THREE)), START, is_trusted=True)
    assert not gossip.accept(Envelope(TWO, 7, 49, Report()), START, is_trusted=True)
    assert gossip.accept(Envelope(TWO, 8, 1, Report()), START, is_trusted=True)
    assert not gossip.accept(Envelope(TWO, 7, 51, silent(THREE)), START, is_trusted=False)
    assert gossip.get(TWO) == Report()


def test_complaint_expires_unless_repeated() -> None:
    gossip = Gossip(ONE, 0)
    gossip.accept(Envelope(TWO, 0, 1, silent(THREE)), START, is_trusted=True)
    gossip.accept(Envelope(THREE, 0, 1, Report()), START, is_trusted=True)
    assert gossip.expires_at(TIMING) == EXPIRY_TOKENS * TIMING.token_ns
    gossip.expire(TIMING, gossip.expires_at(TIMING))
    assert gossip.reports().keys() == {ONE, THREE}
    assert gossip.expires_at(TIMING) == NEVER


def test_report_is_relayed_only_to_nodes_that_miss_its_author() -> None:
    gossip = Gossip(ONE, 0)
    for author, report in ((TWO, Report()), (THREE, silent(TWO)), (FOUR, Report())):
        gossip.accept(Envelope(author, 0, 1, report), START, is_trusted=True)
    assert [message.node for message in gossip.relay(TWO, [TWO, THREE, FOUR])] == [THREE]
