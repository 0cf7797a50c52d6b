"""A watchdog of the kernel: it resets the machine unless somebody writes to it in time.

Interface:   `Watchdog(path)`, which arms it; `feed`, `disarm`, `abandon`.
See also:    Linux Documentation/watchdog/watchdog-api.rst; linux/watchdog.h.
Invariants:  who ends without `disarm` leaves it armed.
"""

import fcntl
import os
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeAlias

Ioctl: TypeAlias = Callable[[int, int, bytes], bytes]
WDIOC_SETOPTIONS: Final = 0x8004_5704
WDIOC_SETTIMEOUT: Final = 0xC004_5706
WDIOS_DISABLECARD: Final = 1
MAGIC_CLOSE: Final = b"V"
_NUMBER: Final = struct.Struct("i")


def _ioctl(descriptor: int, request: int, argument: bytes) -> bytes:
    return fcntl.ioctl(descriptor, request, argument)


class Watchdog:
    """One that is armed."""

    __slots__ = ("_descriptor", "_ioctl", "timeout_seconds")

    def __init__(self, path: str, timeout_seconds: int, ioctl: Ioctl = _ioctl) -> None:
        """Arm it; OSError when it cannot be had, and then it is not armed."""
        self._ioctl = ioctl
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            answer = ioctl(self._descriptor, WDIOC_SETTIMEOUT, _NUMBER.pack(timeout_seconds))
        except OSError:
            self.disarm()
            raise
        self.timeout_seconds: int = _NUMBER.unpack(answer)[0]
        """What the device has made of it."""

    def feed(self) -> None:
        """Begin the time-out anew. OSError."""
        os.write(self._descriptor, b"\0")

    def disarm(self) -> None:
        """The machine goes on without it. A driver that cannot be stopped logs that itself."""
        with suppress(OSError):  # not every driver knows this one
            self._ioctl(self._descriptor, WDIOC_SETOPTIONS, _NUMBER.pack(WDIOS_DISABLECARD))
        with suppress(OSError):
            os.write(self._descriptor, MAGIC_CLOSE)
        os.close(self._descriptor)

    def abandon(self) -> None:
        """Nobody feeds it any more: the machine will be reset."""
        os.close(self._descriptor)
