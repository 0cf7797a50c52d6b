"""The addresses at which members serve clients."""

from typing import Final, NamedTuple

from unisono._base.errors import UsageError
from unisono._base.text import show_value

UNIX: Final = "unix:"
PORT_MAX: Final = 65_535
OWNER_SOCKET: Final = "owner.sock"
"""The socket in a member's data directory, which only its user and root can use."""


class TcpAddress(NamedTuple):
    """A host name or numeric address, and a port."""

    host: str
    port: int


def parse_address(address: str) -> TcpAddress | str:
    """Return the host and port of a TCP address, or the path of a Unix socket.

    Raises:
        UsageError: If the address is malformed.
    """
    if not isinstance(address, str):  # for example a list, instead of its elements
        raise UsageError(f"invalid address {show_value(address)}: expected a string")
    if address.startswith(UNIX) and address != UNIX and "\0" not in address:
        return address.removeprefix(UNIX)
    host, _, port = address.rpartition(":")
    is_bracketed = host.startswith("[") and host.endswith("]")
    host = host[1:-1] if is_bracketed else host
    is_host = host and host.isprintable() and "/" not in host and (":" in host) == is_bracketed
    if is_host and port.isascii() and port.isdigit() and 0 < int(port) <= PORT_MAX:
        return TcpAddress(host, int(port))
    raise UsageError(f"invalid address {address!r}: expected unix:PATH, HOST:PORT or [IPV6]:PORT")


def is_tcp(address: str) -> bool:
    """Return True for HOST:PORT, and False for a Unix socket or a replica in this process."""
    return ":" in address and not address.startswith(UNIX)
