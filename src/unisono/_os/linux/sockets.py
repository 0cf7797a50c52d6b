"""Socket set-up for the ring: UDP offload, multicast, buffer sizes and path MTU options.

An option that the kernel rejects raises an error only if the socket is useless without it.
Otherwise the function returns False or the value in effect. See udp(7), ip(7), ipv6(7) and
socket(7), and Corosync's exec/totemudp.c and totemudpu.c.
"""

import contextlib
import errno
import socket
import struct
from collections.abc import Iterable
from typing import Final, TypeAlias

from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX

SOL_UDP: Final = socket.IPPROTO_UDP
UDP_SEGMENT: Final = 103
UDP_GRO: Final = 104
SO_SNDBUFFORCE: Final = 32
SO_RCVBUFFORCE: Final = 33
IP_MULTICAST_ALL: Final = 49
IPV6_MULTICAST_ALL: Final = 29
IP_MTU_DISCOVER: Final = 10
IPV6_MTU_DISCOVER: Final = 23
PMTUDISC_PROBE: Final = 3
"""Never fragment, and ignore the kernel's path MTU estimate. Only the device MTU applies."""
_ECN_BITS: Final = 2
_IPV4_UDP_HEADER_BYTES: Final = 28
_IPV6_UDP_HEADER_BYTES: Final = 48

PRIORITY_INTERACTIVE: Final = 6
"""SO_PRIORITY of ring traffic, TC_PRIO_INTERACTIVE, as Corosync sets it."""
GRO_ANCILLARY_BYTES: Final = socket.CMSG_SPACE(4)
"""Buffer size for the one control message that UDP_GRO adds."""

MREQN_LAYOUT: Final = struct.Struct("=4s4si")
assert MREQN_LAYOUT.size == 12
IPV6_MREQ_LAYOUT: Final = struct.Struct("=16sI")
assert IPV6_MREQ_LAYOUT.size == 20
INT_LAYOUT: Final = struct.Struct("=i")
assert INT_LAYOUT.size == 4
SEGMENT_LAYOUT: Final = struct.Struct("=H")
assert SEGMENT_LAYOUT.size == 2

SocketAddress: TypeAlias = tuple[str, int] | tuple[str, int, int, int]
Ancillary: TypeAlias = tuple[int, int, bytes]


