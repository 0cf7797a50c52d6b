"""A serial port that behaves like a connected socket.

Interface:   termios(3), tty_ioctl(4).
Corosync:    fence-agents agents/virt/client/serial.c.
Invariants:  one program at a time talks to the port; every wait ends.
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
"""For how long the lines are off first: what is left of an earlier conversation ends with it."""


class SerialPort:
    """An open port: raw, eight bits without parity, with hardware flow control."""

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
            pass  # a pseudo-terminal has no such lines
        termios.tcflush(self._descriptor, termios.TCIOFLUSH)

    def settimeout(self, value: float | None, /) -> None:
        """Seconds that one call may wait."""
        self._timeout_ms = None if value is None else value * 1000

    def recv(self, bufsize: int, /) -> bytes:
        """What has arrived, at least a byte; none when the line was closed."""
        self._wait(POLLIN)
        return os.read(self._descriptor, bufsize)

    def sendall(self, data: bytes, /) -> None:
        """Send all of it."""
        while data:
            self._wait(POLLOUT)
            data = data[os.write(self._descriptor, data) :]

    def close(self) -> None:
        """The lock ends with it."""
        os.close(self._descriptor)

    def _wait(self, event: int) -> None:
        ready = poll()
        ready.register(self._descriptor, event)
        if not ready.poll(self._timeout_ms):
            raise TimeoutError("timed out")
