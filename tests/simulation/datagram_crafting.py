"""Construction and modification of ring datagrams for scenario scripts.

Fields are named after the packed structs in Corosync's exec/totemsrp.c. Any host on an
unauthenticated network could send these datagrams.
"""

from collections.abc import Mapping
from struct import Struct, unpack_from
from typing import Final

from unisono._base.ids import NodeId, RingId, RingSeq
from unisono.engine.totem import wire

_HEADER_FIELDS: Final = {
    "magic": (0, "<H"),
    "version": (2, "<B"),
    "type": (3, "<B"),
    "encapsulated": (4, "<B"),
    "sender": (5, "<I"),
    "target": (9, "<I"),
}
_FIELDS: Final[dict[int, dict[str, tuple[int, str]]]] = {
    wire.TYPE_TOKEN: {
        "seq": (13, "<I"),
        "token_seq": (17, "<I"),
        "aru": (21, "<I"),
        "aru_addr": (25, "<I"),
        "rep": (29, "<I"),
        "ring_seq": (33, "<Q"),
        "backlog": (41, "<I"),
        "fcc": (45, "<I"),
        "retrans_flg": (49, "<I"),
        "rtr_entries": (53, "<I"),
        "recall_hops": (57, "<I"),  # only in a recall, which has no requests
    },
    wire.TYPE_MCAST: {
        "system_from": (13, "<I"),
        "seq": (17, "<I"),
        "rep": (25, "<I"),
        "ring_seq": (29, "<Q"),
        "guarantee": (41, "<I"),
        "fragmented": (49, "<B"),
        "continuation": (50, "<B"),
        "msg_count": (51, "<H"),
        "msg_len": (53, "<H"),
    },
    wire.TYPE_MERGE_DETECT: {"system_from": (13, "<I"), "rep": (17, "<I"), "ring_seq": (21, "<Q")},
    wire.TYPE_JOIN: {
        "system_from": (13, "<I"),
        "proc_entries": (17, "<I"),
        "failed_entries": (21, "<I"),
        "ring_seq": (25, "<Q"),
    },
    wire.TYPE_COMMIT: {
        "token_seq": (13, "<I"),
        "rep": (17, "<I"),
        "ring_seq": (21, "<Q"),
        "memb_index": (33, "<I"),
        "addr_entries": (37, "<I"),
    },
    wire.TYPE_HOLD_CANCEL: {"rep": (13, "<I"), "ring_seq": (17, "<Q")},
    wire.TYPE_ACK: {"rep": (13, "<I"), "ring_seq": (17, "<Q"), "seq": (25, "<I")},
    wire.TYPE_LOAN_REQUEST: {"rep": (13, "<I"), "ring_seq": (17, "<Q")},
    wire.TYPE_LOAN: {
        "rep": (13, "<I"),
        "ring_seq": (17, "<Q"),
        "visit": (25, "<I"),
        "seq": (29, "<I"),
        "allowance": (33, "<I"),
    },
}


def forge(kind: str, fields: Mapping[str, int]) -> bytes:
    """Return a join, merge, cancel or token datagram. Unspecified fields are 0.

    Raises:
        ValueError: If `kind` is not one of these four.
    """
    sender = NodeId(fields["sender"])
    ring = RingId(NodeId(fields.get("rep", 0)), RingSeq(fields.get("ring_seq", 0)))
    match kind:
        case "join":
            return wire.encode_join(wire.Join(sender, [sender], [], ring.seq))
        case "merge":
            return wire.encode_merge_detect(wire.MergeDetect(sender, ring))
        case "cancel":
            return wire.encode_hold_cancel(wire.HoldCancel(ring, sender))
        case "token":
            seq = fields.get("seq", 0)
            token_seq = fields.get("token_seq", 0)
            token = wire.Token(sender, ring, seq, token_seq, seq, NodeId(0), 0, 0, 0, [])
            return wire.encode_token(token)
        case _:
            raise ValueError(f"cannot forge {kind!r}: expected join, merge, cancel or token")


def alter(datagram: bytes, fields: Mapping[str, str]) -> bytes:
    """Return a copy of `datagram` with the named fields changed.

    A value is a number, or +N or -N for a relative change. The pseudo-field `size` is applied last,
    and truncates the datagram or pads it with zeros.

    Raises:
        KeyError: If a field is unknown.
    """
    altered = bytearray(datagram)
    names = _HEADER_FIELDS | _FIELDS.get(datagram[3], {})
    for name, value in fields.items():
        if name != "size":
            offset, layout = names[name]
            before = unpack_from(layout, altered, offset)[0] if value[0] in "+-" else 0
            Struct(layout).pack_into(altered, offset, before + int(value, 0))
    if "size" in fields:
        size = int(fields["size"], 0)
        altered = altered[:size].ljust(size, b"\0")
    return bytes(altered)
