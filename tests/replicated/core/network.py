"""Replicas whose network breaks at every place: each hears the order of its ring at its own pace.

Interface:   `Network.step` does one thing that can happen, drawn by chance; `end` ends all faults.
Invariants:  who goes from one ring to the next together has heard the same; a safe message that
             came to anybody before the ring broke comes to all who live. `check`: what was
             confirmed is in every later read, and nothing is there twice.
"""

from collections import deque
from collections.abc import Iterable
from random import Random
from typing import Any, Final, NamedTuple, TypeAlias

from tests.replicated.core.test_live_replicas import LiveReplica, StoredReplica
from unisono.replicated._core.state import Member

Change: TypeAlias = tuple[str, tuple[Any, ...]]
"""A method of the core, and its arguments."""
TURNS_MAX: Final = 20_000


class Event(NamedTuple):
    """A message, or the members from here on."""

    data: bytes | None
    sender: Member = (0, 0)
    is_safe: bool = False
    members: frozenset[Member] = frozenset()


class Ring:
    """What its members have ordered."""

    def __init__(self, seq: int, nodes: Iterable[int], total: int) -> None:
        self.seq, self.total = seq, total
        self.nodes = frozenset(nodes)
        self.members: frozenset[Member] = frozenset()
        self.order: list[Event] = []
        self.safe = 0
        """So much has come to all daemons."""

    @property
    def is_quorate(self) -> bool:
        return 2 * len(self.nodes) > self.total


class Program:
    """A replica with its clients."""

    def __init__(self, replica: StoredReplica, ring: Ring) -> None:
        self.replica, self.core, self.ring = replica, replica.core, ring
        self.heard = 0
        """Events of its ring."""
        self.before: deque[Change] = deque()
        """What it hears before those."""
        self.outgoing: deque[tuple[bytes, bool]] = deque()
        self.writes: deque[tuple[int, bytes]] = deque()
        self.read: tuple[int, int] | None = None
        """Its number, and how many words were confirmed when it began."""
        self.hangs = self.is_away = False


