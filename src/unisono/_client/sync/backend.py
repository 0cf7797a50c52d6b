"""Blocking calls under the generated source: connections, lock, sleep and clock.

Invariants:  one thread reads at a time and one writes; who cannot write reads meanwhile, so that
             two full sockets never wait for each other. A descriptor is closed by the last thread
             that uses it: who ends a connection only shuts it down, which wakes the others.
See:         `unisono._client.aio.backend` offers the same names to the source.
"""

import os
import select
import socket
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Final, TypeVar, TypeVarTuple

from unisono._base.errors import (
    ClusterTimeout,
    ConnectionLost,
    UnisonoError,
    UsageError,
    WireError,
)
from unisono._base.ring_interface import Buffer
from unisono._client import qb_client
from unisono._client.commits import Commit
from unisono._client.core import Added, Core, State
from unisono._client.cpg import CpgCore
from unisono._client.discovery import connect_stream
from unisono._client.limits import CLIENT_INBOX_BYTES_MAX, CLIENT_UNREAD_SECONDS_MAX
from unisono._client.stream import StreamCore
from unisono._client.sync.clock import now, sleep
from unisono._client.sync.driver import SocketDriver
from unisono._linux import forks
from unisono._linux.qb.endpoint import Endpoint

__all__ = ["Connection", "Lock", "now", "open_qb", "open_stream", "sleep"]

Lock = threading.RLock
_T = TypeVar("_T")
_Ts = TypeVarTuple("_Ts")

_PAUSE_SECONDS_MIN: Final = 0.0002
_PAUSE_SECONDS_MAX: Final = 0.01
"""libqb wakes nobody for a reply, nor for space to send: one looks at growing intervals."""
_AT_ONCE: Final = (False,)
_PATIENTLY: Final = (True,)


class IoLock:
    """Whose turn it is: a lock, and `is_taken` by which a signal handler knows its own thread."""

    __slots__ = ("is_taken", "lock")

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.is_taken = False

    def try_to(self, do: Callable[[], None]) -> bool:
        """Call `do` unless it is somebody's turn, this thread's included; whether it was called."""
        got: list[bool] = []
        try:
            # One call: an exception from a signal handler finds the lock noted, or not taken.
            got.extend(map(self.lock.acquire, _AT_ONCE))
            if True not in got or self.is_taken:
                return False
            self.is_taken = True
            try:
                do()
            finally:
                self.is_taken = False
            return True
        finally:
            if True in got:
                self.lock.release()


