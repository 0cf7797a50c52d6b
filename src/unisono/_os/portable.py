"""Constants that some of the systems lack on which clients run."""

import socket
from typing import Final

SEND_FLAGS: Final[int] = getattr(socket, "MSG_NOSIGNAL", 0)
"""Flags for every send, so that a closed connection cannot kill a program with SIGPIPE."""
