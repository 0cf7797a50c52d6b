"""Names: the addresses behind the names among the peers, looked up as often as they are wanted.

See also:    getaddrinfo(3).
Invariants:  the loop never waits for a name server, and neither does the end of the program; a name
             that is unknown, or not answered in time, has no address. While a question is not
             answered, it is not asked again.
"""

import asyncio
import socket
from collections.abc import Iterable, Sequence
from typing import Final

from unisono._base.config.hosts import is_loopback
from unisono._engine.driver.peer_resolver import look_up
from unisono._engine.embedded.addresses import Addresses, Peer
from unisono._engine.limits import LOOK_UPS_MAX
from unisono._linux.sockets import family_of, source_of
from unisono._runtime.blocking_calls import BlockingCalls

PATIENCE_SECONDS: Final = 5.0
ANYWHERE: Final = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}
"""Addresses that are nobody's, for the way to others who are not known yet."""


class Names:
    """What the hosts of some peers stand for; `close` it."""

    __slots__ = ("_asked", "_calls", "_names", "_numbers")

    def __init__(self, peers: Iterable[Peer]) -> None:
        self._names = [peer for peer in peers if peer.is_name]
        self._numbers = {peer: (peer.host,) for peer in peers if not peer.is_name}
        self._calls = BlockingCalls("unisono-names", LOOK_UPS_MAX) if self._names else None
        self._asked: set[Peer] = set()
        """Those for which no thread has come back yet."""

    @property
    def are_there(self) -> bool:
        """Whether there is any name at all."""
        return bool(self._names)

    async def find(self) -> Addresses:
        """The addresses of all hosts at present."""
        found = await asyncio.gather(*map(self._look_up, self._names))
        return as_others_see_them({**self._numbers, **dict(zip(self._names, found, strict=True))})

    async def _look_up(self, peer: Peer) -> tuple[str, ...]:
        assert self._calls is not None
        if peer in self._asked:
            return ()
        self._asked.add(peer)
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                answer = await self._calls.run(self._ask, peer)
        except (OSError, UnicodeError):  # a time-out is an OSError, too
            return ()
        except RuntimeError:  # no space for one more thread
            self._asked.discard(peer)
            return ()
        return tuple(dict.fromkeys(answer))

    def _ask(self, peer: Peer) -> Sequence[str]:
        """In a thread."""
        try:
            return look_up(peer.host, socket.AF_UNSPEC)
        finally:
            self._asked.discard(peer)

    def close(self) -> None:
        """Look nothing up any more."""
        if self._calls is not None:
            self._calls.close()


def as_others_see_them(addresses: Addresses) -> Addresses:
    """The same without loopback addresses, unless there are no others.

    On Debian, a machine's own name stands for 127.0.1.1 there, where nobody else reaches it.
    """
    if all(found and all(map(is_loopback, found)) for found in addresses.values()):
        return addresses
    outer = [each for found in addresses.values() for each in found if not is_loopback(each)]

    def seen(address: str) -> str:
        family = family_of(address)
        target = next((each for each in outer if family_of(each) == family), ANYWHERE[family])
        return source_of(target) or address

    return {
        peer: tuple(seen(each) if peer.is_name and is_loopback(each) else each for each in found)
        for peer, found in addresses.items()
    }
