"""Carries reports between hosts without cluster mode, whichever listeners they have.

It uses the all-hosts group of each link, which needs no IGMP and which switches flood, and the port
that firewalls already admit for fencing. The multicast listeners' groups also cross a router.
"""

import asyncio
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from unisono._base.limits import READS_PER_WAKE_UP_MAX, SOCKET_BUFFER_BYTES
from unisono._os.linux.interfaces import local_addresses
from unisono._os.linux.sockets import grow_buffers, join_group, open_udp, send_to_group
from unisono.fencing.core.announcements import REPORT_BYTES_MAX
from unisono.fencing.core.settings import ListenerSettings, MulticastSettings, TcpSettings
from unisono.fencing.daemon.interfaces import numeric_host

PORT: Final = 1229
ALL_HOSTS: Final = "224.0.0.1"
ALL_NODES: Final = "ff02::1"


class ReportChannel:
    """Sends datagrams on every link, and passes those that arrive to `receiver`."""

    def __init__(self) -> None:
        self.receiver: Callable[[bytes, str], None] | None = None
        self.listeners: Sequence[ListenerSettings] = ()
        self.groups: Sequence[Callable[[bytes], None]] = ()
        """The functions that send a datagram to the multicast listeners' groups."""
        self.error_message = ""
        """Why other hosts cannot be heard, or "" if they can."""
        self._sockets: dict[tuple[str, int], socket.socket] = {}
        self._own_addresses: set[str] = set()

    def refresh(self) -> bool:
        """Open a socket for each link that has an address; return True if there is a new one."""
        before, self.error_message = set(self._sockets), ""
        try:
            links = self._find_links()
            for link in before - links:
                self._close(link)
            for link in links - before:
                self._open(*link)
        except OSError as error:
            self.error_message = f"cannot listen for other hosts on UDP port {PORT}: {error}"
        return not before.issuperset(self._sockets)

    def send(self, data: bytes) -> None:
        """Send a datagram to all other hosts."""
        for (group, index), sock in self._sockets.items():
            with suppress(OSError):  # the interface may be down
                send_to_group(sock, data, (group, PORT), index, hops=1)
        for send in self.groups:
            send(data)

    def received(self, data: bytes, source: str) -> None:
        """Pass on a datagram, unless this host takes no part or has sent it.

        Another daemon on this host reports the same runs, which must not count as runs elsewhere.
        """
        if self.receiver is not None and source.partition("%")[0] not in self._own_addresses:
            self.receiver(data, source)

    def close(self) -> None:
        """Close the sockets until the next `refresh`."""
        for link in list(self._sockets):
            self._close(link)

    def _find_links(self) -> set[tuple[str, int]]:
        is_private = all(map(_is_loopback, self.listeners))
        addresses = local_addresses()
        self._own_addresses = {each.address for each in addresses if not each.is_loopback}
        return {
            (ALL_NODES if ":" in each.address else ALL_HOSTS, each.interface_index)
            for each in addresses
            if each.is_loopback == is_private and not each.address.startswith(("fe80:", "::1"))
        }

    def _open(self, group: str, index: int) -> None:
        address = (group, PORT, 0, index) if group == ALL_NODES else (group, PORT)
        sock = open_udp(address, shared=True)
        try:
            join_group(sock, group, interface_index=index)
            grow_buffers(sock, SOCKET_BUFFER_BYTES)
        except OSError:
            sock.close()
            raise
        self._sockets[group, index] = sock
        asyncio.get_running_loop().add_reader(sock, self._on_readable, sock)

    def _close(self, link: tuple[str, int]) -> None:
        sock = self._sockets.pop(link)
        asyncio.get_running_loop().remove_reader(sock)
        sock.close()

    def _on_readable(self, sock: socket.socket) -> None:
        for _ in range(READS_PER_WAKE_UP_MAX):
            try:
                data, address = sock.recvfrom(REPORT_BYTES_MAX + 1)
            except OSError:  # no more data, or a pending socket error
                return
            self.received(data, numeric_host(address))


def _is_loopback(settings: ListenerSettings) -> bool:
    if isinstance(settings, TcpSettings):
        return ip_address(settings.address).is_loopback
    return isinstance(settings, MulticastSettings) and settings.interface == "lo"
