"""The local network interfaces: their addresses and MTUs, and the UDP ports that are available.

Addresses and MTUs come from getifaddrs(3) and netdevice(7). All of 127.0.0.0/8 counts as local,
although the kernel lists only 127.0.0.1. Corosync's equivalent is `totemip_getifaddrs` in
exec/totemip.c.

Ports are checked by reading /proc instead of binding a socket. If /proc cannot be read, the port is
assumed to be available, and bind() reports any error later.
"""

import fcntl
import ipaddress
import socket
import struct
import sys
from pathlib import Path
from typing import Final, NamedTuple

import psutil

_IFF_UP: Final = 1
_IFF_LOOPBACK: Final = 8
SIOCGIFMTU: Final = 0x8921
_SIOCGIFFLAGS: Final = 0x8913
_SIOCGIFINDEX: Final = 0x8933
_UDP_TABLES: Final = {
    socket.AF_INET: Path("/proc/net/udp"),
    socket.AF_INET6: Path("/proc/net/udp6"),
}
_UNPRIVILEGED_START: Final = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")
_STATUS: Final = Path("/proc/self/status")
_NET_BIND_SERVICE: Final = 1 << 10
_WORD_BYTES: Final = 4


class LocalAddress(NamedTuple):
    """An IP address of a local interface."""

    address: str
    prefix_length: int
    interface: str
    interface_index: int
    is_loopback: bool


def local_addresses() -> list[LocalAddress]:
    """Return the IPv4 and IPv6 addresses of all interfaces that are up, or raise OSError.

    They are in the order of getifaddrs(3), which decides what node a host takes itself for.
    """
    found = []
    # `psutil.net_if_stats` has the flags too, but also asks each NIC's driver, which can block.
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        for name, entries in psutil.net_if_addrs().items():
            try:
                device = name.partition(":")[0]  # an IPv4 address may have a label
                flags = _read_ifreq(probe, _SIOCGIFFLAGS, device, "=16sH22x")
                index = _read_ifreq(probe, _SIOCGIFINDEX, device)
            except OSError:
                continue  # the interface has just been deleted
            for family, address, mask, *_ in entries:
                if family in _UDP_TABLES and mask and flags & _IFF_UP:
                    prefix = int(ipaddress.ip_address(mask)).bit_count()
                    is_loopback = bool(flags & _IFF_LOOPBACK)
                    found.append(
                        LocalAddress(address.partition("%")[0], prefix, name, index, is_loopback)
                    )
    return sorted(found, key=lambda each: (":" in each.address, each.interface_index))


def interface_of(address: str) -> LocalAddress | None:
    """Return the local entry that covers a numeric address (`%zone` is allowed), or None."""
    text, _, zone = address.partition("%")
    wanted = ipaddress.ip_address(text)
    entries = [entry for entry in local_addresses() if not zone or _is_zone(entry, zone)]
    for entry in entries:
        if ipaddress.ip_address(entry.address) == wanted:
            return entry
    for entry in entries:
        network = ipaddress.ip_network(f"{entry.address}/{entry.prefix_length}", strict=False)
        if entry.is_loopback and wanted in network:
            return entry
    return None


def _is_zone(entry: LocalAddress, zone: str) -> bool:
    return zone in (entry.interface, str(entry.interface_index))


def interface_mtu(sock: socket.socket, interface: str) -> int:
    """Return the MTU of an interface in bytes, using any socket. Raise OSError if it is unknown."""
    return _read_ifreq(sock, SIOCGIFMTU, interface)


def _read_ifreq(sock: socket.socket, request: int, name: str, layout: str = "=16si20x") -> int:
    """Return the number that follows the interface's name in a `struct ifreq`."""
    argument = struct.pack(layout, name.encode(errors="surrogateescape"), 0)
    return int(struct.unpack(layout, fcntl.ioctl(sock, request, argument))[1])


def needs_privileges(port: int) -> bool:
    """Return True if binding `port` requires CAP_NET_BIND_SERVICE and this process lacks it."""
    try:
        start = int(_UNPRIVILEGED_START.read_text())
        status = dict(line.split(":", 1) for line in _STATUS.read_text().splitlines())
        capabilities = int(status["CapEff"], 16)
    except (OSError, ValueError, KeyError):
        return False
    return port < start and not capabilities & _NET_BIND_SERVICE


def is_port_taken(address: str, port: int) -> bool:
    """Return True if a UDP socket is bound to `port` on `address` or on the wildcard address."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    packed = socket.inet_pton(family, address.partition("%")[0])
    try:
        rows = _UDP_TABLES[family].read_text().splitlines()[1:]
    except OSError:
        return False
    taken = {tuple(row.split()[1].split(":")) for row in rows}
    hexadecimal = f"{port:04X}"
    return any(
        (_format_for_proc(candidate), hexadecimal) in taken
        for candidate in (packed, bytes(len(packed)))
    )


def _format_for_proc(packed: bytes) -> str:
    """Format an address as /proc/net/udp does: as hexadecimal 32-bit words in host byte order."""
    words = range(0, len(packed), _WORD_BYTES)
    return "".join(
        f"{int.from_bytes(packed[offset : offset + _WORD_BYTES], sys.byteorder):08X}"
        for offset in words
    )
