"""Interfaces: where multicast requests come in, and in which networks their agents are.

Invariants:  an interface may come, go and come again: nothing has to be restarted for it.
"""

import ipaddress
import time
from collections.abc import Sequence
from typing import Final

from unisono._fencing.core.settings import Network
from unisono._linux.interfaces import LocalAddress, local_addresses

FRESH_SECONDS: Final = 1.0
"""So long the kernel is not asked again."""


class Interfaces:
    """The addresses of one interface, or of all but loopback, of one family."""

    def __init__(self, interface: str, version: int) -> None:
        """`interface` is a name, empty for all; `version` 4 or 6."""
        self._interface = interface
        self._version = version
        self._read_at = float("-inf")
        self._addresses: list[LocalAddress] = []
        self._networks: tuple[Network, ...] = ()

    def indexes(self) -> set[int]:
        """The kernel's numbers of the interfaces that are up."""
        self._read()
        return {each.interface_index for each in self._addresses}

    def networks(self) -> Sequence[Network]:
        """The networks that they are in."""
        self._read()
        return self._networks

    def _read(self) -> None:
        now = time.monotonic()
        if now - self._read_at < FRESH_SECONDS:
            return
        self._read_at = now
        self._addresses = [
            each
            for each in local_addresses()
            if (self._version == 6) == (":" in each.address)
            and (_name(each) == self._interface or not (self._interface or each.is_loopback))
        ]
        self._networks = tuple(
            ipaddress.ip_network(f"{each.address}/{each.prefix_length}", strict=False)
            for each in self._addresses
        )


def _name(address: LocalAddress) -> str:
    """Of the interface; an address may have a label of its own, such as `virbr0:1`."""
    return address.interface.partition(":")[0]
