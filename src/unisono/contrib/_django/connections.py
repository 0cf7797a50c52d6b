"""The cache connections of this process.

Django creates a cache object for each thread or task and closes it after each request. A client has
to download the cache when it connects, so all those objects share one for the life of the process.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from unisono import blocking, replicated


class Connection:
    """A client that connects on first use, and the dicts that it has open. It is thread-safe."""

    def __init__(self, client: blocking.Client) -> None:
        self.client = client
        self._mutex = threading.Lock()
        self._opened: dict[str, Any] = {}
        self._ready: dict[str, Any] = {}
        """The open dicts whose limits have been set."""

    def open(self, name: str, bytes_max: int | None, seconds: float) -> Any:
        """Return the dict called `name`. Wait at most `seconds` for another thread's attempt."""
        if name in self._ready:
            return self._ready[name]
        if not self._mutex.acquire(timeout=seconds):
            raise blocking.ClusterTimeout(f"cache {name!r} was not opened within {seconds} seconds")
        try:
            if name not in self._opened:
                self._opened[name] = self.client.replicated(name, replicated.Dict)
            if name not in self._ready:
                self._opened[name].set_limits(bytes_max=bytes_max, evict=True)
                self._ready[name] = self._opened[name]
            return self._ready[name]
        finally:
            self._mutex.release()


_connections: Final[dict[str, Connection]] = {}


@contextmanager
def use_connection(key: str, create_client: Callable[[], blocking.Client]) -> Iterator[Connection]:
    """Yield this process's connection for the settings that `key` identifies."""
    connection = _connections.get(key) or _connections.setdefault(key, Connection(create_client()))
    try:
        yield connection
    except blocking.ConnectionLost:  # a client reconnects by itself, unless it has failed for good
        if _connections.get(key) is connection:
            _close(key)
        raise


def close_connections() -> None:
    """Close the connections of all Unisono caches in this process.

    This happens automatically when the process exits. A cache that is used again reconnects.
    """
    for key in [*_connections]:
        _close(key)


def _close(key: str) -> None:
    if connection := _connections.pop(key, None):
        connection.client.close()


if hasattr(os, "register_at_fork"):  # another thread may have held a mutex at the fork
    os.register_at_fork(after_in_child=_connections.clear)
