"""An in-memory stream between a member and a client on the same event loop."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Final

from unisono._base.ids import Buffer
from unisono._os.socket_driver import Watcher

UNREAD_WRITES_MAX: Final = 16
"""Together with the caller's limit on the size of a write, this bounds the buffered data."""


class PipeEnd:
    """A `Socket`. Only its event loop may use it."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.peer: PipeEnd
        self.is_eager = False
        """Whether the peer's write calls this end's reader before it returns.

        That saves an iteration of the loop. With only one such end, neither side is re-entered.
        """
        self._loop = loop
        self._unread: deque[memoryview] = deque()
        self._is_closed = False
        self._is_poll_scheduled = False
        self._on_readable: Watcher = None
        self._on_writable: Watcher = None

    def recv_into(self, buffer: memoryview, /) -> int:
        """Read from the peer's oldest write, like `socket.recv_into`."""
        if not self._unread:
            if self.peer._is_closed:
                return 0
            raise BlockingIOError
        data = self._unread[0]
        count = min(len(data), len(buffer))
        buffer[:count] = data[:count]
        if count < len(data):
            self._unread[0] = data[count:]
        else:
            self._unread.popleft()
            if self.peer._on_writable is not None:
                self.peer._schedule_poll()
        return count

    def sendmsg(self, pieces: Sequence[Buffer], _ancillary: object, _flags: int, /) -> int:
        """Pass all of `pieces` to the peer, or raise BlockingIOError if it has not kept up."""
        if self._is_closed or self.peer._is_closed:
            raise BrokenPipeError
        if len(self.peer._unread) >= UNREAD_WRITES_MAX:
            raise BlockingIOError
        if data := b"".join(pieces):
            self.peer._unread.append(memoryview(data))
            if self.peer.is_eager and not self.peer._is_poll_scheduled:
                self.peer._poll()
            else:
                self.peer._schedule_poll()
        return len(data)

    def watch_readable(self, call: Watcher) -> None:
        """Set or remove the read callback."""
        self._on_readable = call
        self._schedule_poll()

    def watch_writable(self, call: Watcher) -> None:
        """Set or remove the write callback."""
        self._on_writable = call
        self._schedule_poll()

    def close(self) -> None:
        """Close this end. The peer can still read what was written."""
        self.disown()
        self.peer._schedule_poll()

    def disown(self) -> None:
        """Close this end without notifying the peer."""
        self._is_closed = True
        self._on_readable = self._on_writable = None

    def _schedule_poll(self) -> None:
        if not (self._is_poll_scheduled or self._is_closed or self._loop.is_closed()):
            self._is_poll_scheduled = True
            self._loop.call_soon(self._poll)

    def _poll(self) -> None:
        """Call the callbacks for as long as their conditions hold, as a selector would."""
        self._is_poll_scheduled = False
        try:
            if self._on_readable is not None and (self._unread or self.peer._is_closed):
                self._on_readable()
            if self._on_writable is not None and self._can_write():
                self._on_writable()
        except Exception as error:  # noqa: BLE001  # it must not reach the peer
            context = {"message": "Exception in the callback of a pipe", "exception": error}
            self._loop.call_exception_handler(context)
        finally:
            wants_input = self._on_readable is not None and (self._unread or self.peer._is_closed)
            if wants_input or (self._on_writable is not None and self._can_write()):
                self._schedule_poll()

    def _can_write(self) -> bool:
        return len(self.peer._unread) < UNREAD_WRITES_MAX or self.peer._is_closed


def open_pipe(loop: asyncio.AbstractEventLoop) -> tuple[PipeEnd, PipeEnd]:
    """Return the member's end and the client's."""
    ours, theirs = PipeEnd(loop), PipeEnd(loop)
    ours.peer, theirs.peer = theirs, ours
    theirs.is_eager = True
    return ours, theirs
