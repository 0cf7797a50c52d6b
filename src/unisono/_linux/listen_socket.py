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
from collections.abc import Iterator
from typing import Final

from unisono._base.errors import UnisonoError, UsageError

SOCKET_MODE: Final = 0o660
BACKLOG: Final = 16
UNIX: Final = "unix:"
PORT_MAX: Final = 65_535
_PROBE_TIMEOUT_SECONDS: Final = 1.0
_LOOPBACK: Final = (ipaddress.ip_network("127.0.0.0/8"), ipaddress.ip_network("::1/128"))


class ListenError(UnisonoError):
    """The server cannot listen on the requested address."""


class Listener:
    """A non-blocking listening socket. The caller must close it."""

    __slots__ = ("_identity", "_path", "socket", "display_address")

    def __init__(self, address: str, *, is_public: bool = False, mode: int = SOCKET_MODE) -> None:
        """Listen on `unix:PATH` with the permissions `mode`, `127.0.0.1:PORT` or `[::1]:PORT`.

        With `is_public`, any numeric address is allowed.

        Raises:
            UsageError: If the address is malformed or not a loopback address.
            ListenError: If the address cannot be bound.
        """
        self._path = ""
        self._identity = (0, 0)
        if address.startswith(UNIX):
            self._path = address.removeprefix(UNIX)
            if not self._path:
                raise UsageError(f"invalid address {address!r}: the path is missing")
            self.socket, self._identity = _listen_at_path(self._path, mode)
            self.display_address = address
            return
        host, port = parse_numeric(address) if is_public else parse_loopback(address)
        self.socket = _listen_on_port(address, host, port)
        port = self.socket.getsockname()[1]
        self.display_address = f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}"
        """The address to show to users. It contains the actual port if port 0 was requested."""

    def close(self) -> None:
        """Close the socket and remove its path, unless another server has taken the path over."""
        self.socket.close()
        if self._path:
            with contextlib.suppress(OSError):
                if _identity_of(self._path) == self._identity:
                    os.unlink(self._path)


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
    listener = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((host, port))
        listener.listen(BACKLOG)
    except OSError as error:
        listener.close()
        raise ListenError(f"{address}: {error.strerror or error}") from error
    return listener


def _listen_at_path(path: str, mode: int) -> tuple[socket.socket, tuple[int, int]]:
    """Listen on a Unix socket, and return it with the device and inode number of its path."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        with _lock_path(path):
            _check_unused(path)
            return listener, _bind(listener, path, mode)
    except OSError as error:
        listener.close()
        raise ListenError(f"{UNIX}{path}: {error.strerror or error}") from error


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
            is_locked = os.path.samestat(os.fstat(descriptor), os.lstat(name))
        except (BlockingIOError, FileNotFoundError):  # its holder may have just removed the file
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


def _bind(listener: socket.socket, path: str, mode: int) -> tuple[int, int]:
    """Bind to a temporary name and rename it, so that clients never see an unfinished socket."""
    temporary = f"{path}.{os.urandom(4).hex()}"
    listener.bind(temporary)
    try:
        os.chmod(temporary, mode)
        listener.listen(BACKLOG)
        identity = _identity_of(temporary)
        os.rename(temporary, path)
    except OSError:
        with contextlib.suppress(OSError):
            os.unlink(temporary)
        raise
    return identity


def _identity_of(path: str) -> tuple[int, int]:
    status = os.lstat(path)
    return status.st_dev, status.st_ino
