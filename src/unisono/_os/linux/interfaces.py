"""The local network interfaces: their addresses and MTUs, and the UDP ports that are available.

Addresses and MTUs come from getifaddrs(3) and netdevice(7). All of 127.0.0.0/8 counts as local,
although the kernel lists only 127.0.0.1. Corosync's equivalent is `totemip_getifaddrs` in
exec/totemip.c.

Ports are checked by reading /proc instead of binding a socket. If /proc cannot be read, the port is
assumed to be available, and bind() reports any error later.
"""

import ctypes
import fcntl
import ipaddress
import socket
import struct
import sys
from pathlib import Path
from typing import Final, NamedTuple

ENTRIES_MAX: Final = 65_536
"""Maximum number of list entries to follow, as a guard against a corrupt list."""
_FAMILY_LAYOUT_BYTES: Final = {socket.AF_INET: (4, 4), socket.AF_INET6: (8, 16)}
_IFF_UP: Final = 1
_IFF_LOOPBACK: Final = 8
SIOCGIFMTU: Final = 0x8921
_IFREQ_LAYOUT: Final = struct.Struct("=16si20x")
"""struct ifreq on 64-bit kernels: the interface name, followed by the MTU."""
assert _IFREQ_LAYOUT.size == 40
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


class _IfAddrs(ctypes.Structure):
    """The C library's `struct ifaddrs`."""


_IfAddrs._fields_ = [
    ("next", ctypes.POINTER(_IfAddrs)),
    ("name", ctypes.c_char_p),
    ("flags", ctypes.c_uint),
    ("address", ctypes.c_void_p),
    ("netmask", ctypes.c_void_p),
    ("other", ctypes.c_void_p),
    ("data", ctypes.c_void_p),
]


def local_addresses() -> list[LocalAddress]:
    """Return the IPv4 and IPv6 addresses of all interfaces that are up, or raise OSError."""
    libc = ctypes.CDLL(None, use_errno=True)
    first = ctypes.POINTER(_IfAddrs)()
    if libc.getifaddrs(ctypes.byref(first)) != 0:
        raise OSError(ctypes.get_errno(), "getifaddrs")
    try:
        return _collect(first)
    finally:
        libc.freeifaddrs(first)


def _collect(entry: "ctypes._Pointer[_IfAddrs]") -> list[LocalAddress]:
    addresses = []
    for _ in range(ENTRIES_MAX):
        if not bool(entry):  # a null pointer ends the list
            break
        row = entry.contents
        packed = _packed_address(row.address)
        mask = _packed_address(row.netmask)
        if packed is not None and row.flags & _IFF_UP:
            name = row.name.decode(errors="surrogateescape")
            prefix = sum(byte.bit_count() for byte in mask) if mask else len(packed) * 8
            addresses.append(
                LocalAddress(
                    str(ipaddress.ip_address(packed)),
                    prefix,
                    name,
                    _index_of(name),
                    bool(row.flags & _IFF_LOOPBACK),
                )
            )
        entry = row.next
    return addresses


def _packed_address(pointer: int | None) -> bytes | None:
    """Return the packed IP address in a `struct sockaddr`, or None for other families."""
    if not pointer:
        return None
    family = ctypes.c_ushort.from_address(pointer).value
    layout = _FAMILY_LAYOUT_BYTES.get(family)  # type: ignore[call-overload]  # int equals the enum
    if layout is None:
        return None
    offset, size = layout
    return ctypes.string_at(pointer + offset, size)


def _index_of(name: str) -> int:
    try:
        return socket.if_nametoindex(name.partition(":")[0])
    except OSError:
        return 0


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
    request = _IFREQ_LAYOUT.pack(interface.encode(errors="surrogateescape"), 0)
    result: tuple[bytes, int] = _IFREQ_LAYOUT.unpack(fcntl.ioctl(sock, SIOCGIFMTU, request))
    return result[1]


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
