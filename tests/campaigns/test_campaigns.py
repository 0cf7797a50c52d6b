"""Tests of the campaign runner, and one seed of every campaign."""

import json
import os
import threading
import warnings
from collections import Counter
from collections.abc import Callable

import pytest

from tests.campaigns import runner
from tests.campaigns.__main__ import main
from tests.campaigns.runner import Campaign, Tally, choose
from tests.campaigns.table import CAMPAIGNS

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
    "fencing-hangs",
}
"""Expensive campaigns whose generators have a smoke test beside them."""


@pytest.mark.long
@pytest.mark.parametrize(
    "campaign",
    [each for each in CAMPAIGNS if each.name not in TESTED_ELSEWHERE],
    ids=lambda each: each.name,
)
def test_campaign_passes_one_seed(campaign: Campaign) -> None:
    campaign.run(3)


def test_names_are_unambiguous_and_each_area_fits_15_minutes_on_two_cores() -> None:
    areas = {each.area for each in CAMPAIGNS}
    assert areas == {"ring", "store", "ais", "fencing"}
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
    assert main(["--seed=7", "--minutes=0", "--jobs=1", "--json"], campaigns) == 1
    failing, passing = json.loads(capsys.readouterr().out)["campaigns"]
    (failure,) = failing["failures"]
    assert reason in failure["text"]
    assert (failure["seed"], failing["passed"], passing["passed"]) == (7, 0, 1)


def test_hung_run_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "RUN_SECONDS_MAX", 0.01)
    assert main(["--minutes=0"], [PASSING._replace(run=lambda _: threading.Event().wait())]) == 1


@pytest.mark.long
def test_printed_command_repeats_only_the_failing_seed(capsys: Capture) -> None:
    campaigns = [Campaign("tens", "ring", 1, lambda seed: 1 / (seed % 10)), PASSING]
    assert main(["ring", "--seed=1", "--minutes=inf", "--jobs=1"], campaigns) == 1
    command = capsys.readouterr().out.splitlines()[-1].partition("tests.campaigns")[2]
    assert main([*command.split(), "--json"], campaigns) == 1
    (row,) = json.loads(capsys.readouterr().out)["campaigns"]
    assert row["seeds"] == [10 * runner.FAILURES_MAX] * 2


def test_seeds_are_fresh(capsys: Capture) -> None:
    for _ in range(2):
        assert main(["--minutes=0"], [PASSING]) == 0
    assert len({line for line in capsys.readouterr().err.splitlines() if "seeds" in line}) == 2


@pytest.mark.parametrize(
    ("event", "within", "status"), [("writes", 1, 0), ("reads", 1, 1), ("reads", 2, 0)]
)
def test_missing_event_fails_after_enough_runs(event: str, within: int, status: int) -> None:
    assert main(["--minutes=0"], [PASSING._replace(expects=(event,), within=within)]) == status


def test_time_is_divided_by_budget() -> None:
    tallies = [Tally(PASSING), Tally(PASSING._replace(minutes=3))]
    for _ in range(40):
        choose(tallies, has_time=True).seconds += 1
    assert [each.seconds for each in tallies] == [10, 30]


@pytest.mark.parametrize("argument", ["rnig", "--jobs=0", "--minutes=-1", "--minutes=nan"])
def test_bad_argument_is_refused(argument: str) -> None:
    with pytest.raises(SystemExit, match="2"):
        main([argument])


def test_event_below_its_rate_is_missing() -> None:
    campaign = Campaign("stalled", "store", 1, print, ("reads", "writes"), rate=10)
    assert Tally(campaign, passed=3, events=Counter(reads=31, writes=29)).missing == ["writes"]
