"""Wire formats of the single ring protocol, of the totempg packets inside it, and of leases.

The first two are version 3 as Corosync 3 sends it over udp and udpu (exec/totemsrp.c, exec/totem.h,
exec/totempg.c). Every count is checked against the datagram's length before it is used.
"""

from collections.abc import Callable, Sequence
from enum import IntEnum
from struct import Struct
from struct import error as StructError
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.ids import NO_RING, Buffer, NodeId, RingId, RingSeq
from unisono._base.limits import NODES_MAX
from unisono.engine.limits import DATAGRAM_BYTES_MAX, RTR_ENTRIES_MAX, TOKEN_BYTES_MAX
from unisono.engine.ring_interface import Delivered

# -- Ring messages ---------------------------------------------------------------------------------
# Corosync defines orf_token, mcast, memb_merge_detect, memb_join, memb_commit_token and
# token_hold_cancel; acknowledgements, slices, cargo and loans are our extensions. All are packed
# and little-endian. Big-endian senders are rejected, since mixed rings never worked.

MAGIC: Final = 0xC070
MAGIC_SWAPPED: Final = 0x70C0
VERSION: Final = 3
TYPE_OFFSET: Final = 3
TYPE_TOKEN: Final = 0
TYPE_MCAST: Final = 1
TYPE_MERGE_DETECT: Final = 2
TYPE_JOIN: Final = 3
TYPE_COMMIT: Final = 4
TYPE_HOLD_CANCEL: Final = 5
TYPE_ACK: Final = 6
"""The acknowledgement's message type, which is never used on rings with Corosync members."""
TYPE_SLICE: Final = 7
TYPE_LOAN_REQUEST: Final = 16
TYPE_LOAN: Final = 17
LOAN_LEVEL: Final = 5
"""The ring level from which there are loans and recalls."""
SLICE_BYTES: Final = 1_300
NARROW_SLICE_BYTES: Final = 256
"""For transports that do not measure their paths; well below the 576 bytes of RFC 791."""
SLICES_MAX: Final = DATAGRAM_BYTES_MAX // SLICE_BYTES + 1
AGREED: Final = 0
SAFE: Final = 1
"""The guarantee value of a message that is delivered only once every member has it."""
SAFE_WITH_ACKS: Final = 2
"""The guarantee value of a safe message whose sender requests acknowledgements."""
ENCAPSULATED: Final = 1
PLAIN: Final = 2
LOADED: Final = 3
"""The encapsulation value of a token that is followed by mcasts, each preceded by its length."""
MOVING: Final = 4
"""The encapsulation value of a token that keeps moving. A loaded one does so anyway."""
MOVING_LEVEL: Final = 5
"""The ring level from which the token may be marked so."""
RECALL: Final = 5
"""The encapsulation value of a token that is followed by its `recall_hops`."""
_LOADED_TOKEN: Final = bytes((TYPE_TOKEN, LOADED))
_LEAVE: Final = bytes((TYPE_JOIN, 0, 0, 0, 0, 0))
_MCAST_START: Final = Struct("<HBB").pack(MAGIC, VERSION, TYPE_MCAST)
_PLAIN_START: Final = _MCAST_START + bytes((PLAIN,))
_ENCAPSULATED_START: Final = _MCAST_START + bytes((ENCAPSULATED,))
_TOKEN_START: Final = Struct("<HBB").pack(MAGIC, VERSION, TYPE_TOKEN)
CARGO_LENGTH_LAYOUT: Final = Struct("<H")
_HEADER_FORMAT: Final = "<HBBBII"
HEADER_LAYOUT: Final = Struct(_HEADER_FORMAT)
assert HEADER_LAYOUT.size == 13
_TARGET_LAYOUT: Final = Struct("<H7xI")
"""The magic number and target fields of the common header."""
assert _TARGET_LAYOUT.size == HEADER_LAYOUT.size
TOKEN_LAYOUT: Final = Struct(_HEADER_FORMAT + "IIIIIQIIIi")
assert TOKEN_LAYOUT.size == 57
RTR_LAYOUT: Final = Struct("<IQI")
assert RTR_LAYOUT.size == 16
MCAST_LAYOUT: Final = Struct("<5sI4x" + "IIIIQ4xI")
"""The magic number, version, type and encapsulation form one field, which is compared at once.

The header's target and the body's node_id are skipped. Every member leaves them at 0.
"""
assert MCAST_LAYOUT.size == 45
MCAST_HEADER_BYTES: Final = MCAST_LAYOUT.size
JOIN_LAYOUT: Final = Struct(_HEADER_FORMAT + "IIIQ")
assert JOIN_LAYOUT.size == 33
MERGE_DETECT_LAYOUT: Final = Struct(_HEADER_FORMAT + "IIQ")
assert MERGE_DETECT_LAYOUT.size == 29
HOLD_CANCEL_LAYOUT: Final = Struct(_HEADER_FORMAT + "IQ")
assert HOLD_CANCEL_LAYOUT.size == 25
ACK_LAYOUT: Final = Struct(_HEADER_FORMAT + "IQI")
assert ACK_LAYOUT.size == 29
SLICE_LAYOUT: Final = Struct(_HEADER_FORMAT + "IQIBB")
assert SLICE_LAYOUT.size == 31
LOAN_LAYOUT: Final = Struct(_HEADER_FORMAT + "IQIII")
assert LOAN_LAYOUT.size == 37
_RECALL_LAYOUT: Final = Struct("<I")
COMMIT_LAYOUT: Final = Struct(_HEADER_FORMAT + "IIQIII")
assert COMMIT_LAYOUT.size == 41
COMMIT_ENTRY_LAYOUT: Final = Struct("<IQIII")
assert COMMIT_ENTRY_LAYOUT.size == 24
_FAILOVER_LAYOUT: Final = Struct("<4sI")
_FAILOVER_TAG: Final = b"LEAS"  # codespell:ignore


