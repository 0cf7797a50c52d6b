"""The accounts that keep the clients of one user or certificate from crowding out the others."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Collection, Iterator
from typing import Generic, Protocol, TypeVar

from unisono.replicated._limits import REMOTE_GRACE_SECONDS
from unisono.replicated._server.gateway import limits
from unisono.replicated._server.gateway.budget import Budget


class Buffered(Protocol):
    """What `find_memory_hogs` needs of a connection."""

    names: set[bytes]

    @property
    def own_bytes(self) -> int:
        """The memory that is held for this client alone."""

    @property
    def stalled_bytes(self) -> int:
        """The size of the changes that the client has not read."""


C = TypeVar("C", bound=Buffered)


class Identity(Generic[C]):
    """The connections that have authenticated under one name."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.connections: dict[C, None] = {}
        """Oldest first."""
        self.budget = Budget(limits.IDENTITY_SHARE)
        self.large_snapshots = Budget(limits.SNAPSHOT_SHARE)
        """Held while too many connections are loading large objects. It is never charged."""
        self.subscriptions = 0
        self._loading: set[C] = set()
        self._bytes_in_flight = 0
        self._expiries: deque[float] = deque(maxlen=limits.SESSIONS_GUARANTEED)
        """When the sessions that were left without a goodbye will be detached."""

    @property
    def sessions(self) -> int:
        """The number of rows of the session table that these clients keep from being reused."""
        now = asyncio.get_running_loop().time()
        while self._expiries and self._expiries[0] < now:
            self._expiries.popleft()
        return len(self.connections) + len(self._expiries)

    def on_abandoned(self) -> None:
        """Count a session that outlives its connection."""
        self._expiries.append(asyncio.get_running_loop().time() + REMOTE_GRACE_SECONDS)

    def set_loading(self, connection: C, *, is_loading: bool) -> None:
        """Record whether a connection has an unfinished snapshot of a large object."""
        if is_loading is not (connection in self._loading):
            self._loading ^= {connection}
            self.large_snapshots.set_held(is_held=len(self._loading) >= limits.LARGE_SNAPSHOTS_MAX)

    def add_in_flight(self, size: int) -> None:
        """Count uncommitted requests, behind which all others queue. `size` may be negative."""
        self._bytes_in_flight += size
        self.budget.set_held(is_held=self._bytes_in_flight >= limits.IDENTITY_BYTES_IN_FLIGHT_MAX)


def find_memory_hogs(identities: Collection[Identity[C]]) -> Iterator[C]:
    """Yield the connections to close, starting with the largest of the largest identity."""
    connections = [each for identity in identities for each in identity.connections]
    if sum(each.own_bytes + each.stalled_bytes for each in connections) <= limits.BUFFER_BYTES_MAX:
        return
    # Clients that follow the same objects share the frames in their backlogs.
    topics = {each: frozenset(each.names) for each in connections if each.stalled_bytes}
    sharers = Counter(topics.values())
    sizes = {each: each.own_bytes for each in connections}
    for each, names in topics.items():
        sizes[each] += each.stalled_bytes // sharers[names]
    queues = {each: sorted(each.connections, key=sizes.__getitem__) for each in identities}
    totals = {each: sum(map(sizes.__getitem__, queue)) for each, queue in queues.items()}
    while sum(totals.values()) > limits.BUFFER_BYTES_MAX:
        largest = max(totals, key=totals.__getitem__)
        totals[largest] -= sizes[victim := queues[largest].pop()]
        yield victim
