"""Tracks the network interfaces and subnets on which multicast requests are accepted.

Interfaces may appear and disappear without a restart of the daemon.
"""

import ipaddress
import time
from collections.abc import Sequence
from typing import Final

from unisono._fencing.core.settings import Network
from unisono._linux.interfaces import LocalAddress, local_addresses

CACHE_SECONDS: Final = 1.0
"""How long the kernel's address list is cached."""


class Interfaces:
    """The IPv4 or IPv6 addresses of one interface, or of all interfaces except loopback."""

    def __init__(self, interface: str, version: int) -> None:
        """Track `interface` (all if empty) for IP `version` 4 or 6."""
        self._interface = interface
        self._version = version
        self._read_at = float("-inf")
        self._addresses: list[LocalAddress] = []
        self._networks: tuple[Network, ...] = ()

    def indexes(self) -> set[int]:
        """Return the indexes of the matching interfaces that are up."""
        self._read()
        return {address.interface_index for address in self._addresses}

    def networks(self) -> Sequence[Network]:
        """Return the subnets of the matching interfaces."""
        self._read()
        return self._networks

    def _read(self) -> None:
        now = time.monotonic()
        if now - self._read_at < CACHE_SECONDS:
            return
        self._read_at = now
        self._addresses = [
            address
            for address in local_addresses()
            if (self._version == 6) == (":" in address.address)
            and (
                _interface_name(address) == self._interface
                or not (self._interface or address.is_loopback)
            )
        ]
        self._networks = tuple(
            ipaddress.ip_network(f"{address.address}/{address.prefix_length}", strict=False)
            for address in self._addresses
        )


def _interface_name(address: LocalAddress) -> str:
    """Return the interface name without an address label, such as the `:1` of `virbr0:1`."""
    return address.interface.partition(":")[0]
