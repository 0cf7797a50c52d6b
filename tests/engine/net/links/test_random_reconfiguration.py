"""Tests that both transports recover from random reconfigurations and faults under load."""

from dataclasses import replace
from random import Random
from typing import Any

import pytest

from tests.engine.net.knet.network import Network as KnetNetwork
from tests.engine.net.links.network import LinkedNetwork
from tests.engine.net.ust.network import Network as SecureNetwork
from unisono._base.ids import NodeId
from unisono.engine.net.links.events import PathLimit, Paused, Reconfigure, Unreachable
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.net.links.links import MODES

SETTLED_MS = 12_000


def others(network: LinkedNetwork[Any], number: int) -> list[int]:
    return [other for other in range(1, network.count + 1) if other != number]


def random_config(network: LinkedNetwork[Any], number: int, random: Random) -> Reconfigure:
    """Return a reconfiguration that omits random nodes and links."""
    links = {
        NodeId(other): tuple(
            replace(link, priority=random.randint(0, 3))
            for link in network.links
            if random.random() < 0.8
        )
        for other in others(network, number)
        if random.random() < 0.85
    }
    return Reconfigure(LinkConfig(links, random.choice(MODES), random.choice((0, 0, 1400))))


def random_event(network: LinkedNetwork[Any], random: Random) -> None:
    """Apply one random event to a random node."""
    number = random.choice(list(network.machines))
    link, other = random.choice(network.links).number, random.choice(others(network, number))
    match random.randrange(12):
        case 0 | 1 | 2 | 3:
            network.submit(number, random_config(network, number, random))
        case 4:
            network.submit(number, PathLimit(link, random.choice((600, 1_200, 1_472, 8_972))))
        case 5:
            network.submit(number, Paused())
        case 6:
            network.submit(number, Unreachable(NodeId(other), link))
        case 7 if other in network.machines:
            network.kill(number)
        case 8 if other not in network.machines:
            network.start(other)
        case 9:
            share = random.choice((0.0, 0.1, 0.5))
            network.lose = lambda *_: random.random() < share
        case _:
            network.send(number, bytes(random.choice((10, 1_500, 20_000))))


def heal(network: LinkedNetwork[Any]) -> None:
    """Heal the network and run all nodes with the full configuration."""
    network.lose = lambda *_: False
    for number in range(1, network.count + 1):
        if number not in network.machines:
            network.start(number)
    for number in network.machines:
        for link in network.links:
            network.submit(number, PathLimit(link.number, network.limit))
        network.submit(number, Reconfigure(network.plan(number)))
    network.run(SETTLED_MS)


@pytest.mark.parametrize("kind", [SecureNetwork, KnetNetwork])
@pytest.mark.parametrize(
    ("seed", "steps"),
    [(2, 20), *(pytest.param(n, 60, marks=pytest.mark.long) for n in (1, 7, 17, 25, 221766034))],
)
def test_transport_recovers_from_random_reconfigurations(
    kind: type[LinkedNetwork[Any]], seed: int, steps: int
) -> None:
    random = Random(seed)
    network: Any = kind(random.randint(2, 4), links=random.randint(1, 3), mode=random.choice(MODES))
    for _ in range(steps):
        random_event(network, random)
        network.run(random.choice((0, 1, 5, 50, 400, 2_000)))
    heal(network)
    for frames in network.frames.values():
        frames.clear()
    network.exchange()
