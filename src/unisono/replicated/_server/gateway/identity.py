"""The accounts that keep the clients of one user or certificate from crowding out the others."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Generic, Protocol, TypeVar

from unisono.replicated._server.gateway import limits
from unisono.replicated._server.gateway.budget import Budget, Demand


class Buffered(Protocol):
    """What `find_memory_hogs` needs of a connection."""

    @property
    def buffered_bytes(self) -> int:
        """The memory that is held for this client."""


C = TypeVar("C", bound=Buffered)


class Identity(Generic[C]):
    """The connections that have authenticated under one name."""

    def __init__(self, name: str, demand: Demand, *, is_privileged: bool = False) -> None:
        self.name = name
        self.is_privileged = is_privileged
        """Whether these clients are in the member's own process, and so are not throttled."""
        self.connections: dict[C, None] = {}
        """Oldest first."""
        self.budget = Budget(limits.IDENTITY_SHARE, demand)
        self.renewal_budget = Budget(limits.RENEWAL_SHARE, demand)
        """The budget of the connections that carry no data."""
        self.poll_bytes = 0
        """The approximate memory of the long polls."""
        self.writes = 0
        """The number of uncommitted writes."""
        self._bytes_in_flight = self._renewals = 0

    @property
    def is_unused(self) -> bool:
        """Whether a new account would be the same as this one."""
        is_active = self.connections or self._bytes_in_flight or self._renewals
        return not is_active and self.budget.is_unused and self.renewal_budget.is_unused

    def add_renewals(self, count: int) -> None:
        """Count uncommitted renewals. `count` may be negative."""
        self._renewals += count
        self.renewal_budget.set_held(is_held=self._renewals >= limits.IDENTITY_RENEWALS_MAX)

    def add_in_flight(self, size: int) -> None:
        """Count uncommitted requests, behind which all others queue. `size` may be negative."""
        self._bytes_in_flight += size
        is_held = self._bytes_in_flight >= limits.IDENTITY_BYTES_IN_FLIGHT_MAX
        if is_held is not self.budget.is_held:
            self.budget.set_held(is_held=is_held)


def find_memory_hogs(identities: Collection[Identity[C]]) -> Iterator[C]:
    """Yield the connections to close, starting with the largest of the largest identity."""
    sizes = {each: each.buffered_bytes for identity in identities for each in identity.connections}
    if sum(sizes.values()) <= limits.BUFFER_BYTES_MAX:
        return
    queues = {each: sorted(each.connections, key=sizes.__getitem__) for each in identities}
    totals = {each: sum(map(sizes.__getitem__, queue)) for each, queue in queues.items()}
    while sum(totals.values()) > limits.BUFFER_BYTES_MAX:
        largest = max(totals, key=totals.__getitem__)
        totals[largest] -= sizes[victim := queues[largest].pop()]
        yield victim
