"""The codecs that Unisono itself never needs, with which tests stand in for Corosync's libraries.

Each is the counterpart of a function in `unisono.engine.wire`.
"""

from struct import pack, unpack_from

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.ids import Buffer, NodeId, RingId, RingSeq
from unisono.engine.wire.ipc import cfg, cmap, cpg, qb, quorum, votequorum
from unisono.engine.wire.service.cfg import RINGREENABLE


def _decode_words(message: memoryview, offset: int, count: int) -> list[int]:
    if offset + 4 * count > len(message):
        raise WireError(f"invalid list length {count} in event of {len(message)} bytes")
    return list(unpack_from(f"<{count}I", message, offset))


# -- CFG and CMAP ----------------------------------------------------------------------------------


def encode_reply_to_shutdown(response: int) -> bytes:
    """Encode a vote on a shutdown: 1 to allow it, 0 to veto it."""
    return qb.encode_u32_request(cfg.Request.REPLYTOSHUTDOWN, response)


def decode_cfg_trackstart(message: memoryview) -> int:
    """Return the flags of a TRACKSTART request."""
    qb.check_request(message, 24)
    return message[16]


def encode_cfg_trackstop() -> bytes:
    return qb.encode_request(cfg.Request.TRACKSTOP)


def decode_testshutdown(message: memoryview) -> tuple[int, int]:
    """Return the error code and flags of a TESTSHUTDOWN event."""
    qb.check_event(message, cfg.Response.TESTSHUTDOWN, 32)
    return qb.decode_u32_reply(message)


def encode_ringreenable(source: int) -> bytes:
    """Encode the message that Corosync 2 multicasts to re-enable a faulty ring."""
    return pack("<i4xi4xI4x8x", RINGREENABLE, 32, source)


def encode_adjust_int(key: bytes, step: int) -> bytes:
    return pack("<i4xi4xH6x256si4x", cmap.Request.ADJUST_INT, 288, len(key), key, step)


# -- CPG -------------------------------------------------------------------------------------------


def encode_zc_alloc(map_bytes: int, path: bytes) -> bytes:
    """Encode a ZC_ALLOC request, which registers a file of `map_bytes` as a zero-copy buffer."""
    return pack("<i4xi4xQ128s", cpg.Request.ZC_ALLOC, 152, map_bytes, path)


def encode_zc_free(token: int) -> bytes:
    return pack("<i4xi4x8xQ", cpg.Request.ZC_FREE, 32, token)


def encode_zc_execute(token: int) -> bytes:
    """Encode a ZC_EXECUTE request, which multicasts the contents of a zero-copy buffer."""
    return qb.encode_u64_request(cpg.Request.ZC_EXECUTE, token)


def encode_partial_mcast(partial: cpg.PartialMcast) -> bytes:
    header = cpg.partial_mcast_header(
        len(partial.payload), partial.message_bytes, partial.fragment, partial.guarantee
    )
    return header + partial.payload


def encode_iteration_finalize(handle: int) -> bytes:
    return qb.encode_u64_request(cpg.Request.ITERATION_FINALIZE, handle)


def encode_cpg_finalize() -> bytes:
    return qb.encode_request(cpg.Request.FINALIZE)


def encode_deliver(name: bytes, node_id: int, pid: int, payload: Buffer) -> bytes:
    return cpg.deliver_header(cpg.encode_name(name), node_id, pid, len(payload)) + payload


def encode_partial_deliver(partial: cpg.PartialDeliver) -> bytes:
    header = cpg.partial_deliver_header(
        cpg.encode_name(partial.name),
        partial.node_id,
        partial.pid,
        message_bytes=partial.message_bytes,
        payload_bytes=len(partial.payload),
        fragment=partial.fragment,
    )
    return header + partial.payload


# -- Quorum ----------------------------------------------------------------------------------------


@event
class V1Nodelist:
    """The membership event of API model 1."""

    ring: RingId
    members: list[NodeId]
    joined: list[NodeId]
    left: list[NodeId]


def encode_quorum_trackstop() -> bytes:
    return qb.encode_request(quorum.Request.TRACKSTOP)


def decode_v1_nodelist(message: memoryview) -> V1Nodelist:
    qb.check_event(message, quorum.Response.V1_NODELIST, 60)
    rep, seq, n_members, n_joined, n_left = unpack_from("<I4xQI4xI4xI", message, 24)
    nodes = [NodeId(node) for node in _decode_words(message, 60, n_members + n_joined + n_left)]
    members, changes = nodes[:n_members], nodes[n_members:]
    ring = RingId(NodeId(rep), RingSeq(seq))
    return V1Nodelist(ring, members, changes[:n_joined], changes[n_joined:])


# -- Votequorum ------------------------------------------------------------------------------------


@event
class QuorumEvent:
    """The quorum status and the state of each known node. Node 0 is the quorum device."""

    context: int
    quorate: bool
    nodes: list[tuple[NodeId, int]]


@event
class NodelistEvent:
    """The membership of a new ring, sent before the corresponding `QuorumEvent`."""

    context: int
    ring: RingId
    nodes: list[NodeId]


def encode_votequorum_trackstart(context: int, flags: int) -> bytes:
    """Encode a TRACKSTART request. Each event echoes `context`."""
    return pack("<i4xi4xQI4x", votequorum.Request.TRACKSTART, 32, context, flags)


def encode_votequorum_trackstop() -> bytes:
    return qb.encode_request(votequorum.Request.TRACKSTOP)


def encode_device_update(old_name: bytes, new_name: bytes) -> bytes:
    """Encode a QDEVICE_UPDATE request, which renames the quorum device."""
    return pack("<i4xi4x255s255s2x", votequorum.Request.QDEVICE_UPDATE, 528, old_name, new_name)


def encode_poll(poll: votequorum.Poll) -> bytes:
    request = votequorum.Request.QDEVICE_POLL
    return pack("<i4xi4x255sxi4xI4xQ", request, 296, poll.name, poll.casts_vote, *poll.ring)


def encode_master_wins(name: bytes, *, allow: bool) -> bytes:
    return pack("<i4xi4x255sxI4x", votequorum.Request.QDEVICE_MASTER_WINS, 280, name, allow)


def decode_quorum_event(message: memoryview) -> QuorumEvent:
    qb.check_event(message, votequorum.Response.QUORUM, 48)
    quorate, context, count = unpack_from("<I4xQI", message, 24)
    words = _decode_words(message, 48, 2 * count)
    nodes = [(NodeId(node), state) for node, state in zip(words[::2], words[1::2], strict=True)]
    return QuorumEvent(context, quorate != 0, nodes)


def decode_expectedvotes(message: memoryview) -> tuple[int, int]:
    """Return the context and the expected votes in an EXPECTEDVOTES event."""
    qb.check_event(message, votequorum.Response.EXPECTEDVOTES, 40)
    context, votes = unpack_from("<QI", message, 24)
    return context, votes


def decode_nodelist_event(message: memoryview) -> NodelistEvent:
    qb.check_event(message, votequorum.Response.NODELIST, 56)
    context, rep, seq, count = unpack_from("<QI4xQI", message, 24)
    nodes = [NodeId(node) for node in _decode_words(message, 56, count)]
    return NodelistEvent(context, RingId(NodeId(rep), RingSeq(seq)), nodes)
