"""A kernel watchdog device, which resets the host unless it is fed in time.

A process that exits without calling `disarm` leaves the watchdog armed. See
Documentation/watchdog/watchdog-api.rst in the Linux source.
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
    """An armed watchdog device."""

    __slots__ = ("_descriptor", "_ioctl", "timeout_seconds")

    def __init__(self, path: str, timeout_seconds: int, ioctl: Ioctl = _ioctl) -> None:
        """Open and arm the device. If this raises OSError, the watchdog is not armed."""
        self._ioctl = ioctl
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            answer = ioctl(self._descriptor, WDIOC_SETTIMEOUT, _NUMBER.pack(timeout_seconds))
        except OSError:
            self.disarm()
            raise
        self.timeout_seconds: int = _NUMBER.unpack(answer)[0]
        """The timeout in effect, which the driver may have rounded."""

    def feed(self) -> None:
        """Restart the timeout. Raise OSError on failure."""
        os.write(self._descriptor, b"\0")

    def disarm(self) -> None:
        """Stop the watchdog and close the device. A driver that cannot stop logs that itself."""
        with suppress(OSError):  # not every driver supports this ioctl
            self._ioctl(self._descriptor, WDIOC_SETOPTIONS, _NUMBER.pack(WDIOS_DISABLECARD))
        with suppress(OSError):
            os.write(self._descriptor, MAGIC_CLOSE)
        os.close(self._descriptor)

    def abandon(self) -> None:
        """Close the device and leave it armed, so that the host will be reset."""
        os.close(self._descriptor)
