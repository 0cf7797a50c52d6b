"""Reassembly of fragmented CPG messages.

Both the daemon and the client library use this. Memory is bounded: each sender has at most one
incomplete message, which cannot grow beyond its declared size. Corosync reassembles in
`cpg_dispatch` (lib/cpg.c).
"""

from typing import Final, TypeAlias

from unisono._base.errors import WireError
from unisono._base.ids import Buffer
from unisono.engine.wire.ipc.cpg import Fragment

Sender: TypeAlias = tuple[int, int]
"""A sender's node ID and process ID."""
_FIRST: Final = int(Fragment.FIRST)
_LAST: Final = int(Fragment.LAST)


class Assembler:
    """Reassembles the fragmented messages of one group, separately for each sender."""

    __slots__ = ("_bytes_max", "_senders_max", "_incomplete")

    def __init__(self, *, bytes_max: int, senders_max: int) -> None:
        self._bytes_max = bytes_max
        self._senders_max = senders_max
        self._incomplete: dict[Sender, bytearray] = {}

    def add(
        self, sender: Sender, fragment: int, message_bytes: int, payload: Buffer
    ) -> bytearray | None:
        """Add a fragment. Return the complete message after the last fragment, or None before it.

        Raises:
            WireError: If the first fragment is missing, the sizes are inconsistent or a limit is
                exceeded. The incomplete message is discarded.
        """
        message = self._incomplete.pop(sender, None)
        if fragment == _FIRST:
            if len(self._incomplete) >= self._senders_max:
                raise WireError(
                    f"too many incomplete fragmented messages (maximum {self._senders_max})"
                )
            message = bytearray()
        if message is None:
            raise WireError("received a continuation without the first fragment")
        message += payload
        length, is_last = len(message), fragment == _LAST
        length_min = message_bytes if is_last else 0
        if not length_min <= length <= message_bytes <= self._bytes_max:
            raise WireError(
                f"fragments total {length} bytes, but the message declares {message_bytes} "
                f"(maximum {self._bytes_max})"
            )
        if is_last:
            return message
        self._incomplete[sender] = message
        return None

    def discard(self, sender: Sender) -> None:
        """Discard the incomplete message of a sender that has left."""
        self._incomplete.pop(sender, None)
