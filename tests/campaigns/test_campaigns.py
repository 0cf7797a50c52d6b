"""Tests of the campaign runner, and one seed of every campaign."""

import json
import os
import signal
import subprocess
import tempfile
import threading
import warnings
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.campaigns import runner
from tests.campaigns.__main__ import main
from tests.campaigns.runner import Campaign, Tally, choose
from tests.campaigns.table import CAMPAIGNS
from tests.support import cases

Capture = pytest.CaptureFixture[str]
PASSING = Campaign("passing", "store", 1, lambda _: Counter(writes=1))
TESTED_ELSEWHERE = {
    "gray-matrix",
    "survival",
    "kv-example",
    "remote",
    "ais-faults-ring",
    "ais-recovery",
    "fencing-faults-ring",
    "fencing-migrations",
    "fencing-hangs",
    "pair",
    "read-leases",
    "leased-pair",
    "redis",
    "properties",
    "fuzzed-tests",
}
"""Expensive campaigns whose generators have a smoke test beside them, as do all that need root."""


@pytest.mark.slow
@pytest.mark.parametrize(
    "campaign",
    [each for each in CAMPAIGNS if each.name not in TESTED_ELSEWHERE and "root" not in each.needs],
    ids=lambda each: each.name,
)
def test_campaign_passes_one_seed(campaign: Campaign) -> None:
    campaign.run(3)


def test_names_are_unambiguous_and_each_area_fits_15_minutes_on_two_cores() -> None:
    areas = {each.area for each in CAMPAIGNS}
    assert areas == {"ring", "store", "ais", "fencing", "units", "daemons", "sockets"}
    assert len({each.name for each in CAMPAIGNS} - areas) == len(CAMPAIGNS)
    for area in areas:
        assert sum(each.minutes for each in CAMPAIGNS if each.area == area) <= 30


class BadFinalizer:
    def __init__(self, _seed: int) -> None:
        self.cycle = self

    def __del__(self) -> None:
        raise KeyError


@pytest.mark.parametrize(
    ("run", "reason"),
    [
        (lambda seed: seed / 0, "ZeroDivisionError"),
        (lambda _: pytest.skip("no excuse"), "no excuse"),
        (lambda _: os._exit(0), "crashed"),
        (lambda _: warnings.warn("careful", stacklevel=1), "careful"),
        (lambda _: os.pipe(), "leaked {'descriptors': 2}"),
        (BadFinalizer, "KeyError"),
    ],
)
def test_failure_is_reported_and_other_campaigns_continue(
    run: Callable[[int], object], reason: str, capsys: Capture
) -> None:
    campaigns = [Campaign("failing", "ring", 1, run), PASSING]
    assert main(["--seed=7", "--runs=1", "--jobs=1", "--json"], campaigns) == 1
    failing, passing = json.loads(capsys.readouterr().out)["campaigns"]
    (failure,) = failing["failures"]
    assert reason in failure["text"]
    assert (failure["seed"], failing["passed"], passing["passed"]) == (7, 0, 1)


def test_hung_run_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "RUN_SECONDS_MAX", 0.01)
    assert main(["--runs=1"], [PASSING._replace(run=lambda _: threading.Event().wait())]) == 1


def test_timeout_can_be_chosen() -> None:
    endless = PASSING._replace(run=lambda _: threading.Event().wait())
    assert main(["--runs=1", "--timeout=0.01"], [endless]) == 1


@pytest.mark.long
def test_printed_command_repeats_only_the_failing_seed(capsys: Capture) -> None:
    campaigns = [Campaign("tens", "ring", 1, lambda seed: 1 / (seed % 10)), PASSING]
    assert main(["ring", "--seed=1", "--jobs=1"], campaigns) == 1
    command = capsys.readouterr().out.splitlines()[-1].partition("tests.campaigns")[2]
    assert main([*command.split(), "--json"], campaigns) == 1
    (row,) = json.loads(capsys.readouterr().out)["campaigns"]
    assert row["seeds"] == [10 * runner.FAILURES_MAX] * 2


def test_seeds_are_fresh(capsys: Capture) -> None:
    for _ in range(2):
        assert main(["--runs=1"], [PASSING]) == 0
    assert len({line for line in capsys.readouterr().err.splitlines() if "seeds" in line}) == 2


@pytest.mark.parametrize(
    ("event", "within", "status"), [("writes", 1, 0), ("reads", 1, 1), ("reads", 2, 0)]
)
def test_missing_event_fails_after_enough_runs(event: str, within: int, status: int) -> None:
    assert main(["--runs=1"], [PASSING._replace(expects=(event,), within=within)]) == status


