"""The generator of splits.

Each seed draws from one theme, because a run with every kind of step rarely goes deep in any
(Groce et al., "Swarm Testing", ISSTA 2012).
"""

from collections.abc import Iterator
from dataclasses import replace
from random import Random
from typing import Final, NamedTuple

from tests.simulation.gray.deployment import Deployment
from tests.simulation.gray.fault import GrayFault
from unisono._base.ids import MS, NodeId

THEMES: Final = ("changes", "pairs", "reloads", "sites", "brief", "mild", "outages", "sick")
TIE_BREAKER: Final = "auto_tie_breaker: 1"
TWO_NODE: Final = "two_node: 1"
WAIT_FOR_ALL: Final = "wait_for_all: 1"
LAST_MAN: Final = "last_man_standing: 1"
DEVICE: Final = "device {\nmodel: net\nvotes: 1\n}"
UNTIL_REPAIRED_MS: Final = 600_000
DEFAULT_TIMEOUTS_CHANCE: Final = 0.6
MILD_MS: Final = 40_000
"""How long a mild fault lasts."""

_SIZES: Final = {
    "pairs": (3, 3, 4, 5, 5, 5),
    "reloads": (2, 2, 3, 3, 4),
    "sites": (2, 4, 4, 5),
    "brief": (2, 3, 3, 3, 4),
    "mild": (2, 3, 3, 3, 5),
}
_GRAY: Final = ("loss", "delay", "flap", "stutter", "mtu")
_SILENT: Final = ("cut", "cut", "reject", "pause", "freeze")
_HARD: Final = (*_SILENT, "stop", "crash")
_EVENTS: Final = ("accused", "gather", "commit", "notified", "")


class File(NamedTuple):
    """A configuration file that lists the nodes from 1 to `size`."""

    size: int
    deployment: Deployment

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        return tuple(map(NodeId, range(1, self.size + 1)))

    @property
    def is_two_node(self) -> bool:
        return self.size == 2 and TWO_NODE in self.deployment.quorum

    @property
    def keeps_corosync_timers(self) -> bool:
        """Whether the manual promises Corosync's timers for this file."""
        chosen = self.deployment
        return not chosen.failover_ms or DEVICE in chosen.quorum


class Step(NamedTuple):
    """A change of the faults, `delay_ms` after an event. See `Run._wait_for` for the events."""

    event: str
    delay_ms: float
    begin: GrayFault | None = None
    end: GrayFault | None = None
    reload: File | None = None
    """A file with other timeouts, which reaches only the nodes that the faults allow."""


class Plan(NamedTuple):
    """One run."""

    seed: int
    theme: str
    files: tuple[File, ...]
    """The file to start with, and those that the healthy cluster then reloads."""
    steps: tuple[Step, ...]
    writers: tuple[NodeId, ...]
    line: GrayFault | None
    """The permanent latency between two sites."""
    without_arbiter: tuple[NodeId, ...]
    """The nodes that lose the quorum device's arbiter with the first fault."""


def draw_plan(seed: int) -> Plan:
    """Return the plan of a seed. Consecutive seeds take the themes in turn.

    On udpu, where joins stand in for leases, some of them take the theme `overtime` instead.
    """
    random, theme = Random(f"{seed}/splits"), THEMES[seed % len(THEMES)]
    files = [_draw_file(random, theme)]
    if theme in ("changes", "outages") and files[0].deployment.transport == "udpu":
        theme = Random(f"{seed}/overtime").choice((theme, "overtime"))
    for _ in range(random.choice((1, 1, 2)) if theme == "reloads" else 0):
        files.append(_edit(random, files[-1]))
    draw = _Steps(random, files[-1], is_severe=Random(f"{seed}/loss").random() > 0.75)
    steps = tuple(getattr(draw, theme)())
    writers = tuple(random.sample(files[0].nodes, random.choice((0, 1, 1, 2))))
    line = draw.between_sites("delay")._replace(values=(random.choice((1, 10)),), direction="")
    lost = random.choice(((), (), draw.site)) if theme == "sites" else ()
    return Plan(seed, theme, tuple(files), steps, writers, line if theme == "sites" else None, lost)


def _draw_file(random: Random, theme: str) -> File:
    count = random.choice(_SIZES.get(theme, (3, 3, 3, 3, 4, 5)))
    # Without heartbeats, udpu cannot tell which node is sick.
    transport = random.choice(("knet", "ust") * 2 + ("udpu",) * (theme != "sick"))
    options: list[tuple[str, ...]] = [(), (), (WAIT_FOR_ALL,)]
    if theme in ("sites", "brief", "mild") and count % 2 == 0:
        options = [(), (DEVICE,), (DEVICE,), (TWO_NODE if count == 2 else TIE_BREAKER,)]
    quorum = _draw_options(random) if theme == "reloads" else random.choice(options)
    links = 1 if transport == "udpu" else random.choice((1, 1, 1, 1, 2))
    deployment = Deployment(transport, links=links, quorum=quorum)
    if random.random() < DEFAULT_TIMEOUTS_CHANCE:
        return File(count, deployment)
    if theme == "brief":
        return File(count, replace(deployment, token_ms=random.choice((1_000, 30_000))))
    return File(count, _retime(random, deployment))