@event
class Rtr:
    """A request to retransmit message `seq` of `ring`."""

    ring: RingId
    seq: int


@event
class Token:
    """The regular token (orf_token), which its holder updates in place."""

    sender: NodeId
    ring: RingId
    seq: int
    """The highest sequence number that has been given to a message."""
    token_seq: int
    """The number of hops so far, by which a copy of the token is recognised."""
    aru: int
    """The lowest "all received up to" that the members have reported."""
    aru_addr: NodeId
    """The member that holds `aru` below `seq`, or 0."""
    backlog: int
    """The number of packets that all members have queued."""
    fcc: int
    """The "flow control count": the number of packets sent in the last rotation."""
    retrans_flg: int
    """1 while a member has messages of its old ring to send in recovery."""
    rtr: list[Rtr]
    """The retransmit requests."""
    target: int = 0
    cargo: "Sequence[Mcast]" = ()
    """The ring's latest messages, if they travel with the token instead of being multicast."""
    keeps_moving: bool = False
    """Whether it will complete another rotation before any member holds it."""
    recall_hops: int = 0
    """How many more members it may pass in search of a loan. Until 0, its `seq` may be outdated."""


@event
class Mcast:
    """A multicast message.

    `datagram` is the complete datagram, whose body starts at byte 45. On the sending node,
    `complete` lists the (group, payload) of each message that ends in this packet.
    """

    origin: NodeId
    system_from: NodeId
    seq: int
    this_seqno: int
    ring: RingId
    guarantee: int
    encapsulated: bool
    datagram: Buffer
    complete: list[tuple[bytes, memoryview]] | None = None


@event
class MergeDetect:
    """The representative's announcement that `ring` exists."""

    system_from: NodeId
    ring: RingId
    sender: NodeId = NodeId(0)
    target: int = 0


@event
class Join:
    """A membership proposal, or a leave announcement if the header's node ID is 0."""

    system_from: NodeId
    proc: list[NodeId]
    failed: list[NodeId]
    ring_seq: RingSeq
    leave: bool = False
    target: int = 0


@event
class CommitEntry:
    """One member's state on its previous ring; all zeros until that member fills it in."""

    ring: RingId
    aru: int
    high_delivered: int
    """Part of Corosync's format, so we fill it in. Neither program's recovery depends on it."""
    received_flg: int
    """1 if the member lacks none of the messages that others from that ring are known to have."""


