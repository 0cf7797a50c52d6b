"""Runs differential test scripts on real daemons or in the simulator.

A script consists of lines such as `cut 1 | 2,3`, and running it produces an `Observation` for
differential_checker. `settle` ends a phase. It waits for the views and messages that the script
implies, never for a fixed time.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import product
from typing import NamedTuple

from tests.interop.engine.differential_driver import (
    SIZE,
    Burst,
    Driver,
    Event,
    Mark,
    Message,
    Ring,
    View,
)


class Link(NamedTuple):
    """A pair of clients in which `one` can receive from `other`."""

    one: str
    other: str


@dataclass
class Phase:
    """The steps and events between two `settle` or `sleep` commands."""

    steps: list[str]
    at_start: Mapping[str, int]
    """The node of each client at the start of the phase."""
    links: set[Link]
    """Pairs of clients that were connected throughout the phase."""
    possible_links: set[Link]
    """Pairs of clients that were connected at some point during the phase."""
    sent: dict[str, list[Burst]] = field(default_factory=dict)
    events: dict[str, list[Event]] = field(default_factory=dict)
    at_end: Mapping[str, int] = field(default_factory=dict)
    is_settled: bool = True
    """True if the phase ended with `settle`, so that all expected events have arrived."""

    @property
    def title(self) -> str:
        return "; ".join(self.steps)

    def numbers(self, name: str) -> list[int]:
        """Return the numbers of the messages that `name` was asked to send."""
        ranges = self.sent.get(name, ())
        return [
            number for burst in ranges for number in range(burst.first, burst.first + burst.count)
        ]


@dataclass
class Observation:
    """The events that all clients saw during one run of a script."""

    driver: str
    phases: list[Phase]
    after_leave: dict[str, list[Event]]
    """Events that clients received after the view in which they left the group."""


def steps_of(script: str) -> list[str]:
    """Return the script's non-empty lines, stripped."""
    return [line.strip() for line in script.splitlines() if line.strip()]


class ClusterModel:
    """The running nodes, clients and partitions that the script implies so far."""

    def __init__(self) -> None:
        self.up: set[int] = set()
        self.clients: dict[str, int] = {}
        self.sides: list[list[int]] = []

    def side(self, node: int) -> list[int]:
        """Return the running nodes in the same partition as `node`."""
        side = next((side for side in self.sides if node in side), None)
        return sorted(n for n in self.up if side is None or n in side)

    def links(self) -> set[Link]:
        pairs = product(self.clients.items(), repeat=2)
        return {Link(one, other) for (one, m), (other, n) in pairs if n in self.side(m)}

    def down(self, node: int) -> None:
        self.up.discard(node)
        self.clients = {
            name: client_node for name, client_node in self.clients.items() if client_node != node
        }


