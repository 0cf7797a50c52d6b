"""Listening sockets for local servers: a Unix socket path or a loopback TCP address.

A Unix socket appears at its path atomically, with its final mode and already listening. It replaces
the stale socket of a dead server, but never that of a running one.
"""

import contextlib
import errno
import fcntl
import ipaddress
import os
import socket
import stat
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError, UsageError
from unisono._os.linux.files import is_open_at
from unisono._os.trusted_path import Role, check_path

SOCKET_MODE: Final = 0o660
BACKLOG: Final = 16
UNIX: Final = "unix:"
PORT_MAX: Final = 65_535
_PROBE_TIMEOUT_SECONDS: Final = 1.0
_LOOPBACK: Final = (ipaddress.ip_network("127.0.0.0/8"), ipaddress.ip_network("::1/128"))


class ListenError(UnisonoError):
    """The server cannot listen on the requested address."""


class PathSocket(socket.socket):
    """A non-blocking Unix socket that can tell whether its path still leads to it."""

    def __init__(self) -> None:
        super().__init__(socket.AF_UNIX)
        self.setblocking(False)
        self.path = ""
        """The absolute path, or an empty string if the socket has none."""
        self._status: os.stat_result

    def record_path(self, path: str) -> None:
        """Note that the socket has been bound to `path`."""
        self._status = os.lstat(path)
        is_indirect = path.startswith("/proc/self/fd/")
        self.path = os.path.realpath(path) if is_indirect else str(Path(path).absolute())

    def is_lost(self) -> bool:
        """Return True if the file or a parent has been removed, renamed or replaced.

        The call can block on a network file system.
        """
        try:
            status = os.lstat(self.path)
        except OSError as error:
            return error.errno in {errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EACCES}
        if not os.path.samestat(status, self._status):
            return True
        self._status = status  # the mode may have been changed
        return False

    async def restore(self, adopt: Callable[[socket.socket], None]) -> None:
        """Listen at the path again. `adopt` must duplicate the new socket onto this one.

        Raises:
            OSError: If the directory is missing or untrusted, or another server has the path.
        """
        import asyncio

        with PathSocket() as new:
            if hasattr(socket, "SO_PASSCRED"):
                option = socket.SOL_SOCKET, socket.SO_PASSCRED
                new.setsockopt(*option, self.getsockopt(*option))
            await asyncio.to_thread(self._bind_again, new)
            if self.fileno() < 0:
                new.unlink()
            else:
                adopt(new)
                self._status = new._status

    def _bind_again(self, new: "PathSocket") -> None:
        parent, name = os.path.split(self.path)
        check_path(parent, Role.PARENT)
        with contextlib.ExitStack() as stack:
            if hasattr(os, "O_PATH"):  # the absolute path may be too long for bind(2)
                stack.callback(os.close, directory := os.open(parent, os.O_PATH))
                parent = f"/proc/self/fd/{directory}"
            _bind(new, f"{parent}/{name}", stat.S_IMODE(self._status.st_mode))
        new.listen(socket.SOMAXCONN)

    def unlink(self) -> None:
        """Remove the path, unless another server has taken it over."""
        if self.path and self.fileno() >= 0 and not self.is_lost():
            with contextlib.suppress(OSError):
                os.unlink(self.path)


class Listener:
    """A non-blocking listening socket. The caller must close it."""

    __slots__ = ("socket", "display_address")

    def __init__(self, address: str, *, is_public: bool = False, mode: int = SOCKET_MODE) -> None:
        """Listen on `unix:PATH` with the permissions `mode`, `127.0.0.1:PORT` or `[::1]:PORT`.

        With `is_public`, any numeric address is allowed.

        Raises:
            UsageError: If the address is malformed or not a loopback address.
            ListenError: If the address cannot be bound.
        """
        self.socket: socket.socket
        if address.startswith(UNIX):
            if address == UNIX:
                raise UsageError(f"invalid address {address!r}: the path is missing")
            self.socket = _listen_at_path(address.removeprefix(UNIX), mode)
            self.display_address = address
            return
        host, port = parse_numeric(address) if is_public else parse_loopback(address)
        self.socket = _listen_on_port(address, host, port)
        port = self.socket.getsockname()[1]
        self.display_address = f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}"
        """The address to show to users. It contains the actual port if port 0 was requested."""

    def close(self) -> None:
        """Close the socket and remove its path, unless another server has taken the path over."""
        if isinstance(self.socket, PathSocket):
            self.socket.unlink()
        self.socket.close()


