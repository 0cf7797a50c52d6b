"""Asynchronous resolution of the peers' host names with getaddrinfo(3).

Neither the event loop nor process exit ever waits for a name server. A name that is unknown or
times out has no addresses, and at most one lookup per name runs at a time.
"""

import asyncio
import socket
from collections.abc import Iterable, Sequence
from typing import Final

from unisono._os.blocking_calls import BlockingCalls, TooManyCalls
from unisono._os.linux.sockets import family_of, source_address_for
from unisono.engine.config.hosts import is_loopback
from unisono.engine.driver.peer_resolver import look_up
from unisono.engine.limits import CONCURRENT_LOOKUPS_MAX
from unisono.store.embedded.addresses import Addresses, Peer

LOOKUP_TIMEOUT_SECONDS: Final = 5.0
ROUTE_PROBE_ADDRESSES: Final = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}
"""Documentation addresses, used to find the outgoing route when no peer address is known."""


class NameResolver:
    """A resolver for a fixed set of peers. Call `close` when done."""

    __slots__ = ("_calls", "_names", "_numeric", "_pending")

    def __init__(self, peers: Iterable[Peer]) -> None:
        self._names = [peer for peer in peers if peer.is_name]
        self._numeric = {peer: (peer.host,) for peer in peers if not peer.is_name}
        self._calls = (
            BlockingCalls("unisono-names", CONCURRENT_LOOKUPS_MAX) if self._names else None
        )
        self._pending: set[Peer] = set()
        """Peers whose lookup is still running."""

    @property
    def has_names(self) -> bool:
        """Whether any peer is given by name."""
        return bool(self._names)

    async def resolve_all(self) -> Addresses:
        """Resolve all peers concurrently and return their current addresses."""
        resolved = await asyncio.gather(*map(self._look_up, self._names))
        return replace_loopback_addresses(
            {**self._numeric, **dict(zip(self._names, resolved, strict=True))}
        )

    async def _look_up(self, peer: Peer) -> tuple[str, ...]:
        assert self._calls is not None
        if peer in self._pending:
            return ()
        self._pending.add(peer)
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_SECONDS):
                answer = await self._calls.run(self._resolve_blocking, peer)
        except (OSError, UnicodeError):  # includes TimeoutError
            return ()
        except TooManyCalls:
            self._pending.discard(peer)
            return ()
        return tuple(dict.fromkeys(answer))

    def _resolve_blocking(self, peer: Peer) -> Sequence[str]:
        """Resolve one peer. This runs in a worker thread."""
        try:
            return look_up(peer.host, socket.AF_UNSPEC)
        finally:
            self._pending.discard(peer)

    def close(self) -> None:
        """Shut down the worker threads."""
        if self._calls is not None:
            self._calls.close()


def replace_loopback_addresses(addresses: Addresses) -> Addresses:
    """Replace loopback results for names with this host's external address.

    On Debian, a host's own name resolves to 127.0.1.1, which peers cannot reach. If every peer is
    on loopback, the addresses are returned unchanged.
    """
    if all(resolved and all(map(is_loopback, resolved)) for resolved in addresses.values()):
        return addresses
    external = [
        host for resolved in addresses.values() for host in resolved if not is_loopback(host)
    ]

    def external_address(address: str) -> str:
        family = family_of(address)
        target = next(
            (host for host in external if family_of(host) == family), ROUTE_PROBE_ADDRESSES[family]
        )
        return source_address_for(target) or address

    return {
        peer: tuple(
            external_address(host) if peer.is_name and is_loopback(host) else host
            for host in resolved
        )
        for peer, resolved in addresses.items()
    }
