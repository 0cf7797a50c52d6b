"""Tests for the IPC codecs against recorded Corosync traffic."""

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.engine.wire.extra_codecs import (
    decode_cfg_trackstart,
    decode_expectedvotes,
    decode_nodelist_event,
    decode_quorum_event,
    decode_testshutdown,
    decode_v1_nodelist,
    encode_adjust_int,
    encode_cfg_trackstop,
    encode_cpg_finalize,
    encode_deliver,
    encode_device_update,
    encode_iteration_finalize,
    encode_master_wins,
    encode_partial_deliver,
    encode_partial_mcast,
    encode_poll,
    encode_quorum_trackstop,
    encode_reply_to_shutdown,
    encode_votequorum_trackstart,
    encode_votequorum_trackstop,
)
from tests.support.cases import in_one_test
from unisono._base.config.value_type import ValueType
from unisono._base.errors import CsError, UsageError, WireError
from unisono._base.ids import NodeId, Pid, RingId, RingSeq
from unisono._base.limits import CMAP_VALUE_BYTES_MAX
from unisono.engine.wire.ipc import cfg, cmap, cpg, qb, quorum, votequorum

VECTORS = Path(__file__).parents[2] / "vectors" / "ipc"
TOKEN = re.compile(r"\[([zu]):(\d+)\]|([0-9a-f]{2})")
LAYOUTS = json.loads((VECTORS / "layouts.json").read_text())["structs"]
NAME_TYPES = {"mar_cpg_name_t": 4, "mar_name_t": 2, "cs_name_t": 2}


class Case(NamedTuple):
    """A recorded message. `known` is 0xff for each byte that the sender initialised."""

    name: str
    service: str
    channel: str
    struct: str | None
    data: bytes
    known: bytes


def unpack_hex(text: str) -> tuple[bytes, bytes]:
    """Expand the vectors' run-length encoded hex into the data and its mask of defined bytes."""
    data, known = bytearray(), bytearray()
    for kind, count, pair in TOKEN.findall(text):
        chunk = bytes(int(count)) if kind else bytes.fromhex(pair)
        data += chunk
        known += (b"\0" if kind == "u" else b"\xff") * len(chunk)
    return bytes(data), bytes(known)


def layout_mask(case: Case) -> bytes:
    """Return a mask that is 0xff for the C struct's fields and 0 for its padding."""
    if case.struct is None:
        return b"\xff" * len(case.data)
    mask = bytearray(len(case.data))
    mark_fields(case.struct, 0, mask, case.data)
    return bytes(mask)


def mark_fields(struct: str, base: int, mask: bytearray, data: bytes) -> None:
    """Set the mask for the fields of `struct` at offset `base`, excluding unused name bytes."""
    for _, offset, size, kind in LAYOUTS[struct]["fields"]:
        position, inner = base + offset, kind.removeprefix("struct ")
        if inner in NAME_TYPES:
            width = NAME_TYPES[inner]
            length = int.from_bytes(data[position : position + width], "little")
            value = position + (2 if inner == "cs_name_t" else 8)
            mask[position : position + width] = b"\xff" * width
            mask[value : value + length] = b"\xff" * length
        elif inner in LAYOUTS and size is not None:
            mark_fields(inner, position, mask, data)
        else:
            end = len(mask) if size is None else position + size
            mask[position:end] = b"\xff" * (end - position)


def load(file: str, *, mask_padding: bool = False) -> Iterator[Case]:
    """Yield the messages in a vector file."""
    for item in json.loads((VECTORS / file).read_text())["items"]:
        data, known = unpack_hex(item["data"])
        assert len(data) == item["length"]
        service = item.get("service", "")
        case = Case(item["name"], service, item["channel"], item.get("struct"), data, known)
        if mask_padding:
            case = case._replace(known=bitwise_and(known, layout_mask(case)))
        yield case


def bitwise_and(a: bytes, b: bytes) -> bytes:
    """Return the bitwise AND of two byte strings."""
    assert len(a) == len(b)
    return (int.from_bytes(a) & int.from_bytes(b)).to_bytes(len(a))


