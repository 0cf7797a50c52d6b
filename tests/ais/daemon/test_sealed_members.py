"""Tests that group authentication withstands replayed messages.

The attacker has no key, but can join the group and can reuse the PID of a departed daemon.
"""

from random import Random
from struct import pack

import pytest

from tests.mutants.ais import AIS_GROUP
from tests.mutants.mutant import Mutant
from tests.support.ordered_group import Member, OrderedGroup
from unisono._base.errors import WireError
from unisono._base.version import VERSION
from unisono.ais.wire.versions import GROUP_PROTOCOL, LEVELS, PeerVersion
from unisono.replication.sealed.members import ProvenView, SealedMembers

ATTACKER_NODE = 4


class Daemon:
    """A process that has the key, and the messages that its replica has received."""

    def __init__(self, me: Member, random: Random) -> None:
        self.me = me
        self.members = SealedMembers([b"key"], b"test", me, random.randbytes, on_claim=self.believe)
        self.believed = 0
        """The number of claims and messages that the daemon has accepted."""
        self.view = ProvenView(frozenset(), False)
        self.received: list[tuple[Member, bytes]] = []

    def believe(self, _sender: Member, _data: bytes) -> None:
        self.believed += 1

    def receive(self, payload: bytes, sender: Member) -> None:
        try:
            result = self.members.receive(payload, sender)
        except WireError:
            return
        if isinstance(result, bytes):
            self.believe(sender, result)
            self.received.append((sender, result))
        elif result is not None:
            self.change(result)

    def change(self, view: ProvenView) -> None:
        self.view = view
        self.received.clear()


class Group(OrderedGroup[Daemon]):
    """A totally ordered group in which a random sender's message is delivered next."""

    def __init__(self, random: Random, *, quorate: bool = True) -> None:
        super().__init__()
        self.random = random
        self.quorate = quorate
        self.daemons = self.processes
        self.attacker: Member | None = None
        self.recorded: list[bytes] = []
        self.slow: Member | None = None
        """The member whose messages are currently delayed."""
        self.numbers = 0
        self.loss = 0.05
        """The probability that a control message is lost."""

    @property
    def members(self) -> list[Member]:
        return [*self.daemons, *([self.attacker] if self.attacker else [])]

    def move(self, *, joins: Member | None = None, leaves: Member | None = None) -> None:
        if joins:
            self.daemons[joins] = Daemon(joins, self.random)
        if leaves:
            self.remove(leaves)
        self.announce_view()

    def announce_view(self) -> None:
        for daemon in self.daemons.values():
            daemon.members.prepare_view(self.members)
            if view := daemon.members.view(self.members, quorate=self.quorate):
                daemon.change(view)

    def transfer(self, member: Member, other: "Group") -> None:
        """Move a daemon to another partition."""
        other.daemons[member] = self.remove(member)
        self.announce_view()
        other.announce_view()

    def impersonate(self, member: Member | None) -> None:
        """Make the attacker leave and, unless `member` is None, rejoin with that identity."""
        if self.attacker:
            self.discard_pending(self.attacker)
            self.attacker = None
            self.announce_view()
        if member:
            self.attacker = member
            self.announce_view()

    def deliver(self) -> bool:
        for daemon in self.daemons.values():
            while message := daemon.members.take():
                if self.random.random() >= self.loss:
                    self.send(daemon.me, message)
        if not self.reorder(self.random, delayed=[self.slow]):
            return False
        self.recorded.append(self.pending[0][1])
        return self.deliver_next(self._receive)

    def _receive(self, daemon: Daemon, payload: bytes, sender: Member) -> None:
        before = daemon.believed
        daemon.receive(payload, sender)
        assert sender != self.attacker or daemon.believed == before

    def write(self, member: Member) -> None:
        for _ in range(self.random.randrange(10)):
            self.numbers += 1
            sealed = self.daemons[member].members.seal(b"%d" % self.numbers)
            self.send(member, sealed)

    def attack(self) -> None:
        assert self.attacker
        count = min(len(self.recorded), self.random.randrange(40))
        again = self.random.sample(self.recorded, count)
        self.send(self.attacker, *again)

    def check(self) -> None:
        """Check that all quorate members have the same view and the same messages in it."""
        served = [daemon for daemon in self.daemons.values() if daemon.view.quorate]
        served = [item for item in served if item.me in item.view.members]
        assert len({item.view for item in served}) <= 1
        assert all(item.received == served[0].received for item in served)
        assert not any(self.attacker in daemon.view.members for daemon in self.daemons.values())

    def settle(self) -> None:
        self.loss, self.slow = 0, None
        for _ in range(5):
            while self.deliver():
                self.check()
            for daemon in self.daemons.values():
                daemon.members.on_timeout()


