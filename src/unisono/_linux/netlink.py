"""Addresses of this host by rtnetlink, for a program that starts for one request.

Interface:   rtnetlink(7), RTM_GETADDR.
Invariants:  loads neither socket nor ctypes, which take longer than the program may; interfaces.py
             has more about addresses, for programs that run.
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
"""struct nlmsghdr: length, type, flags, sequence number, port"""
_ADDRESS: Final = Struct("4BI")
"""struct ifaddrmsg: family, prefix length, flags, scope, interface index"""
_ATTRIBUTE: Final = Struct("HH")
"""struct rtattr: length, type"""
_ANSWER_BYTES: Final = 65_536
"""Of one read: the kernel's dumps come in pieces of at most half of it."""
ANSWERS_MAX: Final = 4096
"""Reads at most (ours): the kernel ends each dump."""


def addresses_of(family: int) -> list[tuple[bytes, int]]:
    """(packed address, interface index) of each address that can be used; OSError."""
    netlink = socket(_AF_NETLINK, SOCK_RAW, 0)
    try:
        question = _ADDRESS.pack(family, 0, 0, 0, 0)
        length = _HEADER.size + len(question)
        netlink.send(_HEADER.pack(length, _RTM_GETADDR, _REQUEST_DUMP, 1, 0) + question)
        return [
            (_address_in(body[_ADDRESS.size :]), index)
            for body in _answers(netlink)
            for of, _, flags, _, index in _ADDRESS.iter_unpack(body[: _ADDRESS.size])
            if of == family and not flags & _IFA_F_TENTATIVE
        ]
    finally:
        netlink.close()


def _answers(netlink: socket) -> Iterator[bytes]:
    """The bodies of a dump."""
    for _ in range(ANSWERS_MAX):
        for kind, body in _messages(netlink.recv(_ANSWER_BYTES)):
            if kind != _RTM_NEWADDR:  # the end, or an error: there is nothing behind either
                return
            yield body


def _messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """(type, body) of each message."""
    while len(data) >= _HEADER.size:
        length, kind, _, _, _ = _HEADER.unpack_from(data)
        yield kind, data[_HEADER.size : length]
        data = data[max(length + 3 & ~3, _HEADER.size) :]


def _address_in(attributes: bytes) -> bytes:
    """The host's own end: of a point-to-point link, the plain address is the other one."""
    found = {}
    while len(attributes) >= _ATTRIBUTE.size:
        length, kind = _ATTRIBUTE.unpack_from(attributes)
        found[kind] = attributes[_ATTRIBUTE.size : length]
        attributes = attributes[max(length + 3 & ~3, _ATTRIBUTE.size) :]
    return found.get(_IFA_LOCAL) or found.get(_IFA_ADDRESS, b"")
