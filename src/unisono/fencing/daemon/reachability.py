"""Detects a fenced host that is up again, although it has not rejoined the ring.

A reply to ARP (RFC 826) or IPv6 neighbour discovery (RFC 4861) shows that the host's kernel is
running, and so does a TCP connection that is accepted or refused, which also works through a
router. Silence shows nothing, so this can end a fencing confirmation early but never replace one.
"""

import asyncio
import socket
import struct
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_interface
from typing import Final

from unisono._os.exhaustion import suppress_unless_exhausted
from unisono._os.linux.interfaces import LocalAddress, local_addresses

PORTS: Final = (22, 16509, 16514)
"""The ports of SSH and libvirtd, which a host's firewall is least likely to drop."""
CONNECT_SECONDS_MAX: Final = 1.2
"""Long enough for one retransmission of an ARP request or a SYN."""
LINK_ATTEMPTS: Final = 4
LINK_ATTEMPT_SECONDS: Final = 0.3
_ETH_P_ARP: Final = 0x0806
_ARPHRD_ETHER: Final = 1
_ARP_REQUEST: Final = struct.pack("!HHBBH", _ARPHRD_ETHER, 0x0800, 6, 4, 1)
_ARP_SENDER: Final = slice(14, 18)
_BROADCAST: Final = b"\xff" * 6
_SOLICITATION: Final = 135
_ADVERTISEMENT: Final = 136
_ND_TARGET: Final = slice(8, 24)
_ND_SOURCE_MAC: Final = b"\x01\x01"
"""Type and length of the option that carries the sender's MAC address."""
_ND_HOPS: Final = 255
_SOLICITED_NODES: Final = IPv6Address("ff02::1:ff00:0")
_PACKET_BYTES_MAX: Final = 128


async def is_reachable(addresses: Iterable[str]) -> bool:
    """Return True if a host responds at any of the addresses; raise OSError if probing fails."""
    return any(await asyncio.gather(*map(_probe_host, addresses)))


async def _probe_host(host: str) -> bool:
    probes: list[Awaitable[bool]] = []
    for address in await _resolve(host):
        probes += [is_on_link(address), *(_probe_port(address, port) for port in PORTS)]
    return any(await asyncio.gather(*probes))


async def _resolve(host: str) -> set[str]:
    with suppress(ValueError):
        return {str(ip_address(host))}
    with suppress_unless_exhausted(), suppress(UnicodeError):
        async with asyncio.timeout(CONNECT_SECONDS_MAX):
            found = await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM)
        return {str(address[0]) for *_, address in found}
    return set()


async def _probe_port(address: str, port: int) -> bool:
    loop = asyncio.get_running_loop()
    with suppress_unless_exhausted():
        try:
            async with asyncio.timeout(CONNECT_SECONDS_MAX):
                transport, _ = await loop.create_connection(asyncio.Protocol, address, port)
            transport.close()
        except ConnectionRefusedError:
            pass
        return True
    return False


# -- ARP and neighbour discovery -------------------------------------------------------------------


async def is_on_link(address: str) -> bool:
    """Return True if a machine on a directly connected Ethernet claims the IP address.

    Unlike a connection attempt, the broadcast gets past the machine's firewall, and it does not
    depend on this host's neighbour cache, which keeps an obsolete MAC address for up to a minute.
    It needs CAP_NET_RAW.
    """
    target = ip_address(address)
    probes = (
        _probe_link(target, local)
        for local in local_addresses()
        if target in ip_interface(f"{local.address}/{local.prefix_length}").network
    )
    return any(await asyncio.gather(*probes))


def may_probe() -> bool:
    """Return True if this process is allowed to open the sockets that `is_on_link` needs."""
    try:
        socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM).close()
    except OSError:
        return False
    return True


async def _probe_link(target: IPv4Address | IPv6Address, local: LocalAddress) -> bool:
    with (
        suppress_unless_exhausted(),  # the interface is down, or the capability is missing
        socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as link,
    ):
        interface = socket.if_indextoname(local.interface_index)  # without an address label
        link.bind((interface, _ETH_P_ARP))
        *_, hardware, mac = link.getsockname()
        if hardware != _ARPHRD_ETHER:
            return False
        if isinstance(target, IPv6Address):
            return await _solicit(target, local.interface_index, mac)
        request = _ARP_REQUEST + mac + ip_address(local.address).packed + bytes(6) + target.packed
        return await _ask(
            link,
            lambda: link.sendto(request, (interface, _ETH_P_ARP, 0, 0, _BROADCAST)),
            lambda packet: packet[_ARP_SENDER] == target.packed,
        )
    return False


async def _solicit(target: IPv6Address, interface_index: int, mac: bytes) -> bool:
    request = struct.pack("!B7x", _SOLICITATION) + target.packed + _ND_SOURCE_MAC + mac
    group = str(_SOLICITED_NODES + (int(target) & 0xFF_FFFF)), 0, 0, interface_index
    kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
    with socket.socket(socket.AF_INET6, kind, socket.IPPROTO_ICMPV6) as icmp:
        icmp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, _ND_HOPS)
        return await _ask(
            icmp,
            lambda: icmp.sendto(request, group),
            lambda packet: packet[_ND_TARGET] == target.packed and packet[0] == _ADVERTISEMENT,
        )


async def _ask(
    channel: socket.socket, send: Callable[[], object], is_reply: Callable[[bytes], bool]
) -> bool:
    loop = asyncio.get_running_loop()
    for _ in range(LINK_ATTEMPTS):
        send()
        with suppress(TimeoutError):
            async with asyncio.timeout(LINK_ATTEMPT_SECONDS):
                while not is_reply(await loop.sock_recv(channel, _PACKET_BYTES_MAX)):
                    await asyncio.sleep(0)  # a flood of other packets must not defeat the timeout
                return True
    return False
