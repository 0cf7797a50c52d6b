"""Reassembly of fragmented totempg messages.

Each origin has at most one incomplete message, of bounded size. See assembly and throw_away_mode in
Corosync's exec/totempg.c.
"""

from unisono._base.ids import NodeId
from unisono._engine.limits import MULTICAST_BYTES_MAX
from unisono._engine.totem.wire.pg import decode_packet


class _Unfinished:
    __slots__ = ("bytes_held", "fragment", "pieces")

    def __init__(self) -> None:
        self.fragment = 0
        self.pieces: list[memoryview] = []
        self.bytes_held = 0


class Assembler:
    """Reassembly buffers for all origins. Sync and regular traffic use separate instances."""

    __slots__ = ("orphans", "unfinished")

    def __init__(self) -> None:
        self.unfinished: dict[NodeId, _Unfinished] = {}
        self.orphans = 0
        """The number of fragments dropped because the rest of their message was not received."""

    def accept(self, origin: NodeId, body: memoryview) -> list[memoryview]:
        """Add the body of an mcast and return the messages that it completes.

        A new member may receive the tail of a message that began before it joined. Such fragments
        are dropped and counted.

        Raises:
            WireError: If the packet is malformed.
        """
        fragmented, continuation, parts = decode_packet(body)
        unfinished = self.unfinished.pop(origin, None)
        if continuation:
            if unfinished is None or unfinished.fragment != continuation:
                self.orphans += 1
                unfinished = None
                if len(parts) == 1:
                    # Keep nothing, so that any further fragment is treated as an orphan too.
                    return []
                del parts[0]
            elif len(parts) > 1 or not fragmented:
                pieces = [*unfinished.pieces, parts[0]]
                parts[0] = memoryview(b"".join(pieces))
                unfinished = None
        elif unfinished is not None:
            self.orphans += 1
            unfinished = None
        if fragmented:
            self._keep(origin, unfinished or _Unfinished(), fragmented, parts.pop())
        return parts

    def _keep(
        self, origin: NodeId, unfinished: _Unfinished, fragment: int, piece: memoryview
    ) -> None:
        unfinished.bytes_held += len(piece)
        if unfinished.bytes_held > MULTICAST_BYTES_MAX:
            self.orphans += 1
            return
        unfinished.fragment = fragment
        unfinished.pieces.append(piece)
        self.unfinished[origin] = unfinished

    def forget(self, origin: NodeId) -> None:
        """Discard the incomplete message from `origin`, if any."""
        self.unfinished.pop(origin, None)

    def clear(self) -> None:
        """Discard all incomplete messages."""
        self.unfinished.clear()
