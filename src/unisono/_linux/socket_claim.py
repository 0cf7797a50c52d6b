"""A member's claim to the path of its socket, which survives the deletion of all files.

The claim is a listening socket with an abstract name. Any user can take such a name, so it counts
only if its holder is the current user or root. A squatter can disable it, but cannot block a start.
"""

import os
import re
import socket
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from unisono._linux.credentials import peer_credentials


def claim(path: Path) -> socket.socket | None:
    """Return the listening socket that holds the claim, or None if the name is taken."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        listener.bind(_find_address(path))
        listener.listen()
    except OSError:
        listener.close()
        return None
    return listener


def is_claimed(path: Path) -> bool:
    """Return True if a member is running for `path`, whether or not the file exists."""
    with socket.socket(socket.AF_UNIX) as stream:
        stream.setblocking(False)
        try:
            stream.connect(_find_address(path))
        except OSError:
            return False
        return peer_credentials(stream).uid in {0, os.geteuid()}


def _find_address(path: Path) -> bytes:
    # A user's directory in /tmp may get another number once it has been deleted.
    name = re.sub(r"^(/tmp/unisono-(?:member|shared)-\d+)-\d+/", r"\1/", os.path.realpath(path))
    scope = [Path("/").stat().st_ino]  # containers may share their network, but not their files
    with suppress(OSError):
        scope.append(Path("/proc/self/ns/mnt").stat().st_ino)
    return b"\0unisono-member-" + sha256(ascii((name, scope)).encode()).hexdigest()[:32].encode()
