"""The output that is waiting for one client, in log order."""

from collections import deque
from collections.abc import Iterator

from unisono.replicated._client.remote import wire
from unisono.replicated._client.remote.link import FrameCore
from unisono.replicated._log.protocol.snapshot import cut_into_chunks
from unisono.replicated._server.gateway.limits import FRAME_OVERHEAD_BYTES, WRITE_BYTES


class Outbox:
    """Frames, and at most one snapshot, which is encoded only as fast as the client reads it."""

    __slots__ = ("has_snapshot", "items", "size")

    def __init__(self) -> None:
        self.items: deque[bytes | Iterator[bytes]] = deque()
        self.size = 0
        """The memory that the frames take, in bytes."""
        self.has_snapshot = False

    def add_snapshot(self, name: bytes, records: Iterator[bytes]) -> None:
        """Append the snapshot of an object."""
        self.has_snapshot = True
        self.items.append(_frame_snapshot(name, records))

    def move_to(self, core: FrameCore) -> None:
        """Queue one write's worth of frames on a connection."""
        items = self.items
        while items and core.unsent_bytes < WRITE_BYTES:
            if isinstance(item := items[0], bytes):
                self.size -= len(item) + FRAME_OVERHEAD_BYTES
                core.queue(item)
                items.popleft()
            elif frame := next(item, b""):
                core.queue(frame)
            else:
                items.popleft()
                self.has_snapshot = False


def _frame_snapshot(name: bytes, records: Iterator[bytes]) -> Iterator[bytes]:
    for chunk in cut_into_chunks(records, WRITE_BYTES):
        yield wire.encode_frame(wire.SnapshotChunk(name, chunk))
    yield wire.encode_frame(wire.SnapshotChunk(name, b""))
