"""Unit tests of `CpgCore`: requests, fragmentation, rejections and events."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.engine.wire.extra_codecs import encode_deliver
from unisono._base.errors import ClusterError, CsError, UsageError, WireError
from unisono._base.ids import NodeId, Pid, RingId, RingSeq
from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX, CPG_ATOMIC_BYTES_MAX, MESSAGE_BYTES_MAX
from unisono.engine.client.core import AddResult, State
from unisono.engine.client.cpg import CpgCore
from unisono.engine.values import Batch, GroupMember, Reason, Ring, View
from unisono.engine.wire.ipc import cpg, qb

ME = cpg.Member(NodeId(1), Pid(100))
OTHER = cpg.Member(NodeId(2), Pid(200))
LARGE = bytes(range(256)) * 4096


def answer(core: CpgCore, error: int = CsError.OK) -> bool:
    return core.handle_reply(qb.encode_status(0, error))


def request(core: CpgCore) -> bytes:
    """Return the bytes of the first queued request."""
    return b"".join(core.output[0].pieces)


def joined(*, rings: bool = False) -> CpgCore:
    core = CpgCore(100)
    core.start_handshake()
    assert request(core) == cpg.encode_local_get()
    core.handle_reply(cpg.encode_local_get_reply(1))
    core.join(b"g", rings=rings)
    assert request(core) == cpg.encode_join(b"g", 100, int(rings))
    answer(core)
    core.receive([cpg.encode_confchg(b"g", [ME], [], [ME._replace(reason=1)])])
    assert core.take() == View((core.me,), {core.me: Reason.JOIN}, {}, None)
    assert not core.output
    return core


def test_handshake_error_is_recorded() -> None:
    core = CpgCore(100)
    core.start_handshake()
    core.handle_reply(cpg.encode_local_get_reply(0, CsError.ACCESS))
    assert core.rejection is CsError.ACCESS and core.state is State.HANDSHAKE


def test_rejected_join_returns_to_ready() -> None:
    core = CpgCore(100)
    core.start_handshake()
    core.handle_reply(cpg.encode_local_get_reply(1))
    core.join(b"g", rings=False)
    answer(core, CsError.TRY_AGAIN)
    assert core.state is State.READY and core.rejection is CsError.TRY_AGAIN


def test_leave_completes_with_own_view() -> None:
    core = joined()
    core.leave()
    assert request(core) == cpg.encode_leave(b"g", 100)
    answer(core)
    core.receive([cpg.encode_confchg(b"g", [], [ME._replace(reason=2)], [])])
    assert core.state is State.LEFT


@pytest.mark.parametrize(("safe", "guarantee"), [(False, 2), (True, 3)])
def test_small_message_is_one_multicast(safe: bool, guarantee: int) -> None:
    core = joined()
    assert core.add(b"one", safe) is AddResult.FIRST
    assert core.add(b"two") is AddResult.BUFFERED
    front = core.output[0]
    assert front.multicast and not front.expects_reply
    assert cpg.decode_mcast(memoryview(request(core))) == (guarantee, b"one")
    core.sent()
    assert cpg.decode_mcast(memoryview(request(core)))[1] == b"two"


def test_add_reports_full_until_output_is_sent() -> None:
    core = joined()
    half = bytes(CLIENT_UNSENT_BYTES_MAX // 2)
    assert [core.add(half), core.add(half), core.add(b"x")] == [
        AddResult.FIRST,
        AddResult.BUFFERED,
        AddResult.FULL,
    ]
    for _ in range(3):
        core.sent()
    assert core.add(half) is AddResult.FIRST


def test_add_many_stops_at_unsent_limit() -> None:
    core = joined()
    payloads = [bytes(CLIENT_UNSENT_BYTES_MAX // 4)] * 10
    assert core.add_many(payloads, 0) == 5
    assert core.add_many(payloads, 5) == 5, "before anything was sent"


@pytest.mark.parametrize("size", [CPG_ATOMIC_BYTES_MAX, MESSAGE_BYTES_MAX])
def test_large_message_uses_minimal_fragments(size: int) -> None:
    core = joined()
    core.add(LARGE[:size])
    fragments = []
    if size == CPG_ATOMIC_BYTES_MAX:
        assert len(request(core)) == 1024 * 1024 - 1024 + 40
        return
    while core.output:
        part = cpg.decode_partial_mcast(memoryview(request(core)))
        fragments.append((part.fragment, part.message_bytes, len(part.payload)))
        assert answer(core)
    assert fragments == [
        (cpg.Fragment.FIRST, size, CPG_ATOMIC_BYTES_MAX),
        (cpg.Fragment.LAST, size, size - CPG_ATOMIC_BYTES_MAX),
    ]


def test_view_change_restarts_fragmented_message() -> None:
    core = joined()
    assert core.add(LARGE) is AddResult.FULL
    assert answer(core)
    assert not answer(core, CsError.TRY_AGAIN)
    assert cpg.decode_partial_mcast(memoryview(request(core))).fragment == cpg.Fragment.LAST
    assert not answer(core, CsError.INTERRUPT)
    assert cpg.decode_partial_mcast(memoryview(request(core))).fragment == cpg.Fragment.FIRST
    assert core.add(b"after") is AddResult.REFUSED  # the fragments must be acknowledged first
    assert answer(core) and answer(core)
    assert core.add(b"after") is AddResult.FIRST
    assert cpg.decode_mcast(memoryview(request(core)))[1] == b"after"


def test_rejected_fragment_raises_wire_error() -> None:
    core = joined()
    core.add(LARGE)
    with pytest.raises(WireError):
        answer(core, CsError.NOT_EXIST)


def test_add_rejects_oversized_message_and_unjoined_group() -> None:
    core = joined()
    with pytest.raises(ClusterError) as caught:
        core.add(bytes(MESSAGE_BYTES_MAX + 1))
    assert caught.value.code is CsError.TOO_BIG
    core.leave()
    with pytest.raises(UsageError):
        core.add(b"late")


def test_consecutive_messages_of_one_sender_form_a_batch() -> None:
    core = joined(rings=True)
    ring = RingId(NodeId(1), RingSeq(8))
    core.receive(
        [
            encode_deliver(b"g", 2, 200, b"1"),
            encode_deliver(b"g", 2, 200, b"2"),
            encode_deliver(b"g", 1, 100, b"3"),
            cpg.encode_totem_confchg(ring, [1, 2]),
            encode_deliver(b"g", 1, 100, b"4"),
            cpg.encode_confchg(b"g", [ME], [OTHER._replace(reason=3)], []),
        ]
    )
    other = GroupMember(NodeId(2), Pid(200))
    assert [core.take() for _ in range(6)] == [
        Batch(other, [b"1", b"2"]),
        Batch(core.me, [b"3"]),
        Ring(ring, (NodeId(1), NodeId(2))),
        Batch(core.me, [b"4"]),
        View((core.me,), {}, {other: Reason.NODEDOWN}, None),
        None,
    ]
    assert core.inbox_bytes == 0


def test_other_groups_are_ignored_and_unknown_events_rejected() -> None:
    core = joined()
    core.receive([cpg.encode_confchg(b"other", [ME], [], [])])
    assert core.take() is None
    with pytest.raises(WireError):
        core.receive([qb.encode_status(99, 1)])


@given(st.binary(max_size=300))
def test_random_event_raises_only_wire_error(junk: bytes) -> None:
    core = joined()
    for ident in (4, 5, 13, 17):
        event = qb.RESPONSE_HEADER.pack(ident, 24 + len(junk), 1) + junk
        for data in (junk, event):
            with suppress(WireError):
                core.receive([data])


def test_membership_query_is_supported_but_status_is_not() -> None:
    core = joined()
    request_id = core.request_members(b"h")
    core.handle_reply(cpg.encode_membership_reply([ME, OTHER]))
    reply = core.pop_response(request_id)
    assert reply is not None
    assert core.decode_members(reply.body) == (core.me, GroupMember(NodeId(2), Pid(200)))
    with pytest.raises(ClusterError) as caught:
        core.request_status()
    assert caught.value.code is CsError.NOT_SUPPORTED


# -- reassembly ------------------------------------------------------------------------------------


def part(node: int, fragment: cpg.Fragment, payload: bytes, message_bytes: int) -> bytes:
    header = cpg.partial_deliver_header(
        cpg.encode_name(b"g"),
        node,
        9,
        message_bytes=message_bytes,
        payload_bytes=len(payload),
        fragment=fragment,
    )
    return header + payload


def test_interleaved_fragments_are_reassembled_per_sender() -> None:
    core = joined()
    first, middle, last = cpg.Fragment
    core.receive([part(1, first, b"a", 3), part(2, first, b"x", 2), part(1, middle, b"b", 3)])
    core.receive([part(2, last, b"y", 2), part(1, last, b"c", 3)])
    assert core.take() == Batch(GroupMember(NodeId(2), Pid(9)), [b"xy"])
    assert core.take() == Batch(GroupMember(NodeId(1), Pid(9)), [b"abc"])


@pytest.mark.parametrize(
    "parts",
    [
        [(cpg.Fragment.LAST, b"no first", 8)],
        [(cpg.Fragment.FIRST, b"ab", 5), (cpg.Fragment.LAST, b"c", 5)],
        [(cpg.Fragment.FIRST, b"ab", 3), (cpg.Fragment.LAST, b"cd", 3)],
    ],
    ids=["no-first", "too-short", "too-long"],
)
def test_inconsistent_fragments_are_dropped(
    parts: list[tuple[cpg.Fragment, bytes, int]],
) -> None:
    core = joined()
    core.receive([part(2, *fields) for fields in parts])
    assert core.take() is None


def test_partial_message_is_discarded_if_sender_leaves_or_restarts() -> None:
    core = joined()
    gone = cpg.Member(NodeId(2), Pid(9), 3)
    core.receive([part(2, cpg.Fragment.FIRST, b"a", 2)])
    core.receive([cpg.encode_confchg(b"g", [ME], [gone], [])])
    core.take()
    core.receive([part(2, cpg.Fragment.LAST, b"b", 2)])
    assert core.take() is None
    core.receive([part(2, cpg.Fragment.FIRST, b"x", 2), part(2, cpg.Fragment.FIRST, b"a", 2)])
    core.receive([part(2, cpg.Fragment.LAST, b"b", 2)])
    assert core.take() == Batch(GroupMember(NodeId(2), Pid(9)), [b"ab"])
