"""Run the scenario files and compare their output. Set UNISONO_REWRITE=1 to update them."""

import os
from pathlib import Path

import pytest

from unisono.testing._simulator.script import ScriptError, run_script

SCENARIOS = sorted((Path(__file__).parents[2] / "scenarios").glob("*.txt"))
LONG = {
    "all_data_lost_for_minutes",
    "bursts_of_clients",
    "cpg_order_of_a_flood",
    "deaf_in_one_ear",
    "deaf_node",
    "needed_although_in_doubt",
    "old_nodelist",
    "restarts_every_half_minute",
    "sizes_around_a_packet",
    "start_and_stop_under_load",
}
"""The scenarios that are too slow for `make test`."""


@pytest.mark.parametrize(
    "path",
    [
        pytest.param(path, id=path.stem, marks=[pytest.mark.long] if path.stem in LONG else [])
        for path in SCENARIOS
    ],
)
def test_scenario_produces_expected_output(path: Path) -> None:
    expected = path.read_text()
    real = run_script(expected)
    if os.environ.get("UNISONO_REWRITE") == "1":
        path.write_text(real)
        return
    assert real == expected


def test_every_scenario_starts_with_a_comment() -> None:
    assert len(SCENARIOS) >= 75
    assert {path.stem for path in SCENARIOS} > LONG
    for path in SCENARIOS:
        assert path.read_text().startswith("# "), f"{path.name}: add a descriptive comment"


def test_run_script_returns_actual_output() -> None:
    assert run_script("nodes 1\n----\nnonsense\n") == (
        "nodes 1\n----\n1: transitional members=-\n1: view ring=1.5 members=1 joined=1\n"
    )


def test_unknown_command_raises_script_error() -> None:
    with pytest.raises(ScriptError, match="unknown command 'fly'"):
        run_script("nodes 1\nfly 1\n----\n")


def test_missing_argument_error_names_the_command() -> None:
    with pytest.raises(ScriptError, match="kill"):
        run_script("nodes 1\nkill\n----\n")
