"""A generator of the ring's faults, after each of which every node must tell the same history.

Each fault must be one incident, and one finding of doctor, also on a daemon that has started since.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Any, NamedTuple

from tests.cli.observed_cluster import EPOCH_NS, SYSTEMD, ObservedCluster
from unisono._base.ids import SECOND
from unisono._base.log_events import Log, LogEvent
from unisono.cli.causes import group_by_cause
from unisono.cli.doctor.ring_rules import examine
from unisono.cli.events import RECURRENCE_SECONDS, Event
from unisono.cli.incidents import read_incidents
from unisono.cli.watch.ledger import RingLedger

TOLERANCE_SECONDS = 2.0
SKEWS = (0, 0, -40, 3_600)


class Scenario(NamedTuple):
    """The simulator's faults for the nodes `{0}`, and what the tools must call them."""

    faults: tuple[str, ...]
    text: str
    cause: str
    """That of doctor's finding."""
    restarts: bool = False


SCENARIOS = {
    "stop": Scenario(("stop {0}",), "left cleanly", "stopped", restarts=True),
    "kill": Scenario(("crash {0}",), "exited", "crashed", restarts=True),
    "power cut": Scenario(("cut {0}", "crash {0}"), "restarted", "crashed", restarts=True),
    "freeze": Scenario(("pause {0} 99000",), "frozen", "paused"),
    "partition": Scenario(("cut {0} peers={1}",), "cut off", "silent"),
    "firewall": Scenario(("reject {0} peers={1}",), "cut off", "silent"),
    "one way": Scenario(("cut {0} out",), "no replies", "one_way"),
    "lost link": Scenario(("cut {0} link=1",), "link 1 is down", "link_down"),
    "lost address": Scenario(("cut {0} link=1",), "the address", "interface_missing"),
    "wrong address": Scenario(
        ("stop {0}", "cut {0} link=1"), "cannot open", "interface_missing", restarts=True
    ),
}
_INJECTED = [*SCENARIOS]
SCENARIOS["forgotten"] = Scenario((), "dropped out", "silent")
_FOR_TWO_LINKS = "lost link", "lost address", "wrong address"
_FOR_ONE_NODE = *_FOR_TWO_LINKS, "one way"


@dataclass
class Fault:
    """What the test has done, in Unix times."""

    name: str
    nodes: Sequence[int]
    start: float
    healed: float = 0.0
    recovered: float = 0.0


class Sighting(NamedTuple):
    """A node's status, how far its clock is ahead, and the faults so far."""

    status: Any
    skew: float
    faults: Sequence[Fault]