Recode = Callable[[memoryview], bytes]


def status(ident: int) -> Recode:
    """Return a round-trip function for a reply without a body."""
    return lambda m: qb.encode_status(ident, qb.decode_status(m))


def empty_request(encode: Callable[[], bytes]) -> Recode:
    """Return a round-trip function for a request without a body."""

    def recode(m: memoryview) -> bytes:
        qb.check_request(m, 16)
        return encode()

    return recode


def recode_mcast(m: memoryview) -> bytes:
    guarantee, payload = cpg.decode_mcast(m)
    return cpg.encode_mcast(payload, guarantee)


def recode_join(m: memoryview) -> bytes:
    join = cpg.decode_join(m)
    return cpg.encode_join(join.name, join.pid, join.flags)


def recode_leave(m: memoryview) -> bytes:
    leave = cpg.decode_leave(m)
    return cpg.encode_leave(leave.name, leave.pid)


def recode_iteration(m: memoryview) -> bytes:
    reply = cpg.decode_iteration_next_reply(m)
    return cpg.encode_iteration_next_reply(reply.name, reply.node_id, reply.pid, reply.error)


def recode_membership(m: memoryview) -> bytes:
    reply = cpg.decode_membership_reply(m)
    return cpg.encode_membership_reply(reply.members, reply.error)


def recode_confchg(m: memoryview) -> bytes:
    event = cpg.decode_confchg(m)
    return cpg.encode_confchg(event.name, event.members, event.left, event.joined)


def recode_deliver(m: memoryview) -> bytes:
    event = cpg.decode_deliver(m)
    headers = cpg.DeliverHeaders(event.name)
    header = headers.header(event.node_id, event.pid, len(event.payload))
    assert header is headers.header(event.node_id, event.pid, len(event.payload))
    encoded_event = encode_deliver(event.name, event.node_id, event.pid, event.payload)
    assert encoded_event == header + event.payload
    return encoded_event


def recode_totem_confchg(m: memoryview) -> bytes:
    event = cpg.decode_totem_confchg(m)
    return cpg.encode_totem_confchg(event.ring, event.members)


def swap(
    decode: Callable[[memoryview], tuple[int, int]], encode: Callable[[int, int], bytes]
) -> Recode:
    """Return a round-trip function that swaps a decoder's (error, value) for the encoder."""

    def recode(m: memoryview) -> bytes:
        error, value = decode(m)
        return encode(value, error)

    return recode


CPG_REQUESTS: dict[int, Recode] = {
    0: recode_join,
    1: recode_leave,
    2: recode_mcast,
    3: lambda m: cpg.encode_membership_get(cpg.decode_membership_get(m)),
    4: empty_request(cpg.encode_local_get),
    5: lambda m: cpg.encode_iteration_initialize(*cpg.decode_iteration_initialize(m)),
    6: lambda m: cpg.encode_iteration_next(cpg.decode_iteration_handle(m)),
    7: lambda m: encode_iteration_finalize(cpg.decode_iteration_handle(m)),
    8: empty_request(encode_cpg_finalize),
    12: lambda m: encode_partial_mcast(cpg.decode_partial_mcast(m)),
}
CPG_REPLIES: dict[int, Recode] = {
    0: status(0),
    1: status(1),
    3: recode_membership,
    7: swap(cpg.decode_local_get_reply, cpg.encode_local_get_reply),
    9: swap(cpg.decode_iteration_initialize_reply, cpg.encode_iteration_initialize_reply),
    10: recode_iteration,
    11: status(11),
    12: status(12),
    18: status(18),
}
CPG_EVENTS: dict[int, Recode] = {
    4: recode_confchg,
    5: recode_deliver,
    13: recode_totem_confchg,
    17: lambda m: encode_partial_deliver(cpg.decode_partial_deliver(m)),
}


def recode_killnode(m: memoryview) -> bytes:
    request = cfg.decode_killnode(m)
    return cfg.encode_killnode(request.node_id, request.reason)


