"""Forged ring datagrams for randomised runs, each derived from a single number.

The header is always valid, so that the receiver parses the datagram, but counts and lists may be
inconsistent.
"""

from collections.abc import Callable, Sequence
from typing import Final

from unisono._base.ids import NodeId, RingId
from unisono.engine.totem import wire as srp

U32: Final = 0xFFFF_FFFF


def tampered(datagram: bytes, word: int, value: int) -> bytes:
    """Return `datagram` with the 32-bit field at index `word` (wrapping) set to `value`."""
    fields = (len(datagram) - srp.HEADER_LAYOUT.size) // 4
    if fields <= 0:
        return datagram
    begin = srp.HEADER_LAYOUT.size + 4 * (word % fields)
    return datagram[:begin] + (value & U32).to_bytes(4, "little") + datagram[begin + 4 :]


def counterfeit(
    kind: str, sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int
) -> bytes:
    """Return a datagram of `kind` for `ring`, with its other fields derived from `number`."""
    return _BUILDERS[kind](sender, ring, members, number & U32)


def _chosen(members: Sequence[NodeId], number: int) -> list[NodeId]:
    return [node for index, node in enumerate(members) if number >> (index % 32) & 1]


def _join(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    proc = sorted({*_chosen(members, number), sender})
    failed = _chosen(members, number >> 8)
    return srp.encode_join(srp.Join(sender, proc, failed, ring.seq))


def _leave(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    proc = [node for node in members if node != sender]
    return srp.encode_join(srp.Join(sender, proc, [sender], ring.seq, leave=True))


def _merge(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    return srp.encode_merge_detect(srp.MergeDetect(sender, ring, sender))


def _cancel(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    return srp.encode_hold_cancel(srp.HoldCancel(ring, sender))


def _token(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    seq = number >> 4 & 0x7FFF
    aru = seq if number & 1 else seq // 2
    requests = [srp.Rtr(ring, seq + step) for step in range(number & 0xF)]
    token_seq = U32 >> 1 if number & 2 else number >> 8 & 0xFFFF
    return srp.encode_token(
        srp.Token(sender, ring, seq, token_seq, aru, sender, number & U32, number >> 16,
                  number >> 2 & 1, requests)
    )  # fmt: skip


def _commit(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    addr = sorted({*_chosen(members, number), sender})
    entries = [srp.CommitEntry(ring, number >> 8 & 0xFF, number >> 4 & 0xFF, 0) for _ in addr]
    return srp.encode_commit(
        srp.CommitToken(sender, number >> 20, ring, 0, number >> 16 & 7, addr, entries)
    )


def _mcast(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    encapsulated, guarantee = bool(number >> 4 & 1), number >> 3 & 1
    body = number.to_bytes(4, "little") * (number >> 20 & 0xFF)
    message = srp.Mcast(
        sender, sender, number & 0x3FFF, number >> 8, ring, guarantee, encapsulated, body
    )
    return srp.encode_mcast_header(message) + body


_BUILDERS: Final[dict[str, Callable[[NodeId, RingId, Sequence[NodeId], int], bytes]]] = {
    "join": _join,
    "leave": _leave,
    "merge": _merge,
    "cancel": _cancel,
    "token": _token,
    "commit": _commit,
    "mcast": _mcast,
}
KINDS: Final = tuple(_BUILDERS)