@event
class CommitToken:
    """The token that forms `ring`, visiting the members of `addr` in ascending order."""

    sender: NodeId
    token_seq: int
    ring: RingId
    retrans_flg: int
    memb_index: int
    """The number of entries that have been filled in."""
    addr: list[NodeId]
    entries: list[CommitEntry]
    target: int = 0
    failover_ms: int | None = None
    """The failover timeout for which all members so far will hold leases, or 0.

    It follows the entries, so a member that does not know it drops it when it forwards the token.
    It is then None, which shows before recovery that the ring's level is below 2.
    """


@event
class HoldCancel:
    """A member's request that the token be released, because it has something to send."""

    ring: RingId
    sender: NodeId = NodeId(0)
    target: int = 0


@event
class Ack:
    """A member's acknowledgement of all messages up to `seq`."""

    ring: RingId
    sender: NodeId
    seq: int
    target: int = 0


@event
class Slice:
    """Part `index` of `count` of the retransmitted datagram of message `seq`."""

    ring: RingId
    seq: int
    index: int
    count: int
    data: bytes


@event
class LoanRequest:
    """A member's request to the last sender, for the right to send."""

    ring: RingId
    sender: NodeId
    target: int


@event
class Loan:
    """The right to send up to `allowance` packets after message `seq`."""

    ring: RingId
    sender: NodeId
    visit: int
    """The token_seq with which the token arrived at the lender, which identifies the hold."""
    seq: int
    allowance: int
    target: int


RingMessage: TypeAlias = (
    Token | Mcast | MergeDetect | Join | CommitToken | HoldCancel | Ack | Slice | LoanRequest | Loan
)


def target_of(datagram: Buffer) -> int:
    """Return a datagram's target node, or 0 for all. Corosync sets it only over knet."""
    if len(datagram) < HEADER_LAYOUT.size:
        return 0
    magic, target = _TARGET_LAYOUT.unpack_from(datagram)
    return target if magic == MAGIC else 0


def is_loaded_token(datagram: bytes) -> bool:
    """Return True if a datagram's header is that of a token with cargo."""
    return datagram.startswith(_LOADED_TOKEN, TYPE_OFFSET)


def is_leave(datagram: Buffer) -> bool:
    """Return True if a datagram's header is that of a join with node ID 0."""
    return datagram[TYPE_OFFSET : TYPE_OFFSET + len(_LEAVE)] == _LEAVE


def decode(datagram: Buffer, ring: RingId = NO_RING) -> RingMessage:
    """Decode a UDP payload, ignoring trailing bytes as Corosync does.

    A multicast or token of the expected `ring` refers to that same object, so that the caller can
    compare by identity.

    Raises:
        WireError: If the datagram is not a well-formed message of protocol version 3.
    """
    start = datagram[:4]
    if start == _MCAST_START:
        return decode_mcast(datagram, ring)
    if start == _TOKEN_START:
        return _decode_token(datagram, ring)
    if len(datagram) < HEADER_LAYOUT.size:
        raise WireError(
            f"datagram too short: {len(datagram)} bytes, expected at least {HEADER_LAYOUT.size}"
        )
    magic, version, message_type, _encapsulated, _node, _target = HEADER_LAYOUT.unpack_from(
        datagram
    )
    if magic != MAGIC:
        description = (
            "big-endian byte order" if magic == MAGIC_SWAPPED else f"magic number {magic:#06x}"
        )
        raise WireError(f"unsupported {description}: expected little-endian magic {MAGIC:#06x}")
    if version != VERSION:
        raise WireError(f"unsupported protocol version {version}: expected {VERSION}")
    try:
        decoder = _DECODERS[message_type]
    except KeyError:
        raise WireError(
            f"unknown message type {message_type}: expected 0 to {TYPE_SLICE}, "
            f"{TYPE_LOAN_REQUEST} or {TYPE_LOAN}"
        ) from None
    return decoder(datagram)


def _check_length(datagram: Buffer, size: int, description: str) -> None:
    if len(datagram) < size:
        raise _truncated(datagram, size, description)


def _truncated(datagram: Buffer, size: int, description: str) -> WireError:
    return WireError(f"truncated {description}: {len(datagram)} bytes, expected at least {size}")