def recode_addrs(m: memoryview) -> bytes:
    reply = cfg.decode_get_node_addrs_reply(m)
    return cfg.encode_get_node_addrs_reply(reply.family, reply.addresses, reply.error)


def recode_node_status(m: memoryview) -> bytes:
    error, node_status = cfg.decode_node_status_reply(m)
    if node_status is None:
        return cfg.encode_node_status_failure(error)
    links = list(node_status.links.values())
    return cfg.encode_node_status_reply(node_status.node_id, links, reachable=node_status.reachable)


CFG_REQUESTS: dict[int, Recode] = {
    2: recode_killnode,
    4: lambda m: encode_reply_to_shutdown(cfg.decode_reply_to_shutdown(m)),
    5: lambda m: cfg.encode_get_node_addrs(cfg.decode_get_node_addrs(m)),
    6: empty_request(cfg.encode_local_get),
    9: lambda m: cfg.encode_node_status_get(*cfg.decode_node_status_get(m)),
    10: lambda m: cfg.encode_trackstart(decode_cfg_trackstart(m)),
    11: empty_request(encode_cfg_trackstop),
}
CFG_REPLIES: dict[int, Recode] = {
    2: status(2),
    3: status(3),
    8: status(8),
    11: recode_addrs,
    12: swap(cfg.decode_local_get_reply, cfg.encode_local_get_reply),
    13: status(13),
    16: recode_node_status,
}
CFG_EVENTS: dict[int, Recode] = {10: swap(decode_testshutdown, cfg.encode_testshutdown)}

QUORUM_REQUESTS: dict[int, Recode] = {
    0: empty_request(quorum.encode_getquorate),
    1: lambda m: quorum.encode_trackstart(quorum.decode_trackstart(m)),
    2: empty_request(encode_quorum_trackstop),
    3: empty_request(quorum.encode_gettype),
    4: lambda m: quorum.encode_model_gettype(quorum.decode_model_gettype(m)),
}


def recode_getquorate(m: memoryview) -> bytes:
    error, quorate = quorum.decode_getquorate_reply(m)
    return quorum.encode_getquorate_reply(quorate, error)


def recode_notification(m: memoryview) -> bytes:
    event = quorum.decode_notification(m)
    return quorum.encode_notification(event.quorate, event.ring_seq, event.nodes)


def recode_v1_quorum(m: memoryview) -> bytes:
    event = quorum.decode_v1_quorum(m)
    return quorum.encode_v1_quorum(event.quorate, event.ring, event.nodes)


def recode_v1_nodelist(m: memoryview) -> bytes:
    event = decode_v1_nodelist(m)
    return quorum.encode_v1_nodelist(event.ring, event.members, event.joined, event.left)


QUORUM_REPLIES: dict[int, Recode] = {
    0: recode_getquorate,
    1: status(1),
    2: status(2),
    4: swap(quorum.decode_gettype_reply, quorum.encode_gettype_reply),
    5: swap(quorum.decode_gettype_reply, quorum.encode_model_gettype_reply),
}
QUORUM_EVENTS: dict[int, Recode] = {
    3: recode_notification,
    6: recode_v1_quorum,
    7: recode_v1_nodelist,
}


def recode_device_name(request: votequorum.Request) -> Recode:
    return lambda m: votequorum.encode_device_name(request, votequorum.decode_device_name(m))


def recode_master_wins(m: memoryview) -> bytes:
    name, allow = votequorum.decode_master_wins(m)
    return encode_master_wins(name, allow=allow)


def recode_getinfo(m: memoryview) -> bytes:
    error, info = votequorum.decode_getinfo_reply(m)
    if info is None:
        return votequorum.encode_getinfo_failure(error)
    return votequorum.encode_getinfo_reply(info)


def recode_vq_quorum(m: memoryview) -> bytes:
    event = decode_quorum_event(m)
    return votequorum.encode_quorum(event.context, event.quorate, event.nodes)


def recode_vq_nodelist(m: memoryview) -> bytes:
    event = decode_nodelist_event(m)
    return votequorum.encode_nodelist(event.context, event.ring, event.nodes)


