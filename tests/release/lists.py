"""Read the lists of slow tests that a release runs."""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).resolve().parents[2]
RELEASE_CHECK: Final = "parallel", "serial"
EXTENDED_CHECK: Final = ("extended",)
SLOW_TESTS: Final = pytest.StashKey[list[str]]()
"""The IDs of the slow tests that this run has collected, whether or not it has selected them."""
SLOW_FUNCTIONS: Final = pytest.StashKey[set[tuple[Path, str]]]()
"""The file and the name of each collected test function of which CI runs no case."""


def record_slow_tests(config: pytest.Config, items: Iterable[pytest.Item]) -> None:
    """Fill `SLOW_TESTS` and `SLOW_FUNCTIONS`, before any test is deselected."""
    slow, others = [], []
    for item in items:
        (slow if item.get_closest_marker("slow") else others).append(item)
    config.stash[SLOW_TESTS] = [item.nodeid for item in slow]
    config.stash[SLOW_FUNCTIONS] = {*map(_function_of, slow)} - {*map(_function_of, others)}


def _function_of(item: pytest.Item) -> tuple[Path, str]:
    return item.path, item.name.partition("[")[0]


def read_lines(names: Iterable[str] = RELEASE_CHECK) -> list[str]:
    """Return the lines of some lists, except for comments and blank lines."""
    lists = [ROOT / "tests" / "release" / f"{name}.txt" for name in names]
    lines = [line for path in lists for line in path.read_text().splitlines()]
    return [line for line in lines if line and not line.startswith("#")]


def is_listed(file: str) -> bool:
    """Return True if the release check runs every slow test in `file`."""
    return any(Path(file).is_relative_to(ROOT / line) for line in read_lines())


def find_unlisted(tests: Iterable[str]) -> list[str]:
    """Return those of some test IDs that no list selects."""
    lines = read_lines([*RELEASE_CHECK, *EXTENDED_CHECK])
    prefixes = tuple(line + separator for line in lines for separator in ("/", "::", "["))
    return [test for test in tests if test not in lines and not test.startswith(prefixes)]
