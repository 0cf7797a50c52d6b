"""Proof that this daemon's knowledge of the ring and its quorum is current.

A commit is no such proof. The log bypasses the ring, so the daemons of a view can commit while the
other nodes exclude them, and a daemon that is alone needs no message at all. A marker with safe
delivery returns only if the whole ring has received it, and after all earlier events of the group.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from unisono._base.errors import CommitUnknown

MARKER: Final = b"b"
"""The type byte of a marker, which is not sealed: a daemon accepts only its own."""


class RingBarrier:
    """Keeps at most one marker in flight. The callers that arrive meanwhile share the next."""

    def __init__(self) -> None:
        self.send: Callable[[bytes], None] = lambda marker: None
        self._returned = self._requested = 0
        self._is_closed = False
        self._changed = asyncio.Event()

    def request(self) -> int:
        """Return the number of a marker that will be sent no earlier than now."""
        is_idle = self._requested == self._returned
        self._requested = self._returned + (1 if is_idle else 2)
        if is_idle:
            self.resend()
        return self._requested

    async def wait(self, number: int) -> None:
        """Wait until a marker has returned. Raises CommitUnknown after `close`."""
        while self._returned < number:
            if self._is_closed:
                raise CommitUnknown("this daemon left the group before the ring had responded")
            self._changed.clear()
            await self._changed.wait()

    def resend(self) -> None:
        """Send the marker that is awaited, if any."""
        if self._requested > self._returned:
            self.send(self._next_marker())

    def on_marker(self, marker: bytes) -> None:
        """Handle this daemon's own marker, delivered in a regular configuration."""
        if marker == self._next_marker():
            self._returned += 1
            self._changed.set()
            self.resend()

    def close(self) -> None:
        """Fail all current and future waits."""
        self._is_closed = True
        self._changed.set()

    def _next_marker(self) -> bytes:
        return MARKER + b"%d" % (self._returned + 1)
