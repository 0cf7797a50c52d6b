"""One connection to a member, which never waits. Any thread may drive it, one at a time."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Any, Final

from unisono._base.errors import UnisonoError
from unisono._base.limits import KIB
from unisono.store.client.remote.channel import Channel
from unisono.store.client.remote.dial import Steps, Wait

if TYPE_CHECKING:
    from unisono._os.socket_driver import RawSocket, Socket

READ_BYTES: Final = 64 * KIB
_SEND_FLAGS: Final = getattr(socket, "MSG_NOSIGNAL", 0)


class PolledTransport:
    """A `Transport`. The driver closes its sockets once no thread is polling them."""

    def __init__(
        self, channel: Channel, steps: Steps[RawSocket | Socket], opened: list[Any]
    ) -> None:
        """Prepare to run the `steps` of a dial, which add their sockets to `opened`."""
        self.channel = channel
        self.is_closed = self.is_blocked = False
        self.wait = Wait(None, seconds=0)
        self.opened = opened
        self._steps = steps
        self.stream: RawSocket | Socket | None = None
        self._sending: bytes | memoryview = b""
        self._error: Exception | None = None

    def receive(self, buffer: memoryview) -> bool:
        """Continue the dial, or read once. Return True if the channel has had an event."""
        if self.stream is None:
            return self._continue_dial()
        try:
            count = self.stream.recv_into(buffer)
        except BlockingIOError:
            if self._error is None:
                return False
            count = 0
        except OSError as error:
            count, self._error = 0, _check_origin(error)
        if count:
            self.channel.on_input(buffer[:count])
        else:
            self.channel.on_failure(self._error or OSError("the peer closed the connection"))
        return True

    def _continue_dial(self) -> bool:
        try:
            self.wait = next(self._steps)
        except StopIteration as stop:
            self.stream, self.wait = stop.value, Wait(self.opened[-1])
            self.channel.on_connected()
        except (OSError, UnisonoError) as error:
            self.channel.on_failure(_check_origin(error))
        else:
            if self.wait.is_accepted:
                self.channel.on_accepted()
            return False
        return True

    def flush(self) -> None:
        """Write as much of the channel's output as the socket takes."""
        if self.stream is None or self._error is not None:
            return
        channel, was_blocked = self.channel, self.is_blocked
        try:
            while self._sending or channel.output:
                if not (data := self._sending):  # TLS must repeat a blocked write unchanged
                    data = self._sending = b"".join(channel.output)
                    channel.output = []
                count = self.stream.sendmsg((data,), (), _SEND_FLAGS)
                self._sending = memoryview(data)[count:] if count < len(data) else b""
                if was_blocked:
                    channel.on_progress()
        except BlockingIOError:
            pass
        except OSError as error:  # read on, since the member's last frames may say why
            self._error, self.wait = _check_origin(error), Wait(None, seconds=0)
        if (was_blocked or self._sending) and was_blocked != bool(self._sending):
            self.is_blocked = not was_blocked
            self.wait = self.wait._replace(is_writing=self.is_blocked)

    def close(self) -> None:
        """Stop using the connection."""
        self.is_closed, self.wait = True, Wait(None)


def _check_origin(error: Exception) -> Exception:
    """Return an I/O error, but raise a bare TimeoutError, which comes from a signal handler."""
    if type(error) is TimeoutError and error.errno is None:
        raise error
    return error
