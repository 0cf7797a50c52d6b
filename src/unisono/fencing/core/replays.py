"""Replay protection and duplicate suppression.

`ReplayCache` rejects a signature that has been seen before. `ActiveRequests` recognises
retransmissions by action, sequence number and VM, like agents/virt/server/history.c in
fence-agents, which has no replay cache.

Both evict their oldest entries to bound memory. Read-only requests cannot evict power requests from
the replay cache.
"""

from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import Final, TypeAlias

from unisono._base.ids import SECOND
from unisono.fencing.limits import (
    FENCING_ADDRESSES_MAX,
    FENCING_DUPLICATE_WINDOW_SECONDS,
    FENCING_POWER_REPLAY_CACHE_MAX,
    FENCING_QUERY_REPLAY_CACHE_MAX,
)
from unisono.fencing.wire.protocol import OFF, ON, REBOOT

POWER_ACTIONS: Final = frozenset((OFF, REBOOT, ON))
"""The actions that change a VM's power state."""
FINGERPRINT_BYTES: Final = 20
"""Length of the signature prefix that is stored: the size of a SHA-1 digest."""
RequestKey: TypeAlias = tuple[int, int, str]
Callback: TypeAlias = Callable[[], Awaitable[bool | None]]
"""Calls an agent back and serves it. Returns whether it got a response, or None if unreachable."""
_EXPIRY_CHECKS_MAX: Final = 4
"""Expired entries to check per request. Any value above 1 lets expiry keep up with arrivals."""


class ReplayCache:
    """The signatures of accepted requests."""

    __slots__ = ("_on_power_request", "_power_requests", "_queries")

    def __init__(
        self,
        fingerprints: Iterable[bytes] = (),
        on_power_request: Callable[[bytes], None] = lambda _fingerprint: None,
    ) -> None:
        """Start with the stored fingerprints of power requests, oldest first.

        `on_power_request` is called with each new one, so that it can be persisted.
        """
        self._on_power_request = on_power_request
        self._power_requests = dict.fromkeys(fingerprints)
        self._queries: dict[bytes, None] = {}

    def add(self, action: int, digest: bytes) -> bool:
        """Record a request's signature; return False if it was already recorded."""
        is_power_request = action in POWER_ACTIONS
        cache = self._power_requests if is_power_request else self._queries
        fingerprint = digest[:FINGERPRINT_BYTES]
        if fingerprint in cache:
            return False
        cache[fingerprint] = None
        if is_power_request:
            self._on_power_request(fingerprint)
        limit = (
            FENCING_POWER_REPLAY_CACHE_MAX if is_power_request else FENCING_QUERY_REPLAY_CACHE_MAX
        )
        if len(cache) > limit:
            del cache[next(iter(cache))]
        return True


class ActiveRequests:
    """Requests that are in progress or were answered recently.

    An agent sends its request from each of its addresses, not all of which may be reachable. The
    task that serves the first copy falls back to the addresses of the others.
    """

    __slots__ = ("_answered", "_running")

    def __init__(self) -> None:
        self._running: dict[RequestKey, dict[tuple[str, int], Callback | None]] = {}
        """For each request, a callback per address and port; None once it has been tried."""
        self._answered: dict[RequestKey, int] = {}
        """Expiry time of each answered request, oldest first."""

    def begin(self, request: RequestKey, source: tuple[str, int], now: int) -> bool:
        """Mark a request as active; return False if it is a duplicate."""
        for oldest in list(islice(self._answered, _EXPIRY_CHECKS_MAX)):
            if self._answered[oldest] <= now:
                del self._answered[oldest]
        if request in self._running or self._answered.get(request, 0) > now:
            return False
        self._running[request] = {source: None}
        return True

    def add_callback(
        self, request: RequestKey, source: tuple[str, int], callback: Callback
    ) -> None:
        """Register another address at which an active request's agent can be called back."""
        callbacks = self._running.get(request, {})
        if 0 < len(callbacks) < FENCING_ADDRESSES_MAX:
            callbacks.setdefault(source, callback)

    def next_callback(self, request: RequestKey) -> Callback | None:
        """Return the next untried callback for a request, or None."""
        callbacks = self._running.get(request, {})
        for source, callback in callbacks.items():
            if callback is not None:
                callbacks[source] = None
                return callback
        return None

    def end(self, request: RequestKey, now: int, *, is_answered: bool) -> None:
        """Mark a request as finished. An unanswered one may be retransmitted."""
        self._running.pop(request, None)
        if is_answered:
            self._answered[request] = now + FENCING_DUPLICATE_WINDOW_SECONDS * SECOND
            if len(self._answered) > FENCING_QUERY_REPLAY_CACHE_MAX:
                del self._answered[next(iter(self._answered))]
