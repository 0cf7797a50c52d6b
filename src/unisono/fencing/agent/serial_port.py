"""A serial port with the interface of a connected socket.

The port is locked for exclusive use, and all I/O honours the timeout. See termios(3), tty_ioctl(4)
and agents/virt/client/serial.c in fence-agents.
"""

from __future__ import annotations

import fcntl
import os
import termios
from select import POLLIN, POLLOUT, poll
from struct import pack
from time import sleep

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Final

_HANG_UP_SECONDS: Final = 0.3
"""How long DTR and RTS are dropped after opening, to end any earlier session."""


class SerialPort:
    """A serial port in raw 8N1 mode with hardware flow control."""

    def __init__(self, path: str, baud: int) -> None:
        try:
            self._descriptor = os.open(path, os.O_RDWR | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError as error:
            raise ConnectionError(f"Cannot open {path}: {error.strerror}") from None
        self._timeout_ms: float | None = None
        try:
            fcntl.lockf(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            self._set_up(getattr(termios, f"B{baud}"))
        except (OSError, termios.error) as error:
            self.close()
            raise ConnectionError(f"Cannot use {path} as a serial port: {error.args[1]}") from None

    def _set_up(self, speed: int) -> None:
        flags = termios.CS8 | termios.CREAD | termios.CLOCAL | termios.CRTSCTS
        *_, characters = termios.tcgetattr(self._descriptor)
        termios.tcsetattr(
            self._descriptor, termios.TCSANOW, [0, 0, flags, 0, speed, speed, characters]
        )
        lines = pack("i", termios.TIOCM_DTR | termios.TIOCM_RTS)
        try:
            fcntl.ioctl(self._descriptor, termios.TIOCMBIC, lines)
            sleep(_HANG_UP_SECONDS)
            fcntl.ioctl(self._descriptor, termios.TIOCMBIS, lines)
        except OSError:
            pass  # pseudo-terminals have no modem control lines
        termios.tcflush(self._descriptor, termios.TCIOFLUSH)

    def settimeout(self, value: float | None, /) -> None:
        """Set the timeout for each wait, in seconds."""
        self._timeout_ms = None if value is None else value * 1000

    def recv(self, bufsize: int, /) -> bytes:
        """Wait for data and return up to `bufsize` bytes, or b"" at end of file."""
        self._wait(POLLIN)
        return os.read(self._descriptor, bufsize)

    def sendall(self, data: bytes, /) -> None:
        while data:
            self._wait(POLLOUT)
            data = data[os.write(self._descriptor, data) :]

    def close(self) -> None:
        """Close the port and release its lock."""
        os.close(self._descriptor)

    def _wait(self, event: int) -> None:
        ready = poll()
        ready.register(self._descriptor, event)
        if not ready.poll(self._timeout_ms):
            raise TimeoutError("timed out waiting for the serial port")
