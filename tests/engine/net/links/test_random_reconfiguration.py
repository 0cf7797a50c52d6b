"""Tests that both transports recover from random reconfigurations and faults under load."""

from dataclasses import replace
from random import Random
from typing import Any

import pytest

from tests.engine.net.knet.wires import Wires as KnetWires
from tests.engine.net.links.wires import LinkedWires
from tests.engine.net.ust.wires import Wires as SecureWires
from tests.support.cases import in_one_test
from unisono._base.ids import NodeId
from unisono._engine.net.links.events import PathLimit, Paused, Reconfigure, Unreachable
from unisono._engine.net.links.link_config import LinkConfig
from unisono._engine.net.links.links import MODES

STEPS = 60
SETTLED_MS = 12_000


def others(wires: LinkedWires[Any], number: int) -> list[int]:
    return [other for other in range(1, wires.count + 1) if other != number]


def some_of(wires: LinkedWires[Any], number: int, random: Random) -> Reconfigure:
    """Return a reconfiguration that omits random nodes and links."""
    links = {
        NodeId(other): tuple(
            replace(link, priority=random.randint(0, 3))
            for link in wires.links
            if random.random() < 0.8
        )
        for other in others(wires, number)
        if random.random() < 0.85
    }
    return Reconfigure(LinkConfig(links, random.choice(MODES), random.choice((0, 0, 1400))))


def disturb(wires: LinkedWires[Any], random: Random) -> None:
    """Apply one random event to a random node."""
    number = random.choice(list(wires.machines))
    link, other = random.choice(wires.links).number, random.choice(others(wires, number))
    match random.randrange(12):
        case 0 | 1 | 2 | 3:
            wires.submit(number, some_of(wires, number, random))
        case 4:
            wires.submit(number, PathLimit(link, random.choice((600, 1_200, 1_472, 8_972))))
        case 5:
            wires.submit(number, Paused())
        case 6:
            wires.submit(number, Unreachable(NodeId(other), link))
        case 7 if other in wires.machines:
            wires.kill(number)
        case 8 if other not in wires.machines:
            wires.start(other)
        case 9:
            share = random.choice((0.0, 0.1, 0.5))
            wires.lose = lambda *_: random.random() < share
        case _:
            wires.send(number, bytes(random.choice((10, 1_500, 20_000))))


def mend(wires: LinkedWires[Any]) -> None:
    """Heal the network and run all nodes with the full configuration."""
    wires.lose = lambda *_: False
    for number in range(1, wires.count + 1):
        if number not in wires.machines:
            wires.start(number)
    for number in wires.machines:
        for link in wires.links:
            wires.submit(number, PathLimit(link.number, wires.limit))
        wires.submit(number, Reconfigure(wires.plan(number)))
    wires.run(SETTLED_MS)


@pytest.mark.parametrize("kind", [SecureWires, KnetWires])
@in_one_test("seed", (1, 7, 17, 25))
def test_transport_recovers_from_random_reconfigurations(
    kind: type[LinkedWires[Any]], seed: int
) -> None:
    random = Random(seed)
    wires: Any = kind(random.randint(2, 4), links=random.randint(1, 3), mode=random.choice(MODES))
    for _ in range(STEPS):
        disturb(wires, random)
        wires.run(random.choice((0, 1, 5, 50, 400, 2_000)))
    mend(wires)
    for frames in wires.frames.values():
        frames.clear()
    wires.exchange()
