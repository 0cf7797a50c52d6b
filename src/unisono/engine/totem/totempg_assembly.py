"""Reassembly of fragmented totempg messages.

Each origin has at most one incomplete message, of bounded size. See assembly and throw_away_mode in
Corosync's exec/totempg.c.
"""

from unisono._base.ids import NodeId
from unisono.engine.limits import MULTICAST_BYTES_MAX
from unisono.engine.totem.wire.pg import decode_packet


class _PartialMessage:
    __slots__ = ("bytes_held", "fragment", "fragments")

    def __init__(self) -> None:
        self.fragment = 0
        self.fragments: list[memoryview] = []
        self.bytes_held = 0


class Assembler:
    """Reassembly buffers for all origins. Sync and regular traffic use separate instances."""

    __slots__ = ("orphans", "partial")

    def __init__(self) -> None:
        self.partial: dict[NodeId, _PartialMessage] = {}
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
        partial = self.partial.pop(origin, None)
        if continuation:
            if partial is None or partial.fragment != continuation:
                self.orphans += 1
                partial = None
                if len(parts) == 1:
                    # Keep nothing, so that any further fragment is treated as an orphan too.
                    return []
                del parts[0]
            elif len(parts) > 1 or not fragmented:
                fragments = [*partial.fragments, parts[0]]
                parts[0] = memoryview(b"".join(fragments))
                partial = None
        elif partial is not None:
            self.orphans += 1
            partial = None
        if fragmented:
            self._store_fragment(origin, partial or _PartialMessage(), fragmented, parts.pop())
        return parts

    def _store_fragment(
        self, origin: NodeId, partial: _PartialMessage, fragment: int, data: memoryview
    ) -> None:
        partial.bytes_held += len(data)
        if partial.bytes_held > MULTICAST_BYTES_MAX:
            self.orphans += 1
            return
        partial.fragment = fragment
        partial.fragments.append(data)
        self.partial[origin] = partial

    def discard(self, origin: NodeId) -> None:
        """Discard the incomplete message from `origin`, if any."""
        self.partial.pop(origin, None)

    def clear(self) -> None:
        """Discard all incomplete messages."""
        self.partial.clear()