class Network:
    """Nodes with a program each."""

    def __init__(self, seed: int, nodes: int, *, has_files: bool, has_worth: bool) -> None:
        self.random = Random(seed)
        self.nodes = range(1, nodes + 1)
        self.mortal = self.nodes if has_files else self.nodes[nodes // 2 + 1 :]
        """Where programs and daemons end: without files, those of a minority."""
        self.has_files, self.has_worth = has_files, has_worth
        self.seq = self.started = self.written = self.learned = 0
        self.confirmed: list[bytes] = []
        self.programs: dict[int, Program] = {}
        for node in self.nodes:
            self.start(node, Ring(0, (), len(self.nodes)))
        self.form([self.nodes])

    # -- faults ------------------------------------------------------------------------------------

    def start(self, node: int, ring: Ring) -> Program:
        """Another program on this node, with the file of the former one."""
        self.started += 1
        former, me = self.programs.get(node), (node, 100 + self.started)
        count = len(self.nodes)
        replica: LiveReplica | StoredReplica
        if self.has_files:
            replica = StoredReplica(me, former.replica.disk if former else None, count)
            replica.core._has_worth = self.has_worth
        else:
            replica = LiveReplica(me, count, has_worth=self.has_worth)
        self.programs[node] = program = Program(replica, ring)
        return program

    def disconnect(self, node: int) -> None:
        """The program hears nothing from here on, nor of what it has missed."""
        program = self.programs[node]
        program.is_away = True
        program.before.clear()
        program.outgoing.clear()
        program.core.view((), quorate=False)
        ring = program.ring
        ring.members -= {program.replica.me}
        ring.order.append(Event(None, members=ring.members))

    def connect(self, program: Program) -> None:
        """It is a member again."""
        ring, program.is_away = program.ring, False
        ring.members |= {program.replica.me}
        ring.order.append(Event(None, members=ring.members))
        program.heard = len(ring.order)
        program.before.append(("view", (ring.members, ring.is_quorate)))
        program.before.append(("ring", (ring.seq, ring.nodes)))

    def form(self, parts: Iterable[Iterable[int]]) -> None:
        """The network has these parts from here on."""
        for part in parts:
            self.seq += 4
            ring = Ring(self.seq, part, len(self.nodes))
            here = [self.programs[node] for node in ring.nodes]
            programs = [each for each in here if not each.is_away]
            ring.members = frozenset(each.replica.me for each in programs)
            is_ring_first = self.random.random() < 0.5
            former = {id(each.ring): each.ring for each in programs}
            for old in former.values():
                self.leave(old, [each for each in programs if each.ring is old], ring)
            for each in programs:
                changes: list[Change] = [("ring", (ring.seq, ring.nodes))]
                if len(former) > 1:  # others have come
                    view = "view", (ring.members, ring.is_quorate)
                    changes.insert(is_ring_first, view)
                each.before.extend(changes)
            for each in here:
                each.ring, each.heard = ring, 0

    def leave(self, old: Ring, some: list[Program], ring: Ring) -> None:
        """These go on together."""
        members = frozenset(each.replica.me for each in some)
        own = [place for place, event in enumerate(old.order, 1) if event.sender in members]
        least = max(old.safe, *(each.heard for each in some), *own[-1:], 0)
        cut = self.random.randint(least, len(old.order))
        for each in some:
            doubt = self.random.randint(min(each.heard, old.safe), old.safe)
            for place in range(each.heard, cut):
                event = old.order[place]
                if event.data is not None:
                    each.before.append(("receive", (event.data, event.sender, place >= doubt)))
                elif event.members:
                    each.before.append(("view", (event.members, ring.is_quorate)))
            if members != old.members:
                each.before.append(("view", (members, ring.is_quorate)))

    def lose(self, node: int) -> None:
        """The daemon of this node ends; another one comes when the next ring is formed."""
        program = self.programs[node]
        program.before.clear()
        program.outgoing.clear()
        program.before.append(("view", ((), False)))
        others = [each for each in program.ring.nodes if each != node]
        program.ring, program.heard = Ring(0, (), len(self.nodes)), 0
        self.form([part for part in (others, [node]) if part])

    # -- what programs do --------------------------------------------------------------------------

    def hear(self, program: Program) -> bool:
        """The next event; False if there is none."""
        core, ring = program.core, program.ring
        if program.before:
            name, arguments = program.before.popleft()
            if name == "view":
                core.view(arguments[0], quorate=arguments[1])
            elif name == "ring":
                core.ring(*arguments)
            else:
                core.receive(*arguments[:2], transitional=arguments[2])
        elif program.heard < len(ring.order):
            event = ring.order[program.heard]
            program.heard += 1
            if event.data is None:
                core.view(event.members, quorate=ring.is_quorate)
            else:
                if event.is_safe:
                    ring.safe = max(ring.safe, program.heard)
                self.learned += core._learner is not None
                core.receive(event.data, event.sender)
        else:
            return False
        return True

    def send(self, program: Program, *, gives: bool = True) -> bool:
        """What it has to send gets its place in the order, or some of it."""
        core = program.core
        is_behind = core.catch_up()
        while (message := core.take(gives=gives)) is not None:
            program.outgoing.append((message, False))
        messages, _ = core.take_operations()
        program.outgoing.extend((message, core.is_safe) for message in messages)
        if not program.outgoing or program.before:
            return is_behind
        for _ in range(self.random.randint(1, len(program.outgoing))):
            data, is_safe = program.outgoing.popleft()
            program.ring.order.append(Event(data, program.replica.me, is_safe))
        return True

    def write(self, program: Program) -> None:
        self.written += 1
        word = b"%d" % self.written
        program.writes.append((program.core.write(word), word))

    def look(self, program: Program) -> None:
        """Is anything confirmed?"""
        if self.has_files:
            program.replica.settle(0)
        certain = program.core.settle()
        while program.writes and program.writes[0][0] <= certain:
            self.confirmed.append(program.writes.popleft()[1])
        if program.read is not None and program.read[0] <= certain:
            count = program.read[1]
            program.read = None
            if program.core.is_synced:
                missing = set(self.confirmed[:count]).difference(program.replica.state.words)
                assert not missing, f"{program.replica.me} reads without {missing}"
            else:
                program.read = program.core.write(b""), count

    def step(self, faults: float = 0.01) -> None:
        """One thing that can happen."""
        random = self.random
        program = self.programs[random.choice(self.nodes)]
        chance = random.random()
        if random.random() < faults:
            self.break_something()
        elif chance < (0.05 if program.hangs else 0.002):
            program.hangs = not program.hangs
        elif program.hangs or program.is_away:
            return
        elif chance < 0.1:
            self.write(program)
        elif chance < 0.13 and program.read is None:
            program.read = program.core.write(b""), len(self.confirmed)
        elif chance < 0.135 and program.core.late:
            program.core.leave_behind(program.core.late)
        elif chance < 0.136:
            program.core.compare(contents=random.random() < 0.5)
        elif chance < 0.4:
            self.send(program, gives=random.random() < 0.5)
        elif chance < 0.5:
            self.look(program)
        else:
            for _ in range(random.randint(1, 9)):
                self.hear(program)

    def break_something(self) -> None:
        random = self.random
        node = random.choice(self.mortal)
        chance = random.random()
        if chance < 0.4 and not self.has_majority():
            return
        if away := [each for each in self.programs.values() if each.is_away]:
            self.connect(random.choice(away))
        elif chance < 0.3:
            self.disconnect(node)
            if random.random() < 0.7:
                self.start(node, self.programs[node].ring).is_away = True
        elif chance < 0.4:
            self.lose(node)
        elif chance < 0.7:
            some = random.sample(self.nodes, random.randint(1, len(self.nodes) - 1))
            self.form([some, [each for each in self.nodes if each not in some]])
        else:
            self.form([self.nodes])

    def has_majority(self) -> bool:
        """Whether those whose programs never end remember all that was confirmed."""
        cores = [self.programs[each].core for each in self.nodes if each not in self.mortal]
        is_common = len({each.round_name for each in cores}) == 1
        return self.has_files or (is_common and all(each.is_synced for each in cores))

    def end(self) -> None:
        """All is well again: everybody has everything."""
        for each in self.programs.values():
            if each.is_away:
                self.connect(each)
        self.form([self.nodes])
        programs = [*self.programs.values()]
        for each in programs:
            each.hangs = False
            self.write(each)
        for _ in range(TURNS_MAX):
            was_busy = False
            for each in programs:
                was_busy |= self.send(each)
                while self.hear(each):
                    was_busy = True
                self.look(each)
            if not was_busy:
                break
        first = programs[0].replica.state.words
        words = [word for word in first if word]
        assert all(each.core.is_synced for each in programs)
        assert all(each.replica.state.words == first for each in programs)
        assert len(words) == len(set(words))
        assert set(self.confirmed) <= set(words)
        assert not any(each.writes for each in programs)