def decode_mcast(datagram: Buffer, ring: RingId) -> Mcast:
    """Decode an mcast as `decode` does, and raise `WireError` for any other message."""
    try:
        start, origin, system_from, seq, this_seqno, rep, ring_seq, guarantee = (
            MCAST_LAYOUT.unpack_from(datagram)
        )
    except StructError:
        raise _truncated(datagram, MCAST_HEADER_BYTES, "mcast") from None
    encapsulated = start != _PLAIN_START
    if encapsulated and start != _ENCAPSULATED_START:
        if not start.startswith(_MCAST_START):
            raise WireError(f"expected an mcast, got a header starting with {start[:-1].hex()}")
        raise WireError(
            f"invalid mcast encapsulation {start[-1]}: expected {ENCAPSULATED} or {PLAIN}"
        )
    is_foreign = (rep, ring_seq) != ring
    if is_foreign:
        ring = RingId(rep, ring_seq)
    return Mcast(origin, system_from, seq, this_seqno, ring, guarantee, encapsulated, datagram)


def _decode_token(datagram: Buffer, ring: RingId) -> Token:
    if not TOKEN_LAYOUT.size <= len(datagram) <= TOKEN_BYTES_MAX:
        _check_length(datagram, TOKEN_LAYOUT.size, "token")
        raise WireError(f"token too large: {len(datagram)} bytes (maximum {TOKEN_BYTES_MAX})")
    (
        _, _, _, encapsulated, sender, target, seq, token_seq, aru, aru_addr, rep, ring_seq,
        backlog, fcc, retrans_flg, entries,
    ) = TOKEN_LAYOUT.unpack_from(datagram)  # fmt: skip
    is_foreign = (rep, ring_seq) != ring
    if is_foreign:
        ring = RingId(rep, ring_seq)
    rtr = _decode_requests(datagram, entries) if entries else []
    end = TOKEN_LAYOUT.size + entries * RTR_LAYOUT.size
    cargo = _decode_cargo(datagram, end, ring) if encapsulated == LOADED else ()
    recall_hops = 0
    if encapsulated == RECALL:
        _check_length(datagram, end + _RECALL_LAYOUT.size, "recall")
        (recall_hops,) = _RECALL_LAYOUT.unpack_from(datagram, end)
    return Token(
        sender, ring, seq, token_seq, aru, aru_addr, backlog, fcc, retrans_flg, rtr, target, cargo,
        encapsulated == MOVING, recall_hops,
    )  # fmt: skip


def _decode_requests(datagram: Buffer, entries: int) -> list[Rtr]:
    if not 0 <= entries <= RTR_ENTRIES_MAX:
        raise WireError(
            f"invalid number of retransmit requests in token: {entries}, expected 0 to "
            f"{RTR_ENTRIES_MAX}"
        )
    end = TOKEN_LAYOUT.size + entries * RTR_LAYOUT.size
    _check_length(datagram, end, "token with retransmit requests")
    requests = RTR_LAYOUT.iter_unpack(memoryview(datagram)[TOKEN_LAYOUT.size : end])
    return [Rtr(RingId(r, s), q) for r, s, q in requests]


def _decode_cargo(datagram: Buffer, offset: int, ring: RingId) -> list[Mcast]:
    cargo = []
    size = len(datagram)
    while (start := offset + LENGTH_BYTES) <= size:
        offset = start + CARGO_LENGTH_LAYOUT.unpack_from(datagram, offset)[0]
        message = decode_mcast(datagram[start:offset], ring)
        if message.ring is not ring:
            raise WireError(f"token of ring {ring} carries a message of ring {message.ring}")
        cargo.append(message)
    if offset != size:
        raise WireError(f"cargo ends at byte {offset}, but the token has {size} bytes")
    return cargo


def _decode_merge_detect(datagram: Buffer) -> MergeDetect:
    _check_length(datagram, MERGE_DETECT_LAYOUT.size, "merge detect")
    *_head, sender, target, system_from, rep, seq = MERGE_DETECT_LAYOUT.unpack_from(datagram)
    return MergeDetect(system_from, RingId(rep, seq), sender, target)


def _decode_hold_cancel(datagram: Buffer) -> HoldCancel:
    _check_length(datagram, HOLD_CANCEL_LAYOUT.size, "hold cancel")
    *_head, sender, target, rep, seq = HOLD_CANCEL_LAYOUT.unpack_from(datagram)
    return HoldCancel(RingId(rep, seq), sender, target)


