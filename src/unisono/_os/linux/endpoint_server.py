"""Listening at an `Endpoint`, and the run directories that hold such sockets.

A run directory that other users can write to is rejected, and a running server's socket is never
replaced.
"""

import contextlib
import errno
import socket
import stat
from pathlib import Path
from typing import Final

from unisono._os.linux.endpoint import Endpoint, pass_credentials
from unisono._os.linux.listen_socket import PathSocket
from unisono._os.trusted_path import Role, check_path

BACKLOG: Final = 128
SOCKET_MODE: Final = 0o666
"""Any user may connect. Access control uses the peer's credentials instead."""
DIRECTORY_MODE: Final = 0o755


def listen_at(endpoint: Endpoint, *, credentials: bool = False) -> PathSocket:
    """Return a non-blocking socket that listens at `endpoint`.

    If `credentials` is true, accepted sockets receive SCM_CREDENTIALS from their first byte on.
    Raise OSError on failure, with EADDRINUSE if another server is running.
    """
    listener, path = PathSocket(), endpoint.path
    try:
        if path is not None:
            _remove_stale(path)
        pass_credentials(listener, credentials)
        listener.bind(endpoint.address)
        if path is not None:
            path.chmod(SOCKET_MODE)
            listener.record_path(str(path))
        listener.listen(BACKLOG)
    except OSError as error:
        listener.close()
        raise OSError(error.errno, f"{endpoint}: {error.strerror or error}") from error
    return listener


def unlink_endpoint(endpoint: Endpoint) -> None:
    """Remove the socket file, unless a server is listening on it."""
    if endpoint.path is not None:
        with contextlib.suppress(OSError):
            _remove_stale(endpoint.path)


def _remove_stale(path: Path) -> None:
    """Unlink a stale socket. Raise EADDRINUSE if it is in use or `path` is not a socket."""
    try:
        if not stat.S_ISSOCK(path.lstat().st_mode):
            raise OSError(errno.EADDRINUSE, "exists and is not a socket")
    except FileNotFoundError:
        return
    try:
        with socket.socket(socket.AF_UNIX) as probe, contextlib.suppress(BlockingIOError):
            probe.setblocking(False)  # a full backlog also means that a server is listening
            probe.connect(str(path))
    except ConnectionRefusedError:
        path.unlink()
        return
    raise OSError(errno.EADDRINUSE, "another daemon is listening on this socket")


def make_instance_directory(directory: Path) -> None:
    """Create a run directory with mode 0755 if necessary, and check that it is safe to use."""
    with contextlib.suppress(FileExistsError):
        directory.mkdir(mode=DIRECTORY_MODE)
    check_instance_directory(directory)


def check_instance_directory(directory: Path) -> None:
    """Raise OSError unless `directory` is a directory that no other user controls."""
    status = directory.lstat()
    if not stat.S_ISDIR(status.st_mode):
        raise NotADirectoryError(errno.ENOTDIR, f"{directory} is not a directory")
    check_path(directory, Role.PRIVATE)
