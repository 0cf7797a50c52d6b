"""Status notifications for the service manager, using the protocol of sd_notify(3).

Sending never blocks or raises, even if no manager is listening.
"""

import os
import socket
from collections.abc import MutableMapping
from contextlib import suppress
from typing import Final

_SOCKET: Final = "NOTIFY_SOCKET"
_WATCHDOG_US: Final = "WATCHDOG_USEC"
_WATCHDOG_PID: Final = "WATCHDOG_PID"
_JOURNAL_STREAM: Final = "JOURNAL_STREAM"
_STANDARD_ERROR: Final = 2
_US_PER_SECOND: Final = 1_000_000


def is_stderr_the_journal() -> bool:
    """Return True if the service manager has connected standard error to the journal."""
    try:
        stream = os.fstat(_STANDARD_ERROR)
    except OSError:
        return False
    return os.environ.get(_JOURNAL_STREAM) == f"{stream.st_dev}:{stream.st_ino}"


class Notifier:
    """A connection to the service manager that started this process, if there is one."""

    __slots__ = ("_address", "watchdog_seconds")

    def __init__(self, environ: MutableMapping[str, str]) -> None:
        """Read the manager's variables and remove them from `environ`, so children lack them."""
        self._address = environ.pop(_SOCKET, "")
        pid = environ.pop(_WATCHDOG_PID, "")
        microseconds = environ.pop(_WATCHDOG_US, "")
        is_ours = pid in {"", str(os.getpid())}
        self.watchdog_seconds: float | None = None
        """The manager kills the process unless `alive` is called within this interval."""
        if is_ours and microseconds.isdecimal() and int(microseconds):
            self.watchdog_seconds = int(microseconds) / _US_PER_SECOND

    def ready(self, status: str) -> None:
        """Report that start-up is complete, with a human-readable `status`."""
        self._send("READY=1", f"STATUS={status}")

    def stopping(self, reason: str = "") -> None:
        """Report that shutdown has begun. The manager keeps showing `reason` after the exit."""
        self._send("STOPPING=1", f"STATUS=Stopped: {reason}" if reason else "STATUS=Stopped")

    def alive(self) -> None:
        """Reset the manager's watchdog timer."""
        self._send("WATCHDOG=1")

    def status(self, text: str) -> None:
        """Update the human-readable status line."""
        self._send(f"STATUS={text}")

    def _send(self, *lines: str) -> None:
        if self._address[:1] not in {"/", "@"}:
            return
        # "@" stands for the leading NUL of an abstract address, which a variable cannot contain.
        address = "\0" + self._address[1:] if self._address[0] == "@" else self._address
        text = "\n".join(line.replace("\n", " ") for line in lines)
        with (
            suppress(OSError),
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock,
        ):
            sock.sendto(text.encode(errors="backslashreplace"), address)
