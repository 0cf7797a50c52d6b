"""Attempts to connect to this machine, seen before its firewall: who has tried though nobody came.

Interface:   packet(7) with a filter of the kernel, of SOCK_DGRAM: data begin with the IP header.
Invariants:  only first packets of TCP connections to the ports in question are copied.
"""

import ctypes
import socket
import struct
from collections.abc import Sequence
from typing import Final, Self

SO_ATTACH_FILTER: Final = 26
ETH_P_IP: Final = 0x0800
ETH_P_IPV6: Final = 0x86DD
SEEN_MAX: Final = 1024
"""Packets read at most (ours)."""
_PACKET_BYTES: Final = 128
_PORT: Final = struct.Struct("!H")
_INSTRUCTION: Final = struct.Struct("=HBBI")
_FILTER: Final = struct.Struct("@HP")
"""struct sock_fprog: instructions, where they are"""
_LOAD_BYTE: Final = 0x30
_LOAD_HALF_BEHIND, _LOAD_BYTE_BEHIND = 0x48, 0x50
_HEADER_LENGTH: Final = 0xB1
"""Into the index register: four times the low half of a byte."""
_IF_EQUAL, _IF_ABOVE, _IF_NOT_BELOW, _AND, _RETURN = 0x15, 0x25, 0x35, 0x54, 0x06
_TCP: Final = 6
_SYN_ACK: Final = 0x12
_SYN: Final = 0x02


def _program(family: int, low: int, high: int) -> list[tuple[int, int, int, int]]:
    """Classic BPF: the protocol is TCP, the port in the range, the flags SYN without ACK.

    The index register is 0 for IPv6, whose header has a fixed length.
    """
    is_ipv4 = family == socket.AF_INET
    base = 0 if is_ipv4 else 40
    start = [(_LOAD_BYTE, 0, 0, 9 if is_ipv4 else 6), (_IF_EQUAL, 0, 7 + is_ipv4, _TCP)]
    start += [(_HEADER_LENGTH, 0, 0, 0)] if is_ipv4 else []
    return [
        *start,
        (_LOAD_HALF_BEHIND, 0, 0, base + 2),
        (_IF_NOT_BELOW, 0, 5, low),
        (_IF_ABOVE, 4, 0, high),
        (_LOAD_BYTE_BEHIND, 0, 0, base + 13),
        (_AND, 0, 0, _SYN_ACK),
        (_IF_EQUAL, 0, 1, _SYN),
        (_RETURN, 0, 0, _PACKET_BYTES),
        (_RETURN, 0, 0, 0),
    ]


class ConnectionAttempts:
    """Watches the ports from `low` to `high`; PermissionError without the right to see packets."""

    def __init__(self, family: int, low: int, high: int) -> None:
        self._family = family
        kind = ETH_P_IP if family == socket.AF_INET else ETH_P_IPV6
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(kind))
        try:
            self._socket.setblocking(False)
            self._attach(_program(family, low, high))
            self.seen()  # whatever came before the filter
        except OSError:
            self._socket.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def seen(self) -> Sequence[tuple[str, int]]:
        """Who has tried since the last call, and which port, each once."""
        at, size = (12, 4) if self._family == socket.AF_INET else (8, 16)
        found: dict[tuple[str, int], None] = {}
        for _ in range(SEEN_MAX):
            try:
                packet = self._socket.recv(_PACKET_BYTES)
            except BlockingIOError:
                break
            header_bytes = 40 if size == 16 else 4 * (packet[0] & 0xF)
            (port,) = _PORT.unpack_from(packet, header_bytes + 2)
            found[socket.inet_ntop(self._family, packet[at : at + size]), port] = None
        return list(found)

    def _attach(self, program: Sequence[tuple[int, int, int, int]]) -> None:
        code = ctypes.create_string_buffer(b"".join(_INSTRUCTION.pack(*each) for each in program))
        wanted = _FILTER.pack(len(program), ctypes.addressof(code))
        self._socket.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, wanted)
