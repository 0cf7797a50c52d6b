"""Brief observations of the network. None of them changes the state of another host."""

import select
import socket
import struct
import time
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

REPLY_SECONDS: Final = 0.3
PACKETS_MAX: Final = 20_000
"""The number of packets after which an observation ends early."""
_ETH_P_ARP: Final = 0x0806
_ARP: Final = struct.Struct("!HHBBH6s4s6s4s")
_ARP_IPV4_OVER_ETHERNET: Final = (1, 0x0800, 6, 4)
_ARP_REQUEST, _ARP_REPLY = 1, 2
_PORTS: Final = struct.Struct("!HH")
_HEADER_BYTES_MAX: Final = 64


class Flow(NamedTuple):
    """The origin of UDP packets, and the local port that they were sent to."""

    source: str
    source_port: int
    port: int


def find_owners(interface: str, addresses: Collection[str]) -> dict[str, set[str]]:
    """Return the hardware addresses that claim each IPv4 address. This needs CAP_NET_RAW.

    The requests are the ARP probes of RFC 5227, which leave all neighbour caches unchanged.
    """
    owners: dict[str, set[str]] = {address: set() for address in addresses}
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as probe:
        probe.bind((interface, _ETH_P_ARP))
        header = *_ARP_IPV4_OVER_ETHERNET, _ARP_REQUEST, probe.getsockname()[4]
        for address in addresses:
            request = _ARP.pack(*header, bytes(4), bytes(6), socket.inet_aton(address))
            probe.sendto(request, (interface, _ETH_P_ARP, 0, 0, b"\xff" * 6))
        for packet, _ in _receive(probe, REPLY_SECONDS):
            with suppress(struct.error, KeyError):
                operation, hardware, sender = _ARP.unpack_from(packet)[4:7]
                if operation == _ARP_REPLY:
                    owners[socket.inet_ntoa(sender)].add(hardware.hex(":"))
    return owners


def count_flows(address: str, seconds: float) -> Counter[Flow]:
    """Count the UDP packets that arrive for a local address. This needs CAP_NET_RAW."""
    family, _, _, _, local = socket.getaddrinfo(address, 0, flags=socket.AI_NUMERICHOST)[0]
    flows: Counter[Flow] = Counter()
    with socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_UDP) as listener:
        listener.bind(local)
        for packet, source in _receive(listener, seconds):
            offset = 4 * (packet[0] & 0xF) if family == socket.AF_INET else 0
            with suppress(struct.error):
                flows[Flow(source, *_PORTS.unpack_from(packet, offset))] += 1
    return flows


def is_port_closed(address: str, port: int) -> bool:
    """Return True if an empty datagram, which unisonod ignores, is refused."""
    family, _, _, _, target = socket.getaddrinfo(address, port, flags=socket.AI_NUMERICHOST)[0]
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.settimeout(REPLY_SECONDS)
        try:
            probe.connect(target)
            probe.send(b"")
            probe.recv(1)
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
    return False


def _receive(source: socket.socket, seconds: float) -> Iterator[tuple[bytes, str]]:
    deadline = time.monotonic() + seconds
    for _ in range(PACKETS_MAX):
        if not select.select([source], [], [], max(0, deadline - time.monotonic()))[0]:
            return
        packet, sender = source.recvfrom(_HEADER_BYTES_MAX)
        yield packet, sender[0]
