"""The generator of administrative histories, and their reductions for the shrinker."""

from collections.abc import Collection, Iterator
from itertools import combinations
from random import Random
from typing import Final, NamedTuple

from tests.support.shrinker import Removal
from unisono._base.ids import NodeId

HOSTS: Final = tuple(map(NodeId, range(1, 7)))
INVALID: Final = "invalid"
REFUSED: Final = "refused"
"""The flaw of a file that names another transport."""
RACE: Final = -1
"""A pause that lasts only until a file is read, so that the next step interrupts a reload."""
_PAUSES_MS: Final = (100, 500, 2_000, 8_000, RACE, RACE)


class File(NamedTuple):
    """A configuration file."""

    digits: str
    """The votes of each host in turn, or a dash if it is not listed."""
    version: int = 0
    two_node: bool = False
    flaw: str = ""

    @property
    def votes(self) -> dict[NodeId, int]:
        return {NodeId(n): int(digit) for n, digit in enumerate(self.digits, 1) if digit != "-"}

    @property
    def rules(self) -> "File":
        """The file without its version, which plays no part in quorum."""
        return self._replace(digits=self.digits.rstrip("-"), version=0)

    def has_majority(self, nodes: Collection[NodeId]) -> bool:
        votes = self.votes
        return 2 * sum(votes.get(node, 0) for node in nodes) > sum(votes.values())

    def __repr__(self) -> str:
        options = [f"{key}={value!r}" for key, value in self._asdict().items() if value][1:]
        return f"File({', '.join([repr(self.digits), *options])})"


class Step(NamedTuple):
    """One action on some nodes.

    `write` replaces their files, and `reload` orders a reload there; both are followed by
    `pause_ms`. After `start`, `stop`, `crash`, `restart`, `cut` (from all other nodes) and `heal`,
    the rings get the time to form. `agree` writes a file everywhere and repairs all faults.
    """

    action: str
    nodes: tuple[int, ...] = ()
    file: File | None = None
    pause_ms: int = 0

    def __repr__(self) -> str:
        options = [f"{key}={value!r}" for key, value in self._asdict().items() if value][1:]
        return f"Step({', '.join([repr(self.action), *options])})"


class History(NamedTuple):
    """What happens to a cluster that has started with `first`. Any subset of the steps is valid."""

    seed: int
    transport: str
    first: File
    steps: tuple[Step, ...]

    def __str__(self) -> str:
        steps = "".join(f"    {step},\n" for step in self.steps)
        return f"History({self.seed}, {self.transport!r}, {self.first}, (\n{steps}))"


def draw_history(seed: int) -> History:
    """Return the history of a seed."""
    random = Random(f"{seed}/administration")
    transport = random.choice((*["udpu"] * 6, "knet", "ust"))
    administrator = _Administrator(random)
    first = administrator.file
    steps = [step for _ in range(random.randint(1, 3)) for step in administrator.change()]
    return History(seed, transport, first, (*steps, Step("agree", file=administrator.file)))


