"""Per-connection directories in /dev/shm, and the clean-up of those left by dead daemons.

A directory is named `qb-<server pid>-<client pid>-<fd>-unisono.<pid namespace>.<start>.<random>`.
Files are removed through an open descriptor and only if they have one of our names, so a client
that replaces its directory cannot trick the daemon into unlinking anything else.

See handle_new_connection and remove_tempdir in libqb's lib/ipc_setup.c, and lib/ipcs.c.
"""

import contextlib
import os
import re
import stat
from functools import cache
from pathlib import Path
from typing import Final

from unisono._base.ids import Credentials
from unisono._os.process_identity import start_ticks

SHARED_MEMORY: Final = "/dev/shm"  # noqa: S108  where libqb keeps its rings
DIRECTORY_MODE: Final = 0o700
"""Stricter than libqb's mode, which would let the client's group replace the ring files."""
_OPEN_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_SERVICE: Final = r"[a-z0-9]{1,32}"
_DIRECTORY_NAME: Final = re.compile(
    r"qb-(?P<pid>[0-9]{1,10})-[0-9]{1,10}-[0-9]{1,10}"
    r"-unisono\.(?P<space>[0-9a-f]{1,16})\.(?P<start>[0-9a-f]{1,16})\.[0-9a-f]{8}"
)
_FILE_NAME: Final = re.compile(
    rf"qb-(?:control-{_SERVICE}|(?:request|response|event)-{_SERVICE}-(?:header|data))"
)
SWEEP_MAX: Final = 65_536
"""Maximum number of /dev/shm entries examined by one sweep."""


class ConnectionDirectory:
    """The directory of one connection, held open from its creation until `remove`."""

    __slots__ = ("fd", "path")

    def __init__(self, peer: Credentials, setup_fd: int) -> None:
        """Create the directory, owned by the daemon. Raises OSError if /dev/shm is unusable."""
        self.path = (
            f"{SHARED_MEMORY}/qb-{os.getpid()}-{peer.pid}-{setup_fd}"
            f"-unisono.{_identity(os.getpid())}.{os.urandom(4).hex()}"
        )
        Path(self.path).mkdir(0o700)
        try:
            self.fd = os.open(self.path, _OPEN_DIRECTORY)
        except OSError:
            Path(self.path).rmdir()
            raise

    def hand_over(self, owner: tuple[int, int] | None) -> None:
        """Transfer the directory to `owner`, a (uid, gid) pair. None leaves the owner unchanged."""
        if owner is not None:
            os.fchown(self.fd, *owner)
        os.fchmod(self.fd, DIRECTORY_MODE)

    def remove(self) -> None:
        """Remove the connection's files and the directory, ignoring errors. Call this only once."""
        _remove_files(self.fd)
        os.close(self.fd)
        with contextlib.suppress(OSError):
            Path(self.path).rmdir()


def owner_of(peer: Credentials) -> tuple[int, int] | None:
    """Return the (uid, gid) for a connection's files, or None if it equals the daemon's."""
    if (peer.uid, peer.gid) == (os.geteuid(), os.getegid()):
        return None
    return peer.uid, peer.gid


def sweep(shared_memory: str = SHARED_MEMORY) -> list[str]:
    """Remove the directories left by dead daemons and return their names.

    A directory is removed only if its name has our format, it was created in this pid namespace,
    and its creator has exited. The start time in the name guards against pid reuse.
    """
    removed: list[str] = []
    with contextlib.suppress(OSError), os.scandir(shared_memory) as entries:
        for _, entry in zip(range(SWEEP_MAX), entries, strict=False):
            match = _DIRECTORY_NAME.fullmatch(entry.name)
            if match and _is_dead(match) and _remove_stale(entry.path):
                removed.append(entry.name)
    return removed


def _is_dead(match: re.Match[str]) -> bool:
    if int(match["space"], 16) != _pid_namespace():
        return False
    return start_ticks(int(match["pid"])) != int(match["start"], 16)


def _remove_stale(path: str) -> bool:
    try:
        fd = os.open(path, _OPEN_DIRECTORY)
    except OSError:
        return False
    try:
        _remove_files(fd)
        Path(path).rmdir()
    except OSError:
        return False
    finally:
        os.close(fd)
    return True


def _remove_files(fd: int) -> None:
    """Unlink a connection's regular files from the open directory `fd`.

    Ownership is reclaimed first, because root cannot write to a client's directory without
    CAP_DAC_OVERRIDE.
    """
    with contextlib.suppress(OSError):
        os.fchown(fd, os.geteuid(), os.getegid())
        os.fchmod(fd, stat.S_IRWXU)
    with contextlib.suppress(OSError):
        for name in os.listdir(fd):
            if not _FILE_NAME.fullmatch(name):
                continue
            with contextlib.suppress(OSError):
                if stat.S_ISREG(os.stat(name, dir_fd=fd, follow_symlinks=False).st_mode):
                    os.unlink(name, dir_fd=fd)


@cache
def _identity(pid: int) -> str:
    """Return the part of a directory name that identifies this process despite pid reuse."""
    return f"{_pid_namespace():x}.{start_ticks(pid):x}"


def _pid_namespace() -> int:
    return Path("/proc/self/ns/pid").stat().st_ino
