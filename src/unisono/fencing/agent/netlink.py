"""List the local IP addresses with rtnetlink(7), for programs that must start quickly.

The fence agent cannot afford to import `socket` or `ctypes`. Long-running programs use
`unisono._os.linux.interfaces`, which provides more detail.
"""

from __future__ import annotations

from _socket import SOCK_RAW, socket
from struct import Struct

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Final

_AF_NETLINK: Final = 16
_RTM_NEWADDR: Final = 20
_RTM_GETADDR: Final = 22
_REQUEST_DUMP: Final = 0x301
_IFA_ADDRESS: Final = 1
_IFA_LOCAL: Final = 2
_IFA_F_TENTATIVE: Final = 0x40
_HEADER: Final = Struct("IHHII")
"""struct nlmsghdr: length, type, flags, sequence number and port."""
_ADDRESS: Final = Struct("4BI")
"""struct ifaddrmsg: family, prefix length, flags, scope and interface index."""
_ATTRIBUTE: Final = Struct("HH")
"""struct rtattr: length and type."""
_RECEIVE_BYTES: Final = 65_536
"""Receive buffer size. The kernel sends a dump in datagrams of at most half this size."""
DATAGRAMS_MAX: Final = 4096
"""Maximum number of datagrams to read for one dump."""


def addresses_of(family: int) -> list[tuple[bytes, int]]:
    """Return (packed address, interface index) for each usable address, or raise OSError."""
    netlink = socket(_AF_NETLINK, SOCK_RAW, 0)
    try:
        request = _ADDRESS.pack(family, 0, 0, 0, 0)
        length = _HEADER.size + len(request)
        netlink.send(_HEADER.pack(length, _RTM_GETADDR, _REQUEST_DUMP, 1, 0) + request)
        return [
            (_local_address(body[_ADDRESS.size :]), index)
            for body in _read_dump(netlink)
            for address_family, _, flags, _, index in _ADDRESS.iter_unpack(body[: _ADDRESS.size])
            if address_family == family and not flags & _IFA_F_TENTATIVE
        ]
    finally:
        netlink.close()


def _read_dump(netlink: socket) -> Iterator[bytes]:
    """Yield the body of each message in a dump."""
    for _ in range(DATAGRAMS_MAX):
        for kind, body in _messages(netlink.recv(_RECEIVE_BYTES)):
            if kind != _RTM_NEWADDR:  # end of the dump, or an error
                return
            yield body


def _messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and body of each netlink message in a datagram."""
    while len(data) >= _HEADER.size:
        length, kind, _, _, _ = _HEADER.unpack_from(data)
        yield kind, data[_HEADER.size : length]
        data = data[max(length + 3 & ~3, _HEADER.size) :]


def _local_address(attributes: bytes) -> bytes:
    """Return the local address. On a point-to-point link, IFA_ADDRESS is the remote end."""
    values = {}
    while len(attributes) >= _ATTRIBUTE.size:
        length, kind = _ATTRIBUTE.unpack_from(attributes)
        values[kind] = attributes[_ATTRIBUTE.size : length]
        attributes = attributes[max(length + 3 & ~3, _ATTRIBUTE.size) :]
    return values.get(_IFA_LOCAL) or values.get(_IFA_ADDRESS, b"")
