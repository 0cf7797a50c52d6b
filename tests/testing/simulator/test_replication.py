"""Tests of the replication simulator, and the seeds that run on every change."""

import json
from collections.abc import Callable
from math import inf
from pathlib import Path

import pytest

from tests.campaigns.__main__ import main
from tests.mutants.replication import REPLICATION
from tests.simulation.replication.generator import generate_plan
from tests.simulation.replication.history import History, MergeHistory
from tests.simulation.replication.plan import HOSTS, Action, Plan, Step
from tests.simulation.replication.run import find_violation, run_plan, run_seed
from unisono.replication.protocol.configuration import Configuration
from unisono.replication.protocol.settings import Tuning
from unisono.testing.simulator.checkers.checker import Violation


@pytest.mark.long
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


SMALL_WINDOW = Plan(1, 3, 0, True, False, frozenset(HOSTS), Tuning(window_bytes=800), ())
CLUSTERS = {
    "durable": SMALL_WINDOW,
    "five": SMALL_WINDOW._replace(members=5),
    "spare-without-links": SMALL_WINDOW._replace(members=4, spares=1, direct_hosts=frozenset()),
    "memory": SMALL_WINDOW._replace(is_durable=False),
    "mergeable": SMALL_WINDOW._replace(is_mergeable=True),
}
each_cluster = pytest.mark.parametrize("plan", CLUSTERS.values(), ids=CLUSTERS)
each_role = pytest.mark.parametrize("host", [1, 2], ids=["primary", "backup"])


def trace_steps(plan: Plan, *steps: Step) -> str:
    """Return the trace of steps that are performed on a healthy cluster whose primary is host 1."""
    lines: list[str] = []
    run_plan(plan._replace(steps=(Step(Action.RECOVER, pause=1), *steps)), lines.append)
    before, _, after = "\n".join(lines).partition(f"--- {steps[0]}")
    assert before.rpartition("primary=")[2].startswith("1")
    return after.partition("--- recover")[0]


@each_cluster
@each_role
def test_hung_member_is_evicted_before_the_retry_timeout(plan: Plan, host: int) -> None:
    """The writes fill the window, so a backup is missed as well."""
    hang, writes = Step(Action.DELAY_PROCESS, (host,), inf), Step(Action.WRITE, (3,), 8, pause=1.5)
    trace = trace_steps(plan, hang, writes, Step(Action.EXPECT_SERVICE, value=0.1))
    assert trace.count("StartView ") == 1


@each_cluster
@each_role
def test_read_on_an_idle_cluster_gets_past_a_hung_member(plan: Plan, host: int) -> None:
    hang = Step(Action.DELAY_PROCESS, (host,), inf)
    trace = trace_steps(plan, hang, Step(Action.READ, HOSTS, pause=1.6))
    assert trace.count(" done in view") == plan.members - 1


@each_cluster
@each_role
def test_hung_disk_delays_no_member(plan: Plan, host: int) -> None:
    """Every request completes within one tick, even on the member with that disk."""
    hang, writes = Step(Action.DELAY_DISK, (host,), inf), Step(Action.STREAM, (1, 2), 3, 0.09)
    assert trace_steps(plan, hang, writes).count(": write ") == 6


@each_cluster
@pytest.mark.parametrize(
    "fault",
    [
        Step(Action.DELAY_LINKS, HOSTS, 0.3),
        Step(Action.DELAY_DISK, HOSTS, 1.4),
        Step(Action.DELAY_PROCESS, (2,), 0.15),
    ],
    ids=["links", "disks", "backup"],
)
def test_slowness_with_a_full_window_causes_no_view_change(plan: Plan, fault: Step) -> None:
    trace = trace_steps(plan, fault, Step(Action.WRITE, (1, 3), 8, pause=15))
    assert trace.count(": write ") == 16
    assert "DoViewChange" not in trace


