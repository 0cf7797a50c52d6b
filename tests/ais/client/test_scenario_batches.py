"""The scenarios of `test_scenarios`, run in batches on a shared simulated or real cluster."""

import re
from inspect import getsource, signature
from pathlib import Path
from typing import Any

import pytest

from tests.ais.client import test_scenarios
from tests.ais.client.test_scenarios import Node
from tests.ais.client.worlds import QUOTAS, Daemons, ScenarioCluster, Simulated
from tests.ais.services.rules import RULES
from unisono.testing import Cluster

SCENARIOS = {name: var for name, var in vars(test_scenarios).items() if name.startswith("test_")}
NODES = {"one": 1, "two": 2, "three": 3}
FAULT = re.compile(r"world\.(kill|cut|isolate)\(")
EXPENSIVE = ("test_evt_1_", "test_evt_9_", "test_lck_7_")
"""The prefixes of scenarios that send too many requests for the quick batch."""


def run(name: str, world: ScenarioCluster) -> None:
    """Call a scenario with the fixtures that its signature names."""
    scenario = SCENARIOS[name]
    world.prefix = f"{name[:20]}/"
    parameters = signature(scenario).parameters
    nodes = {key: Node(world, NODES[key]) for key in parameters if key in NODES}
    with pytest.MonkeyPatch.context() as patch:
        values: dict[str, Any] = {"world": world, "monkeypatch": patch, **nodes}
        try:
            scenario(**{key: values[key] for key in parameters})
        finally:
            for node in nodes.values():
                node.stop()


@pytest.mark.long
def test_scenarios_without_faults_pass_on_one_simulated_cluster() -> None:
    world = Simulated(Cluster(len(NODES), ais=QUOTAS))
    with world.running():
        for name, scenario in SCENARIOS.items():
            if not name.startswith(EXPENSIVE) and not FAULT.search(getsource(scenario)):
                run(name, world)


@pytest.mark.parametrize(
    "service",
    [
        "clm",
        "lck",
        "ckpt",
        "evt",
        "msg",
    ],
)
@pytest.mark.slow  # needs an idle machine: some steps have a margin of only 0.1 s
def test_scenarios_pass_with_real_daemons(tmp_path: Path, service: str) -> None:
    world = Daemons(tmp_path)
    with world.running():
        for name in SCENARIOS:
            if name.startswith(f"test_{service}_"):
                run(name, world)
                world.heal()


def test_every_scenario_has_a_test() -> None:
    shown = set()
    for name in SCENARIOS:
        if found := re.match(r"test_([a-z]+)_((?:\d+_)+)", name):
            shown |= {f"{found[1].upper()}-{number}" for number in found[2].split("_") if number}
    assert shown == {item for item in RULES if re.match(r"(CLM|CKPT|EVT|MSG|LCK)-", item)}