class Connection(ABC):
    """What both protocols share: who may read and write, how one waits, and who closes."""

    __slots__ = ("__weakref__", "_closing", "_reading", "_writing")
    core: Core

    def __init__(self) -> None:
        self._reading = IoLock()
        self._writing = IoLock()
        self._closing = threading.RLock()
        forks.watch(self)

    def disown(self) -> None:
        """This process was forked: threads that had their turn exist in its parent only."""
        self._reading, self._writing, self._closing = IoLock(), IoLock(), threading.RLock()
        self.core.disown()
        self._disown()

    # -- for the session ---------------------------------------------------------------------------

    def order(self, do: Callable[[], _T], deadline: float | None = None) -> _T:
        """Let the core queue something, alone with it. ClusterError TIMEOUT."""
        return self._alone_until(deadline, self._writing, do)

    def add(self, data: Buffer, safe: bool) -> Added:
        """Queue one message."""
        return self._alone(self._writing, self.core.add, data, safe)

    def add_many(self, payloads: Sequence[Buffer], start: int, safe: bool) -> int:
        """Queue messages from `start` on; where it stopped."""
        return self._alone(self._writing, self.core.add_many, payloads, start, safe)

    def flush_soon(self) -> bool:
        """Send everything now: a blocking program has no later."""
        self._alone(self._writing, self._send_all, None)
        self.core.check()
        return True

    def flush(self, deadline: float | None = None) -> None:
        """Send everything. ConnectionLost, TIMEOUT.

        After an exception from a signal handler the next call goes on where this one stopped.
        """
        self._alone_until(deadline, self._writing, self._send_all, deadline)
        self.core.check()

    def progress(self, seen: int, deadline: float | None) -> None:
        """Until the core's version differs from `seen`; ClusterError TIMEOUT."""
        self._alone_until(deadline, self._reading, self._await_change, seen, deadline)

    def resume(self) -> None:  # noqa: B027  asyncio's connections have something to do here
        """Nothing: who waits for an event reads."""

    def settle(self, commit: Commit) -> None:
        """Until it is known what became of the message; ClusterError TIMEOUT if nobody reads.

        Reads as long as no other thread does, and never for long: others have their time-outs.
        """
        settled = threading.Event()
        commit.on_settled = settled.set
        core, taken, start = self.core, -1, 0.0
        while not commit.is_settled:
            if core.taken_bytes != taken:
                taken, start = core.taken_bytes, now()
            core.check_read(taken, now() - start)
            if self._read_unless_full(self._read_soon):
                settled.wait(_PAUSE_SECONDS_MIN)  # whoever waits for his turn has it now
            else:
                settled.wait(_PAUSE_SECONDS_MAX)
        if core.state is State.LOST:
            self._let_go()

    def _read_soon(self) -> None:
        if self._wait(_PAUSE_SECONDS_MAX):
            self._read()

    def close(self) -> None:
        """End the connection; another thread that waits for it wakes."""
        self._end("closed")
        self._let_go()

    # -- turns -------------------------------------------------------------------------------------

    def _alone(self, turn: IoLock, do: Callable[[*_Ts], _T], *arguments: *_Ts) -> _T:
        """`do` while it is this thread's turn, and close what has ended meanwhile."""
        try:
            with turn.lock:
                if turn.is_taken:
                    raise UsageError(
                        "a signal handler used the group whose call it had interrupted;"
                        " let it set a flag instead"
                    )
                turn.is_taken = True
                try:
                    return do(*arguments)
                finally:
                    turn.is_taken = False
        finally:
            if self.core.state is State.LOST:
                self._let_go()

    def _alone_until(
        self, deadline: float | None, turn: IoLock, do: Callable[[*_Ts], _T], *arguments: *_Ts
    ) -> _T:
        """The same; ClusterError TIMEOUT if another thread has its turn for longer than that."""
        if deadline is None:
            return self._alone(turn, do, *arguments)
        got: list[bool] = []
        try:
            # One call, as in `IoLock.try_to`.
            got.extend(map(turn.lock.acquire, _PATIENTLY, (max(deadline - now(), 0),)))
            if True not in got:
                raise ClusterTimeout
            return self._alone(turn, do, *arguments)
        finally:
            if True in got:
                turn.lock.release()
            if self.core.state is State.LOST:
                self._let_go()

    def _let_go(self) -> None:
        """Release the descriptors of a connection that has ended, unless somebody uses them.

        Whoever does comes here afterwards; one after the other, so the last one finds them free.
        """
        with self._closing:
            self._writing.try_to(self._release_unless_read)

    def _release_unless_read(self) -> None:
        self._reading.try_to(self._release)

    def _end(self, reason: str) -> None:
        """The connection is over: nobody waits for it any longer."""
        self.core.fail(reason)
        with self._closing:
            self._hang_up()

    # -- for the protocol backends -----------------------------------------------------------------

    def _send_all(self, deadline: float | None) -> None:
        self.core.check()
        try:
            self._send(deadline)
        except ClusterTimeout:  # an OSError too, but the connection remains usable
            raise
        except (OSError, WireError, ConnectionLost) as reason:
            self._end(str(reason))

    def _await_change(self, seen: int, deadline: float | None) -> None:
        core = self.core
        while core.version == seen and core.state is not State.LOST:
            left = None if deadline is None else deadline - now()
            if left is not None and left <= 0:
                raise ClusterTimeout
            if self._wait(left):
                self._read()

    def _read_unless_full(self, do: Callable[[], None]) -> bool:
        """`do`, which may read, if nobody else reads and there is space; whether it was called."""
        if self.core.inbox_bytes > CLIENT_INBOX_BYTES_MAX:
            return False
        try:
            return self._reading.try_to(do)
        finally:
            if self.core.state is State.LOST:
                self._let_go()

    def _read(self) -> None:
        """Take what came."""
        try:
            self._receive()
        except (OSError, ConnectionLost) as reason:
            self._end(str(reason))
        except WireError as reason:
            self._end(f"the daemon broke the protocol: {reason}")

    @abstractmethod
    def _send(self, deadline: float | None) -> None:
        """Send everything."""

    @abstractmethod
    def _wait(self, seconds: float | None) -> bool:
        """Wait until something may be read; False after `seconds`."""

    @abstractmethod
    def _receive(self) -> None:
        """Read once, and let the core have it."""

    @abstractmethod
    def _hang_up(self) -> None:
        """Shut the connection down: whoever waits for it wakes. Twice is harmless."""

    @abstractmethod
    def _disown(self) -> None:
        """Close the descriptors of a forked child, and leave the connection as it is."""

    @abstractmethod
    def _release(self) -> None:
        """Close the descriptors, which nobody uses. Twice is harmless."""


