"""Opening ring sockets with large buffers and actionable error messages."""

import errno
import socket
from typing import Final

from unisono._base.errors import AddressUnavailable, ConfigError
from unisono._base.limits import SOCKET_BUFFER_BYTES
from unisono._base.log_events import Log, LogEvent
from unisono._os.linux.sockets import SocketAddress, grow_buffers, open_udp, socket_address
from unisono.engine.net.sockets.interface import OnLog

_REMEDIES: Final = {
    errno.EADDRINUSE: "another program is using it; stop it, or use another address or port",
    errno.EADDRNOTAVAIL: "it is not an address of this host; correct nodelist, bindnetaddr, or the "
    "`listen` of an embedded member",
    errno.EACCES: "the port is privileged; choose a mcastport or `listen` port of 1026 or higher",
}
_TRANSIENT_ERRORS: Final = frozenset((errno.EADDRINUSE, errno.EADDRNOTAVAIL))
"""Errors that may go away when another program exits or an interface comes up."""


def socket_error(action: str, address: SocketAddress, error: OSError) -> ConfigError:
    """Build the error for a failed `action`, such as "bind to", with a remedy if one is known."""
    remedy = _REMEDIES.get(error.errno or 0)
    host = f"[{address[0]}]" if ":" in address[0] else address[0]
    error_type = AddressUnavailable if error.errno in _TRANSIENT_ERRORS else ConfigError
    return error_type(
        f"cannot {action} {host}:{address[1]}: {error.strerror}{f' ({remedy})' if remedy else ''}"
    )


def own_address(address: str, port: int) -> SocketAddress:
    """Return this node's socket address, or raise `ConfigError` if its interface does not exist."""
    try:
        return socket_address(address, port)
    except OSError as error:
        raise socket_error("bind to", (address, port), error) from error


def bind_ring_socket(
    address: SocketAddress, *, on_log: OnLog | None, shared: bool = False, dscp: int = 0
) -> socket.socket:
    """Return a bound UDP socket with large buffers, or raise `ConfigError`.

    If the kernel grants smaller buffers, that is reported to `on_log`.
    """
    try:
        sock = open_udp(address, shared=shared, dscp=dscp)
    except OSError as error:
        raise socket_error("bind to", address, error) from error
    granted = grow_buffers(sock, SOCKET_BUFFER_BYTES)
    if granted < SOCKET_BUFFER_BYTES and on_log is not None:
        on_log(Log(LogEvent.SOCKET_BUFFER_REFUSED, granted, SOCKET_BUFFER_BYTES))
    return sock