def _draw_options(random: Random) -> tuple[str, ...]:
    """Choose among the options that promise one quorate side, and two_node."""
    others = [(), (TWO_NODE,), (TIE_BREAKER, WAIT_FOR_ALL), (LAST_MAN, WAIT_FOR_ALL)]
    return random.choice([(TIE_BREAKER,), random.choice(others)])


def _retime(random: Random, deployment: Deployment) -> Deployment:
    choices: list[tuple[int | None, int]] = [(None, 0), (None, 1_000), (0, 2_000)]
    if deployment.transport != "udpu":
        choices += [(400, 0), (400, 0), (200, 1_000), (800, 2_000)]
    failover_ms, token_ms = random.choice(choices)
    return replace(deployment, failover_ms=failover_ms, token_ms=token_ms)


def _edit(random: Random, file: File) -> File:
    count, deployment = file
    resized = [File(n, deployment) for n in (count + 1, count + 1, count - 1) if 2 <= n <= 5]
    options = replace(deployment, quorum=_draw_options(random))
    return random.choice(
        [*resized, *resized, File(count, options), File(count, _retime(random, deployment))]
    )


class _Steps:
    """The steps of each theme, for the cluster that one file describes."""

    def __init__(self, random: Random, file: File, *, is_severe: bool) -> None:
        self._random = random
        self._losses = (0.6, 0.7, 0.8, 0.9) if is_severe else (0.15, 0.3, 0.3, 0.5)
        self._file = file
        ring = file.deployment.settings(file.nodes).ring
        self._token_ms = ring.token_timeout_ns // MS
        self._detection_ms = self._token_ms + ring.consensus_ns // MS
        fast_ms = file.deployment.failover_ms or 400
        self._timeout_ms = self._token_ms if file.keeps_corosync_timers else fast_ms
        self.site = tuple(sorted(random.sample(file.nodes, file.size // 2)))

    def changes(self) -> Iterator[Step]:
        """Turn one node's fault into others while the cluster is reacting to it."""
        random, node = self._random, self._node()
        fault = self._fault(self._mostly("loss", _GRAY + _SILENT), node, partial=0.1)
        yield self._step("", fault)
        for kinds in random.choice(([_SILENT], [_SILENT], [_GRAY + _HARD] * 2)):
            before, fault = fault, self._fault(self._mostly("cut", kinds), node, partial=0.1)
            yield self._step(self._mostly("accused", _EVENTS), fault, before)

    def pairs(self) -> Iterator[Step]:
        """Add a second fault to the first, and perhaps a reload or the repair of either."""
        random = self._random
        first = self._fault(self._mostly("cut", _GRAY + _SILENT), self._node(), partial=0.7)
        second = self._fault(self._mostly("stop", (*_HARD, "loss")), self._node(), partial=0.3)
        yield self._step("", first)
        yield self._step(self._mostly("settled", _EVENTS), second)
        last = self._step(random.choice(("settled", *_EVENTS)))
        if (choice := random.random()) < 0.3:
            yield last._replace(end=random.choice((first, second)))
        elif choice < 0.5:
            file = self._file._replace(deployment=_retime(random, self._file.deployment))
            yield last._replace(reload=file)

    def reloads(self) -> Iterator[Step]:
        """Move through partitions one at a time, since the quorum options remember the last."""
        random = self._random
        if self._file.size % 2 == 0 and random.random() < 0.6:
            yield self._step("", self.between_sites("cut")._replace(direction=""))
            return
        nodes = random.sample(self._file.nodes, max(2, self._file.size - 1))
        faults = [GrayFault(random.choice(("cut",) * 4 + ("stop", "crash")), (n,)) for n in nodes]
        for fault in faults:
            yield self._step("" if fault is faults[0] else "settled", fault)
        for fault in faults[:-1]:
            yield self._step("settled", end=fault)

    def sites(self) -> Iterator[Step]:
        """Damage the line between two sites, and then perhaps cut it or lose a node."""
        random = self._random
        first = self.between_sites(self._mostly("cut", ("reject", "loss", "flap")))
        yield self._step("", first)
        if (choice := random.random()) < 0.3:
            yield self._step(random.choice(_EVENTS), self.between_sites("cut"), first)
        elif choice < 0.6:
            fault = self._fault(random.choice(_HARD), self._node(), partial=0.3)
            yield self._step(random.choice(_EVENTS), fault)

    def brief(self) -> Iterator[Step]:
        """Inject faults that end within the token timeout, or pause all nodes for longer.

        A node may be down for repair meanwhile.
        """
        random, node = self._random, self._node()
        if self._file.size > 2 and random.random() < 0.4:
            yield Step("", 0, GrayFault("stop", (self._node(),)))
            yield Step("", 2_000)
        if (choice := random.random()) < 0.6:
            outage, length_ms = GrayFault("cut", ()), random.uniform(0.3, 0.9) * self._token_ms
            if choice < 0.3:
                outage = GrayFault("pause", (), (UNTIL_REPAIRED_MS,))
                length_ms = random.uniform(0.3, 3) * self._detection_ms
            yield Step("", random.uniform(0, 500), outage)
            yield Step("", length_ms, end=outage)
            return
        kinds = random.choices((*_SILENT, "loss", "loss", "flap", "mtu"), k=random.choice((1, 2)))
        each_ms = random.uniform(0.6, 0.95) * self._token_ms / len(kinds)
        faults = [self._fault(kind, node, partial=0.3) for kind in kinds]
        for before, fault in zip([None, *faults], [*faults, None], strict=True):
            yield Step("", each_ms if before else random.uniform(0, 500), fault, before)

    def mild(self) -> Iterator[Step]:
        """Keep up a fault with which the ring can make progress."""
        random, node = self._random, self._node()
        outage_ms = round(random.uniform(0.1, 0.45) * self._timeout_ms)
        periodic = outage_ms, round(outage_ms * random.uniform(2, 6))
        faults = [
            *(GrayFault("loss", (node,), (loss,)) for loss in (0.05, 0.1, 0.15)),
            GrayFault("loss", (), (0.05,)),
            GrayFault("delay", (node,), (self._timeout_ms // 10,)),
            GrayFault("stutter", (node,), periodic),
            GrayFault("flap", (node,), periodic),
        ]
        yield self._step("", random.choice(faults))
        yield Step("", MILD_MS)

    def outages(self) -> Iterator[Step]:
        """Take a node away several times, each time for long enough that both sides settle."""
        random = self._random
        kind = random.choice(("cut", "cut", "reject", "pause", "crash"))
        fault = self._fault(kind, self._node(), partial=0)._replace(direction="")
        for _ in range(random.randint(2, 4)):
            yield Step("", random.uniform(1.5, 4) * self._token_ms, fault)
            yield Step("", random.uniform(1.25, 2) * self._detection_ms, end=fault)
            yield Step("returned", 0)

    def overtime(self) -> Iterator[Step]:
        """Make a node deaf, or the representative mute, so that a ring is late on one side."""
        node = self._random.choice((self._file.nodes[-1], self._node()))
        deaf = GrayFault("cut", (node,), direction="in")
        mute = GrayFault("cut", self._file.nodes[:1], direction="out")
        yield self._step("", self._random.choice((deaf, mute)))
        yield Step("settled", self._detection_ms)

    def sick(self) -> Iterator[Step]:
        """Make a node so sick that the others must go on without it."""
        timeout_ms, nodes = self._timeout_ms, (self._node(),)
        faults = [
            GrayFault("loss", nodes, (self._random.choice((0.5, 0.7)),)),
            GrayFault("delay", nodes, (max(1_000, timeout_ms),)),
            GrayFault("stutter", nodes, (5 * timeout_ms // 3, 2 * timeout_ms)),
        ]
        yield self._step("", self._random.choice(faults))
        yield Step("undisturbed", 0)

    def between_sites(self, kind: str) -> GrayFault:
        others = tuple(node for node in self._file.nodes if node not in self.site)
        return self._fault(kind, self.site[0], partial=0)._replace(nodes=self.site, peers=others)

    def _mostly(self, usual: str, others: tuple[str, ...]) -> str:
        return self._random.choice((usual, self._random.choice(others)))

    def _node(self) -> NodeId:
        return self._random.choice(self._file.nodes)

    def _step(
        self, event: str, begin: GrayFault | None = None, end: GrayFault | None = None
    ) -> Step:
        timeouts = self._random.choice((0, 0.1, 0.3)) if event else 2
        return Step(event, self._random.uniform(0, timeouts * self._timeout_ms), begin, end)

    def _fault(self, kind: str, node: NodeId, *, partial: float) -> GrayFault:
        """Draw a fault, which affects the path to only one peer with probability `partial`."""
        if kind == "mtu" and self._file.deployment.transport == "udpu":
            kind = "cut"  # udpu measures no paths, so a black hole stalls it as it does Corosync
        random = self._random
        outage_ms = round(random.uniform(0.3, 1.5) * self._timeout_ms)
        periodic = outage_ms, round(outage_ms * random.uniform(1.2, 2.5))
        values: dict[str, tuple[float, ...]] = {
            "loss": (random.choice(self._losses),),
            "delay": (outage_ms // 2,),
            "mtu": (random.choice((300, 1_000)),),
            "flap": periodic,
            "stutter": periodic,
            "pause": (UNTIL_REPAIRED_MS,),
        }
        fault = GrayFault(kind, (node,), values.get(kind, ()))
        if not fault.paths(self._file.nodes):
            return fault
        peer = random.choice([other for other in self._file.nodes if other != node])
        return fault._replace(
            direction=random.choice(("", "", "", "", "in", "out")),
            peers=(peer,) if random.random() < partial else (),
        )