def parse_numeric(address: str) -> tuple[str, int]:
    """Parse `HOST:PORT`. Raise UsageError unless the host is a numeric address."""
    host, colon, digits = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    if not colon or not (digits.isascii() and digits.isdigit()) or int(digits) > PORT_MAX:
        raise UsageError(
            f"invalid address {address!r}: use unix:PATH, 127.0.0.1:PORT or [::1]:PORT"
        )
    try:
        ipaddress.ip_address(host)
    except ValueError:
        text = (
            f"invalid address {address!r}: {host!r} is not a numeric address; use 127.0.0.1 "
            "or [::1]"
        )
        raise UsageError(text) from None
    return host, int(digits)


def parse_loopback(address: str) -> tuple[str, int]:
    """Parse `HOST:PORT`. Raise UsageError unless the host is a numeric loopback address."""
    host, port = parse_numeric(address)
    if not any(ipaddress.ip_address(host) in network for network in _LOOPBACK):
        raise UsageError(
            f"cannot listen on {address}: only loopback addresses are allowed, because this "
            "server has no encryption or authentication; use a reverse proxy for remote access"
        )
    return host, port


def _listen_on_port(address: str, host: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.socket(family)
    try:
        listener.setblocking(False)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((host, port))
        listener.listen(BACKLOG)
    except OSError as error:
        listener.close()
        raise ListenError(f"{address}: {error.strerror or error}") from error
    return listener


def _listen_at_path(path: str, mode: int) -> PathSocket:
    listener = PathSocket()
    try:
        parent = Path(path).parent
        check_path(parent.resolve() if path.startswith("/proc/self/fd/") else parent, Role.PARENT)
        _bind(listener, path, mode)
    except OSError as error:
        listener.close()
        raise ListenError(f"{UNIX}{path}: {error.strerror or error}") from error
    return listener


def check_socket_path(path: str) -> None:
    """Raise OSError unless a server could listen at `path`, without touching what is there."""
    check_path(Path(path).parent, Role.PARENT)
    _check_unused(path)
    with socket.socket(socket.AF_UNIX) as trial:
        trial.bind(temporary := _name_temporary(path))
    os.unlink(temporary)


def _name_temporary(path: str) -> str:
    return f"{path}.{os.urandom(4).hex()}"


@contextlib.contextmanager
def _lock_path(path: str) -> Iterator[None]:
    """Keep two starting servers from both replacing a stale socket.

    The lock is on a private file, because any user that can read the directory could lock that.
    """
    name = f"{path}.starting"
    descriptor = os.open(name, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_locked = is_open_at(descriptor, name)  # its holder may have just removed the file
        except BlockingIOError:
            is_locked = False
        if not is_locked:
            raise OSError(errno.EBUSY, "another server is starting on this socket")
        try:
            yield
        finally:
            os.unlink(name)
    finally:
        os.close(descriptor)


def _check_unused(path: str) -> None:
    """Raise EADDRINUSE if `path` is not a socket or a server is listening on it."""
    try:
        if not stat.S_ISSOCK(os.lstat(path).st_mode):
            raise OSError(errno.EADDRINUSE, "exists and is not a socket")
    except FileNotFoundError:
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(_PROBE_TIMEOUT_SECONDS)
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            return
        except (BlockingIOError, TimeoutError):  # a full backlog means that the server is alive
            pass
    raise OSError(errno.EADDRINUSE, "another server is listening on this socket")


def _bind(listener: PathSocket, path: str, mode: int) -> None:
    """Bind to a temporary name and rename it, so that clients never see an unfinished socket."""
    temporary = _name_temporary(path)
    with _lock_path(path):
        _check_unused(path)
        listener.bind(temporary)
        try:
            os.chmod(temporary, mode)
            listener.listen(BACKLOG)
            os.rename(temporary, path)
        except OSError:
            with contextlib.suppress(OSError):
                os.unlink(temporary)
            raise
        listener.record_path(path)
