"""Run the scenario files and compare their output. Set UNISONO_REWRITE=1 to update them."""

import os
from pathlib import Path

import pytest

from tests.simulation.script import ScriptError, run_script

SCENARIOS = sorted((Path(__file__).parents[2] / "scenarios").glob("*.txt"))
LONG = {
    "absurd_flow_control",
    "all_data_lost_for_minutes",
    "all_stop_in_a_flood",
    "any_daemon_dies",
    "bridge_between_two_sides",
    "bursts_of_clients",
    "client_dies_with_a_full_queue",
    "clients_come_and_go",
    "clique_beside_a_broken_pair",
    "cpg_change_over_restarts",
    "cpg_order_of_a_flood",
    "cpg_order_of_a_flood_on_a_bad_network",
    "datagrams_from_long_ago",
    "deaf_in_one_ear",
    "deaf_node",
    "flip",
    "joins_lost_for_a_while",
    "large_messages_of_clients",
    "latency_beyond_the_token_time",
    "lossy_path_between_two_nodes",
    "many_start_within_a_second",
    "needed_although_in_doubt",
    "newcomer_in_every_state",
    "no_ghost_after_a_death_during_sync",
    "node_too_slow_to_stay",
    "node_without_its_store",
    "old_nodelist",
    "old_view_is_not_installed",
    "one_way_link",
    "paused_for_ten_minutes",
    "paused_node_wakes_to_a_client",
    "quorum_goes_down_and_up",
    "quorum_near_the_point",
    "quorum_on_one_side_only",
    "reload_when_the_ring_breaks",
    "restart_each",
    "restart_with_a_stale_file",
    "restarts_every_half_minute",
    "sizes_around_a_packet",
    "slow_node",
    "split_again_and_again",
    "start_and_stop_under_load",
    "stop_one_by_one",
    "wide_gap",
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