def _decode_ack(datagram: Buffer) -> Ack:
    _check_length(datagram, ACK_LAYOUT.size, "receipt")
    _, _, _, _, sender, target, rep, ring_seq, seq = ACK_LAYOUT.unpack_from(datagram)
    return Ack(RingId(rep, ring_seq), sender, seq, target)


def _decode_loan_request(datagram: Buffer) -> LoanRequest:
    _check_length(datagram, HOLD_CANCEL_LAYOUT.size, "loan request")
    _, _, _, _, sender, target, rep, ring_seq = HOLD_CANCEL_LAYOUT.unpack_from(datagram)
    return LoanRequest(RingId(rep, ring_seq), sender, target)


def _decode_loan(datagram: Buffer) -> Loan:
    _check_length(datagram, LOAN_LAYOUT.size, "loan")
    *_head, sender, target, rep, ring_seq, visit, seq, allowance = LOAN_LAYOUT.unpack_from(datagram)
    return Loan(RingId(rep, ring_seq), sender, visit, seq, allowance, target)


def _decode_slice(datagram: Buffer) -> Slice:
    _check_length(datagram, SLICE_LAYOUT.size, "slice")
    *_head, rep, ring_seq, seq, index, count = SLICE_LAYOUT.unpack_from(datagram)
    data = bytes(datagram[SLICE_LAYOUT.size :])
    if not index < count <= SLICES_MAX or len(data) > SLICE_BYTES:
        raise WireError(
            f"invalid slice {index} of {count} with {len(data)} bytes: expected at most "
            f"{SLICES_MAX} slices of {SLICE_BYTES} bytes"
        )
    return Slice(RingId(rep, ring_seq), seq, index, count, data)


def _decode_join(datagram: Buffer) -> Join:
    _check_length(datagram, JOIN_LAYOUT.size, "join")
    *_head, sender, target, system_from, proc_count, failed_count, ring_seq = (
        JOIN_LAYOUT.unpack_from(datagram)
    )
    if proc_count > NODES_MAX or failed_count > NODES_MAX:
        raise WireError(
            f"too many nodes in join: {proc_count} proposed and {failed_count} failed (maximum "
            f"{NODES_MAX} each)"
        )
    _check_length(
        datagram, JOIN_LAYOUT.size + 4 * (proc_count + failed_count), "join with node lists"
    )
    nodes = Struct(f"<{proc_count + failed_count}I").unpack_from(datagram, JOIN_LAYOUT.size)
    return Join(
        system_from,
        list(nodes[:proc_count]),
        list(nodes[proc_count:]),
        ring_seq,
        sender == 0,
        target,
    )


def _decode_commit(datagram: Buffer) -> CommitToken:
    _check_length(datagram, COMMIT_LAYOUT.size, "commit token")
    *_head, sender, target, token_seq, rep, ring_seq, retrans, index, count = (
        COMMIT_LAYOUT.unpack_from(datagram)
    )
    if not 0 < count <= NODES_MAX or index > count:
        raise WireError(
            f"invalid commit token with {count} members and index {index}: expected 1 to "
            f"{NODES_MAX} members and an index no larger than that"
        )
    start = COMMIT_LAYOUT.size + 4 * count
    end = start + COMMIT_ENTRY_LAYOUT.size * count
    _check_length(datagram, end, "commit token with member list")
    addr = list(Struct(f"<{count}I").unpack_from(datagram, COMMIT_LAYOUT.size))
    entries = [
        CommitEntry(RingId(r, s), aru, high, flag)
        for r, s, aru, high, flag in COMMIT_ENTRY_LAYOUT.iter_unpack(
            memoryview(datagram)[start:end]
        )
    ]
    tag = b""
    offer_ms = 0
    if len(datagram) >= end + _FAILOVER_LAYOUT.size:
        tag, offer_ms = _FAILOVER_LAYOUT.unpack_from(datagram, end)
    ring = RingId(rep, ring_seq)
    failover_ms = offer_ms if tag == _FAILOVER_TAG else None
    return CommitToken(sender, token_seq, ring, retrans, index, addr, entries, target, failover_ms)