class Run:
    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.links = self.random.choice([1, 2])
        transport = self.random.choice(["ust", "knet"])
        size = self.random.choice([3, 3, 3, 5])
        self.cluster = ObservedCluster(transport, nodes=size, links=self.links, seed=seed)
        self.gray = self.cluster.gray
        self.is_watched = self.random.random() < 0.5
        self.faults: list[Fault] = []
        self.counts = Counter[str]()

    @property
    def now(self) -> float:
        return (EPOCH_NS + self.gray.now) / SECOND

    def form(self) -> None:
        self.gray.poll_ns = SECOND
        self.gray.form()
        self.gray.stop_probes()
        for node in self.cluster.nodes.values():
            node.clock_ahead_ns = self.random.choice(SKEWS) * SECOND

    def play(self) -> Iterator[Sighting]:
        self.form()
        for _ in range(self.random.randint(2, 4)):
            self.gray.wait(
                self.random.choice([0, 8, 20, 65] if self.faults else [8, 8, 20, 65])
                + self.random.random()
            )
            self.inject()
            if self.is_watched:
                yield from self.look()
        self.gray.wait(self.random.choice([0, 20, 70]))
        yield from self.look()

    def inject(self) -> None:
        names = [name for name in _INJECTED if self.links > 1 or name not in _FOR_TWO_LINKS]
        name = self.random.choice(names)
        is_pair = len(self.cluster.nodes) > 3 and name not in _FOR_ONE_NODE
        count = self.random.choice([1, 2]) if is_pair else 1
        nodes = sorted(self.random.sample([*self.cluster.nodes][1:], count))
        if not SCENARIOS[name].restarts and count == 1:  # the first node keeps its memory
            nodes = [self.random.choice([*self.cluster.nodes])]
        self.avoid_recurrence(name, nodes)
        others = [each for each in self.cluster.nodes if each not in nodes]
        sides = [",".join(map(str, side)) for side in (nodes, others)]
        fault = Fault(name, nodes, self.now)
        for text in SCENARIOS[name].faults:
            self.gray.degrade(text.format(*sides))
        if name == "lost address":
            self.cluster.nodes[nodes[0]].log(Log(LogEvent.LINK_ADDRESS_LOST, 1, 0, "fd00::1"))
        if name == "wrong address":
            fault = self.restart_without_address(fault)
        self.gray.wait(self.random.uniform(13, 20))
        fault.healed = self.now
        self.gray.restore()
        if name.endswith("address"):
            self.cluster.nodes[nodes[0]].log(Log(LogEvent.LINK_OPENED, 1))
        self.gray.wait(0.2)
        assert self.gray.run_until_converged(self.gray.now + 120 * SECOND)
        while not self.are_links_up():
            self.gray.wait(0.2)
        fault.recovered = self.now
        self.gray.wait(3)
        self.faults.append(fault)
        self.counts[name] += 1

    def avoid_recurrence(self, name: str, nodes: Sequence[int]) -> None:
        """Wait until a fault of the network no longer counts as the flapping of an earlier one."""
        cause = SCENARIOS[name].cause
        if cause not in ("stopped", "crashed", "paused"):
            alike = [each for each in self.faults if SCENARIOS[each.name].cause == cause]
            alike = [each for each in alike if each.nodes == nodes]
            for earlier in alike[-1:]:
                self.gray.wait(max(0, earlier.recovered + RECURRENCE_SECONDS + 5 - self.now))

    def restart_without_address(self, stop: Fault) -> Fault:
        """Record a restart as one fault, and return the next: its link cannot be opened."""
        (node,) = stop.nodes
        self.gray.wait(self.random.uniform(1, 20))
        fault = Fault("wrong address", stop.nodes, self.now)
        self.gray.restore(f"stop {node}")
        self.gray.wait(0.2)
        self.cluster.nodes[node].log(Log(LogEvent.LINK_NOT_OPENED, 1, 0, "no such address"))
        assert self.gray.run_until_converged(self.gray.now + 120 * SECOND)
        self.faults.append(Fault("stop", stop.nodes, stop.start, fault.start, self.now))
        return fault

    def are_links_up(self) -> bool:
        transports = (node._read().transport for node in self.cluster.nodes.values())
        return all(x["up"] for each in transports for peer in each["peers"] for x in peer["links"])

    def look(self) -> Iterator[Sighting]:
        for _ in range(2):
            for node in self.cluster.nodes.values():
                node.status()
            self.gray.wait(0.6)
        for node in self.cluster.nodes.values():
            yield Sighting(node.status(), node.clock_ahead_ns / SECOND, [*self.faults])


class RollingRun(Run):
    """Restarts the nodes in turn, each as soon as the previous one is back, as a script would."""

    def play(self) -> Iterator[Sighting]:
        self.form()
        self.gray.wait(self.random.choice([8, 20]))
        nodes = [*self.cluster.nodes][1:]
        self.random.shuffle(nodes)
        for node in nodes:
            self.restart(node, self.random.choice(["kill", "kill", "stop"]))
            self.gray.wait(self.random.uniform(0.3, 2))
        self.gray.wait(self.random.choice([3, 20]))
        yield from self.look()

    def restart(self, node: int, name: str) -> None:
        fault = Fault(name, [node], self.now)
        for text in SCENARIOS[name].faults:
            self.gray.degrade(text.format(node))
        while node in self.cluster.status()["members"]:
            assert self.now < fault.start + 60, "the ring keeps a dead node"
            self.gray.wait(0.2)
        self.gray.wait(self.random.uniform(0.3, 2))
        fault.healed = self.now
        self.gray.restore()
        self.gray.wait(0.2)
        self.gray.poll_ns = SECOND // 10
        assert self.gray.run_until_converged(self.gray.now + 120 * SECOND)
        fault.recovered = self.now
        self.faults.append(fault)
        self.counts[name] += 1


