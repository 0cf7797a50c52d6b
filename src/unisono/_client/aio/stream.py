"""The stream protocol under asyncio: a socket that the loop watches and nobody else touches.

Invariants:  a reader that does not read stops the socket, not the memory; what the daemon wrote
             before its end is received, though sending failed first; nothing is copied on its way
             out but messages that share a batch.
See:         `unisono._client.aio.watched_socket` says what a socket has to do.
"""

from __future__ import annotations

import socket
import weakref
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from unisono._base.errors import WireError
from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX
from unisono._base.ring_interface import Buffer
from unisono._client.aio.waiters import Waiters
from unisono._client.aio.watch import call, end_forgotten
from unisono._client.aio.watched_socket import Socket
from unisono._client.commits import Commit
from unisono._client.core import Added
from unisono._client.limits import (
    CLIENT_INBOX_BYTES_MAX,
    CLIENT_INBOX_BYTES_RESUME,
    CLIENT_UNREAD_SECONDS_MAX,
)
from unisono._client.stream import StreamCore
from unisono._linux import forks

_T = TypeVar("_T")


class StreamConnection:
    """The stream protocol on a connected socket."""

    __slots__ = (
        "__weakref__",
        "_due",
        "_full",
        "_is_open",
        "_on_input",
        "_paused",
        "_socket",
        "_waiters",
        "_watches_room",
        "add",
        "add_many",
        "core",
    )

    def __init__(self, stream: Socket) -> None:
        self.core = StreamCore()
        self.add: Callable[[Buffer, bool], Added] = self.core.add
        self.add_many = self.core.add_many
        self._is_open = False
        self._waiters = Waiters()
        self._socket = stream
        self._on_input = partial(call, weakref.ref(self), StreamConnection._on_readable)
        self._is_open = True
        self._paused = True
        self._full = False
        """Too much is unsent: senders wait until a quarter of it is left."""
        self._watches_room = False
        self._due = False
        self._pause(False)
        forks.watch(self)

    def __del__(self) -> None:
        if self._is_open:
            end_forgotten(self.core, self._waiters.loop, (), self._socket.close)

    def disown(self) -> None:
        """This process was forked: the loop and what it watches are its parent's."""
        self.core.disown()
        self._is_open = False
        self._socket.disown()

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
        self._fill_socket()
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
            self._socket.watch_input(None if pause else self._on_input)

    def _end(self, reason: str) -> None:
        self.core.fail(reason)
        self._full = False
        if self._is_open:
            self._is_open = False
            self._socket.close()
        self._waiters.wake()

    # -- sending -----------------------------------------------------------------------------------

    def _flush_all(self) -> None:
        self._due = False
        self.core.finish()
        self._send()

    def _send(self) -> None:
        """Send what finds space; nothing does while the socket is watched for space."""
        if not self._watches_room:
            self._fill_socket()
        self._look_at_rest()

    def _on_room(self) -> None:
        self._fill_socket()
        self._look_at_rest()

    def _fill_socket(self) -> None:
        core = self.core
        try:
            while core.unsent_bytes and self._is_open:
                core.sent(self._socket.sendmsg(core.output(), (), socket.MSG_NOSIGNAL))
        except BlockingIOError:
            self._watch_room(True)
        except OSError as reason:
            self._read_rest()
            self._end(str(reason))
        else:
            self._watch_room(False)

    def _watch_room(self, watch: bool) -> None:
        if watch is self._watches_room or not self._is_open:
            return
        self._watches_room = watch
        self._socket.watch_room(self._on_room if watch else None)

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

    def _receive(self) -> bool:
        """Read once; False when nothing is there, or nothing will come any more."""
        try:
            count = self._socket.recv_into(self.core.space())
            if not count:
                self._end("the daemon closed the connection")
            elif self.core.received(count):
                self._waiters.wake()
        except BlockingIOError:
            return False
        except OSError as reason:
            self._end(str(reason))
        except WireError as reason:
            self._end(f"the daemon broke the protocol: {reason}")
        return self._is_open

    def _read_rest(self) -> None:
        """Receive what the daemon wrote before its end, at most what the socket holds."""
        while self._is_open and self._receive():
            pass
