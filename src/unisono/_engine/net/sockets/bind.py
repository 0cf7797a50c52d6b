"""Opening ring sockets with large buffers and actionable error messages."""

import errno
import socket
from typing import Final

from unisono._base.errors import AddressUnavailable, ConfigError
from unisono._base.limits import SOCKET_BUFFER_BYTES
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.net.sockets.interface import OnLog
from unisono._linux.sockets import SocketAddress, grow_buffers, open_udp, socket_address

_ADVICE: Final = {
    errno.EADDRINUSE: "another program is using it; stop that program, or choose another address or port",
    errno.EADDRNOTAVAIL: "it is not an address of this host; correct nodelist, bindnetaddr, or the "
    "`listen` of an embedded member",
    errno.EACCES: "the port is privileged; choose a mcastport or `listen` port of 1026 or higher",
}
_PASSING: Final = frozenset((errno.EADDRINUSE, errno.EADDRNOTAVAIL))
"""Errors that may go away when another program exits or an interface comes up."""


def cannot(what: str, address: SocketAddress, error: OSError) -> ConfigError:
    """Build the error for a failed `action`, such as "bind to", with a remedy if one is known."""
    advice = _ADVICE.get(error.errno or 0)
    where = f"[{address[0]}]" if ":" in address[0] else address[0]
    kind = AddressUnavailable if error.errno in _PASSING else ConfigError
    return kind(
        f"cannot {what} {where}:{address[1]}: {error.strerror}{f' ({advice})' if advice else ''}"
    )


def own_address(address: str, port: int) -> SocketAddress:
    """Return this node's socket address, or raise `ConfigError` if its interface does not exist."""
    try:
        return socket_address(address, port)
    except OSError as error:
        raise cannot("bind to", (address, port), error) from error


def bind_ring_socket(
    address: SocketAddress, *, on_log: OnLog | None, shared: bool = False
) -> socket.socket:
    """Return a bound UDP socket with large buffers, or raise `ConfigError`.

    If the kernel grants smaller buffers, that is reported to `on_log`.
    """
    try:
        sock = open_udp(address, shared=shared)
    except OSError as error:
        raise cannot("bind to", address, error) from error
    granted = grow_buffers(sock, SOCKET_BUFFER_BYTES)
    if granted < SOCKET_BUFFER_BYTES and on_log is not None:
        on_log(Log(LogEvent.SOCKET_BUFFER_REFUSED, granted, SOCKET_BUFFER_BYTES))
    return sock
