"""Tests that group authentication withstands replayed messages.

The attacker has no key, but can join the group and can reuse the PID of a departed daemon.
"""

from random import Random

import pytest

from tests.mutants.ais import AIS_GROUP
from tests.mutants.mutant import Mutant
from unisono._base.errors import WireError
from unisono.ais._daemon.proven_members import ProvenView
from unisono.ais._daemon.sealed_members import SealedMembers

Member = tuple[int, int]
STRANGERS_NODE = 4


class Daemon:
    """A process that has the key, and the messages that its replica has received."""

    def __init__(self, me: Member, random: Random) -> None:
        self.me = me
        self.members = SealedMembers([b"key"], me, 0, lambda *_: None, random.randbytes)
        self.view = ProvenView(frozenset(), False)
        self.heard: list[tuple[Member, bytes]] = []

    def receive(self, payload: bytes, sender: Member) -> None:
        try:
            news = self.members.receive(payload, sender)
        except WireError:
            return
        if isinstance(news, bytes):
            self.heard.append((sender, news))
        elif news is not None:
            self.change(news)

    def change(self, view: ProvenView) -> None:
        self.view = view
        self.heard.clear()


class Group:
    """A totally ordered group in which a random sender's message is delivered next."""

    def __init__(self, random: Random, *, quorate: bool = True) -> None:
        self.random = random
        self.quorate = quorate
        self.daemons: dict[Member, Daemon] = {}
        self.stranger: Member | None = None
        self.waiting: dict[Member, list[bytes]] = {}
        self.recorded: list[bytes] = []
        self.slow: Member | None = None
        """The member whose messages are currently delayed."""
        self.numbers = 0
        self.loss = 0.05
        """The probability that a control message is lost."""

    @property
    def members(self) -> list[Member]:
        return [*self.daemons, *([self.stranger] if self.stranger else [])]

    def move(self, *, joins: Member | None = None, leaves: Member | None = None) -> None:
        if joins:
            self.daemons[joins] = Daemon(joins, self.random)
        if leaves:
            del self.daemons[leaves]
            self.waiting.pop(leaves, None)
        self.tell()

    def tell(self) -> None:
        for daemon in self.daemons.values():
            daemon.members.meet(self.members)
            if view := daemon.members.view(self.members, quorate=self.quorate):
                daemon.change(view)

    def give(self, principal: Member, other: "Group") -> None:
        """Move a daemon to another partition."""
        other.daemons[principal] = self.daemons.pop(principal)
        self.waiting.pop(principal, None)
        self.tell()
        other.tell()

    def pose(self, principal: Member | None) -> None:
        """Make the attacker leave and, unless `member` is None, rejoin with that identity."""
        if self.stranger:
            self.waiting.pop(self.stranger, None)
            self.stranger = None
            self.tell()
        if principal:
            self.stranger = principal
            self.tell()

    def deliver(self) -> bool:
        for daemon in self.daemons.values():
            while message := daemon.members.take():
                if self.random.random() >= self.loss:
                    self.waiting.setdefault(daemon.me, []).append(message)
        senders = [
            each for each, messages in self.waiting.items() if messages and each != self.slow
        ]
        if not senders:
            return False
        sender = self.random.choice(senders)
        message = self.waiting[sender].pop(0)
        self.recorded.append(message)
        for daemon in self.daemons.values():
            daemon.receive(message, sender)
        return True

    def write(self, principal: Member) -> None:
        for _ in range(self.random.randrange(10)):
            self.numbers += 1
            sealed = self.daemons[principal].members.seal(b"%d" % self.numbers)
            self.waiting.setdefault(principal, []).append(sealed)

    def attack(self) -> None:
        assert self.stranger
        count = min(len(self.recorded), self.random.randrange(40))
        again = self.random.sample(self.recorded, count)
        self.waiting.setdefault(self.stranger, []).extend(again)

    def check(self) -> None:
        """Check that all quorate members have the same view and the same messages in it."""
        served = [each for each in self.daemons.values() if each.view.quorate]
        served = [each for each in served if each.me in each.view.members]
        assert len({each.view for each in served}) <= 1
        assert all(each.heard == served[0].heard for each in served)
        assert not any(self.stranger in each.view.members for each in self.daemons.values())

    def settle(self) -> None:
        self.loss, self.slow = 0, None
        for _ in range(5):
            while self.deliver():
                self.check()
            for daemon in self.daemons.values():
                daemon.members.on_timeout()


SEEDS = 100
"""The number of seeds tried per mutant. Both are detected within the first dozen."""


@pytest.mark.parametrize("seed", range(30))
def test_replaying_attacker_never_enters_a_view(
    seed: int,
) -> None:
    random = Random(seed)
    group, apart = Group(random), Group(random, quorate=False)
    apart.recorded = group.recorded
    gone: list[Member] = [(STRANGERS_NODE, 1)]
    for number in range(1, 200):
        chance = random.random()
        if chance < 0.08 and len(group.daemons) < 4:
            group.move(joins=(random.randrange(1, 4), 100 + number))
        elif chance < 0.12 and len(group.daemons) > 1:
            leaver = random.choice(list(group.daemons))
            group.move(leaves=leaver)
            gone.append(leaver)
        elif chance < 0.17:
            group.pose(random.choice([*gone[-3:], None]))
        elif chance < 0.25 and group.stranger:
            group.attack()
        elif chance < 0.27 and len(group.daemons) > 1:
            group.give(random.choice(list(group.daemons)), apart)
        elif chance < 0.29 and apart.daemons:
            apart.give(random.choice(list(apart.daemons)), group)
        elif chance < 0.31 and group.daemons:
            group.slow = random.choice([None, *group.daemons])
        elif chance < 0.4 and group.daemons:
            random.choice(list(group.daemons.values())).members.on_timeout()
        elif chance < 0.6 and group.daemons:
            group.write(random.choice(list(group.daemons)))
        else:
            for _ in range(random.randrange(12)):
                group.deliver()
                apart.deliver()
                group.check()
        group.check()
        apart.check()
    for each in list(apart.daemons):
        apart.give(each, group)
    group.settle()
    assert all(daemon.view.members == group.daemons.keys() for daemon in group.daemons.values())


@pytest.mark.parametrize("mutant", AIS_GROUP, ids=[mutant.name for mutant in AIS_GROUP])
def test_mutant_is_detected(mutant: Mutant) -> None:
    def run_all() -> None:
        for seed in range(SEEDS):
            test_replaying_attacker_never_enters_a_view(seed)

    with mutant.applied(), pytest.raises(AssertionError):
        run_all()