def family_of(address: str) -> socket.AddressFamily:
    """Return the address family of a numeric address, which may have a `%zone`."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def socket_address(address: str, port: int) -> SocketAddress:
    """Return the address tuple for bind() and sendto(), resolving an IPv6 zone to its index.

    Raise OSError if the zone names an interface that does not exist.
    """
    if ":" not in address:
        return (address, port)
    text, _, zone = address.partition("%")
    index = 0
    if zone:
        try:
            index = int(zone) if zone.isdecimal() else socket.if_nametoindex(zone)
        except OSError as error:  # this error has no errno
            raise OSError(errno.EADDRNOTAVAIL, f"interface {zone} does not exist") from error
    return (text, port, 0, index)


def connect_from(local: str, target: SocketAddress, kind: int) -> socket.socket:
    """Return a non-blocking socket that is bound to `local` and is connecting to `target`."""
    sock = socket.socket(family_of(local), kind | socket.SOCK_NONBLOCK)
    try:
        sock.bind(socket_address(local, 0))
        with contextlib.suppress(BlockingIOError):
            sock.connect(target)
    except BaseException:
        sock.close()
        raise
    return sock


def source_address_for(target: str) -> str | None:
    """Return the local address that routes to `target`, or None. No packet is sent."""
    with socket.socket(family_of(target), socket.SOCK_DGRAM) as sock:
        try:
            sock.connect(socket_address(target, 1))
        except OSError:
            return None
        return str(sock.getsockname()[0])


def open_udp(address: SocketAddress, *, shared: bool = False, dscp: int = 0) -> socket.socket:
    """Return a non-blocking UDP socket bound to `address`, or raise OSError.

    `shared` sets SO_REUSEADDR, which allows several multicast receivers on one host. `dscp` is the
    differentiated services code point of the packets that the socket sends.
    """
    family = family_of(address[0])
    sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, dscp << _ECN_BITS)
        else:  # this resets SO_PRIORITY, so it must come first
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, dscp << _ECN_BITS)
        if shared:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(address)
    except BaseException:
        sock.close()
        raise
    with contextlib.suppress(OSError):  # only a hint, and containers may forbid it
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, PRIORITY_INTERACTIVE)
    return sock


def is_bindable(address: SocketAddress) -> bool:
    """Return True if a socket can currently be bound to the address, on any port.

    A new IPv6 address is not bindable until duplicate address detection has finished.
    """
    try:
        open_udp((address[0], 0, *address[2:])).close()
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def grow_buffers(sock: socket.socket, wanted_bytes: int) -> int:
    """Request receive and send buffers of `wanted_bytes`, and return the smaller size granted."""
    granted = []
    for option, force in (
        (socket.SO_RCVBUF, SO_RCVBUFFORCE),
        (socket.SO_SNDBUF, SO_SNDBUFFORCE),
    ):
        try:
            sock.setsockopt(socket.SOL_SOCKET, force, wanted_bytes)
        except OSError:
            sock.setsockopt(socket.SOL_SOCKET, option, wanted_bytes)
        # The kernel doubles the figure for its own bookkeeping (socket(7)).
        granted.append(sock.getsockopt(socket.SOL_SOCKET, option) // 2)
    return min(granted)


def enable_receive_offload(sock: socket.socket) -> bool:
    """Enable UDP_GRO, so one read can return several datagrams. Return False if unsupported."""
    try:
        sock.setsockopt(SOL_UDP, UDP_GRO, 1)
    except OSError:
        return False
    return True


def segment_ancillary(segment_bytes: int) -> list[Ancillary]:
    """Return the control message that splits one sendmsg() into `segment_bytes` datagrams."""
    return [(SOL_UDP, UDP_SEGMENT, SEGMENT_LAYOUT.pack(segment_bytes))]


def received_segment_bytes(ancillary: Iterable[Ancillary]) -> int:
    """Return the size of the datagrams that UDP_GRO coalesced, or 0 for a single datagram."""
    for level, kind, data in ancillary:
        if level == SOL_UDP and kind == UDP_GRO and len(data) >= INT_LAYOUT.size:
            size: int = INT_LAYOUT.unpack_from(data)[0]
            return max(size, 0)
    return 0


def never_fragment(sock: socket.socket) -> None:
    """Make the socket reject datagrams above the device MTU with EMSGSIZE, not fragment them."""
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, IPV6_MTU_DISCOVER, PMTUDISC_PROBE)
    else:
        sock.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, PMTUDISC_PROBE)


def udp_header_bytes(family: int) -> int:
    """Return the combined size of the UDP header and an IP header without options."""
    return _IPV6_UDP_HEADER_BYTES if family == socket.AF_INET6 else _IPV4_UDP_HEADER_BYTES


def udp_max_payload(family: int, mtu_bytes: int) -> int:
    """Return the largest UDP payload that fits in an IP packet of `mtu_bytes`."""
    return max(0, min(mtu_bytes - udp_header_bytes(family), UDP_PAYLOAD_BYTES_MAX))


def set_multicast_sender(
    sock: socket.socket, local: SocketAddress, *, interface_index: int, ttl: int
) -> None:
    """Set the source address, interface and TTL of outgoing multicasts, and enable loopback."""
    if sock.family == socket.AF_INET:
        request = MREQN_LAYOUT.pack(bytes(4), socket.inet_aton(local[0]), interface_index)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, request)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, ttl)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 1)
        return
    sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, interface_index)
    sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, ttl)
    sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 1)


def join_group(sock: socket.socket, group: str, *, interface_index: int) -> None:
    """Join a multicast group on an interface, and ignore groups that other sockets have joined."""
    if sock.family == socket.AF_INET:
        request = MREQN_LAYOUT.pack(socket.inet_aton(group), bytes(4), interface_index)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
        level, option = socket.IPPROTO_IP, IP_MULTICAST_ALL
    else:
        packed = socket.inet_pton(socket.AF_INET6, group)
        request = IPV6_MREQ_LAYOUT.pack(packed, interface_index)
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, request)
        level, option = socket.IPPROTO_IPV6, IPV6_MULTICAST_ALL
    with contextlib.suppress(OSError):  # IPv6 has this option since Linux 4.20
        sock.setsockopt(level, option, 0)


def send_to_group(
    sock: socket.socket, data: bytes, group: SocketAddress, interface_index: int, *, hops: int
) -> None:
    """Send a multicast datagram through one interface, or raise OSError."""
    if sock.family == socket.AF_INET:
        request = MREQN_LAYOUT.pack(bytes(4), bytes(4), interface_index)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, request)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, hops)
    else:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, interface_index)
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, hops)
    sock.sendto(data, group)


def allow_broadcast(sock: socket.socket) -> None:
    """Let `sock` send to 255.255.255.255."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
