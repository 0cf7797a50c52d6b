"""The pytest plugin that chooses the tests of an acceptance run and records their results."""

import json
import re
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from random import Random
from typing import Final

import pytest

from tests.acceptance.results import RESULTS, Recorder, passed

AREAS: Final = {
    "containers": r"tests/containers/",
    "guests": r"servers/guests/",
    "packaging": r"servers/|test_distributions|test_installation",
    "upgrade": r"tests/upgrade/",
    "fencing": r"fencing",
    "ais": r"[/_]ais[/_.]",
    "store": r"replicat|store|test_pair|contrib/|cli/test_(admin|disaster)",
    "ring": r"",
}
"""A test belongs to the first area whose pattern occurs in the path of its file."""


def area_of(test: str) -> str:
    path = test.partition("::")[0]
    return next(area for area, pattern in AREAS.items() if re.search(pattern, path))


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("acceptance").addoption
    add("--results", type=Path, default=RESULTS, help="the file of results")
    add("--area", action="append", choices=AREAS, default=[], help="run only these areas")
    add("--rotate", type=int, metavar="SEED", help="resume, and run a share of the rotating tests")
    add("--rotate-minutes", type=float, help="start no more rotating tests after this time")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):  # xdist passes the reports to its controller
        config.pluginmanager.register(Recorder(config.option.results))
    if (minutes := config.option.rotate_minutes) is not None:
        config.pluginmanager.register(_RotationBudget(minutes))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]):
    yield  # choose among the tests that -m has left
    options = config.option
    items[:] = [item for item in items if area_of(item.nodeid) in (options.area or AREAS)]
    if options.rotate is not None:
        items[:] = _choose(items, passed(options.results), options.rotate)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> None:
    """Reduce a test's figures to plain types, because xdist cannot send even a `Counter`."""
    item.user_properties[:] = map(tuple, json.loads(json.dumps(item.user_properties)))


def _choose(
    items: Sequence[pytest.Item], history: Mapping[str, bool], seed: int
) -> list[pytest.Item]:
    """Return the tests that have yet to pass on this source, with a share of each rotation.

    A rotation starts with the tests that never passed, or passed longest ago. Ties are broken at
    random, so that it also advances in fresh clones.
    """
    age = {test: index for index, test in enumerate(history)}
    pending = [item for item in items if not history.get(item.nodeid)]
    chosen = [item for item in pending if not item.get_closest_marker("rotate")]
    Random(seed).shuffle(pending)
    taken: Counter[str] = Counter()
    for item in sorted(pending, key=lambda item: age.get(item.nodeid, -1)):
        if mark := item.get_closest_marker("rotate"):
            group = mark.kwargs.get("group", item.nodeid.partition("[")[0])
            taken[group] += 1
            if taken[group] <= mark.args[0]:
                chosen.append(item)
    return chosen


class _RotationBudget:
    """Postpones the rotating tests whose turn comes too late. The first one always runs."""

    def __init__(self, minutes: float) -> None:
        self._end = time.monotonic() + 60 * minutes
        self._has_started = False

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        if item.get_closest_marker("rotate"):
            if self._has_started and time.monotonic() >= self._end:
                pytest.skip("out of time: postponed to the next run")
            self._has_started = True
