"""Kernel-verified credentials of the peer of a Unix socket; see unix(7)."""

import socket
from mmap import mmap
from struct import Struct
from typing import Final

from unisono._base.control import Credentials
from unisono._base.ids import Pid

_UCRED: Final = Struct("=iII")
assert _UCRED.size == 12
_ANCILLARY_BYTES: Final = socket.CMSG_SPACE(_UCRED.size)
"""Room for exactly one SCM_CREDENTIALS message, so the kernel drops any descriptors passed to us.
"""
_SO_PEERGROUPS: Final = 59
_OPTION_BYTES_MAX: Final = 1_024
"""The most that Python's `getsockopt` can return, which is room for 256 groups."""


def pass_credentials(sock: socket.socket, on: bool) -> None:
    """Enable or disable SO_PASSCRED, which attaches the sender's credentials to each message."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, int(on))


def peer_credentials(sock: socket.socket) -> Credentials:
    """Return the credentials that the peer had when it called connect() or listen()."""
    raw = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
    pid, uid, gid = _UCRED.unpack(raw)
    return Credentials(Pid(pid), uid, gid)


def peer_groups(sock: socket.socket) -> list[int]:
    """Return the peer's supplementary groups, or none if there are too many to read."""
    try:
        raw = sock.getsockopt(socket.SOL_SOCKET, _SO_PEERGROUPS, _OPTION_BYTES_MAX)
    except OSError:
        return []
    return memoryview(raw).cast("I").tolist()


def receive_with_credentials(
    sock: socket.socket, buffer: bytearray | mmap
) -> tuple[bytes, Credentials | None]:
    """Receive one message and return its data and the sender's credentials, or None if absent.

    The data is copied out of `buffer`, because shrinking a large allocation fragments the heap.
    """
    size, ancillary, _, _ = sock.recvmsg_into((buffer,), _ANCILLARY_BYTES)
    data = bytes(memoryview(buffer)[:size])
    for level, kind, value in ancillary:
        if level == socket.SOL_SOCKET and kind == socket.SCM_CREDENTIALS and len(value) >= 12:
            pid, uid, gid = _UCRED.unpack_from(value)
            return data, Credentials(Pid(pid), uid, gid)
    return data, None