def find_errors(sighting: Sighting, ledger: RingLedger) -> Iterator[str]:
    """Yield what is wrong with `status` and doctor, and with a page that has kept `ledger`."""
    status, skew, faults = sighting
    ledger.record(status)
    on_page = group_by_cause(ledger.events, status)
    yield from (f"the page: {each}" for each in compare_all(faults, on_page, skew))
    events = read_incidents(status, None).events
    yield from compare_all(faults, events, skew)
    faults = [*map(partial(forget, faults), faults, events[-2::-1])]
    findings = [x for x in examine(status, SYSTEMD).findings if x.cause != "clock_offset"]
    told = [(x.cause, x.nodes) for x in sorted(findings, key=lambda each: each.start or 0)]
    if told != [(SCENARIOS[x.name].cause, tuple(x.nodes)) for x in faults]:
        yield f"doctor says {[(x.cause, x.text) for x in findings]}"


def compare_all(faults: Sequence[Fault], events: Sequence[Event], skew: float) -> Iterator[str]:
    *incidents, first_start = events
    if not first_start.text.endswith("started") or len(incidents) != len(faults):
        yield f"expected the start, and one incident for each fault: {[x.text for x in events]}"
        return
    for fault, event in zip(faults, incidents[::-1], strict=True):
        yield from compare(forget(faults, fault, event), event, skew)
    texts = " ".join(each.text for event in events for each in (event, *event.consequences))
    rings = Counter(re.findall(r"ring (\S+) has", texts))
    yield from (f"ring {name} is listed twice" for name, count in rings.items() if count > 1)


def forget(faults: Sequence[Fault], fault: Fault, event: Event) -> Fault:
    """Return what can be known of a fault once its witnesses have restarted unasked."""
    later = (x for x in faults if x.start > fault.start and SCENARIOS[x.name].restarts)
    restarted = {node for each in later for node in each.nodes}
    if fault.nodes[0] not in restarted:
        return fault
    if fault.name == "one way" and event.subjects:  # only the mute node has heard the others
        return replace(fault, name="partition")
    if fault.name == "lost link" and len(restarted) > 1 and event.nodes == {1, *fault.nodes}:
        return replace(fault, nodes=sorted(event.nodes))  # one link does not show its bad end
    lacks_cause = event.text.endswith(" dropped out") and "frozen" not in event.text
    if len(restarted) > 1 and lacks_cause and not event.has_survived:
        return replace(fault, name="forgotten")  # a peer returns only a node's own reports
    return fault


def compare(fault: Fault, event: Event, skew: float) -> Iterator[str]:
    texts = [event.text]
    if fault.name == "kill" and "restarted" in event.text:
        # A port that is found closed long after the silence began may be that of a booting host.
        texts += [each.text for each in event.consequences]
    is_named = any(SCENARIOS[fault.name].text in each for each in texts)
    if not is_named or event.nodes != {*fault.nodes}:
        yield f"{event.text!r} is no {fault.name} of {fault.nodes}"
    if event.count != 1 or event.end is None:
        yield f"{event.text!r} is counted twice, or has no end"
        return
    start = fault.start + skew
    if not event.earliest - TOLERANCE_SECONDS <= start <= event.time + TOLERANCE_SECONDS:
        yield f"{event.text!r} began at {start}, not from {event.earliest} to {event.time}"
    end = event.end - skew
    if not fault.healed - TOLERANCE_SECONDS <= end <= fault.recovered + TOLERANCE_SECONDS:
        yield f"{event.text!r} did not end at {end}"


def check_ring_histories(seed: int) -> Counter[str]:
    return check_run(Run(seed))


def check_rolling_restarts(seed: int) -> Counter[str]:
    return check_run(RollingRun(seed))


def check_run(run: Run) -> Counter[str]:
    ledgers = defaultdict[int, RingLedger](RingLedger)
    for sighting in run.play():
        status, _, faults = sighting
        now = status["diagnosis"]["time"]
        if errors := [*find_errors(sighting, ledgers[status["node_id"]])]:
            history = read_incidents(status, None).describe(now)
            lines = f"node {status['node_id']}", *errors, *map(str, faults), *history
            raise AssertionError("\n".join(lines))
        started_at = now - sighting.skew - status["daemon"]["uptime_seconds"]
        run.counts["inherited"] += sum(each.recovered < started_at for each in faults)
    return run.counts