_DECODERS: Final[dict[int, Callable[[Buffer], RingMessage]]] = {
    TYPE_MERGE_DETECT: _decode_merge_detect,
    TYPE_JOIN: _decode_join,
    TYPE_COMMIT: _decode_commit,
    TYPE_HOLD_CANCEL: _decode_hold_cancel,
    TYPE_ACK: _decode_ack,
    TYPE_SLICE: _decode_slice,
    TYPE_LOAN_REQUEST: _decode_loan_request,
    TYPE_LOAN: _decode_loan,
}


def encode_token(token: Token) -> bytes:
    """Encode a token as 57 bytes plus 16 per retransmit request, followed by its cargo."""
    if token.cargo:
        encapsulated = LOADED
    elif token.recall_hops:
        encapsulated = RECALL
    else:
        encapsulated = MOVING if token.keeps_moving else 0
    head = TOKEN_LAYOUT.pack(
        MAGIC,
        VERSION,
        TYPE_TOKEN,
        encapsulated,
        token.sender,
        token.target,
        token.seq,
        token.token_seq,
        token.aru,
        token.aru_addr,
        token.ring.rep,
        token.ring.seq,
        token.backlog,
        token.fcc,
        token.retrans_flg,
        len(token.rtr),
    )
    parts: list[Buffer] = [head]
    for request in token.rtr:
        parts.append(RTR_LAYOUT.pack(*request.ring, request.seq))
    if encapsulated == RECALL:
        parts.append(_RECALL_LAYOUT.pack(token.recall_hops))
    for message in token.cargo:
        parts += CARGO_LENGTH_LAYOUT.pack(len(message.datagram)), message.datagram
    return b"".join(parts)


def encode_mcast_header(message: Mcast) -> bytes:
    """Encode the 45-byte header of an mcast."""
    return MCAST_LAYOUT.pack(
        _ENCAPSULATED_START if message.encapsulated else _PLAIN_START,
        message.origin,
        message.system_from,
        message.seq,
        message.this_seqno,
        message.ring.rep,
        message.ring.seq,
        message.guarantee,
    )


def encode_merge_detect(message: MergeDetect) -> bytes:
    """Encode a merge detect as 29 bytes, with `sender` as the header's node ID."""
    return MERGE_DETECT_LAYOUT.pack(
        MAGIC,
        VERSION,
        TYPE_MERGE_DETECT,
        0,
        message.sender,
        message.target,
        message.system_from,
        *message.ring,
    )


def encode_hold_cancel(message: HoldCancel) -> bytes:
    """Encode a hold cancel as 25 bytes."""
    return HOLD_CANCEL_LAYOUT.pack(
        MAGIC, VERSION, TYPE_HOLD_CANCEL, 0, message.sender, message.target, *message.ring
    )


def encode_ack(message: Ack) -> bytes:
    """Encode an acknowledgement as 29 bytes."""
    return ACK_LAYOUT.pack(
        MAGIC,
        VERSION,
        TYPE_ACK,
        0,
        message.sender,
        message.target,
        *message.ring,
        message.seq,
    )


def encode_loan_request(request: LoanRequest) -> bytes:
    """Encode a loan request as 25 bytes, with the fields of a hold cancel."""
    head = MAGIC, VERSION, TYPE_LOAN_REQUEST, 0, request.sender, request.target
    return HOLD_CANCEL_LAYOUT.pack(*head, *request.ring)


def encode_loan(loan: Loan) -> bytes:
    """Encode a loan as 37 bytes."""
    head = MAGIC, VERSION, TYPE_LOAN, 0, loan.sender, loan.target
    return LOAN_LAYOUT.pack(*head, *loan.ring, loan.visit, loan.seq, loan.allowance)


def encode_slices(message: Mcast, sender: NodeId, size: int = SLICE_BYTES) -> list[bytes]:
    """Cut a message's datagram into slices, at the same offsets on every member."""
    head = MAGIC, VERSION, TYPE_SLICE, 0, sender, 0, *message.ring, message.seq
    starts = range(0, len(message.datagram), size)
    return [
        SLICE_LAYOUT.pack(*head, index, len(starts)) + message.datagram[start : start + size]
        for index, start in enumerate(starts)
    ]