VOTEQUORUM_REQUESTS: dict[int, Recode] = {
    0: lambda m: votequorum.encode_getinfo(votequorum.decode_getinfo(m)),
    1: lambda m: votequorum.encode_setexpected(votequorum.decode_setexpected(m)),
    2: lambda m: votequorum.encode_setvotes(*votequorum.decode_setvotes(m)),
    3: lambda m: encode_votequorum_trackstart(*votequorum.decode_trackstart(m)),
    4: empty_request(encode_votequorum_trackstop),
    5: recode_device_name(votequorum.Request.QDEVICE_REGISTER),
    6: recode_device_name(votequorum.Request.QDEVICE_UNREGISTER),
    7: lambda m: encode_device_update(*votequorum.decode_update(m)),
    8: lambda m: encode_poll(votequorum.decode_poll(m)),
    9: recode_master_wins,
}
VOTEQUORUM_REPLIES: dict[int, Recode] = {0: status(0), 1: recode_getinfo}
VOTEQUORUM_EVENTS: dict[int, Recode] = {
    3: recode_vq_quorum,
    4: lambda m: votequorum.encode_expectedvotes(*decode_expectedvotes(m)),
    5: recode_vq_nodelist,
}


def recode_get_reply(m: memoryview) -> bytes:
    reply = cmap.decode_get_reply(m)
    if reply.error != CsError.OK:
        return cmap.encode_get_failure(reply.error)
    if not reply.value and reply.value_bytes > CMAP_VALUE_BYTES_MAX:
        raise UsageError("value length is too large to re-encode")
    value = reply.value or bytes(reply.value_bytes)
    return cmap.encode_get_reply(reply.type, value, len(m) - 40)


def recode_iter_next(m: memoryview) -> bytes:
    reply = cmap.decode_iter_next_reply(m)
    return cmap.encode_iter_next_reply(reply.key, reply.value_bytes, reply.type, reply.error)


def recode_set(m: memoryview) -> bytes:
    request = cmap.decode_set(m)
    return cmap.encode_set(request.key, request.type, request.value)


def recode_track_add(m: memoryview) -> bytes:
    request = cmap.decode_track_add(m)
    return cmap.encode_track_add(request.key, request.flags, request.token)


CMAP_REQUESTS: dict[int, Recode] = {
    0: recode_set,
    1: lambda m: cmap.encode_delete(cmap.decode_key_request(m)),
    2: lambda m: cmap.encode_get(*cmap.decode_get(m)),
    3: lambda m: encode_adjust_int(*cmap.decode_adjust_int(m)),
    4: lambda m: cmap.encode_iter_init(cmap.decode_iter_init(m)),
    5: lambda m: cmap.encode_iter_next(cmap.decode_iter_handle(m)),
    6: lambda m: cmap.encode_iter_finalize(cmap.decode_iter_handle(m)),
    7: recode_track_add,
    8: lambda m: cmap.encode_track_delete(cmap.decode_track_delete(m)),
    9: lambda m: cmap.encode_set_current_map(cmap.decode_set_current_map(m)),
}
CMAP_REPLIES: dict[int, Recode] = {
    0: status(0),
    1: status(1),
    2: recode_get_reply,
    3: status(3),
    4: swap(cmap.decode_iter_init_reply, cmap.encode_iter_init_reply),
    5: recode_iter_next,
    6: status(6),
    7: swap(cmap.decode_track_reply, cmap.encode_track_add_reply),
    8: swap(cmap.decode_track_reply, cmap.encode_track_delete_reply),
    10: status(10),
}
CMAP_EVENTS: dict[int, Recode] = {9: lambda m: cmap.encode_notify(*cmap.decode_notify(m))}
TABLES: dict[tuple[str, str], dict[int, Recode]] = {
    ("cpg", "request"): CPG_REQUESTS,
    ("cpg", "response"): CPG_REPLIES,
    ("cpg", "event"): CPG_EVENTS,
    ("cfg", "request"): CFG_REQUESTS,
    ("cfg", "response"): CFG_REPLIES,
    ("cfg", "event"): CFG_EVENTS,
    ("quorum", "request"): QUORUM_REQUESTS,
    ("quorum", "response"): QUORUM_REPLIES,
    ("quorum", "event"): QUORUM_EVENTS,
    ("votequorum", "request"): VOTEQUORUM_REQUESTS,
    ("votequorum", "response"): VOTEQUORUM_REPLIES,
    ("votequorum", "event"): VOTEQUORUM_EVENTS,
    ("cmap", "request"): CMAP_REQUESTS,
    ("cmap", "response"): CMAP_REPLIES,
    ("cmap", "event"): CMAP_EVENTS,
}
"""Round-trip functions by service, channel and ID. Messages that have no decoder are omitted."""

