"""Opening ring sockets, with the one-line error an administrator can act upon.

Invariants:  every ring socket has the large buffers, asked for once and reported once if refused.
"""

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
    errno.EADDRINUSE: "another program uses it; stop that, or choose another address or port",
    errno.EADDRNOTAVAIL: "it is not an address of this host; correct nodelist, bindnetaddr, or the "
    "`listen` of an embedded member",
    errno.EACCES: "the port needs privileges; choose a mcastport or `listen` of 1026 or more",
}
_PASSING: Final = frozenset((errno.EADDRINUSE, errno.EADDRNOTAVAIL))
"""Another program ends, an interface comes up: the same start may succeed later."""


def cannot(what: str, address: SocketAddress, error: OSError) -> ConfigError:
    """The error for `what` ("bind to", "join") on `address`, with advice where there is any."""
    advice = _ADVICE.get(error.errno or 0)
    where = f"[{address[0]}]" if ":" in address[0] else address[0]
    kind = AddressUnavailable if error.errno in _PASSING else ConfigError
    return kind(
        f"cannot {what} {where}:{address[1]}: {error.strerror}{f' ({advice})' if advice else ''}"
    )


def own_address(address: str, port: int) -> SocketAddress:
    """The socket address of this node; ConfigError while there is no such interface."""
    try:
        return socket_address(address, port)
    except OSError as error:
        raise cannot("bind to", (address, port), error) from error


def bind_ring_socket(
    address: SocketAddress, *, on_log: OnLog | None, shared: bool = False
) -> socket.socket:
    """A bound ring socket with large buffers; ConfigError when it cannot be bound.

    `event` hears of it when the buffers are refused.
    """
    try:
        sock = open_udp(address, shared=shared)
    except OSError as error:
        raise cannot("bind to", address, error) from error
    granted = grow_buffers(sock, SOCKET_BUFFER_BYTES)
    if granted < SOCKET_BUFFER_BYTES and on_log is not None:
        on_log(Log(LogEvent.SOCKET_BUFFER_REFUSED, granted, SOCKET_BUFFER_BYTES))
    return sock
