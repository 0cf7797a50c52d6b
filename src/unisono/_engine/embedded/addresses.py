"""Addresses: what a program writes as `peers` and `listen`, and which of the peers it is itself.

Invariants:  every refusal says what to write instead.
"""

import ipaddress
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Self, TypeAlias

from unisono._base.config.hosts import is_host_name, is_loopback, numeric
from unisono._base.errors import UsageError
from unisono._linux.interfaces import interface_of
from unisono._linux.sockets import family_of

PORT_MAX: Final = 65_535


class Peer(NamedTuple):
    """One member, or with a name several; `host` is a numeric address or a name."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str, what: str) -> Self:
        """`10.0.0.1:7000`, `[fd00::1]:7000` or `shop-1.example:7000`; UsageError."""
        host, colon, port = str(text).rpartition(":")
        bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
        address, name = numeric(bare), host.lower().removesuffix(".")
        is_host = is_host_name(name) if address is None else (":" in bare) == (bare != host)
        if not (colon and is_host and port.isascii() and port.isdigit()):
            raise UsageError(
                f"{what}: found {text!r}; write ADDRESS:PORT, as in '10.0.0.1:7000' or "
                "'[fd00::1]:7000'"
            )
        if not 0 < int(port) <= PORT_MAX:
            raise UsageError(f"{what}: found {text!r}; a port is a number from 1 to {PORT_MAX}")
        if address is not None and address.is_unspecified:
            raise UsageError(
                f"{what}: found {text!r}; write the address at which the others reach this member"
            )
        return cls(str(address or name), int(port))

    @property
    def is_name(self) -> bool:
        """Whether its address has to be looked up."""
        return numeric(self.host) is None

    @property
    def packed(self) -> bytes:
        """The bytes of a numeric address."""
        return ipaddress.ip_address(self.host).packed

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


Addresses: TypeAlias = Mapping[Peer, Sequence[str]]
"""What each peer's host stands for: numeric addresses, none while its name is unknown."""


def parse_peers(texts: Iterable[str]) -> tuple[Peer, ...]:
    """The peers in the order that all members give them, whoever wrote them how; UsageError."""
    if isinstance(texts, str):
        raise UsageError(f"peers: found {texts!r}; write a list: [{texts!r}]")
    peers = [Peer.parse(text, "peers") for text in texts]
    if twice := {str(peer) for peer in peers if peers.count(peer) > 1}:
        raise UsageError(f"peers: {', '.join(sorted(twice))} stands there twice; write it once")
    inner = [peer for peer in peers if is_loopback(peer.host)]
    if inner and any(not (peer.is_name or is_loopback(peer.host)) for peer in peers):
        raise UsageError(
            f"peers: other machines cannot reach {inner[0]}; write the address that this machine "
            "has in their network"
        )
    return tuple(sorted(peers, key=_order))


def places_of(peers: Iterable[Peer], addresses: Addresses) -> list[Peer]:
    """All numeric addresses of the peers, each with its port."""
    return [Peer(address, peer.port) for peer in peers for address in addresses[peer]]


def find_place(peers: Sequence[Peer], listen: Peer | None, addresses: Addresses) -> Peer:
    """The numeric address and port of this member itself. UsageError."""
    if listen is not None:
        found = addresses.get(listen, ())
        if not found:
            raise UsageError(f"listen: the name {listen.host} has no address")
        return Peer(next(filter(is_local, found), found[0]), listen.port)
    local: list[Peer] = []
    for peer in peers:
        places = [place for place in places_of([peer], addresses) if is_local(place.host)]
        is_both = len(places) == len({family_of(place.host) for place in places})
        local += places[:1] if is_both else places  # one address of each IP version is one place
    if not local:
        raise UsageError(
            f"none of the peers, {listed(peers)}, is an address of this machine: write `listen`, "
            "the address and port at which the others reach this member"
        )
    if len(local) > 1:
        raise UsageError(
            f"several of the peers are addresses of this machine: write listen='{local[0]}' in one "
            f"program, listen='{local[1]}' in the next"
        )
    return local[0]


def is_local(address: str) -> bool:
    """Whether this machine has the numeric address."""
    return interface_of(address) is not None


def listed(peers: Iterable[Peer]) -> str:
    """For people."""
    return ", ".join(map(str, peers)) or "of which there are none"


def _order(peer: Peer) -> tuple[bool, bytes, str, int]:
    return peer.is_name, b"" if peer.is_name else peer.packed, peer.host, peer.port
