"""Cluster: what one host daemon knows of all, without I/O: what it hears in, what it is to do out.

Interface:   `on_view`, `on_ring`, `on_gap` and `apply` for what the group delivers; `jobs` for the
             local hypervisors; `find_losses` for what all have to be told; `Inquiry` for requests.
Invariants:  an order is carried out only if this host heard the question before it a moment ago, in
             the present view: one that comes late would hit a machine that runs again.
Must not:    answer: `unisono._fencing.daemon.cluster` does, once one more message has gone round.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import count
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import WireError
from unisono._base.ids import SECOND, Nanos
from unisono._fencing.core.inquiry import Inquiry
from unisono._fencing.core.life_signs import LifeSigns
from unisono._fencing.core.operations import (
    Act,
    Ask,
    Done,
    Fenced,
    Gone,
    Here,
    Leaving,
    Say,
    decode_operation,
)
from unisono._fencing.core.records import HostRecord, Records
from unisono._fencing.limits import FENCING_QUESTIONS_MAX

ORDER_NS_MAX: Final = 5 * SECOND
"""An order that comes later after its question is too late."""


class Look(NamedTuple):
    """A job: say what is known here of this machine."""

    node: int
    """Who asks."""
    number: int
    target: str


class CarryOut(NamedTuple):
    """A job: switch this machine."""

    node: int
    """Who orders it."""
    number: int
    action: int
    target: str


Job: TypeAlias = Look | CarryOut


class Cluster:
    """What the daemon of one host knows, and what it is asked for.

    `now` is a clock that only goes forward; `wall` is the one that people read.
    """

    def __init__(self, incarnation: int, wall: Nanos) -> None:
        """`incarnation`: a number that no other start of a daemon has."""
        self.node = 0
        """This host's, once it is known."""
        self.incarnation = incarnation
        self.records = Records()
        self.signs = LifeSigns(wall)
        self.jobs: deque[Job] = deque()
        self.inquiries: dict[int, Inquiry] = {}
        """Requests that this host answers, by the number of their newest question."""
        self.malformed = 0
        """Messages that were none of ours."""
        self.members: frozenset[int] = frozenset()
        """Nodes that have a daemon now."""
        self.ring = 0
        self.ring_nodes: frozenset[int] = frozenset()
        self._returned: dict[int, int] = {}
        """Nodes that have come into the ring again, and into which."""
        self._questions: dict[tuple[int, int], Nanos] = {}
        """When this host has heard those that may still become orders."""
        self._numbers = count(incarnation)

    # -- what the group delivers -------------------------------------------------------------------

    def on_view(self, members: Iterable[int], fallen: Iterable[int], wall: Nanos) -> None:
        """These nodes have daemons from here on; `fallen` left the group with their whole node."""
        self.members = frozenset(members)
        self.signs.on_view(self.members, fallen, wall)
        self._questions.clear()

    def on_ring(self, ring: int, nodes: Iterable[int], wall: Nanos) -> None:
        """These nodes have formed a ring."""
        former, self.ring, self.ring_nodes = self.ring_nodes, ring, frozenset(nodes)
        self.signs.on_ring(self.ring_nodes, wall)
        if former:  # else it is the first that this daemon sees, and says nothing about who is new
            self._returned |= dict.fromkeys(self.ring_nodes - former, ring)

    def on_gap(self, wall: Nanos) -> None:
        """The connection was lost for a while."""
        self.on_view((), (), wall)
        self.signs.on_gap(wall)

    def apply(self, data: bytes, node: int, now: Nanos, wall: Nanos) -> bool:
        """The daemon of `node` says this to all. Whether it is about hosts or what runs there."""
        try:
            operation = decode_operation(data)
        except WireError:
            self.malformed += 1
            return False
        self.records.apply(operation, node)
        self.signs.hear(node, wall)
        match operation:
            case Here() | Leaving() | Gone() | Fenced():
                return True
            case Ask(number, key, target):
                self._on_ask(number, key, target, node, now)
            case Act(number, other, action, target) if other == self.node:
                heard = self._questions.pop((node, number), None)
                if heard is not None and now - heard <= ORDER_NS_MAX:
                    self.jobs.append(CarryOut(node, number, action, target))
            case Say(other, number) | Done(other, number) if other == self.node:
                host = self.records.hosts.get(node)
                inquiry = self.inquiries.get(number)
                if inquiry is not None and host is not None:
                    inquiry.hear(node, host.incarnation, operation)
        return False

    def _on_ask(self, number: int, key: str, target: str, node: int, now: Nanos) -> None:
        if not self.records.answers(key, node):
            return  # another host answers this request
        if len(self._questions) >= FENCING_QUESTIONS_MAX:
            del self._questions[next(iter(self._questions))]
        self._questions[node, number] = now
        self.jobs.append(Look(node, number, target))

    # -- what all have to be told ------------------------------------------------------------------

    def find_losses(self) -> Iterator[Gone]:
        """Daemons that are gone without a word, and nodes that are there again without one."""
        for node, host in self.records.hosts.items():
            is_back = self._returned.get(node, 0) > host.ring
            is_news = host.is_there and self.ring >= host.ring
            if node not in self.members and (is_news or is_back):
                yield Gone(node, host.incarnation, self.ring)

    @property
    def is_recorded(self) -> bool:
        """Whether the records have this daemon among those that are there."""
        host = self.records.hosts.get(self.node)
        return host is not None and host.is_there and host.incarnation == self.incarnation

    def find_lost(self) -> Iterator[HostRecord]:
        """Hosts whose fencing would make a difference: lost, and out of the ring."""
        for node, host in self.records.hosts.items():
            if not (host.is_there or host.is_clear or node in self.members | self.ring_nodes):
                yield host

    # -- requests ----------------------------------------------------------------------------------

    def ask(self, inquiry: Inquiry) -> Ask:
        """The next question of a request that this host answers."""
        self.forget(inquiry)
        number = next(self._numbers)
        self.inquiries[number] = inquiry
        return inquiry.ask(number)

    def forget(self, inquiry: Inquiry) -> None:
        """It is answered, or nobody waits for it any more."""
        self.inquiries.pop(inquiry.number, None)
