"""Fragmentation of knet messages, as in libknet's threads_tx.c and threads_rx.c.

All fragments of a message have the same size, except that the last may be shorter.
"""

from collections.abc import Sequence
from typing import Final

from unisono._base.errors import UsageError
from unisono._base.ids import Buffer, NodeId
from unisono._base.limits import KNET_MESSAGE_BYTES_MAX
from unisono.engine.net.knet.wire.packets import (
    DATA_HEAD_BYTES,
    FRAGMENTS_MAX,
    Data,
    encode_data_head,
)

_TAILS: Final = tuple([bytes((fragment, 0)) for fragment in range(FRAGMENTS_MAX + 1)])
"""The last two bytes of the data header, for each fragment index."""
_PREFIX_BYTES: Final = DATA_HEAD_BYTES - 2
"""The length of the header prefix that all fragments of a message share."""


def encode_message(
    host: NodeId, seq: int, compression: int, is_broadcast: bool, message: Buffer, data_max: int
) -> list[bytes]:
    """Split a message into packets of at most `data_max` data bytes, or raise `UsageError`."""
    size = len(message)
    if size <= data_max:
        return [encode_data_head(host, seq, compression, is_broadcast, 1, 0) + message]
    count = -(-size // data_max) if data_max > 0 else 0
    if not 0 < count <= FRAGMENTS_MAX or size > KNET_MESSAGE_BYTES_MAX:
        raise UsageError(
            f"cannot split a {size}-byte message into {data_max}-byte fragments: the limits "
            f"are {KNET_MESSAGE_BYTES_MAX} bytes and {FRAGMENTS_MAX} fragments"
        )
    prefix = encode_data_head(host, seq, compression, is_broadcast, count, 0)[:_PREFIX_BYTES]
    return [
        prefix + tail + message[start : start + data_max]
        for tail, start in zip(_TAILS[1:], range(0, size, data_max), strict=False)
    ]


def count_consecutive(packets: Sequence[bytes], offset: int, first: Data) -> int:
    """Count the consecutive packets from `offset` that continue the message of `first`."""
    run = packets[offset : offset + first.fragments - first.fragment + 1]
    if len(run) == 1:
        return 1
    prefix = run[0][:_PREFIX_BYTES]
    tails = _TAILS[first.fragment : first.fragment + len(run)]
    heads = [packet[:DATA_HEAD_BYTES] for packet in run]
    # Compare all headers at once; this is the largest per-packet cost after decryption.
    if b"".join(heads) == prefix + prefix.join(tails):
        return len(run)
    return next(index for index, head in enumerate(heads) if head != prefix + tails[index])