class StreamConnection(Connection, SocketDriver[StreamCore]):
    """A blocking connection that speaks the stream protocol."""

    core: StreamCore

    def __init__(self, stream: socket.socket) -> None:
        SocketDriver.__init__(self, stream, StreamCore())
        Connection.__init__(self)
        self._arrival = select.poll()
        """The reader's poll object. The descriptor stays open for as long as a thread reads."""
        self._arrival.register(stream, select.POLLIN)

    _receive = SocketDriver._receive
    _hang_up = SocketDriver._hang_up

    def _send(self, deadline: float | None) -> None:
        core = self.core
        taken, start = core.taken_bytes, now()
        core.finish()
        while True:
            try:
                if self._write():
                    return
            except OSError:
                self._reading.try_to(self._read_rest)
                raise
            core.check_read(taken, now() - start)
            self._wait_for_room(deadline)

    def _wait_for_room(self, deadline: float | None) -> None:
        """Until the daemon takes more; reads meanwhile, unless that is for another thread."""
        left = None if deadline is None else deadline - now()
        if left is not None and left <= 0:
            raise ClusterTimeout
        seconds = CLIENT_UNREAD_SECONDS_MAX if left is None else left

        def read_meanwhile() -> None:
            if self.core.has_frames or self._poll(select.POLLIN | select.POLLOUT, seconds):
                self._read()

        if not self._read_unless_full(read_meanwhile):
            self._poll(select.POLLOUT, seconds)

    def _read_rest(self) -> None:
        """Receive what the daemon wrote before its end."""
        while self.core.state is not State.LOST and self._wait(0):
            self._read()

    def _wait(self, seconds: float | None) -> bool:
        if self.core.has_frames:
            return True
        return bool(self._arrival.poll(None if seconds is None else seconds * 1000))

    def _disown(self) -> None:
        self._stream.close()

    def _release(self) -> None:
        self._stream.close()


class QbConnection(Connection):
    """libqb's CPG service."""

    __slots__ = ("_answering", "_client", "core")
    core: CpgCore

    def __init__(self, client: qb_client.QbClient) -> None:
        super().__init__()
        self.core = CpgCore(os.getpid())
        self._client = client
        self._answering = False

    def _send(self, deadline: float | None) -> None:
        pause, taken, start = _PAUSE_SECONDS_MIN, self.core.taken_bytes, now()
        while self.core.state is not State.LOST:
            if not self.core.output and self._client.announce():
                return
            if self.core.output and self._step(pause):
                pause = _PAUSE_SECONDS_MIN
                continue
            if deadline is not None and now() > deadline:
                raise ClusterTimeout
            self.core.check_read(taken, now() - start)
            self._read_meanwhile(pause)
            pause = min(pause * 2, _PAUSE_SECONDS_MAX)

    def _step(self, patience: float) -> bool:
        """One step with the front of the output; False when there is nothing to do but wait."""
        core, client = self.core, self._client
        request = core.output[0]
        if self._answering:
            try:
                return self._take_answer(patience)
            except (UnisonoError, OSError):
                raise
            except BaseException:
                # Nobody knows whether the answer was taken: better no connection than a wrong one.
                self._end("interrupted while it waited for an answer")
                raise
        if client.sent == core.sent_count:  # else an interrupted step has sent it
            held = client.flow_control
            if held == 1 or (held and request.multicast) or not client.try_send(request.pieces):
                return False
        if request.called:
            core.sent_count += 1
            self._answering = True
        else:
            core.sent()
        return True

    def _take_answer(self, patience: float) -> bool:
        reply = self._client.read_reply(patience)
        if reply is None:
            return False
        self._answering = False
        return self.core.answer(reply)

    def _read_meanwhile(self, seconds: float) -> None:
        def read() -> None:
            if self._wait(seconds):
                self._read()

        if not self._read_unless_full(read):
            sleep(seconds)

    def _wait(self, seconds: float | None) -> bool:
        if self._client.has_more:
            return True
        poll = select.poll()
        poll.register(self._client.fileno(), select.POLLIN)
        poll.register(self._client.liveness_fileno(), select.POLLIN)
        return bool(poll.poll(None if seconds is None else seconds * 1000))

    def _receive(self) -> None:
        events = self._client.events
        if not events:
            self._client.fetch()
        if events:
            self.core.receive(events)

    def _hang_up(self) -> None:
        self._client.hang_up()

    def _disown(self) -> None:
        self._client.disown()

    def _release(self) -> None:
        self._client.close()


def open_stream(endpoint: Endpoint) -> Connection:
    """Connect to our daemon's stream protocol. Errors of `connect_stream`."""
    return StreamConnection(connect_stream(endpoint))


def open_qb(endpoint: Endpoint, deadline: float) -> Connection:
    """Connect to the CPG service of our daemon or of Corosync."""
    timeout = max(deadline - now(), 0.001)
    return QbConnection(qb_client.connect(endpoint, timeout_seconds=timeout))
