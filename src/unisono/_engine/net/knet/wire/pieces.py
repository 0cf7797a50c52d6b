"""Pieces: a message of the ring as knet packets, and packets that belong together.

Interface:   `encode_message`, `count_run`.
Corosync:    libknet/threads_tx.c, threads_rx.c (defragmentation).
Invariants:  all pieces of a message have one size but the last, which may be shorter.
"""

from collections.abc import Sequence
from typing import Final

from unisono._base.errors import UsageError
from unisono._base.ids import NodeId
from unisono._base.limits import KNET_MESSAGE_BYTES_MAX
from unisono._base.ring_interface import Buffer
from unisono._engine.net.knet.wire.packets import (
    DATA_HEAD_BYTES,
    PIECES_MAX,
    Data,
    encode_data_head,
)

_TAILS: Final = tuple([bytes((piece, 0)) for piece in range(PIECES_MAX + 1)])
"""The last two bytes of a data packet's head: its piece and the channel."""
_LEAD_BYTES: Final = DATA_HEAD_BYTES - 2
"""The others, which are the same in all pieces of a message."""


def encode_message(
    host: NodeId, seq: int, compression: int, is_broadcast: bool, message: Buffer, data_max: int
) -> list[bytes]:
    """Packets with at most `data_max` bytes of the message each; UsageError."""
    size = len(message)
    if size <= data_max:
        return [encode_data_head(host, seq, compression, is_broadcast, 1, 0) + message]
    count = -(-size // data_max) if data_max > 0 else 0
    if not 0 < count <= PIECES_MAX or size > KNET_MESSAGE_BYTES_MAX:
        raise UsageError(f"message of {size} bytes in pieces of {data_max}")
    lead = encode_data_head(host, seq, compression, is_broadcast, count, 0)[:_LEAD_BYTES]
    return [
        lead + tail + message[start : start + data_max]
        for tail, start in zip(_TAILS[1:], range(0, size, data_max), strict=False)
    ]


def count_run(packets: Sequence[bytes], at: int, first: Data) -> int:
    """How many packets from `at` on, where `first` was found, go on with its message: 1 or more."""
    run = packets[at : at + first.pieces - first.piece + 1]
    if len(run) == 1:
        return 1
    lead = run[0][:_LEAD_BYTES]
    tails = _TAILS[first.piece : first.piece + len(run)]
    heads = [packet[:DATA_HEAD_BYTES] for packet in run]
    # All at once: per packet this is what costs most after decryption.
    if b"".join(heads) == lead + lead.join(tails):
        return len(run)
    return next(place for place, head in enumerate(heads) if head != lead + tails[place])
