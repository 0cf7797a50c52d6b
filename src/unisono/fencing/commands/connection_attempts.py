"""Observe incoming TCP connection attempts before the firewall can drop them.

A packet(7) socket with a BPF filter receives only the SYN packets for a range of ports. The socket
has type SOCK_DGRAM, so each packet starts at its IP header.
"""

import ctypes
import socket
import struct
from collections.abc import Sequence
from typing import Final, Self

SO_ATTACH_FILTER: Final = 26
ETH_P_IP: Final = 0x0800
ETH_P_IPV6: Final = 0x86DD
PACKETS_MAX: Final = 1024
"""Maximum number of packets to read in one call."""
_PACKET_BYTES: Final = 128
_PORT: Final = struct.Struct("!H")
_INSTRUCTION: Final = struct.Struct("=HBBI")
_FILTER: Final = struct.Struct("@HP")
"""struct sock_fprog: the number of instructions and a pointer to them."""
_LOAD_BYTE: Final = 0x30
_LOAD_HALF_INDEXED, _LOAD_BYTE_INDEXED = 0x48, 0x50
_HEADER_LENGTH: Final = 0xB1
"""BPF_LDX | BPF_B | BPF_MSH: load the IPv4 header length into the index register."""
_IF_EQUAL, _IF_ABOVE, _IF_NOT_BELOW, _AND, _RETURN = 0x15, 0x25, 0x35, 0x54, 0x06
_TCP: Final = 6
_SYN_ACK: Final = 0x12
_SYN: Final = 0x02


def _program(family: int, low: int, high: int) -> list[tuple[int, int, int, int]]:
    """Build a classic BPF program that accepts TCP SYN packets (without ACK) for a port range.

    For IPv6, whose header has a fixed length, the index register stays 0.
    """
    is_ipv4 = family == socket.AF_INET
    base = 0 if is_ipv4 else 40
    start = [(_LOAD_BYTE, 0, 0, 9 if is_ipv4 else 6), (_IF_EQUAL, 0, 7 + is_ipv4, _TCP)]
    start += [(_HEADER_LENGTH, 0, 0, 0)] if is_ipv4 else []
    return [
        *start,
        (_LOAD_HALF_INDEXED, 0, 0, base + 2),
        (_IF_NOT_BELOW, 0, 5, low),
        (_IF_ABOVE, 4, 0, high),
        (_LOAD_BYTE_INDEXED, 0, 0, base + 13),
        (_AND, 0, 0, _SYN_ACK),
        (_IF_EQUAL, 0, 1, _SYN),
        (_RETURN, 0, 0, _PACKET_BYTES),
        (_RETURN, 0, 0, 0),
    ]


class ConnectionAttempts:
    """A monitor for connection attempts to the ports from `low` to `high`.

    The constructor raises PermissionError without CAP_NET_RAW.
    """

    def __init__(self, family: int, low: int, high: int) -> None:
        self._family = family
        protocol = ETH_P_IP if family == socket.AF_INET else ETH_P_IPV6
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(protocol))
        try:
            self._socket.setblocking(False)
            self._attach(_program(family, low, high))
            self.collect()  # discard packets that arrived before the filter was attached
        except OSError:
            self._socket.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def collect(self) -> Sequence[tuple[str, int]]:
        """Return the distinct (source address, port) pairs seen since the previous call."""
        offset, size = (12, 4) if self._family == socket.AF_INET else (8, 16)
        attempts: dict[tuple[str, int], None] = {}
        for _ in range(PACKETS_MAX):
            try:
                packet = self._socket.recv(_PACKET_BYTES)
            except BlockingIOError:
                break
            header_bytes = 40 if size == 16 else 4 * (packet[0] & 0xF)
            (port,) = _PORT.unpack_from(packet, header_bytes + 2)
            attempts[socket.inet_ntop(self._family, packet[offset : offset + size]), port] = None
        return list(attempts)

    def _attach(self, program: Sequence[tuple[int, int, int, int]]) -> None:
        code = ctypes.create_string_buffer(
            b"".join(_INSTRUCTION.pack(*instruction) for instruction in program)
        )
        option = _FILTER.pack(len(program), ctypes.addressof(code))
        self._socket.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, option)
