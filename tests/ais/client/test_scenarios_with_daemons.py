"""The scenarios of `test_scenarios`, run against three real daemons on a real ring."""

import re
from collections.abc import Callable
from inspect import signature
from pathlib import Path
from typing import Any

import pytest

from tests.ais.client import test_scenarios
from tests.ais.client.test_scenarios import Node
from tests.ais.client.worlds import Daemons
from tests.ais.services.rules import RULES

SCENARIOS = {name: each for name, each in vars(test_scenarios).items() if name.startswith("test_")}
NODES = {"one": 1, "two": 2, "three": 3}


def run(scenario: Callable[..., None], world: Daemons) -> None:
    """Call a scenario with the fixtures that its signature names."""
    nodes = []
    with pytest.MonkeyPatch.context() as patch:
        values: dict[str, Any] = {"world": world, "monkeypatch": patch}
        for name in signature(scenario).parameters:
            if name in NODES:
                nodes.append(Node(world, NODES[name]))
                values[name] = nodes[-1]
        scenario(**{name: values[name] for name in signature(scenario).parameters})
        for node in nodes:
            node.stop()


@pytest.mark.parametrize(
    "service",
    [
        pytest.param("clm", marks=pytest.mark.long),
        pytest.param("lck", marks=pytest.mark.long),
        pytest.param("ckpt", marks=pytest.mark.slow),
        pytest.param("evt", marks=pytest.mark.slow),
        pytest.param("msg", marks=pytest.mark.slow),
    ],
)
def test_scenarios_pass_with_real_daemons(tmp_path: Path, service: str) -> None:
    world = Daemons(tmp_path)
    with world.running():
        for name, scenario in SCENARIOS.items():
            if name.startswith(f"test_{service}_"):
                world.prefix = f"{name[:20]}/"
                try:
                    run(scenario, world)
                except BaseException as reason:
                    reason.add_note(f"in {name}")
                    raise
                world.heal()


def test_every_scenario_has_a_test() -> None:
    shown = set()
    for name in SCENARIOS:
        if found := re.match(r"test_([a-z]+)_((?:\d+_)+)", name):
            shown |= {f"{found[1].upper()}-{number}" for number in found[2].split("_") if number}
    assert shown == {each for each in RULES if re.match(r"(CLM|CKPT|EVT|MSG|LCK)-", each)}
