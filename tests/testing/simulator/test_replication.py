"""Tests of the replication simulator, and the seeds that run on every change."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.simulation.main import main
from tests.simulation.replication.generator import generate_plan
from tests.simulation.replication.history import History, MergeHistory
from tests.simulation.replication.plan import Action
from tests.simulation.replication.run import find_violation, run_plan, run_seed
from unisono.replicated._log.protocol.configuration import Configuration
from unisono.testing._simulator.checkers.checker import Violation


@pytest.mark.parametrize("seed", [2, 3])
def test_seed_passes(seed: int) -> None:
    run_seed(seed)


def test_generator_uses_every_action_and_size() -> None:
    plans = [generate_plan(seed) for seed in range(100)]
    assert {step.action for plan in plans for step in plan.steps} == {*Action}
    assert {plan.members for plan in plans} == {1, 2, 3, 4, 5, 6}


def test_same_seed_gives_the_same_trace() -> None:
    first, second = list[str](), list[str]()
    run_plan(generate_plan(3), first.append)
    run_plan(generate_plan(3), second.append)
    assert first == second


def acknowledge(history: History, action: Action, ledger: list[int], token: int = 0) -> None:
    history.acknowledge(history.invoke(2, action), ledger, token)


@pytest.mark.parametrize(
    ("name", "misbehave"),
    [
        ("lost-write", lambda history: acknowledge(history, Action.WRITE, [3])),
        ("lost-write", lambda history: acknowledge(history, Action.WRITE, [1])),
        ("duplicate-write", lambda history: history.observe(2, [1, 1])),
        ("phantom-write", lambda history: history.observe(2, [1, 99])),
        ("stale-read", lambda history: acknowledge(history, Action.READ, [])),
        ("token", lambda history: acknowledge(history, Action.LOCK, [1], 7)),
        ("convergence", lambda history: history.conclude({1: [1], 2: []})),
    ],
)
def test_history_rejects(name: str, misbehave: Callable[[History], None]) -> None:
    history = History(lambda: 0)
    acknowledge(history, Action.WRITE, [1])
    acknowledge(history, Action.LOCK, [1], 7)
    with pytest.raises(Violation, match=f"^{name}:"):
        misbehave(history)


def test_excused_loss_spares_the_protected_writes() -> None:
    history = History(lambda: 0)
    acknowledge(history, Action.WRITE, [1])
    acknowledge(history, Action.WRITE, [1, 2])
    history.excuse_loss(protected=1)
    acknowledge(history, Action.WRITE, [1, 3])
    with pytest.raises(Violation, match="lost-write"):
        acknowledge(history, Action.WRITE, [4])


def test_merge_history_rejects_a_dropped_write() -> None:
    history = MergeHistory(lambda: 0)
    acknowledge(history, Action.WRITE, [1])
    with pytest.raises(Violation, match="dropped"):
        history.observe(2, [])
    with pytest.raises(Violation, match="lacks"):
        history.conclude({1: [], 2: []})


def test_command_prints_json(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--profile", "replication", "--seeds", "2", "--jobs", "1", "--json"]) == 0
    summary = json.loads(capsys.readouterr().out)
    assert (summary["seeds"], summary["failures"]) == (2, [])
    assert summary["counters"]["responses"]


@pytest.mark.parametrize(
    "arguments", [["--json"], ["--profile", "replication", "--nodes", "7"]], ids=" ".join
)
def test_command_rejects_unsuitable_options(arguments: list[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(arguments)


@pytest.mark.mutant
@pytest.mark.long
def test_command_reports_and_shrinks_a_planted_bug(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """Any one voter passes for a majority."""
    monkeypatch.setattr(
        Configuration,
        "has_majority",
        lambda self, members: any(voter.id in members for voter in self.voters),
    )
    seed = next(seed for seed in range(50) if find_violation(generate_plan(seed)))
    arguments = ["--profile", "replication", "--seed", str(seed)]
    assert main(arguments) == 1
    assert f"--seed {seed} --trace" in capsys.readouterr().out
    assert main([*arguments, "--shrink", str(tmp_path / "trace")]) == 1
    assert (tmp_path / "trace").read_text().count("---") < 15