def test_time_is_divided_by_budget() -> None:
    tallies = [Tally(PASSING), Tally(PASSING._replace(minutes=3))]
    for _ in range(40):
        choose(tallies).seconds += 1
    assert [each.seconds for each in tallies] == [10, 30]


@pytest.mark.parametrize(
    "argument",
    [
        "rnig",
        "--jobs=0",
        "--minutes=0",
        "--minutes=-1",
        "--minutes=nan",
        "--runs=0",
        "--with=x=1",
        "--trace",
    ],
)
def test_bad_argument_is_refused(argument: str) -> None:
    with pytest.raises(SystemExit, match="2"):
        main([argument])


def test_event_below_its_rate_is_missing() -> None:
    campaign = Campaign("stalled", "store", 1, print, ("reads", "writes"), rate=10)
    assert Tally(campaign, passed=3, events=Counter(reads=31, writes=29)).missing == ["writes"]


def test_totals_are_judged_after_enough_runs(capsys: Capture) -> None:
    campaign = PASSING._replace(within=2, judge=lambda events: f"{events['writes']} is too many")
    assert main(["--runs=1"], [campaign]) == 0
    assert main(["--seed=7", "--runs=2"], [campaign]) == 1
    assert "2 is too many" in (output := capsys.readouterr()).err
    assert output.out.endswith("passing --seed 7 --runs 2\n")


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize(("first", "status"), [(1, 0), (0, 1)])
def test_signal_ends_the_search_with_a_summary(
    number: int, first: int, status: int, capsys: Capture
) -> None:
    def run(seed: int) -> float:
        if seed == 3:
            os.kill(os.getppid(), number)
            threading.Event().wait()
        return 1 / seed

    assert main([f"--seed={first}", "--jobs=1"], [PASSING._replace(run=run)]) == status
    output = capsys.readouterr()
    assert "unfinished: passing, seed 3" in output.err
    assert " 2 passed " in output.out


@pytest.mark.long
def test_unfinished_run_leaves_no_programs_or_files_behind(tmp_path: Path) -> None:
    def run(_seed: int) -> None:
        (tmp_path / "name").write_text(tempfile.mkdtemp())
        with subprocess.Popen(["sleep", "1000"], stdout=writer):
            os.kill(os.getppid(), signal.SIGTERM)

    reader, writer = os.pipe()
    with open(reader) as output:
        with open(writer):
            main(["--jobs=1"], [PASSING._replace(run=run)])
        assert output.read() == ""  # This returns once `sleep` has ended.
    assert not Path((tmp_path / "name").read_text()).exists()


def test_time_limit_interrupts_a_run_and_no_result_is_a_failure(capsys: Capture) -> None:
    endless = PASSING._replace(run=lambda _: threading.Event().wait())
    assert main(["--minutes=0.001"], [endless]) == 1
    assert "left out: no time" in capsys.readouterr().out


def test_long_run_is_not_started_shortly_before_the_end() -> None:
    tallies = [Tally(PASSING._replace(run_seconds=60))]
    assert choose(tallies, seconds_left=61)
    assert not choose(tallies, seconds_left=59)


def test_campaign_without_its_programs_is_left_out(capsys: Capture) -> None:
    needy = Campaign("needy", "ring", 1, lambda seed: seed / 0, needs=("sh or nsh", "no-such-tool"))
    assert main(["--runs=1"], [needy, PASSING]) == 0
    assert "left out: needs no-such-tool (" in capsys.readouterr().out
    assert main(["needy", "--runs=1"], [needy, PASSING]) == 1


def test_first_failure_is_shrunk_with_the_same_options(tmp_path: Path) -> None:
    def run(seed: int, *, size: str) -> None:
        assert not size, seed

    campaign = Campaign("big", "ring", 1, run, shrink=lambda seed, _, size: f"{seed} of {size}")
    options = ["--seed=7", "--runs=2", "--jobs=1", "--with=size=9", f"--directory={tmp_path}"]
    assert main(options, [campaign]) == 1
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"big-7.txt": "7 of 9"}


@pytest.mark.long
@pytest.mark.mutant
def test_printed_command_repeats_the_failure_of_a_mutant(capsys: Capture) -> None:
    assert main(["pair", "--seed=1", "--runs=1", "--mutant=takeover-needs-both"]) == 1
    command = capsys.readouterr().out.splitlines()[-1].partition("tests.campaigns")[2].split()
    assert main(command) == 1
    assert main(command[:-2]) == 0


def test_fuzzed_seeds_are_fixed_unless_the_runner_supplies_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("UNISONO_SEED", raising=False)
    assert cases.fuzzed(range(8)) == range(8)
    drawn = []
    for seed in "121":
        monkeypatch.setenv("UNISONO_SEED", seed)
        drawn.append(cases.fuzzed(range(8)))
    assert drawn[0] == drawn[2] != drawn[1]
