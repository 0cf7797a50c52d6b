"""Check that `make fuzz` reaches every generator."""

import re
from pathlib import Path

from tests.campaigns import under_pytest
from tests.campaigns.table import CAMPAIGNS
from tests.campaigns.under_pytest import ROOT

NOT_GENERATORS = {
    "engine/client/dropping_daemon.py",  # the timing of real threads decides each run
    "engine/net/links/test_quality.py",  # statistics of a fixed pattern of loss
    "interop/engine/flooder.py",  # the content of a flood
    "testing/simulator/test_faults.py",  # tests of the ring's generator
    "testing/simulator/test_secure_runs.py",  # likewise
}
"""Modules that take a seed, but do not search for bugs with it."""


def imported_by(path: Path) -> set[Path]:
    """Return the modules of `tests` that a module imports."""
    names = set()
    for package, members in re.findall(
        r"from (tests[\w.]*) import (\([^)]*\)|.*)", path.read_text()
    ):
        names |= {package, *(f"{package}.{member}" for member in re.findall(r"\w+", members))}
    paths = (ROOT / f"{name.replace('.', '/')}.py" for name in names)
    return {each for each in paths if each.exists()}


def test_every_seeded_module_is_reached_from_the_table() -> None:
    """A new generator needs a row in tests/campaigns/table.py, or `cases.fuzzed` in its test."""
    tests = [*under_pytest.find_fuzzed_tests(), *under_pytest.find_properties()]
    waiting = {ROOT / "tests/campaigns/table.py", *(ROOT / each.split("::")[0] for each in tests)}
    reached: set[Path] = set()
    while waiting:
        reached |= waiting
        waiting = set().union(*map(imported_by, waiting)) - reached
    unreached = {
        str(path.relative_to(ROOT / "tests"))
        for path in set(ROOT.glob("tests/**/*.py")) - reached
        if re.search(r"Random\(.*seed", path.read_text())
    }
    assert unreached == NOT_GENERATORS


def test_every_fuzzed_test_with_daemons_has_a_row() -> None:
    runs = [each.run for each in CAMPAIGNS]
    listed = [run.args[0] for run in runs if getattr(run, "func", None) is under_pytest.fuzzed_test]
    found = under_pytest.find_fuzzed_tests()
    assert {test.partition("[")[0] for test in listed} == {
        test for test in found if test.startswith(under_pytest.WITH_DAEMONS)
    }
