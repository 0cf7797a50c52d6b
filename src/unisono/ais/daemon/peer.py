"""Identify the process at the other end of a Unix stream socket.

All information comes from the kernel (SO_PEERCRED, SO_PEERGROUPS, SO_PEERPIDFD and SO_PEERSEC; see
unix(7)), never from the peer. Fields that this kernel cannot provide are zero or empty.
`Peer.process` distinguishes a process from a later one that reuses its pid.
"""

import os
import socket
from contextlib import suppress
from struct import Struct, iter_unpack
from typing import Final, NamedTuple

from unisono._base.limits import AIS_GROUPS_MAX
from unisono._os.exhaustion import suppress_unless_exhausted
from unisono._os.linux.endpoint import peer_credentials
from unisono._os.linux.syscalls import pidfd_open
from unisono._os.process_identity import start_ticks

SO_PEERSEC: Final = 31
SO_PEERGROUPS: Final = 59
SO_PEERPIDFD: Final = 77
"""Available since Linux 6.5."""
NOBODY: Final = 65_534
"""The overflow uid, reported for users that have no mapping in our user namespace."""
_GROUP: Final = Struct("=I")
_LABEL_BYTES_MAX: Final = 255
_ALL_USERS: Final = ["0", "0", "4294967295"]


class Peer(NamedTuple):
    """The identity of a peer at the time it connected."""

    pid: int
    """The process id, or 0 if the peer is in another pid namespace."""
    uid: int
    """The effective user id."""
    gid: int
    groups: tuple[int, ...] = ()
    has_more_groups: bool = False
    process: int = 0
    label: bytes = b""
    in_other_user_namespace: bool = False
    """Whether the peer is in another user namespace."""


def describe_peer(stream: socket.socket) -> Peer:
    """Return the identity of the connected process. Raise OSError if it is already gone."""
    credentials = peer_credentials(stream)
    groups, has_more = _groups(stream)
    return Peer(
        credentials.pid,
        credentials.uid,
        credentials.gid,
        groups,
        has_more,
        _process(stream, credentials.pid),
        _label(stream),
        _in_other_user_namespace(credentials.pid),
    )


def maps_all_uids() -> bool:
    """Return True if our user namespace maps every uid, so that all users can be told apart."""
    return _user_map("self") in ([], _ALL_USERS)


def _groups(stream: socket.socket) -> tuple[tuple[int, ...], bool]:
    try:
        raw = stream.getsockopt(socket.SOL_SOCKET, SO_PEERGROUPS, AIS_GROUPS_MAX * _GROUP.size)
    except OSError:  # ERANGE: too many groups for the buffer
        return (), True
    return tuple(sorted(group for (group,) in iter_unpack(_GROUP.format, raw))), False


def _process(stream: socket.socket, pid: int) -> int:
    """Return an id that survives pid reuse: the pidfd's inode, or else the process start time."""
    with suppress(OSError):
        descriptor = stream.getsockopt(socket.SOL_SOCKET, SO_PEERPIDFD)
        try:
            status = os.fstat(descriptor)
            if status.st_dev != _anonymous_device():  # before Linux 6.9, all pidfds share one inode
                return status.st_ino
        finally:
            os.close(descriptor)
    return start_ticks(pid) if pid else 0


def is_running(pid: int, process: int) -> bool:
    """Return True if the process with this `Peer.pid` and `Peer.process` may still exist."""
    if not (pid and process):
        return False
    try:
        return _pidfd_inode(pid) == process or start_ticks(pid) == process
    except OSError:  # no descriptor is left to check with
        return True


def _pidfd_inode(pid: int) -> int | None:
    with suppress_unless_exhausted():
        descriptor = pidfd_open(pid)
        try:
            return os.fstat(descriptor).st_ino
        finally:
            os.close(descriptor)
    return None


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


def _in_other_user_namespace(pid: int) -> bool:
    """Return True if `pid` is in another user namespace. This is racy; use it for display only."""
    return not pid or _user_map(str(pid)) not in ([], _user_map("self"))


def _user_map(process: str) -> list[str]:
    """Return the fields of a process's uid_map, or an empty list if it cannot be read."""
    try:
        with open(f"/proc/{process}/uid_map", "rb") as file:
            return file.read().decode().split()
    except OSError:
        return []
