"""Parsing of the `peers` and `listen` arguments, and detection of the local address.

Each error message tells the user what to pass instead.
"""

import ipaddress
import socket
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Self, TypeAlias

from unisono._base.errors import UsageError
from unisono._os.linux.interfaces import interface_of
from unisono._os.linux.sockets import family_of
from unisono.engine.config.hosts import is_host_name, is_loopback, parse_address

PORT_MAX: Final = 65_535
WILDCARDS: Final = {socket.AF_INET: "0.0.0.0", socket.AF_INET6: "::"}


class NotResolved(UsageError):
    """The addresses do not identify this member, which may change when names resolve again."""


class Peer(NamedTuple):
    """A host and port. The host is a numeric address, or a name that may cover several members."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str, argument: str) -> Self:
        """Parse `10.0.0.1:7000`, `[fd00::1]:7000` or `shop-1.example:7000`.

        Raises:
            UsageError: If `text` is invalid. The message names `argument` as its source.
        """
        host, colon, port = str(text).rpartition(":")
        unbracketed = host[1:-1] if host.startswith("[") and host.endswith("]") else host
        address, name = parse_address(unbracketed), host.lower().removesuffix(".")
        is_host = (
            is_host_name(name) if address is None else (":" in unbracketed) == (unbracketed != host)
        )
        if not (colon and is_host and port.isascii() and port.isdigit()):
            raise UsageError(
                f"{argument}: invalid address {text!r}: expected ADDRESS:PORT, such as "
                "'10.0.0.1:7000' or '[fd00::1]:7000'"
            )
        if not 0 < int(port) <= PORT_MAX:
            raise UsageError(f"{argument}: invalid port in {text!r}: expected 1 to {PORT_MAX}")
        if address is not None and address.is_unspecified and argument != "listen":
            raise UsageError(
                f"{argument}: {text!r} is a wildcard address; use the address at which peers can "
                "reach this member"
            )
        return cls(str(address or name), int(port))

    @property
    def is_name(self) -> bool:
        """Whether the host is a name that must be resolved."""
        return parse_address(self.host) is None

    @property
    def is_wildcard(self) -> bool:
        """Whether the host stands for all interfaces."""
        return self.host in WILDCARDS.values()

    @property
    def packed(self) -> bytes:
        """The binary form of a numeric address."""
        return ipaddress.ip_address(self.host).packed

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


Addresses: TypeAlias = Mapping[Peer, Sequence[str]]
"""The numeric addresses of each peer. The sequence is empty if its name does not resolve."""


def parse_peers(texts: Iterable[str]) -> tuple[Peer, ...]:
    """Parse the peers and sort them into a canonical order that all members agree on.

    Raises:
        UsageError: If an entry is invalid or duplicated, or if loopback and external addresses are
            mixed.
    """
    if isinstance(texts, str):
        raise UsageError(
            f"peers: expected a list of addresses, got the string {texts!r}; use [{texts!r}]"
        )
    peers = [Peer.parse(text, "peers") for text in texts]
    if duplicates := {str(peer) for peer in peers if peers.count(peer) > 1}:
        raise UsageError(f"peers: {', '.join(sorted(duplicates))} is listed more than once")
    loopback = [peer for peer in peers if is_loopback(peer.host)]
    if loopback and any(not (peer.is_name or is_loopback(peer.host)) for peer in peers):
        raise UsageError(
            f"peers: other hosts cannot reach the loopback address {loopback[0]}; use this host's "
            "address on their network"
        )
    return tuple(sorted(peers, key=_sort_key))


def expand_addresses(peers: Iterable[Peer], addresses: Addresses) -> list[Peer]:
    """Return one numeric `Peer` for each address that the peers resolve to."""
    return [Peer(address, peer.port) for peer in peers for address in addresses[peer]]


def find_local_address(peers: Sequence[Peer], listen: Peer | None, addresses: Addresses) -> Peer:
    """Return this member's numeric address and port.

    Raises:
        UsageError: If `listen` does not resolve, or if it is None and not exactly one peer is
            local.
    """
    if listen is not None:
        candidates = addresses.get(listen, ())
        if not candidates:
            raise NotResolved(f"cannot resolve this member's address {listen.host}")
        return Peer(next(filter(is_local, candidates), candidates[0]), listen.port)
    local: list[Peer] = []
    for peer in peers:
        resolved = [
            candidate
            for candidate in expand_addresses([peer], addresses)
            if is_local(candidate.host)
        ]
        is_dual_stack = len(resolved) == len({family_of(candidate.host) for candidate in resolved})
        local += resolved[:1] if is_dual_stack else resolved  # a dual-stack name counts once
    if not local:
        raise NotResolved(
            f"none of the peers ({format_peers(peers)}) is an address of this host: set `listen` "
            "to the address and port at which they can reach this member, or `advertise` if that "
            "address is translated"
        )
    local = [*dict.fromkeys(local)]  # a stale name may lead to the same address
    if len(local) > 1:
        raise UsageError(
            f"several peers are addresses of this host: pass listen='{local[0]}' in one process "
            f"and listen='{local[1]}' in the next"
        )
    return local[0]


def find_own_name(peers: Sequence[Peer], listen: Peer | None) -> Peer | None:
    """Return the peer that `listen` or the host name identifies, whatever DNS says."""
    if listen in peers:
        return listen
    own = listen.host if listen and listen.is_name else socket.gethostname().lower()
    named = [
        peer
        for peer in peers
        if peer.is_name
        and (listen is None or peer.port == listen.port)
        and (f"{peer.host}.".startswith(f"{own}.") or own.startswith(f"{peer.host}."))
    ]
    return named[0] if len(named) == 1 else None


def check_is_local(peer: Peer, addresses: Addresses) -> None:
    """Raise NotResolved if this member's name does not lead to this host."""
    if peer.is_name and not any(map(is_local, addresses[peer])):
        found = ", ".join(addresses[peer]) or "nothing"
        raise NotResolved(
            f"this member's name {peer.host} resolves to {found}, "
            "expected an address of this host: correct the name, set `listen` to another of the "
            "peers, or set `advertise` if the address is translated"
        )


def is_local(address: str) -> bool:
    """Return True if the numeric address belongs to this host."""
    return interface_of(address) is not None


def format_peers(peers: Iterable[Peer]) -> str:
    """Format peers as a comma-separated list for an error message."""
    return ", ".join(map(str, peers)) or "empty list"


def _sort_key(peer: Peer) -> tuple[bool, bytes, str, int]:
    return peer.is_name, b"" if peer.is_name else peer.packed, peer.host, peer.port