ALL = [
    *load("cpg.json"),
    *load("cfg.json"),
    *load("quorum.json"),
    *load("votequorum.json"),
    *load("cmap.json"),
    *(case for case in load("libclient_requests.json", mask_padding=True)),
]
COVERED = [
    case
    for case in ALL
    if qb.message_id(memoryview(case.data)) in TABLES.get((case.service, case.channel), {})
]


def recoder(case: Case) -> Recode:
    """Return the round-trip function for a recorded message."""
    return TABLES[case.service, case.channel][qb.message_id(memoryview(case.data))]


@pytest.mark.parametrize(
    ("message", "struct", "fields"),
    [
        (
            encode_device_update(b"old", b"new"),
            "req_lib_votequorum_qdevice_update",
            {"oldname": b"old", "newname": b"new"},
        ),
        (
            encode_master_wins(b"net", allow=True),
            "req_lib_votequorum_qdevice_master_wins",
            {"name": b"net", "allow": b"\1"},
        ),
        (
            votequorum.encode_expectedvotes(9, 5),
            "res_lib_votequorum_expectedvotes_notification",
            {"context": b"\x09", "expected_votes": b"\5"},
        ),
    ],
)
def test_unrecorded_messages_match_c_struct_layout(
    message: bytes, struct: str, fields: dict[str, bytes]
) -> None:
    layout = LAYOUTS[struct]
    found = {name: message[offset : offset + size] for name, offset, size, _ in layout["fields"]}
    assert len(message) == layout["size"]
    assert {name: found[name].rstrip(b"\0") for name in fields} == fields
    table = VOTEQUORUM_REQUESTS if struct.startswith("req") else VOTEQUORUM_EVENTS
    assert table[message[0]](memoryview(message)) == message


def undefined_ranges(case: Case) -> list[tuple[int, int]]:
    """Return the byte ranges of a recording that the sender left uninitialised."""
    size = len(case.data)
    match case.struct:
        case "req_lib_cpg_iterationinitialize" if case.data[152] != cpg.IterationType.ONE_GROUP:
            return [(16, 152)]
        case "req_lib_cpg_mcast" | "req_lib_cpg_partial_mcast":
            return [(16, 24)]
        case "res_lib_cfg_get_node_addrs" if qb.decode_status(memoryview(case.data)) != CsError.OK:
            return [(24, size)]
        case (
            "res_lib_cpg_totem_confchg_callback"
            | "res_lib_quorum_notification"
            | "res_lib_quorum_v1_quorum_notification"
            | "res_lib_quorum_v1_nodelist_notification"
        ):
            return [(size - 4, size)]
        case _:
            return []


def masked(data: bytes, case: Case) -> bytes:
    """Return `data` with the bytes that the recorded sender left uninitialised set to zero."""
    result = bytearray(bitwise_and(data, case.known))
    for start, end in undefined_ranges(case):
        result[start:end] = bytes(end - start)
    return bytes(result)


def test_all_cpg_vectors_are_covered() -> None:
    missing = {
        (case.name, qb.message_id(memoryview(case.data)))
        for case in ALL
        if case.service == "cpg" and case not in COVERED
    }
    assert {ident for _, ident in missing} <= {9, 10, 11, 13, 0}
    assert {name for name, ident in missing if ident in (0, 13)} <= {"out_of_range.request"}
    assert len(COVERED) > 110


