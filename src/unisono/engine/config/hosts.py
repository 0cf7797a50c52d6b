"""Host and name lookup interfaces, and helpers for IP addresses.

The daemon implements `Resolver` and `LocalHost`; tests supply static versions. Numeric addresses
are never passed to the resolver. Compare totemip_parse in Corosync's exec/totemip.c.
"""

import ipaddress
import re
from collections.abc import Sequence
from typing import Final, Protocol, TypeAlias

Address: TypeAlias = ipaddress.IPv4Address | ipaddress.IPv6Address

_FAMILIES: Final[dict[str, tuple[int, ...]]] = {
    "ipv4": (4,),
    "ipv6": (6,),
    "ipv4-6": (4, 6),
    "ipv6-4": (6, 4),
}
"""The address families that each `totem.ip_version` allows, in order of preference."""
_HOST_NAME: Final = r"(?!.*\.[0-9.]*$)[A-Za-z0-9_.-]{1,253}"
"""A host name pattern. A numeric last label indicates a mistyped IPv4 address (RFC 3696)."""


class Resolver(Protocol):
    """The lookup of host, user and group names."""

    def resolve(self, name: str, ip_version: str) -> Sequence[str]:
        """Return the numeric addresses of a host, best first, or none if it is unknown.

        `ip_version` is the value of `totem.ip_version` and is only a hint.
        """
        ...

    def user(self, name: str) -> int | None:
        """Return the UID of a user, or None if the user is unknown."""
        ...

    def group(self, name: str) -> int | None:
        """Return the GID of a group, or None if the group is unknown."""
        ...


class LocalHost(Protocol):
    """The properties of the local host that are needed to identify the local node."""

    @property
    def names(self) -> Sequence[str]:
        """The host name from uname(2), followed by the reverse DNS names of local addresses."""
        ...

    @property
    def addresses(self) -> Sequence[str]:
        """The numeric interface addresses, with an optional prefix length (`192.0.2.7/24`)."""
        ...

    @property
    def node_id(self) -> int | None:
        """The explicitly requested node ID, or None to identify the node by name and address."""
        ...


def parse_address(text: str) -> Address | None:
    """Parse an IP address with an optional `%zone` and `/prefix`; return None if it is invalid."""
    try:
        return ipaddress.ip_address(text.partition("/")[0])
    except ValueError:
        return None


def resolve_address(text: str, ip_version: str, resolver: Resolver) -> str | None:
    """Resolve an address or host name to a numeric address that `ip_version` allows, or None."""
    address = parse_address(text) if "/" not in text else None
    if address is not None:
        return str(address) if address.version in _FAMILIES[ip_version] else None
    if not text:
        return None
    candidates = [parse_address(answer) for answer in _try_resolve(text, ip_version, resolver)]
    for family in _FAMILIES[ip_version]:
        for candidate in candidates:
            if candidate is not None and candidate.version == family:
                return str(candidate)
    return None


def _try_resolve(name: str, ip_version: str, resolver: Resolver) -> Sequence[str]:
    try:
        return resolver.resolve(name, ip_version)
    except (OSError, ValueError):  # the system resolver raises for labels that are invalid in DNS
        return ()


def is_local(address: str, local: LocalHost) -> bool:
    """Return True if a local socket can bind to `address`. All of 127.0.0.0/8 counts as local."""
    target = parse_address(address)
    local_addresses = [
        parsed for parsed in map(parse_address, local.addresses) if parsed is not None
    ]
    if target is None or _without_zone(target) in [
        _without_zone(parsed) for parsed in local_addresses
    ]:
        return target is not None
    loopback = target.version == 4 and target.is_loopback
    return loopback and any(
        parsed.version == 4 and parsed.is_loopback for parsed in local_addresses
    )


def match_network(network: str, local: LocalHost) -> str | None:
    """Return `network` if it is a local address, else the first one in its IPv4 subnet, or None."""
    target = parse_address(network)
    if target is None:
        return None
    if is_local(network, local):
        return str(target)
    for text in local.addresses if target.version == 4 else ():
        try:
            interface = ipaddress.ip_interface(text)
        except ValueError:
            continue
        if interface.version == 4 and target in interface.network:
            return str(interface.ip)
    return None


def is_host_name(text: str) -> bool:
    """Return True if `text` is a syntactically valid host name and not an IP address."""
    return bool(text) and re.fullmatch(_HOST_NAME, text) is not None and parse_address(text) is None


def is_loopback(address: str) -> bool:
    """Return True if `address` is a numeric loopback address."""
    parsed = parse_address(address)
    return parsed is not None and parsed.is_loopback


def local_zones(address: str, local: LocalHost) -> set[str]:
    """Return the zones (interface names) in which the host reports this IPv6 address."""
    return {
        parsed.scope_id
        for parsed in map(parse_address, local.addresses)
        if isinstance(parsed, ipaddress.IPv6Address)
        and parsed.scope_id
        and same_address(str(parsed), address)
    }


def needs_zone(address: str) -> bool:
    """Return True if `address` is an IPv6 link-local address without a zone."""
    parsed = parse_address(address)
    return (
        isinstance(parsed, ipaddress.IPv6Address) and parsed.is_link_local and not parsed.scope_id
    )


def same_address(first: str, second: str) -> bool:
    """Return True if two numeric addresses are equal. Zones are ignored, as in Corosync."""
    first_address, second_address = parse_address(first), parse_address(second)
    return (
        first_address is not None
        and second_address is not None
        and _without_zone(first_address) == _without_zone(second_address)
    )


def _without_zone(address: Address) -> Address:
    return ipaddress.ip_address(address.packed)