class ScriptRunner:
    """Runs one script with one driver."""

    def __init__(self, title: str, driver: Driver) -> None:
        self.driver = driver
        self.model = ClusterModel()
        self.observation = Observation(title, [], {})
        self._phase = self._new_phase()
        self._seen: dict[str, int] = {}
        self._leaving: list[str] = []
        self._next: dict[str, int] = {}

    def _new_phase(self) -> Phase:
        model = self.model
        return Phase([], dict(model.clients), model.links(), model.links())

    def run(self, script: str) -> Observation:
        """Execute the script and return what the clients observed."""
        for step in steps_of(script):
            if step.partition(" ")[0] not in ("settle", "sleep"):
                self._phase.steps.append(step)
            verb, *words = step.split()
            getattr(self, f"_do_{verb}")(*words)
            links = self.model.links()
            self._phase.possible_links |= links
            self._phase.links &= links
        self._collect_after_leave()
        return self.observation

    # -- Script commands ---------------------------------------------------------------------------

    def _do_start(self, *nodes: str) -> None:
        """Start daemons: `start 1 2 3`."""
        for node in map(int, nodes):
            self.model.up.add(node)
            self.driver.start(node)

    def _do_kill(self, node: str) -> None:
        """Kill a daemon with SIGKILL, disconnecting its clients: `kill 2`."""
        self.model.down(int(node))
        self.driver.kill(int(node))

    def _do_stop(self, node: str) -> None:
        """Shut down a daemon with SIGTERM: `stop 2`."""
        self.model.down(int(node))
        self.driver.stop(int(node))

    def _do_open(self, name: str, node: str) -> None:
        """Start a client on a node and join the group: `open ann 1`."""
        self.model.clients[name] = int(node)
        self.driver.open(name, int(node))

    def _do_leave(self, name: str) -> None:
        """Make a client leave the group but keep reading events: `leave ann`."""
        del self.model.clients[name]
        self._leaving.append(name)
        self.driver.leave(name)

    def _do_die(self, name: str) -> None:
        """Kill a client with SIGKILL: `die ann`."""
        del self.model.clients[name]
        self.driver.die(name)

    def _do_send(self, names: str, count: str, *options: str) -> None:
        """Send messages: `send ann,bob 5 [size=BYTES] [gap=MICROSECONDS] [safe]`."""
        given = {key: int(value) for key, value in (o.split("=") for o in options if "=" in o)}
        for name in names.split(","):
            first = self._next.get(name, 1)
            size, gap_us = given.get("size", SIZE), given.get("gap", 0)
            burst = Burst(first, int(count), size, gap_us, "safe" in options)
            self._next[name] = first + burst.count
            self._phase.sent.setdefault(name, []).append(burst)
            self.driver.send(name, burst)

    def _do_flow(self, name: str, count: str) -> None:
        """Wait until a client has received this many messages in the phase: `flow ann 20`."""

        def is_flowing() -> bool:
            return sum(isinstance(event, Message) for event in self._new_events(name)) >= int(count)

        self.driver.wait(f"{name} receives {count} messages", is_flowing)

    def _do_cut(self, *words: str) -> None:
        """Partition the network: `cut 1 | 2,3`."""
        self.model.sides = _sides(words)
        self.driver.cut(self.model.sides)

    def _do_heal(self) -> None:
        """Remove the partition."""
        self.model.sides = []
        self.driver.heal()

    def _do_drop_multicasts(self, node: str) -> None:
        """Drop the multicasts to a node, but not its tokens: `drop_multicasts 3`."""
        self.driver.drop_multicasts(int(node))

    def _do_restore_multicasts(self) -> None:
        """Undo `drop_multicasts` on all nodes."""
        self.driver.restore_multicasts()

    def _do_blink(self, ms: str, *words: str) -> None:
        """Partition for too few milliseconds to be detected as a failure: `blink 200 1 | 2,3`."""
        self.driver.cut(_sides(words))
        self.driver.sleep(int(ms))
        self.driver.heal()

    def _do_sleep(self, ms: str) -> None:
        """End the phase after a number of milliseconds, without settling: `sleep 300`."""
        self.driver.sleep(int(ms))
        self._end_phase(is_settled=False)

    def _do_settle(self) -> None:
        """End the phase once all views are as expected and all messages are delivered."""
        number = len(self.observation.phases)
        title = f"settled after {self._phase.title!r}"
        self.driver.wait(title, self._views_match)
        for name in self.model.clients:
            self.driver.mark(name, number)
        marks = {Mark(name, number) for name in self.model.clients}

        def is_settled() -> bool:
            return self._views_match() and all(
                {mark for mark in marks if mark.sender in self._view(name)}
                <= {event for event in self._new_events(name) if isinstance(event, Mark)}
                for name in self.model.clients
            )

        self.driver.wait(f"marks, {title}", is_settled)
        self._end_phase(is_settled=True)

    # -- State queries -----------------------------------------------------------------------------

    def _view(self, name: str) -> list[str]:
        side = self.model.side(self.model.clients[name])
        return sorted(other for other, node in self.model.clients.items() if node in side)

    def _new_events(self, name: str) -> list[Event]:
        return self.driver.events(name)[self._seen.get(name, 0) :]

    def _views_match(self) -> bool:
        for name, node in self.model.clients.items():
            events = self.driver.events(name)
            view, ring = _last(View, events), _last(Ring, events)
            if view is None or list(view.members) != self._view(name):
                return False
            if ring is None or list(ring.members) != self.model.side(node):
                return False
        last = [_last(View, self.driver.events(name)) for name in self._leaving]
        return all(v and name not in v.members for name, v in zip(self._leaving, last, strict=True))

    def _end_phase(self, *, is_settled: bool) -> None:
        phase = self._phase
        phase.is_settled = is_settled
        phase.at_end = dict(self.model.clients)
        for name in {**phase.at_start, **phase.at_end}:
            new_events = self._new_events(name)
            self._seen[name] = self._seen.get(name, 0) + len(new_events)
            phase.events[name] = [event for event in new_events if not isinstance(event, Mark)]
        for name in self._leaving:
            self.observation.after_leave[name] = []
        self._leaving = []
        self.observation.phases.append(phase)
        self._phase = self._new_phase()

    def _collect_after_leave(self) -> None:
        for name, events in self.observation.after_leave.items():
            events += self._new_events(name)


def _sides(words: Iterable[str]) -> list[list[int]]:
    return [[int(node) for node in word.split(",")] for word in words if word != "|"]


def _last(kind: type, events: Iterable[Event]) -> "Event | None":
    return next((event for event in reversed(list(events)) if isinstance(event, kind)), None)
