"""The cache connections of this process.

Django creates a cache object for each thread or task and closes it after each request. To avoid a
handshake each time, all those objects share one client for the life of the process.
"""

from collections.abc import Callable
from typing import Final

from unisono import blocking
from unisono.contrib._django.store import Limits, Store

_clients: Final[dict[str, blocking.Cluster]] = {}
_stores: Final[dict[tuple[blocking.Cluster, str, Limits], Store]] = {}


def find_store(
    key: str, connect: Callable[[], blocking.Cluster], name: str, limits: Limits
) -> Store:
    """Return a cache on the client that `key` identifies.

    Nothing connects here, so a thread that loses a race has nothing to close.
    """
    client = _clients.get(key) or _clients.setdefault(key, connect())
    cache = client, name, limits
    return _stores.get(cache) or _stores.setdefault(
        cache, Store(client.open(name, blocking.Dict), limits)
    )


def close_connections() -> None:
    """Close the connections of all Unisono caches in this process.

    This happens automatically when the process exits. A cache that is used again reconnects.
    """
    _stores.clear()
    for key in [*_clients]:
        if client := _clients.pop(key, None):
            client.close()
