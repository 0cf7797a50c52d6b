"""Replicas in process groups without daemons: one total order for each part of the network."""

from collections import deque
from collections.abc import Iterator
from random import Random

from unisono.replicated._core.replica import ReplicaCore
from unisono.replicated._core.state import Member, Synced, Waiting

TURNS_MAX = 100_000


class Words:
    """A state: words in the order in which they came."""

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
    """A core, its state, and what it has heard."""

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
        """All have what was sent up to this operation."""
        if self.core.confirm(number):
            self.certain = number


class Group:
    """The members that reach each other."""

    def __init__(self) -> None:
        self.replicas: dict[Member, Replica] = {}
        self.waiting: deque[tuple[Member, bytes]] = deque()
        self.ring = 0

    def change(
        self, *joined: Replica, left: tuple[Replica, ...] = (), quorate: bool = True
    ) -> None:
        """A new view. What those who left have sent may or may not be in the order: it is not."""
        gone = {replica.me for replica in left}
        self.waiting = deque(each for each in self.waiting if each[0] not in gone)
        for member in gone:
            del self.replicas[member]
        self.replicas |= {replica.me: replica for replica in joined}
        self.ring = max([self.ring, *(each.core._ring for each in joined)]) + 4
        nodes = {node for node, _ in self.replicas}
        for replica in self.replicas.values():
            replica.core.view(self.replicas, quorate=quorate)
            replica.core.ring(self.ring, nodes)

    def deliver(self) -> bool:
        """Order what is to be sent, and deliver one message; False if there is none."""
        taken = []
        for me, replica in self.replicas.items():
            replica.core.catch_up()
            while (message := replica.core.take()) is not None:
                self.waiting.append((me, message))
            messages, number = replica.core.take_operations()
            self.waiting.extend((me, message) for message in messages)
            taken.append((replica, number))
        if not self.waiting:
            return False
        sender, data = self.waiting.popleft()
        for replica in self.replicas.values():
            match replica.core.receive(data, sender):
                case Synced() as synced:
                    replica.synced.append(synced)
                case Waiting() as waiting:
                    replica.waiting.append(waiting)
        if not self.waiting:  # whatever was sent is with everybody
            for replica, number in taken:
                replica.settle(number)
        return True

    def settle(self) -> None:
        for _ in range(TURNS_MAX):
            if not self.deliver():
                return
        raise AssertionError("never settles")

    def check(self) -> None:
        """All who are in step have the same."""
        synced = [each for each in self.replicas.values() if each.core.is_synced]
        assert len({(each.core.chain, each.core.count) for each in synced}) <= 1
        assert all(each.state.words == synced[0].state.words for each in synced)


def start(count: int, *, merges: bool = False) -> tuple[Group, list[Replica]]:
    """So many replicas in one group, in step."""
    group = Group()
    replicas = [Replica((node, 100), merges=merges) for node in range(1, count + 1)]
    group.change(*replicas)
    group.settle()
    assert all(each.core.is_synced for each in replicas)
    return group, replicas


def write(random: Random, replica: Replica, number: int) -> bytes:
    """Something that nobody else writes."""
    word = b"%d by %d:%d" % (number, *replica.me) + bytes(random.randrange(200))
    replica.core.write(word)
    return word