def encode_join(join: Join) -> bytes:
    """Encode a join as 33 bytes plus 4 per listed node. A leave has node ID 0 in its header."""
    head = JOIN_LAYOUT.pack(
        MAGIC,
        VERSION,
        TYPE_JOIN,
        0,
        0 if join.leave else join.system_from,
        join.target,
        join.system_from,
        len(join.proc),
        len(join.failed),
        join.ring_seq,
    )
    nodes = [*join.proc, *join.failed]
    return head + Struct(f"<{len(nodes)}I").pack(*nodes)


def encode_commit(commit: CommitToken) -> bytes:
    """Encode a commit token as 41 bytes plus 28 per member, and 8 for a failover timeout."""
    count = len(commit.addr)
    head = COMMIT_LAYOUT.pack(
        MAGIC,
        VERSION,
        TYPE_COMMIT,
        0,
        commit.sender,
        commit.target,
        commit.token_seq,
        *commit.ring,
        commit.retrans_flg,
        commit.memb_index,
        count,
    )
    entries = b"".join(
        COMMIT_ENTRY_LAYOUT.pack(e.ring.rep, e.ring.seq, e.aru, e.high_delivered, e.received_flg)
        for e in commit.entries
    )
    if commit.failover_ms is not None:
        entries += _FAILOVER_LAYOUT.pack(_FAILOVER_TAG, commit.failover_ms)
    return head + Struct(f"<{count}I").pack(*commit.addr) + entries


# -- Totempg packets -------------------------------------------------------------------------------
# The body of an mcast is a totempg packet, and each message in it has a group prefix.
# The header is struct totempg_mcast from Corosync's exec/totempg.c: version, type, fragmented,
# continuation, msg_count and msg_len[]. A packet is rejected unless its parts add up exactly to its
# length.

PACKET_LAYOUT: Final = Struct("<HHBBH")
assert PACKET_LAYOUT.size == 8
PACKET_HEADER_BYTES: Final = PACKET_LAYOUT.size
LENGTH_BYTES: Final = 2
PART_BYTES_MAX: Final = 0xFFFF
_U16: Final = Struct("<H")
_PREFIX_ONE: Final = Struct("<HH")
_LENGTHS: Final = [Struct(f"<{n}H") for n in range(64)]


def encode_packet_header(fragmented: int, continuation: int, lengths: list[int]) -> bytes:
    """Encode the 8-byte packet header followed by the length of each part."""
    count = len(lengths)
    table = _LENGTHS[count] if count < len(_LENGTHS) else Struct(f"<{count}H")
    return PACKET_LAYOUT.pack(0, 0, fragmented, continuation, count) + table.pack(*lengths)


def decode_packet(body: memoryview) -> tuple[int, int, list[memoryview]]:
    """Decode an mcast body into (fragmented, continuation, parts), or raise `WireError`."""
    size = len(body)
    if size < PACKET_HEADER_BYTES:
        raise WireError(f"packet too short: {size} bytes, expected at least {PACKET_HEADER_BYTES}")
    version, message_type, fragmented, continuation, count = PACKET_LAYOUT.unpack_from(body)
    if version != 0 or message_type != 0:
        raise WireError(
            f"unsupported packet version {version} or type {message_type}: expected 0 for both"
        )
    start = PACKET_HEADER_BYTES + LENGTH_BYTES * count
    if start > size:
        raise WireError(
            f"packet too short for {count} part lengths: {size} bytes, expected at least {start}"
        )
    if count == 1:
        if _U16.unpack_from(body, PACKET_HEADER_BYTES)[0] != size - start:
            raise WireError(
                f"part length does not match the {size - start} bytes remaining in the packet"
            )
        return fragmented, continuation, [body[start:]]
    table = _LENGTHS[count] if count < len(_LENGTHS) else Struct(f"<{count}H")
    parts = []
    for length in table.unpack_from(body, PACKET_HEADER_BYTES):
        end = start + length
        parts.append(body[start:end])
        start = end
    if start != size or not count:
        raise WireError(
            f"invalid packet: {count} parts end at byte {start}, expected at least one part "
            f"ending at byte {size}"
        )
    return fragmented, continuation, parts


