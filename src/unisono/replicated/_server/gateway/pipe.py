"""An in-memory stream between two event loops, which may be the same one or a simulated one."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from unisono._base.ring_interface import Buffer
from unisono._os.watched_socket import Watcher

UNREAD_WRITES_MAX: Final = 16
"""Together with the caller's limit on the size of a write, this bounds the buffered data."""


class PipeEnd:
    """A `Socket`. Only its own loop may use it; the two ends share nothing but atomic deques."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.peer: PipeEnd
        self._loop = loop
        self._unread: deque[memoryview] = deque()
        self._is_closed = False
        self._is_poll_scheduled = False
        self._on_readable: Watcher = None
        self._on_writable: Watcher = None

    def recv_into(self, buffer: memoryview, /) -> int:
        """Read from the peer's oldest write, like `socket.recv_into`."""
        is_at_end = self.peer._is_closed  # first, since the peer may write and then close
        if not self._unread:
            if is_at_end:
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
        if not (self._is_poll_scheduled or self._is_closed):
            self._is_poll_scheduled = True
            if asyncio._get_running_loop() is self._loop:  # waking it takes three system calls
                self._loop.call_soon(self._poll)
                return
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._poll)

    def _poll(self) -> None:
        """Call the callbacks for as long as their conditions hold, as a selector would."""
        self._is_poll_scheduled = False
        try:
            if self._on_readable is not None and self._can_read():
                self._on_readable()
            if self._on_writable is not None and self._can_write():
                self._on_writable()
        finally:
            wants_input = self._on_readable is not None and self._can_read()
            if wants_input or (self._on_writable is not None and self._can_write()):
                self._schedule_poll()

    def _can_read(self) -> bool:
        return bool(self._unread) or self.peer._is_closed

    def _can_write(self) -> bool:
        return len(self.peer._unread) < UNREAD_WRITES_MAX or self.peer._is_closed


def open_pipe(other_loop: asyncio.AbstractEventLoop) -> tuple[PipeEnd, PipeEnd]:
    """Return an end for the running loop and one for `other_loop`."""
    ours, theirs = PipeEnd(asyncio.get_running_loop()), PipeEnd(other_loop)
    ours.peer, theirs.peer = theirs, ours
    return ours, theirs