@in_one_test("case", COVERED)
def test_recorded_messages_round_trip(case: Case) -> None:
    encoded = recoder(case)(memoryview(case.data))
    assert masked(encoded, case) == masked(case.data, case)


@in_one_test("case", COVERED)
def test_truncated_messages_are_rejected(case: Case) -> None:
    recode = recoder(case)
    step = 1 if len(case.data) < 20_000 else 4_099
    for length in [*range(0, len(case.data), step), len(case.data) - 1]:
        try:  # `pytest.raises` would be slower than the decoder
            recode(memoryview(case.data)[:length])
        except WireError:
            continue
        pytest.fail(f"accepted a message truncated to {length} bytes")


@in_one_test("case", COVERED)
def test_truncated_messages_with_matching_header_are_rejected(
    case: Case,
) -> None:
    """The only exception is a message that has lost nothing but padding."""
    recode = recoder(case)
    tail = 4 if case.channel == "event" else 0
    bare = 24 if case.channel == "response" and qb.decode_status(memoryview(case.data)) != 1 else -1
    step = 1 if len(case.data) < 20_000 else 4_099
    for length in range(16, len(case.data), step):
        data = bytearray(case.data[:length])
        data[8:12] = length.to_bytes(4, "little")
        try:
            recode(memoryview(data))
        except WireError:
            continue
        allowed = length == bare or length >= len(case.data) - tail or is_unused_space(case, length)
        assert allowed, length


def is_unused_space(case: Case, length: int) -> bool:
    """Return True if truncating the message to `length` removes only unused buffer space."""
    if case.struct == "res_lib_cpg_membership_get":
        return length >= 32 + 24 * case.data[24]
    if case.struct == "res_lib_cmap_get":
        return length >= 40 + case.data[24] or length == 40
    return False


@given(st.binary(max_size=300))
def test_random_input_raises_only_wire_error(noise: bytes) -> None:
    for table in TABLES.values():
        for recode in table.values():
            try:
                recode(memoryview(noise))
            except WireError:
                continue


@given(st.data())
def test_corrupted_vectors_raise_only_expected_errors(data: Any) -> None:
    case = data.draw(st.sampled_from([c for c in COVERED if len(c.data) < 3_000]))
    corrupted = bytearray(case.data)
    for _ in range(data.draw(st.integers(1, 4))):
        offset = data.draw(st.integers(0, len(corrupted) - 1))
        corrupted[offset] = data.draw(st.integers(0, 255))
    try:
        recoder(case)(memoryview(corrupted))
    except (WireError, UsageError):
        return


def test_join_with_overlong_name_raises_name_too_long() -> None:
    message = bytearray(cpg.encode_join(b"g", 7))
    message[16] = 129
    with pytest.raises(cpg.NameTooLong):
        cpg.decode_join(memoryview(message))


def test_encode_name_rejects_overlong_name() -> None:
    assert cpg.decode_name(cpg.encode_name(b"x" * 128)) == b"x" * 128
    with pytest.raises(UsageError):
        cpg.encode_name(b"x" * 129)


def test_mcast_with_excessive_payload_length_is_rejected() -> None:
    message = bytearray(cpg.encode_mcast(b"hello"))
    message[32:36] = (600).to_bytes(4, "little")
    with pytest.raises(WireError):
        cpg.decode_mcast(memoryview(message))


def test_confchg_lists_are_ordered_members_left_joined() -> None:
    members = [cpg.Member(NodeId(1), Pid(10))]
    left = [cpg.Member(NodeId(2), Pid(20), cpg.Reason.LEAVE)]
    joined = [cpg.Member(NodeId(1), Pid(10), cpg.Reason.JOIN)] * 2
    message = cpg.encode_confchg(b"g", members, left, joined)
    assert message[160:184:8] == bytes([1, 2, 1])
    assert message[184 + 24] == 2
    event = cpg.decode_confchg(memoryview(message))
    assert (event.members, event.left, event.joined) == (members, left, joined)


