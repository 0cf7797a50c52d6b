"""Replays of quorum scenarios recorded with Corosync (vectors/quorum)."""

import json
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.engine.config.hosts import StaticHost, StaticResolver
from tests.engine.services.bus import Bus, Node
from tests.engine.services.libvotequorum import DeviceProgram
from tests.support.cases import one_in
from unisono._base.ids import SECOND, NodeId
from unisono.engine.config import ConfigErrors, load
from unisono.engine.config.settings import Settings
from unisono.engine.services import ServiceManager

FILE = Path(__file__).parents[2] / "vectors" / "quorum" / "sequences.json"
SEQUENCES = {sequence["name"]: sequence for sequence in json.loads(FILE.read_text())}
REFUSED = "two-node-qdevice-refused"
KEPT_PROMISE = "two-node-third-joins"
POLL_NS = SECOND // 2


def configuration(sequence: dict[str, Any]) -> str:
    nodes = "".join(
        f"node {{\nnodeid: {n}\nring0_addr: 10.0.0.{n}\nquorum_votes: {votes}\n}}\n"
        for n, votes in enumerate(sequence["votes"], 1)
    )
    options = "\n".join(["provider: corosync_votequorum", *sequence["options"]])
    totem = "totem {\nversion: 2\ncluster_name: q\ntransport: udpu\n}\n"
    return f"{totem}nodelist {{\n{nodes}}}\nquorum {{\n{options}\n}}\n"


def settings(sequence: dict[str, Any], node: int) -> Settings:
    """Return the settings of a node, which may be missing from the node list."""
    listed = node if node <= len(sequence["votes"]) else 1
    host = StaticHost(addresses=(f"10.0.0.{listed}/24",))
    loaded = load(configuration(sequence), "f", [], StaticResolver(), host)
    return replace(loaded.settings, node_id=NodeId(node))


class Replay:
    """The replay of one scenario on an in-memory ring."""

    def __init__(self, sequence: dict[str, Any]) -> None:
        self.sequence = sequence
        everyone = range(1, len(sequence["votes"]) + 1)
        self.partitions: dict[int, set[int]] = {0: set(everyone)}
        self.devices: dict[int, DeviceProgram] = {}
        self.bus = Bus(self.node(one) for one in everyone)
        self.form(0)

    def node(self, number: int) -> Node:
        return Node(number, ServiceManager(settings(self.sequence, number)))

    def form(self, *partitions: int) -> None:
        self.bus.form(*(self.partitions[one] for one in partitions if self.partitions[one]))
        self.bus.settle()
        self.poll()

    def poll(self) -> None:
        for device in self.devices.values():
            device.poll()
        self.bus.settle()

    def do(self, step: str) -> None:
        verb, _, rest = step.partition(" ")
        numbers = [int(word) for word in re.findall(r"\d+", rest)]
        match verb:
            case "split":
                moved = set(numbers[1:])
                for members in self.partitions.values():
                    members -= moved
                self.partitions.setdefault(numbers[0], set()).update(moved)
                self.form(*self.partitions)
            case "join":
                for one in numbers[1:]:
                    self.partitions[numbers[0]] |= self.partitions.pop(one)
                self.form(numbers[0])
            case "up":
                [number] = numbers
                self.partitions[0].add(number)
                self.bus.nodes[NodeId(number)] = self.node(number)
                self.bus.nodes[NodeId(number)].now = self.bus.nodes[min(self.bus.nodes)].now
                self.form(0)
            case "down":
                self.down(*numbers)
            case "wait":
                self.wait(float(rest.removesuffix("s")))
            case "qdevice":
                self.vote(numbers, casts_vote=rest.startswith("on"))

    def down(self, number: int) -> None:
        [home] = [one for one, members in self.partitions.items() if number in members]
        self.partitions[home].remove(number)
        self.devices.pop(number, None)
        self.bus.crash(number, ServiceManager(settings(self.sequence, number)))
        self.form(home)

    def wait(self, seconds: float) -> None:
        for _ in range(int(seconds * SECOND) // POLL_NS):
            self.bus.wait(POLL_NS)
            self.poll()

    def vote(self, nodes: list[int], *, casts_vote: bool) -> None:
        for one in nodes:
            device = self.devices.get(one) or DeviceProgram(self.bus, one)
            self.devices[one] = device
            device.casts_vote = casts_vote
        self.poll()

    def quorum_states(self, quorate: list[int], others: list[int]) -> tuple[list[int], list[int]]:
        """Split the given nodes into those that are actually quorate and those that are not."""
        asked = sorted([*quorate, *others])
        is_quorate = {one: self.bus.nodes[NodeId(one)].engine.quorate for one in asked}
        return [one for one in asked if is_quorate[one]], [
            one for one in asked if not is_quorate[one]
        ]


@pytest.mark.parametrize("name", one_in(3, sorted(SEQUENCES.keys() - {REFUSED, KEPT_PROMISE})))
def test_quorum_matches_recorded_sequence(name: str) -> None:
    sequence = SEQUENCES[name]
    replay = Replay(sequence)
    for number, (step, quorate, others) in enumerate(sequence["steps"]):
        replay.do(step)
        assert replay.quorum_states(quorate, others) == (quorate, others), f"step {number}: {step}"
        if others and sequence.get("is_late"):
            break


def test_two_node_with_quorum_device_is_rejected() -> None:
    with pytest.raises(ConfigErrors, match="two_node: found 1, but this option cannot be used"):
        settings(SEQUENCES[REFUSED], 1)


def test_two_node_stays_disabled_after_third_node_leaves() -> None:
    """This follows votequorum(5). Corosync re-enables the option when the third node leaves."""
    sequence = SEQUENCES[KEPT_PROMISE]
    replay = Replay(sequence)
    *steps, (last, quorate, _) = sequence["steps"]
    for step, expected, others in steps:
        replay.do(step)
        assert replay.quorum_states(expected, others) == (expected, others)
    assert quorate == [1]
    replay.do(last)
    assert replay.quorum_states([1], []) == ([], [1])
