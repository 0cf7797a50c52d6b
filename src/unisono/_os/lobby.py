"""The rule by which every TCP and vsock server limits the peers that it knows nothing about yet."""

import resource
import socket
from typing import Final, Generic, TypeVar

T = TypeVar("T")
_IPV6_PREFIX_BYTES: Final = 8
_TURNS_MIN: Final = 8


class Lobby(Generic[T]):
    """A bounded set of connections. When it is full, the source with the most loses its oldest.

    Refusing newcomers instead would let idle connections lock everybody out. This way, a flood
    displaces only its own connections, and those of the clients that share its address.
    """

    def __init__(self, count_max: int) -> None:
        self.count_max = count_max
        self.batch_max = max(count_max // _TURNS_MIN, 1)
        """How many connections to accept at a time, so that each is read before it is evicted."""
        self.sources: dict[T, object] = {}
        self._by_source: dict[object, dict[T, None]] = {}

    def enter(self, connection: T, source: object) -> T | None:
        """Add a connection. Return the one that made room for it, which the caller must close."""
        if connection in self.sources:
            return None
        victim = None
        if len(self.sources) >= self.count_max:
            busiest = max(self._by_source.values(), key=len)
            victim = next(iter(busiest))
            self.leave(victim)
        self.sources[connection] = source
        self._by_source.setdefault(source, {})[connection] = None
        return victim

    def leave(self, connection: T) -> None:
        """Remove a connection, if it is present."""
        if connection in self.sources:
            source = self.sources.pop(connection)
            del self._by_source[source][connection]
            if not self._by_source[source]:
                del self._by_source[source]


def source_of(host: str) -> object:
    """Return the /64 of an IPv6 address, all of which one host may own, or any other address."""
    if "." in host or ":" not in host:
        return host
    return socket.inet_pton(socket.AF_INET6, host.partition("%")[0])[:_IPV6_PREFIX_BYTES]


def limit_descriptors(count_max: int, share: float) -> int:
    """Return `count_max`, or that `share` of the limit on open files if it is less.

    A daemon whose peers could take all descriptors would be unable to open its own files.
    """
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if limit == resource.RLIM_INFINITY:
        return count_max
    return min(count_max, max(int(limit * share), 1))