def encode_prefix(group: bytes) -> bytes:
    """Encode the prefix of a message for one group: the count 1, the name's length and the name."""
    return _PREFIX_ONE.pack(1, len(group)) + group


def decode_prefix(message: Buffer) -> tuple[list[bytes], int]:
    """Return a message's destination groups and payload offset, or raise `WireError`."""
    size = len(message)
    if size < LENGTH_BYTES:
        raise WireError(
            f"message too short for a group prefix: {size} bytes, expected at least {LENGTH_BYTES}"
        )
    count = _U16.unpack_from(message)[0]
    start = LENGTH_BYTES + LENGTH_BYTES * count
    if start > size:
        raise WireError(
            f"message too short for {count} group names: {size} bytes, expected at least {start}"
        )
    groups = []
    table_offset = LENGTH_BYTES
    for _ in range(count):
        end = start + _U16.unpack_from(message, table_offset)[0]
        if end > size:
            raise WireError(f"group name ends at byte {end}, beyond the {size}-byte message")
        groups.append(bytes(message[start:end]))
        start = end
        table_offset += LENGTH_BYTES
    return groups, start


# -- Datagrams with a single message ---------------------------------------------------------------
# Most datagrams on a lightly loaded ring hold one complete message for one group. This combined
# layout has the same bytes as a packet header and a group prefix together.

_SINGLE_LAYOUT: Final = Struct("<8sHHH")
"""The packet's header, the part's length, the group count 1 and the group name's length."""
_ONE_PART: Final = PACKET_LAYOUT.pack(0, 0, 0, 0, 1)
_PART_START: Final = MCAST_HEADER_BYTES + PACKET_HEADER_BYTES + LENGTH_BYTES
_NAME_START: Final = MCAST_HEADER_BYTES + _SINGLE_LAYOUT.size
PREFIX_BYTES: Final = _PREFIX_ONE.size
"""The size of the prefix for one group, without the group's name."""


def encode_single_header(group: bytes, length: int) -> bytes:
    """Encode all that precedes the payload in such a packet. `length` includes the prefix."""
    return _SINGLE_LAYOUT.pack(_ONE_PART, length, 1, len(group)) + group


def decode_single(message: Mcast) -> Delivered | None:
    """Return the message in an mcast, or None unless the mcast has this form and is valid."""
    view = memoryview(message.datagram)
    try:
        packet, length, groups, name_bytes = _SINGLE_LAYOUT.unpack_from(view, MCAST_HEADER_BYTES)
    except StructError:
        return None
    end = _NAME_START + name_bytes
    if (
        packet == _ONE_PART
        and groups == 1
        and end <= _PART_START + length == len(view)
        and not message.encapsulated
    ):
        return Delivered(
            message.origin, view[_NAME_START:end].tobytes(), view[end:], message.ring, message.seq
        )
    return None


# -- Leases ----------------------------------------------------------------------------------------
# The messages that renew and end quorum leases. They travel outside the ring.

_LEASE_LAYOUT: Final = Struct(">BQqQ")


class LeaseKind(IntEnum):
    """The type of a lease message. The values are part of the wire format."""

    REQUEST = 1
    GRANT = 2
    RECALL = 3
    """The sender is waiting for the receiver to give up quorum."""
    RELEASE = 4
    """The sender has told its clients that ring `ring_seq` has no quorum."""


class Lease(NamedTuple):
    """A lease message. A grant repeats the fields of the request, but may shorten the term."""

    kind: LeaseKind
    ring_seq: int = 0
    requested_at: int = 0
    """The time of the request, on the requester's clock."""
    term_ns: int = 0


def encode_lease(message: Lease) -> bytes:
    return _LEASE_LAYOUT.pack(*message)


def decode_lease(payload: bytes) -> Lease:
    """Decode a lease message, or raise `WireError`."""
    if len(payload) != _LEASE_LAYOUT.size or not min(LeaseKind) <= payload[0] <= max(LeaseKind):
        raise WireError(
            f"invalid lease message of {len(payload)} bytes: expected {_LEASE_LAYOUT.size} "
            "bytes and a known type"
        )
    kind, *fields = _LEASE_LAYOUT.unpack(payload)
    return Lease(LeaseKind(kind), *fields)
