"""Detects a fenced host that is up again, although it has not rejoined the ring.

A TCP connection that is accepted or refused shows that the host's kernel is running. Silence shows
nothing, so this can end a fencing confirmation early but never replace one.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

PORTS: Final = (22, 16509, 16514)
"""The ports of SSH and libvirtd, which a host's firewall is least likely to drop."""
CONNECT_SECONDS_MAX: Final = 1.2
"""Long enough for one retransmission of an ARP request or a SYN."""


async def is_reachable(addresses: Iterable[str]) -> bool:
    """Return True if a host responds at any of the addresses."""
    attempts = (_responds(address, port) for address in addresses for port in PORTS)
    return any(await asyncio.gather(*attempts))


async def _responds(address: str, port: int) -> bool:
    loop = asyncio.get_running_loop()
    with suppress(OSError, UnicodeError):
        try:
            async with asyncio.timeout(CONNECT_SECONDS_MAX):
                transport, _ = await loop.create_connection(asyncio.Protocol, address, port)
            transport.close()
        except ConnectionRefusedError:
            pass
        return True
    return False
