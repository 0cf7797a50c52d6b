"""Detects a fenced host that is up again, although it has not rejoined the ring.

A reply to ARP or neighbour discovery shows that the host's kernel is running, and so does a TCP
connection that is accepted or refused, which also works through a router. Silence shows nothing,
so this can end a fencing confirmation early but never replace one.
"""

import asyncio
import socket
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from unisono._os.exhaustion import suppress_unless_exhausted
from unisono.fencing.daemon.link_probe import is_on_link

PORTS: Final = (22, 16509, 16514)
"""The ports of SSH and libvirtd, which a host's firewall is least likely to drop."""
CONNECT_SECONDS_MAX: Final = 1.2
"""Long enough for one retransmission of an ARP request or a SYN."""


async def is_reachable(addresses: Iterable[str]) -> bool:
    """Return True if a host responds at any of the addresses; raise OSError if probing fails."""
    return any(await asyncio.gather(*map(_probe, addresses)))


async def _probe(host: str) -> bool:
    probes: list[Awaitable[bool]] = []
    for address in await _resolve(host):
        probes += [is_on_link(address), *(_responds(address, port) for port in PORTS)]
    return any(await asyncio.gather(*probes))


async def _resolve(host: str) -> set[str]:
    with suppress(ValueError):
        return {str(ip_address(host))}
    with suppress_unless_exhausted(), suppress(UnicodeError):
        async with asyncio.timeout(CONNECT_SECONDS_MAX):
            found = await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM)
        return {str(address[0]) for *_, address in found}
    return set()


async def _responds(address: str, port: int) -> bool:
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