def test_membership_reply_is_truncated_to_128_members() -> None:
    reply = cpg.encode_membership_reply([cpg.Member(NodeId(n), Pid(1)) for n in range(1, 200)])
    assert len(reply) == 9_248
    assert len(cpg.decode_membership_reply(memoryview(reply)).members) == 128


def test_deliver_header_cache_is_bounded() -> None:
    headers = cpg.DeliverHeaders(b"g")
    for size in range(1_000):
        headers.header(1, 2, size)
    assert len(headers._cache) <= cpg.DeliverHeaders.CACHE_ENTRIES_MAX


def test_iteration_name_is_ignored_unless_type_is_one_group() -> None:
    message = bytearray(cpg.encode_iteration_initialize(cpg.IterationType.ALL))
    message[16:20] = b"\xff" * 4
    assert cpg.decode_iteration_initialize(memoryview(message)) == (cpg.IterationType.ALL, b"")


@pytest.mark.parametrize("name", ["cpg connect, shm", "cpg connect, socket"])
def test_recorded_connect_request_round_trips(name: str) -> None:
    case = next(c for c in load("handshake.json") if c.name == name)
    proposed_size = qb.decode_connect_request(memoryview(case.data))
    assert proposed_size == 1_048_576
    assert qb.encode_connect_request(proposed_size) == case.data


@pytest.mark.parametrize(
    ("name", "error", "kind"),
    [
        ("cpg connect reply, shm", 0, qb.SHM),
        ("cpg connect reply, socket", 0, qb.SOCKET),
        ("denied (uid not allowed)", -13, 0),
        ("daemon not ready yet", -11, 0),
    ],
)
def test_recorded_connect_reply_round_trips(name: str, error: int, kind: int) -> None:
    case = next(c for c in load("handshake.json") if c.name == name)
    reply = qb.decode_connect_reply(memoryview(case.data))
    assert (reply.error, reply.kind) == (error, kind)
    assert bitwise_and(qb.encode_connect_reply(reply), case.known) == case.data


def test_truncated_connect_messages_are_rejected() -> None:
    for case in load("handshake.json"):
        if case.name.startswith("scm"):
            continue
        decode: Callable[[memoryview], object] = qb.decode_connect_reply
        if len(case.data) == 24:
            decode = qb.decode_connect_request
        size = len(case.data)
        for length in {*range(min(size, 64)), *range(0, size, 256), size - 1}:
            with pytest.raises(WireError):
                decode(memoryview(case.data)[:length])


def test_connect_reply_with_unterminated_path_is_rejected() -> None:
    data = bytearray(qb.CONNECT_REPLY.size)
    data[0:12] = b"\xff\xff\xff\xff\0\0\0\0" + (12_328).to_bytes(4, "little")
    data[40 : 40 + 4_096] = b"x" * 4_096
    with pytest.raises(WireError):
        qb.decode_connect_reply(memoryview(data))


def test_totem_confchg_without_trailing_padding_is_accepted() -> None:
    ring = RingId(NodeId(1), RingSeq(5))
    message = bytearray(cpg.encode_totem_confchg(ring, [1, 2])[:-4])
    message[8] = len(message)
    assert cpg.decode_totem_confchg(memoryview(message)).members == [1, 2]


@in_one_test("kind", list(ValueType))
def test_cmap_values_round_trip(kind: ValueType) -> None:
    value: int | float | str | bytes = 5
    if kind is ValueType.STRING:
        value = "udpu"
    elif kind is ValueType.BINARY:
        value = b"\0\1"
    assert cmap.decode_value(kind, cmap.encode_value(kind, value)) == value


def test_invalid_cmap_values_are_rejected() -> None:
    with pytest.raises(UsageError):
        cmap.encode_value(ValueType.UINT8, 256)
    with pytest.raises(WireError):
        cmap.decode_value(ValueType.UINT32, b"\0")
    with pytest.raises(WireError):
        cmap.decode_value(77, b"\0")
