"""The asyncio connection for the stream protocol, which adds flow control to `SocketDriver`.

If the application stops reading, the connection stops reading its socket, so memory use is bounded.
Outgoing payloads are copied only to combine them into a batch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol, TypeVar

from unisono._base.ids import Buffer
from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX
from unisono._os.socket_driver import Socket, SocketDriver
from unisono._os.waiters import resolve
from unisono.engine.client.core import (
    CLIENT_INBOX_BYTES_MAX,
    CLIENT_INBOX_BYTES_RESUME,
    CLIENT_UNREAD_SECONDS_MAX,
    AddResult,
    Commit,
    Core,
)
from unisono.engine.client.stream import StreamCore

_T = TypeVar("_T")


class DatagramReceiver(Protocol):
    """The consumer of the datagrams that the daemon relays to a replica."""

    def on_datagram(self, datagram: bytes, sender: tuple[int, int]) -> None:
        """Process a datagram from the member with this node ID and PID."""

    def on_batch_end(self) -> None:
        """Act on the datagrams so far, because no more are waiting."""


class StreamConnection(SocketDriver[StreamCore]):
    """An asyncio connection that speaks the stream protocol."""

    __slots__ = ("_is_flush_scheduled", "_is_full", "_is_paused", "add", "add_many", "receiver")

    def __init__(self, stream: Socket) -> None:
        self._is_paused = False
        self._is_full = False
        """Whether senders must wait. Set at the unsent limit and cleared at a quarter of it."""
        self._is_flush_scheduled = False
        self.receiver: DatagramReceiver | None = None
        super().__init__(stream, StreamCore())
        self.add: Callable[[Buffer, bool], AddResult] = self.core.add
        self.add_many = self.core.add_many

    def _describe_leak(self) -> str:
        return self.core.describe_leak()

    # -- interface ---------------------------------------------------------------------------------

    def run_locked(self, operation: Callable[[], _T], _deadline: float | None = None) -> _T:
        """Call `operation`, which may modify the core. Under asyncio this needs no lock."""
        return operation()

    def flush_soon(self) -> bool:
        """Arrange for all queued messages to be sent. Return False if the caller must `flush`.

        As in Nagle's algorithm (RFC 896), messages are sent immediately if none is in flight.
        Otherwise they are batched until the end of this event-loop iteration.
        """
        if not self._is_flush_scheduled:
            commits = self.core.commits
            if commits.sent == commits.delivered:
                self._flush_all()
            else:
                self._is_flush_scheduled = True
                self._waiters.loop.call_soon(self._flush_all)
        return not self._is_full

    async def flush(self, deadline: float | None = None) -> None:
        """Send the closed batches, and wait while the send buffer is full.

        Raises:
            ClusterTimeout: If `deadline` passes, or the application has stopped reading.
            ConnectionLost: If the connection has ended.
        """
        self._send()
        if self._is_full:
            await self._wait_until_writable(deadline)
        self.core.check()

    async def wait_for_change(self, seen: int, deadline: float | None) -> None:
        """Wait until the core's version may differ from `seen`, or raise ClusterTimeout."""
        if self._is_paused:
            self.resume()
        if self.core.version == seen:
            await self._waiters.wait(deadline)

    async def wait_for_commit(self, commit: Commit) -> None:
        """Wait until `commit` is settled. Raises ClusterTimeout if the inbox stays full."""
        await wait_until_settled(commit, self.core, self.resume)

    def close(self) -> None:
        """Send what the socket accepts without waiting, then close the connection."""
        self.core.finish()
        self._write()
        self._end("closed")

    async def _wait_until_writable(self, deadline: float | None) -> None:
        core, loop = self.core, self._waiters.loop
        taken, start = core.taken_bytes, loop.time()
        while self._is_full:
            core.check_stalled(taken, loop.time() - start)
            self.resume()
            await self._waiters.wait(deadline, CLIENT_UNREAD_SECONDS_MAX)

    def resume(self) -> None:
        """Resume reading if the application has consumed enough of the inbox."""
        if self._is_paused and self.core.inbox_bytes < CLIENT_INBOX_BYTES_RESUME:
            self._pause(False)

    def _pause(self, pause: bool) -> None:
        if self._is_open:
            self._is_paused = pause
            self._socket.watch_readable(None if pause else self._read_callback)

    def _end(self, reason: str) -> None:
        self.core.fail(reason)
        self._is_full = False
        self._close_socket()

    # -- sending -----------------------------------------------------------------------------------

    def send_datagram(self, target: tuple[int, int], data: bytes) -> None:
        """Send a datagram through the daemon's relay, or drop it."""
        self.core.add_datagram(target, data)
        if not self._is_write_blocked:
            self._write()

    def _flush_all(self) -> None:
        self._is_flush_scheduled = False
        self.core.finish()
        self._send()

    def _send(self) -> None:
        """Write to the socket unless it is known to be full."""
        if not self._is_write_blocked:
            self._write()
        self._update_backpressure()

    def _on_writable(self) -> None:
        self._write()
        self._update_backpressure()

    def _update_backpressure(self) -> None:
        """Block or release senders according to the amount of unsent data."""
        unsent = self.core.unsent_bytes
        if not self._is_full:
            # The core refuses messages at the same limit, so a refused sender always has to wait.
            self._is_full = self._is_open and unsent >= CLIENT_UNSENT_BYTES_MAX
        elif unsent <= CLIENT_UNSENT_BYTES_MAX // 4:
            self._is_full = False
            self._waiters.wake()

    # -- receiving ---------------------------------------------------------------------------------

    def _on_readable(self) -> None:
        self._receive()
        if self.core.inbox_bytes > CLIENT_INBOX_BYTES_MAX and not self._is_paused:
            self._pause(True)
        if datagrams := self.core.datagrams:
            self.core.datagrams = []
            if receiver := self.receiver:
                for data, sender in datagrams:
                    receiver.on_datagram(data, sender)
                receiver.on_batch_end()


async def wait_until_settled(commit: Commit, core: Core, resume: Callable[[], None]) -> None:
    """Wait for a commit on any kind of connection. `resume` makes that connection read again."""
    while not commit.is_settled:
        taken = core.taken_bytes
        resume()
        await _wait_at_most(commit, CLIENT_UNREAD_SECONDS_MAX)
        if not commit.is_settled:
            core.check_stalled(taken, CLIENT_UNREAD_SECONDS_MAX)


async def _wait_at_most(commit: Commit, seconds: float) -> None:
    """Wait until `commit` is settled or `seconds` have passed."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[bool] = loop.create_future()
    commit.on_settled = lambda: resolve(future, True)
    timer = loop.call_later(seconds, resolve, future, False)
    try:
        await future
    finally:
        timer.cancel()
