"""Exchanges and bindings.

A lasting queue has its bindings in the store, and gets its own copy of each message. A temporary
queue, such as those for remote control and events, has nothing in the store that its process could
leave behind. It is a *subscription*: a watch on a `Dict` to which each message of the exchange is
written once, however many subscribers there are.
"""

import json
import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile
from typing import Final
from uuid import uuid4

from unisono import blocking
from unisono.contrib._celery.store import CeleryStore
from unisono.contrib._chunks import CHUNK_BYTES

LOG: Final = logging.getLogger("unisono")
BROADCAST_SECONDS: Final = 60.0
"""How long a broadcast occupies the quota. Only a large one has to be read within this time."""
SUBSCRIBERS: Final = ""
"""The queue of the one binding that stands for all subscriptions to an exchange."""


def matches(kind: str, pattern: str, routing_key: str) -> bool:
    """Return True if a binding to an exchange of type `kind` selects a routing key.

    As with Redis, a binding to a fanout exchange may have a pattern. Celery's events rely on that.
    """
    if kind == "direct":
        return pattern == routing_key
    if kind == "fanout" and not pattern:
        return True
    words = routing_key.split(".") if routing_key else []
    ends = {0}  # the numbers of words that the pattern so far can match
    for part in pattern.split(".") if pattern else []:
        if part == "#" and ends:
            ends = {*range(min(ends), len(words) + 1)}
        else:
            ends = {n + 1 for n in ends if n < len(words) and part in ("*", words[n])}
    return len(words) in ends


class Bindings:
    """The routing table. Each key is a JSON list of an exchange, a queue and a pattern."""

    def __init__(self, store: CeleryStore) -> None:
        self._kinds = store.open_values("bindings").entries

    def add(self, exchange: str, queue: str, pattern: str, kind: str) -> None:
        """Store a binding, unless it exists."""
        if self._kinds.get(key := json.dumps([exchange, queue, pattern])) != kind:
            self._kinds.set(key, kind)

    def remove(self, exchange: str, queue: str, pattern: str) -> None:
        """Delete a binding."""
        self._kinds.delete(json.dumps([exchange, queue, pattern]))

    def list_all(self) -> list[tuple[str, str, str]]:
        """Return the queue, the exchange and the pattern of each lasting queue's bindings."""
        rows = [json.loads(entry.key) for entry in self._kinds.entries()]
        return [(queue, name, pattern) for name, queue, pattern in rows if queue != SUBSCRIBERS]

    def route(self, exchange: str, routing_key: str) -> set[str]:
        """Return the queues that get a message."""
        rows = self._kinds.items(f"[{json.dumps(exchange)},")
        table = [(*json.loads(key), kind) for key, kind in rows]
        return {queue for _, queue, pattern, kind in table if matches(kind, pattern, routing_key)}


@contextmanager
def _unless_full(exchange: str) -> Iterator[None]:
    """Let a worker start in a full store, which only workers can drain."""
    try:
        yield
    except blocking.QuotaExceeded as error:
        LOG.warning("Dropping broadcasts of exchange %r: %s", exchange, error)


def broadcast(store: CeleryStore, exchange: str, routing_key: str, data: bytes) -> None:
    """Send a message to the current subscribers."""
    # The history of a watch lacks the chunks, so the next message must not replace them.
    key = f"{routing_key} {uuid4() if len(data) > CHUNK_BYTES else ''}"
    with _unless_full(exchange):
        store.open_values(f"exchange/{exchange}").set(key, data, BROADCAST_SECONDS)


class Broadcasts:
    """The messages that are published from now on and match one binding."""

    def __init__(self, store: CeleryStore, exchange: str, pattern: str, kind: str) -> None:
        self._exchange, self._pattern, self._kind = exchange, pattern, kind
        self._prefix = ".".join(takewhile(lambda x: x not in ("*", "#"), pattern.split(".")))
        self._values = store.open_values(f"exchange/{exchange}")
        self._watch = self._values.entries.watch(self._prefix)
        self._bindings, self._is_bound = Bindings(store), False
        with _unless_full(exchange):
            self._bind()

    def _bind(self) -> None:
        if not self._is_bound:
            self._bindings.add(self._exchange, SUBSCRIBERS, "", "fanout")
            self._is_bound = True

    def receive(self, seconds: float) -> bytes | None:
        """Wait for the next change, and return its message if it has one. Raises Unavailable."""
        with suppress(blocking.QuotaExceeded):
            self._bind()
        try:
            with blocking.timeout(seconds):
                _, key, stored, _ = next(self._watch)
        except blocking.Compacted:
            self._watch = self._values.entries.watch(self._prefix)
            LOG.warning("Fell behind the broadcasts of %r, and missed some", self._exchange)
            return None
        if isinstance(key, str) and matches(self._kind, self._pattern, key.rpartition(" ")[0]):
            return self._values.load(stored) if isinstance(stored, str) else stored
        return None
