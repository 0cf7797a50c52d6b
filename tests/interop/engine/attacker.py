"""Packet capture and source address spoofing for the security tests.

The attacker has no key. Its sockets are created inside the lab's network namespaces, while the test
process stays outside. A GSO packet that the kernel has not yet segmented is recorded as its
individual datagrams. See packet(7), IP_TRANSPARENT in ip(7) and UDP_SEGMENT in udp(7).
"""

import socket
from collections.abc import Iterable
from struct import Struct
from typing import Final, NamedTuple, Self

from tests.rigs.namespaces.network import inside

Address = tuple[str, int]

_ETH_P_IP: Final = 0x0800
_SOL_PACKET, _PACKET_ADD_MEMBERSHIP, _PACKET_VNET_HDR = 263, 1, 15
_PACKET_MR_PROMISC: Final = 1
_MEMBERSHIP: Final = Struct("iHH8s")
_SO_RCVBUFFORCE: Final = 33
_SO_SNDBUFFORCE: Final = 32
_IP_TRANSPARENT: Final = 19
UDP_SEGMENT: Final = 103

_VNET: Final = Struct("<BBHHHH")
_ETHERNET_BYTES: Final = 14
_UDP: Final = Struct(">HHHH")
_PROTOCOL_UDP: Final = 17
_FRAGMENT: Final = 0x3FFF
"""Mask for the more-fragments flag and fragment offset in an IPv4 header."""
_PACKET_BYTES_MAX: Final = 1 << 17
RECORD_BYTES_MAX: Final = 64 << 20
"""Capture buffer size. Datagrams that do not fit are dropped."""


class Datagram(NamedTuple):
    """A captured UDP datagram."""

    source: Address
    target: Address
    data: bytes


class Recorder:
    """Captures all IPv4 UDP datagrams that cross the bridge."""

    def __init__(self, switch_pid: int, device: str = "side0") -> None:
        with inside(switch_pid):
            socket_type = socket.SOCK_RAW | socket.SOCK_NONBLOCK
            self._socket = socket.socket(socket.AF_PACKET, socket_type, 0)
            index = socket.if_nametoindex(device)
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, RECORD_BYTES_MAX // 2)
        self._socket.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
        promiscuous = _MEMBERSHIP.pack(index, _PACKET_MR_PROMISC, 0, bytes(8))
        self._socket.setsockopt(_SOL_PACKET, _PACKET_ADD_MEMBERSHIP, promiscuous)
        self._socket.bind((device, _ETH_P_IP))

    def fileno(self) -> int:
        return self._socket.fileno()

    def take(self) -> list[Datagram]:
        """Return the datagrams captured since the previous call, in order."""
        datagrams: list[Datagram] = []
        while True:
            try:
                packet = self._socket.recv(_PACKET_BYTES_MAX)
            except BlockingIOError:
                return datagrams
            datagrams += parse(packet)

    def close(self) -> None:
        self._socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def parse(packet: bytes) -> list[Datagram]:
    """Extract the UDP datagrams, if any, from a packet read with PACKET_VNET_HDR."""
    segment_bytes = _VNET.unpack_from(packet)[3]
    ip = _VNET.size + _ETHERNET_BYTES
    fragment = int.from_bytes(packet[ip + 6 : ip + 8], "big") & _FRAGMENT
    if packet[ip] >> 4 != 4 or packet[ip + 9] != _PROTOCOL_UDP or fragment:
        return []
    udp = ip + 4 * (packet[ip] & 0x0F)
    source_port, target_port, length, _ = _UDP.unpack_from(packet, udp)
    source = socket.inet_ntoa(packet[ip + 12 : ip + 16]), source_port
    target = socket.inet_ntoa(packet[ip + 16 : ip + 20]), target_port
    data = packet[udp + _UDP.size : udp + length]
    step = segment_bytes or len(data)
    return [
        Datagram(source, target, data[offset : offset + step])
        for offset in range(0, len(data), max(step, 1))
    ]


class Spoofer:
    """Sends datagrams from a host with arbitrary source addresses."""

    def __init__(self, host_pid: int) -> None:
        self._host_pid = host_pid
        self._sockets: dict[Address, socket.socket] = {}

    def socket_for(self, source: Address) -> socket.socket:
        """Return a UDP socket bound to the spoofed address `source`."""
        if source not in self._sockets:
            with inside(self._host_pid):
                sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            self._sockets[source] = sock
            sock.setsockopt(socket.SOL_IP, _IP_TRANSPARENT, 1)
            sock.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, 8 << 20)
            sock.bind(source)
        return self._sockets[source]

    def send(self, datagrams: Iterable[Datagram]) -> None:
        """Send each datagram from its recorded source to its recorded target."""
        for source, target, data in datagrams:
            self.socket_for(source).sendto(data, target)

    def close(self) -> None:
        for sock in self._sockets.values():
            sock.close()
        self._sockets.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
