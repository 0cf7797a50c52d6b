"""Tests for the corosync-vqsim commands."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.cases import one_in
from unisono._base.errors import ConfigError
from unisono.testing.simulator.quorum_commands import CommandError, QuorumCommands


def configuration(*votes: int) -> str:
    nodes = "".join(
        f"node {{\nnodeid: {n}\nring0_addr: host{n}\nquorum_votes: {count}\n}}\n"
        for n, count in enumerate(votes, 1)
    )
    totem = "totem {\nversion: 2\ntransport: knet\n}\n"
    return f"{totem}nodelist {{\n{nodes}}}\nquorum {{\nprovider: corosync_votequorum\n}}\n"


def recorded() -> dict[str, dict[str, Any]]:
    """Return the sequences recorded from Corosync that use no quorum device or unlisted node."""
    file = Path(__file__).parents[2] / "vectors" / "quorum" / "sequences.json"
    known = re.compile(r"start all|(split|join|up|down|wait) .*")
    return {
        sequence["name"]: sequence
        for sequence in json.loads(file.read_text())
        if all(known.fullmatch(step) for step, _, _ in sequence["steps"])
        and not any(
            int(step.split()[1]) > len(sequence["votes"])
            for step, _, _ in sequence["steps"]
            if step.startswith("up ")
        )
    }


RECORDED = recorded()


@pytest.mark.parametrize("name", one_in(8, RECORDED))
def test_quorum_matches_recorded_corosync_sequence(
    name: str,
) -> None:
    sequence = RECORDED[name]
    text = configuration(*sequence["votes"]).removesuffix("}\n")
    commands = QuorumCommands("\n".join([text, *sequence["options"], "}", ""]), "f")
    for step, quorate, others in sequence["steps"]:
        if step != "start all":
            commands.execute(step.removesuffix("s") if step.startswith("wait") else step)
        seen = commands.quorate()
        assert all(seen[node] for node in quorate), step
        assert not any(seen[node] for node in others), step
        if others and sequence.get("is_late"):  # The remaining steps were recorded too early.
            break


@pytest.mark.parametrize(
    ("votes", "steps"),
    [
        ((1, 1, 1, 1), [("split 1:3,4", []), ("join 0 1", [1, 2, 3, 4]), ("down 4", [1, 2, 3])]),
        ((1, 1, 1, 1, 1), [("split 1:4,5", [1, 2, 3]), ("down 3", []), ("up 3", [1, 2, 3])]),
        ((3, 1, 1, 1), [("split 1:2,3,4", []), ("move 0:2", [1, 2]), ("split 1:2 2:3", [])]),
    ],
)
def test_majority_partition_is_quorate(
    votes: tuple[int, ...], steps: list[tuple[str, list[int]]]
) -> None:
    commands = QuorumCommands(configuration(*votes), "f")
    assert all(commands.quorate().values())
    for step, quorate in steps:
        commands.execute(step)
        assert [node for node, is_quorate in commands.quorate().items() if is_quorate] == quorate, (
            step
        )


def test_autofence_stops_inquorate_nodes() -> None:
    commands = QuorumCommands(configuration(1, 1, 1), "f")
    assert commands.execute("autofence on") == ["#autofence: on"]
    gone, first, *_ = commands.execute("split 1:3")
    assert gone == "1:3: Quit (autofenced)"
    assert first.startswith("0:1: q=1 ring=[1.")
    assert first.endswith("nodes=[1 2]")


def test_down_rejects_stopped_node() -> None:
    commands = QuorumCommands(configuration(1, 1, 1), "f")
    commands.execute("down 3")
    with pytest.raises(CommandError, match="node 3 is not running"):
        commands.execute("down 3")


@pytest.mark.parametrize("line", ["frobnicate", "up 9", "up 1", "split", "split x", "qdevice on 1"])
def test_invalid_command_is_rejected_without_side_effects(line: str) -> None:
    commands = QuorumCommands(configuration(1, 1), "f")
    before = commands.show()
    with pytest.raises(CommandError):
        commands.execute(line)
    assert commands.show() == before


def test_missing_nodeid_error_gives_source_location() -> None:
    with pytest.raises(ConfigError, match=r"f:2: the node has no nodeid"):
        QuorumCommands("nodelist {\nnode {\nring0_addr: a\n}\n}\n", "f")


@pytest.mark.long
def test_vqsim_executes_piped_commands(tmp_path: Path) -> None:
    file = tmp_path / "corosync.conf"
    file.write_text(configuration(1, 1, 1))

    def answer(commands: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        script = "from unisono.cli.vote_simulator import run; import sys; run(sys.argv[1:])"
        command = [sys.executable, "-c", script, "-c", str(file), *arguments]
        return subprocess.run(command, input=commands, capture_output=True, text=True)

    done = answer("split 1:3\nexit\n")
    assert (done.returncode, done.stderr) == (0, "")
    assert "#vqsim> split 1:3\n0:1: q=1 " in done.stdout
    refused = answer("up 7\n", "--json")
    assert (refused.returncode, refused.stderr) == (1, "ERR: node 7 is not in the nodelist\n")
    assert [node["quorate"] for node in json.loads(refused.stdout.splitlines()[0])] == [True] * 3
