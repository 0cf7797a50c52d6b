"""The stream protocol under asyncio: a socket that the loop watches and nobody else touches.

Invariants:  a reader that does not read stops the socket, not the memory; what the daemon wrote
             before its end is received, though sending failed first; nothing is copied on its way
             out but messages that share a batch.
See:         `unisono._client.aio.watched_socket` says what a socket has to do.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX
from unisono._base.ring_interface import Buffer
from unisono._client.aio.driver import SocketDriver
from unisono._client.aio.watched_socket import Socket
from unisono._client.commits import Commit
from unisono._client.core import Added
from unisono._client.limits import (
    CLIENT_INBOX_BYTES_MAX,
    CLIENT_INBOX_BYTES_RESUME,
    CLIENT_UNREAD_SECONDS_MAX,
)
from unisono._client.stream import StreamCore

_T = TypeVar("_T")


class StreamConnection(SocketDriver[StreamCore]):
    """The stream protocol on a connected socket."""

    __slots__ = ("_due", "_full", "_paused", "add", "add_many")

    def __init__(self, stream: Socket) -> None:
        self._paused = False
        self._full = False
        """Whether senders must wait. Set at the limit of unsent data, cleared at a quarter of it."""
        self._due = False
        super().__init__(stream, StreamCore())
        self.add: Callable[[Buffer, bool], Added] = self.core.add
        self.add_many = self.core.add_many

    def _describe_leak(self) -> str:
        return self.core.describe_leak()

    # -- for the session ---------------------------------------------------------------------------

    def order(self, do: Callable[[], _T], _deadline: float | None = None) -> _T:
        """Let the core queue something; alone with it where there are threads."""
        return do()

    def flush_soon(self) -> bool:
        """Send everything soon; False: wait in `flush` first.

        At once when all that was sent has come back, as Nagle's algorithm does (RFC 896); else at
        the end of this turn of the loop, together with what else is sent until then.
        """
        if not self._due:
            commits = self.core.commits
            if commits.sent == commits.back:
                self._flush_all()
            else:
                self._due = True
                self._waiters.loop.call_soon(self._flush_all)
        return not self._full

    async def flush(self, deadline: float | None = None) -> None:
        """Send what is complete; waits while too much is unsent. ConnectionLost."""
        self._send()
        if self._full:
            await self._wait_for_room(deadline)
        self.core.check()

    async def progress(self, seen: int, deadline: float | None) -> None:
        """Until the core's version differs from `seen`, or perhaps earlier."""
        if self._paused:
            self.resume()
        if self.core.version == seen:
            await self._waiters.wait(deadline)

    async def settle(self, commit: Commit) -> None:
        """Until it is known what became of the message; ClusterError TIMEOUT if nobody reads."""
        while not commit.is_settled:
            taken = self.core.taken_bytes
            self.resume()
            await self._waiters.settle(commit, CLIENT_UNREAD_SECONDS_MAX)
            if not commit.is_settled:
                self.core.check_read(taken, CLIENT_UNREAD_SECONDS_MAX)

    def close(self) -> None:
        """End the connection; what the socket takes at once is still sent."""
        self.core.finish()
        self._write()
        self._end("closed")

    async def _wait_for_room(self, deadline: float | None) -> None:
        core, loop = self.core, self._waiters.loop
        taken, start = core.taken_bytes, loop.time()
        while self._full:
            core.check_read(taken, loop.time() - start)
            self.resume()
            await self._waiters.wait(deadline, CLIENT_UNREAD_SECONDS_MAX)

    def resume(self) -> None:
        """Read the socket again if enough of the inbox was taken."""
        if self._paused and self.core.inbox_bytes < CLIENT_INBOX_BYTES_RESUME:
            self._pause(False)

    def _pause(self, pause: bool) -> None:
        if self._is_open:
            self._paused = pause
            self._socket.watch_input(None if pause else self._read_callback)

    def _end(self, reason: str) -> None:
        self.core.fail(reason)
        self._full = False
        self._close_socket()

    # -- sending -----------------------------------------------------------------------------------

    def _flush_all(self) -> None:
        self._due = False
        self.core.finish()
        self._send()

    def _send(self) -> None:
        """Send what finds space; nothing does while the socket is watched for space."""
        if not self._is_write_blocked:
            self._write()
        self._look_at_rest()

    def _on_writable(self) -> None:
        self._write()
        self._look_at_rest()

    def _look_at_rest(self) -> None:
        """Let senders wait, or go on, by what the socket did not take."""
        unsent = self.core.unsent_bytes
        if not self._full:
            # Not less than the bound at which the core refuses: who is refused must wait.
            self._full = self._is_open and unsent >= CLIENT_UNSENT_BYTES_MAX
        elif unsent <= CLIENT_UNSENT_BYTES_MAX // 4:
            self._full = False
            self._waiters.wake()

    # -- receiving ---------------------------------------------------------------------------------

    def _on_readable(self) -> None:
        self._receive()
        if self.core.inbox_bytes > CLIENT_INBOX_BYTES_MAX and not self._paused:
            self._pause(True)
