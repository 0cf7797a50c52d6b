"""Replication cores in an in-memory group, with one total order per partition."""

from collections.abc import Iterator
from random import Random

from tests.support.ordered_group import OrderedGroup
from unisono.replicated._core.replica import ReplicaCore
from unisono.replicated._core.state import Member, Synced, Waiting

TURNS_MAX = 100_000


class Words:
    """A replicated state that records operations in order."""

    def __init__(self) -> None:
        self.words: list[bytes] = []

    def apply(self, operation: bytes) -> None:
        self.words.append(operation)

    def snapshot(self) -> Iterator[bytes]:
        return iter(self.words)

    def restore(self, records: Iterator[bytes]) -> None:
        self.words = list(records)

    def merge(self, records: Iterator[bytes]) -> None:
        self.words += [word for word in records if word not in self.words]


class Replica:
    """A replication core, its state and the events that it has reported."""

    def __init__(self, me: Member, *, merges: bool = False, nodes_needed: int = 0) -> None:
        self.me = me
        self.state = Words()
        name = b"%4d%4d" % me
        merge = self.state.merge if merges else None
        self.core = ReplicaCore(me, name, self.state, merge, nodes_needed=nodes_needed)
        self.synced: list[Synced] = []
        self.waiting: list[Waiting] = []
        self.certain = 0

    def settle(self, number: int) -> None:
        """Confirm that all members have received the operations up to `number`."""
        if self.core.confirm(number):
            self.certain = number

    def receive(self, data: bytes, sender: Member) -> None:
        match self.core.receive(data, sender):
            case Synced() as synced:
                self.synced.append(synced)
            case Waiting() as waiting:
                self.waiting.append(waiting)


class Group(OrderedGroup[Replica]):
    """The replicas of one partition."""

    def __init__(self) -> None:
        super().__init__()
        self.replicas = self.processes
        self.ring = 0

    def change(
        self, *joined: Replica, left: tuple[Replica, ...] = (), quorate: bool = True
    ) -> None:
        """Install a new view. The undelivered messages of replicas that left are lost."""
        for replica in left:
            self.remove(replica.me)
        self.replicas |= {replica.me: replica for replica in joined}
        self.ring = max([self.ring, *(each.core._ring for each in joined)]) + 4
        nodes = {node for node, _ in self.replicas}
        for replica in self.replicas.values():
            replica.core.view(self.replicas, quorate=quorate)
            replica.core.ring(self.ring, nodes)

    def deliver(self) -> bool:
        """Collect outgoing messages and deliver one. Return False if there is none."""
        taken = []
        for me, replica in self.replicas.items():
            replica.core.catch_up()
            while (message := replica.core.take()) is not None:
                self.send(me, message)
            messages, number = replica.core.take_operations()
            self.send(me, *messages)
            taken.append((replica, number))
        if not self.deliver_next(Replica.receive):
            return False
        if not self.pending:  # every member has received everything
            for replica, number in taken:
                replica.settle(number)
        return True

    def settle(self) -> None:
        for _ in range(TURNS_MAX):
            if not self.deliver():
                return
        raise AssertionError("never settles")

    def check(self) -> None:
        """Check that all synced replicas have the same state."""
        synced = [each for each in self.replicas.values() if each.core.is_synced]
        assert len({(each.core.chain, each.core.count) for each in synced}) <= 1
        assert all(each.state.words == synced[0].state.words for each in synced)


def start(count: int, *, merges: bool = False) -> tuple[Group, list[Replica]]:
    """Return a group of `count` synced replicas."""
    group = Group()
    replicas = [Replica((node, 100), merges=merges) for node in range(1, count + 1)]
    group.change(*replicas)
    group.settle()
    assert all(each.core.is_synced for each in replicas)
    return group, replicas


def write(random: Random, replica: Replica, number: int) -> bytes:
    """Write a unique operation and return it."""
    word = b"%d by %d:%d" % (number, *replica.me) + bytes(random.randrange(200))
    replica.core.write(word)
    return word
