"""The blocking driver, which connects any sans-I/O core to a non-blocking stream socket.

Each system call and the recording of its result happen in a single C call (`list.extend` over
`map`), so an exception raised by a signal handler can neither lose nor repeat data. The driver does
no locking: its subclasses decide which thread may read or write.
"""

import select
import socket
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import Final, Generic, TypeVar

from unisono._os.portable import SEND_FLAGS
from unisono._os.socket_core import SocketCore

_NO_ANCILLARY: Final = ((),)
_SEND_FLAGS: Final = (SEND_FLAGS,)
_Core = TypeVar("_Core", bound=SocketCore)


class SocketDriver(ABC, Generic[_Core]):
    """Reads and writes a socket on behalf of a core."""

    def __init__(self, stream: socket.socket, core: _Core) -> None:
        self.core = core
        self._stream = stream

    @abstractmethod
    def _end(self, reason: str) -> None:
        """Report the end of the connection to the core, and call `_hang_up`."""

    def _write(self) -> bool:
        """Send as much output as the socket accepts. Return True if nothing is left."""
        core, sendmsg = self.core, self._stream.sendmsg
        while True:
            core.sent()
            if not core.unsent_bytes:
                return True
            try:
                core.sent_counts.extend(map(sendmsg, (core.output(),), _NO_ANCILLARY, _SEND_FLAGS))
            except BlockingIOError:
                return False

    def _receive(self) -> None:
        """Read once without blocking, and pass the data to the core."""
        core = self.core
        if not core.has_frames:
            try:
                core.received_counts.extend(map(self._stream.recv_into, (core.space(),)))
            except BlockingIOError:
                return
        if core.received_counts == [0]:
            self._end("the daemon closed the connection")
        else:
            core.received()

    def _poll(self, events: int, seconds: float | None, wakeup_fd: int = -1) -> bool:
        """Wait for `events` on the socket, or for `wakeup_fd` to become readable.

        Return True if the socket should be read, because it has data or has been closed.
        """
        poll = select.poll()
        descriptor = self._stream.fileno()
        poll.register(descriptor, events)
        if wakeup_fd >= 0:
            poll.register(wakeup_fd, select.POLLIN)
        ready = dict(poll.poll(None if seconds is None else seconds * 1000))
        return bool(ready.get(descriptor, 0) & ~select.POLLOUT)

    def _hang_up(self) -> None:
        """Shut the socket down, which wakes every thread that is polling it."""
        with suppress(OSError):
            self._stream.shutdown(socket.SHUT_RDWR)