class _Administrator:
    """The source of the steps. `file` is the one that all nodes are meant to have."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._uses_two_node = random.random() < 0.5
        self._earlier: list[File] = []
        self._version = random.choice((0, 1))
        self._faults_max = random.choice((0, 2, 2, 4))
        self.file = self._make_file("1" * random.choice((2, 3, 3, 3, 4, 5)))

    def change(self) -> Iterator[Step]:
        """Distribute a new file, of which some copies go astray, and reload once."""
        random, old = self._random, self.file
        new = self._edit(old)
        self._earlier.append(old)
        members = tuple(old.votes)
        astray = self._some(members, random.choice((0, 1, 1, 1, 2)))
        if (choice := random.random()) < 0.15:  # a mistake on all nodes, which is corrected later
            astray = members
        yield from self._faults(random.choice((0, 0, 0, 1)), members)
        yield Step("write", tuple(n for n in HOSTS if n not in astray), new, self._pause())
        flawed = [new._replace(flaw=INVALID), new._replace(flaw=REFUSED)]
        if wrong := random.choice(
            flawed if choice < 0.15 else [*flawed, self._edit(old), *[None] * 4]
        ):
            yield Step("write", astray, wrong)
        if random.random() < 0.9:
            yield Step(
                "reload", self._some(members, random.choice((1, 1, 1, 2))), None, self._pause()
            )
        self.file = old if random.random() < 0.15 else new
        late = [(n,) for n in astray if random.random() < 0.8] if self.file is new else [HOSTS]
        tasks = [[Step("write", nodes, self.file, self._pause())] for nodes in late]
        if added := tuple(n for n in new.votes if n not in members):
            tasks.append([Step("start", added)])
        hosts = tuple(old.votes | new.votes)
        tasks += [[*self._faults(1, hosts)] for _ in range(random.randint(0, self._faults_max))]
        if self._faults_max and random.random() < 0.8:
            tasks.append([*self._split(random.choice(self._earlier[-2:]), new)])
        random.shuffle(tasks)
        yield from (step for task in tasks for step in task)
        if random.random() < 0.3:
            yield Step("agree", file=self.file)

    def _split(self, old: File, new: File) -> Iterator[Step]:
        """Cut the hosts, if possible, into a majority of the old file and one of the new."""
        random, hosts = self._random, sorted(old.votes | new.votes)
        sides = [
            side
            for size in range(1, len(hosts))
            for side in combinations(hosts, size)
            if new.has_majority(side) and old.has_majority({*hosts} - {*side})
        ]
        if sides:
            side = random.choice(sides)
            yield Step("cut", side)
            yield Step(random.choice(("restart", "restart", "start")), side)
            if random.random() < 0.3:
                yield Step("restart", (random.choice([n for n in hosts if n not in side]),))
            if random.random() < 0.3:
                yield Step("heal")

    def _faults(self, count: int, hosts: tuple[NodeId, ...]) -> Iterator[Step]:
        random = self._random
        for _ in range(count):
            action = random.choice(("cut", "cut", "restart", "reboot", "stop", "crash", "heal"))
            if action == "cut":
                yield Step("cut", self._some(hosts, random.randint(1, len(hosts) // 2)))
            elif action == "reboot":  # a node that comes back meets only some of the others
                node, *others = random.sample(hosts, random.randint(1, len(hosts) // 2 + 1))
                yield Step("cut", tuple(sorted((node, *others))))
                yield Step("restart", (node,))
            else:
                yield Step(action, self._some(hosts, action != "heal"))
            if random.random() < 0.3:
                yield Step("start", hosts) if action in ("stop", "crash") else Step("heal")

    def _edit(self, file: File) -> File:
        random, votes = self._random, file.votes
        spare = [node for node in HOSTS if node not in votes]
        kind = random.choice(["add"] * 3 * bool(spare) + ["remove"] * (len(votes) > 2) + ["votes"])
        count = random.choice((1, 2, 2))
        if kind == "add":
            votes |= dict.fromkeys(spare[:count], 1)
        elif kind == "remove":
            for node in self._some(tuple(votes), min(count, len(votes) - 2)):
                del votes[node]
        else:
            node = random.choice([*votes])
            votes[node] = random.choice([n for n in (1, 2, 3) if n != votes[node]])
        return self._make_file("".join(str(votes.get(n, "-")) for n in HOSTS).rstrip("-"))

    def _make_file(self, digits: str) -> File:
        self._version += bool(self._version)
        return File(digits, self._version, self._uses_two_node and digits.replace("-", "") == "11")

    def _some(self, nodes: tuple[NodeId, ...], count: int) -> tuple[NodeId, ...]:
        return tuple(sorted(self._random.sample(nodes, count)))

    def _pause(self) -> int:
        return self._random.choice(_PAUSES_MS)


def _simplify(history: History) -> Iterator[History]:
    yield history._replace(transport="udpu")
    for at, step in enumerate(history.steps):
        simpler = [step._replace(nodes=tuple(n for n in step.nodes if n != x)) for x in step.nodes]
        if step.pause_ms:
            simpler.append(step._replace(pause_ms=2_000))
        for each in simpler:
            yield history._replace(steps=(*history.steps[:at], each, *history.steps[at + 1 :]))


REDUCTIONS: Final = (
    Removal[History](lambda each: each.steps, lambda each, rest: [each._replace(steps=(*rest,))]),
    _simplify,
)
