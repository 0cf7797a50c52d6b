"""Receipts: what the others who are in step have of the operations of a round.

Interface:   `arrive` and `hear`; `take_common` gives what all have; `encode` tells the others.
Invariants:  operations leave in the order in which they came; both counts only grow.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import TypeAlias

from unisono.replicated._core.round_messages import KEPT, KEPT_LAYOUT
from unisono.replicated._core.state import Member

Operation: TypeAlias = tuple[Member, bytes, int, bytes]
"""Sender, name of the writer, number, and what it does."""
Arrived: TypeAlias = tuple[Member, bytes, int, bytes | None]
"""The same; None if it has counted before."""


class Receipts:
    """Of one round, at one replica."""

    def __init__(self, me: Member) -> None:
        self._me = me
        self.partners: frozenset[Member] = frozenset()
        """The others who are in step."""
        self._has_arrivals = self._has_stored = False
        """Whether the others do not know yet what has come here, and what is on the disk."""
        self.waiting: deque[Arrived] = deque()
        """What others may not have yet."""
        self._arrived = self._taken = self._stored = 0
        """Operations that came here, that left, and those of the whole state that are on disk."""
        self._others: dict[Member, tuple[int, int]] = {}
        """The first and the last of these, of each."""

    def arrive(self, operation: Arrived) -> None:
        """The next operation of the round. Who sent it has it, too, if it had all before it."""
        self.waiting.append(operation)
        self._arrived += 1
        sender = operation[0]
        arrived, stored = self._others.get(sender, (0, 0))
        if arrived == self._arrived - 1:
            self._others[sender] = self._arrived, stored
            self._has_arrivals |= sender != self._me  # else all others see it as well
        else:
            self._has_arrivals = True

    def store(self, position: int) -> None:
        """So many operations of the state are on the disk here."""
        self._stored = position
        self._has_stored = True

    def hear(self, member: Member, arrived: int, stored: int) -> None:
        """What another one has, or this one as the others hear it."""
        before = self._others.get(member, (0, 0))
        self._others[member] = max(arrived, before[0]), max(stored, before[1])

    def take_common(self) -> Iterator[Arrived]:
        """What all who are in step have."""
        if self.waiting:
            counts = (self._others.get(each, (0, 0))[0] for each in self.partners)
            common = min(counts, default=self._arrived)
            while self.waiting and self._taken < common:
                self._taken += 1
                yield self.waiting.popleft()

    @property
    def is_waiting(self) -> bool:
        """Whether something has come that others may not have."""
        return bool(self.waiting)

    def find_late(self) -> frozenset[Member]:
        """Who has not said that it has the next operation."""
        if not self.waiting:
            return frozenset()
        heard = self._others
        return frozenset(
            each for each in self.partners if heard.get(each, (0, 0))[0] <= self._taken
        )

    def take_all(self) -> Iterable[Arrived]:
        """The rest, at the end of the round: all who are still here have it as well."""
        waiting, self.waiting = self.waiting, deque()
        self._taken = self._arrived
        return waiting

    def count_stored(self, nodes: int) -> int:
        """How many operations are on the disks of at least so many nodes."""
        by_node: dict[int, int] = {}
        for (node, _), (_, stored) in self._others.items():
            by_node[node] = max(stored, by_node.get(node, 0))
        counts = sorted(by_node.values(), reverse=True)
        return counts[nodes - 1] if len(counts) >= nodes else 0

    def has_news(self, *, arrivals: bool) -> bool:
        """Whether the others have to be told; of `arrivals`, unless the ring itself does that."""
        return self._has_stored or (arrivals and self._has_arrivals)

    def encode(self, round_name: bytes) -> bytes:
        """The message that tells the others."""
        self._has_arrivals = self._has_stored = False
        return KEPT_LAYOUT.pack(KEPT, round_name, self._arrived, self._stored)