SEEDS = 100
"""The number of seeds tried per mutant."""


@pytest.mark.parametrize("seed", range(2))
def test_replaying_attacker_never_enters_a_view(
    seed: int,
) -> None:
    random = Random(seed)
    group, minority = Group(random), Group(random, quorate=False)
    minority.recorded = group.recorded
    gone: list[Member] = [(ATTACKER_NODE, 1)]
    for number in range(1, 200):
        chance = random.random()
        if chance < 0.08 and len(group.daemons) < 4:
            group.move(joins=(random.randrange(1, 4), 100 + number))
        elif chance < 0.12 and len(group.daemons) > 1:
            leaver = random.choice(list(group.daemons))
            group.move(leaves=leaver)
            gone.append(leaver)
        elif chance < 0.17:
            group.impersonate(random.choice([*gone[-3:], None]))
        elif chance < 0.25 and group.attacker:
            group.attack()
        elif chance < 0.27 and len(group.daemons) > 1:
            group.transfer(random.choice(list(group.daemons)), minority)
        elif chance < 0.29 and minority.daemons:
            minority.transfer(random.choice(list(minority.daemons)), group)
        elif chance < 0.31 and group.daemons:
            group.slow = random.choice([None, *group.daemons])
        elif chance < 0.4 and group.daemons:
            random.choice(list(group.daemons.values())).members.on_timeout()
        elif chance < 0.6 and group.daemons:
            group.write(random.choice(list(group.daemons)))
        else:
            for _ in range(random.randrange(12)):
                group.deliver()
                minority.deliver()
                group.check()
        group.check()
        minority.check()
    for item in list(minority.daemons):
        minority.transfer(item, group)
    group.settle()
    assert all(daemon.view.members == group.daemons.keys() for daemon in group.daemons.values())


def test_daemon_whose_nonce_is_late_believes_no_replayed_phase() -> None:
    """The same members give the same phase ID, so only the daemon's nonce shows a replay."""
    group, late, departed = Group(Random(1)), (1, 1), (2, 2)
    group.loss = 0
    group.move(joins=late)
    group.settle()
    group.slow = late
    group.recorded.clear()
    group.move(joins=departed)
    for _ in range(2):
        while group.deliver():
            pass
        group.daemons[departed].members.on_timeout()
    assert group.daemons[departed].view.members == {departed}
    group.send(departed, group.daemons[departed].members.seal(b"old"))
    assert group.deliver()
    group.move(leaves=departed)
    group.impersonate(departed)
    group.send(departed, *group.recorded)
    while group.deliver():
        group.check()
    group.settle()
    assert group.daemons[late].view.members == {late}


@pytest.mark.mutant
@pytest.mark.long
@pytest.mark.parametrize("mutant", AIS_GROUP, ids=[mutant.name for mutant in AIS_GROUP])
def test_mutant_is_detected(mutant: Mutant) -> None:
    def run_all() -> None:
        for seed in range(SEEDS):
            test_replaying_attacker_never_enters_a_view(seed)

    with mutant.applied(), pytest.raises(AssertionError):
        run_all()


@pytest.mark.parametrize(
    ("versions", "words"),
    [
        (pack("<III", 9, 1, 1) + b"4.0\0more", "(release 4.0) uses AIS group protocol level 9"),
        (pack("<III", GROUP_PROTOCOL, 8, 9) + b"3\n", "(release 3?) uses AIS format level 8 to 9"),
    ],
)
def test_incompatible_daemon_is_named_until_it_leaves(versions: bytes, words: str) -> None:
    me, peer = (1, 1), (2, 2)
    members = SealedMembers([b"key"], b"test", me, bytes)
    members.view([me, peer], quorate=True)
    members.receive(b"n" + bytes(24) + versions, peer)
    version = PeerVersion.decode(members.hellos[peer])
    assert version is not None
    mismatch = PeerVersion(GROUP_PROTOCOL, LEVELS).find_mismatch(version, 2)
    assert words in mismatch
    assert f"(release {VERSION}) supports level" in mismatch
    members.view([me], quorate=True)
    assert not members.hellos
