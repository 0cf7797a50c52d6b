"""Peer: all that the kernel says about the process at the other end of a Unix stream socket.

Interface:   `describe_peer`, when a connection is accepted; SO_PEERCRED, SO_PEERGROUPS,
             SO_PEERPIDFD, SO_PEERSEC (unix(7)), user_namespaces(7).
Invariants:  nothing that the peer says itself is used; what the kernel of this host does not tell
             is zero or empty. `process` differs between a process and a later one with its number.
"""

import os
import socket
from contextlib import suppress
from struct import Struct, iter_unpack
from typing import Final, NamedTuple

from unisono._base.limits import AIS_GROUPS_MAX
from unisono._linux.credentials import peer_credentials
from unisono._linux.process_identity import start_ticks

SO_PEERSEC: Final = 31
SO_PEERGROUPS: Final = 59
SO_PEERPIDFD: Final = 77
"""Since Linux 6.5."""
NOBODY: Final = 65_534
"""What the kernel says for a user without a number in this user namespace (user_namespaces(7))."""
_GROUP: Final = Struct("=I")
_LABEL_BYTES_MAX: Final = 255
_ALL_USERS: Final = ["0", "0", "4294967295"]


class Peer(NamedTuple):
    """Whoever connected, as he was at that moment."""

    pid: int
    """0: in another pid namespace."""
    uid: int
    """Effective."""
    gid: int
    groups: tuple[int, ...] = ()
    has_more_groups: bool = False
    process: int = 0
    label: bytes = b""
    is_in_other_namespace: bool = False
    """Of users."""


def describe_peer(stream: socket.socket) -> Peer:
    """The process that connected. OSError when it is gone already."""
    who = peer_credentials(stream)
    groups, has_more = _groups(stream)
    return Peer(
        who.pid,
        who.uid,
        who.gid,
        groups,
        has_more,
        _process(stream, who.pid),
        _label(stream),
        _is_foreign(who.pid),
    )


def sees_all_users() -> bool:
    """Whether every user has a number of its own here; else several look like one."""
    return _user_map("self") in ([], _ALL_USERS)


def _groups(stream: socket.socket) -> tuple[tuple[int, ...], bool]:
    try:
        raw = stream.getsockopt(socket.SOL_SOCKET, SO_PEERGROUPS, AIS_GROUPS_MAX * _GROUP.size)
    except OSError:  # ERANGE: they do not fit
        return (), True
    return tuple(sorted(group for (group,) in iter_unpack(_GROUP.format, raw))), False


def _process(stream: socket.socket, pid: int) -> int:
    """The inode of its pidfd, which is never used again; else when it was started."""
    with suppress(OSError):
        descriptor = stream.getsockopt(socket.SOL_SOCKET, SO_PEERPIDFD)
        try:
            found = os.fstat(descriptor)
            if found.st_dev != _anonymous_device():  # before Linux 6.9 all have one inode
                return found.st_ino
        finally:
            os.close(descriptor)
    return start_ticks(pid) if pid else 0


def _anonymous_device() -> int:
    event = os.eventfd(0)
    try:
        return os.fstat(event).st_dev
    finally:
        os.close(event)


def _label(stream: socket.socket) -> bytes:
    try:
        return stream.getsockopt(socket.SOL_SOCKET, SO_PEERSEC, _LABEL_BYTES_MAX).rstrip(b"\0")
    except OSError:  # no security module
        return b""


def _is_foreign(pid: int) -> bool:
    """For people: the process may be another one by now."""
    return not pid or _user_map(str(pid)) not in ([], _user_map("self"))


def _user_map(process: str) -> list[str]:
    """Empty when it is not told."""
    try:
        with open(f"/proc/{process}/uid_map", "rb") as file:
            return file.read().decode().split()
    except OSError:
        return []
