"""What clients need for their sockets, on all systems on which they run."""

import socket
from typing import Final

SEND_FLAGS: Final[int] = getattr(socket, "MSG_NOSIGNAL", 0)
"""Flags for every send, so that a closed connection cannot kill a program with SIGPIPE."""


def check_origin(error: Exception) -> Exception:
    """Return an I/O error, but raise a bare TimeoutError, which comes from a signal handler."""
    if type(error) is TimeoutError and error.errno is None:
        raise error
    return error