@each_cluster
@each_role
def test_lost_reports_are_recovered_without_a_view_change(plan: Plan, host: int) -> None:
    trace = trace_steps(plan._replace(report_loss=1), Step(Action.WRITE, (host,), 8, pause=2.5))
    assert trace.count(": write ") == 8
    assert "DoViewChange" not in trace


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


@pytest.mark.long
def test_command_prints_json(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["replication", "--seed=1", "--runs=2", "--jobs=1", "--json"]) == 0
    (summary,) = json.loads(capsys.readouterr().out)["campaigns"]
    assert (summary["passed"], summary["failures"]) == (2, [])
    assert summary["events"]["responses"]


def test_command_rejects_too_many_members(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["replication", "--runs=1", "--with=members=7", "--shrink=0"]) == 1
    assert "members must be from 0 to 6, got 7" in capsys.readouterr().err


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
    assert main(["replication", f"--seed={seed}", "--runs=1", f"--directory={tmp_path}"]) == 1
    assert f"replication --seed {seed} --runs 1" in capsys.readouterr().out
    assert 0 < (tmp_path / f"replication-{seed}.txt").read_text().count("---") < 15


def test_write_in_memory_survives_on_a_primary_that_has_diverged() -> None:
    """A write that only replica 2 and the discarded primary have would die with replica 2."""
    steps = (
        Step(Action.RECOVER, pause=1),
        Step(Action.DISCARD_STATE, (1,)),
        Step(Action.WRITE, (2,), 1),
        Step(Action.PARTITION, (3,), 1),
        Step(Action.WRITE, (1,), 1, pause=0.05),
        Step(Action.KILL, (2,)),
    )
    run_plan(CLUSTERS["memory"]._replace(steps=steps))


def test_new_voters_serve_after_a_power_cut_that_follows_a_promotion() -> None:
    """Spare 4 replaces voter 2 during a write. Within the next tick, the three others fail."""
    steps = (
        Step(Action.RECOVER, pause=1),
        Step(Action.WRITE, (1,), 1),
        Step(Action.STOP, (2,)),
        Step(Action.POWER_OFF, (1, 3, 4)),
        Step(Action.START, (3, 4)),
        Step(Action.EXPECT_SERVICE),
    )
    run_plan(SMALL_WINDOW._replace(members=4, spares=1, steps=steps))


@pytest.mark.mutant
def test_power_cut_after_a_promotion_shows_a_missing_barrier() -> None:
    (mutant,) = (each for each in REPLICATION if each.name == "new-voters-serve-at-once")
    with mutant.applied(), pytest.raises(Violation, match=r"^liveness.*members \[3, 4\]"):
        test_new_voters_serve_after_a_power_cut_that_follows_a_promotion()


@pytest.mark.long
@pytest.mark.parametrize("action", [Action.READ, Action.WRITE])
@pytest.mark.parametrize("survivors", [(1, 4), (3, 4)], ids=["primary", "backup"])
def test_new_voters_serve_whenever_the_power_fails(
    action: Action, survivors: tuple[int, ...]
) -> None:
    """They must as soon as any member has answered a request under the new voters."""
    for delay_ms in range(4, 24):
        steps = (
            Step(Action.RECOVER, pause=1),
            Step(Action.KILL, (2,), pause=0.002),
            Step(action, (1, 3, 4), 1, pause=delay_ms / 1_000),
            Step(Action.POWER_OFF, (1, 3, 4)),
            Step(Action.START, survivors),
            Step(Action.EXPECT_SERVICE),
        )
        run_plan(SMALL_WINDOW._replace(members=4, spares=1, steps=steps))


@pytest.mark.long
def test_majority_serves_whenever_the_power_fails_after_the_first_start() -> None:
    for delay_ms in range(4, 40, 2):
        steps = (
            Step(Action.START, (1, 2, 3), pause=delay_ms / 1_000),
            Step(Action.POWER_OFF, (1, 2, 3)),
            Step(Action.START, (2, 3)),
            Step(Action.EXPECT_SERVICE),
        )
        run_plan(SMALL_WINDOW._replace(steps=steps))
