"""Checks that each test stays in the right gate as tests are renamed, marked and added."""

import re
from pathlib import Path

import pytest

from tests.release.lists import (
    EXTENDED_CHECK,
    ROOT,
    SLOW_FUNCTIONS,
    SLOW_TESTS,
    find_unlisted,
    is_listed,
    read_lines,
)
from tests.support.cases import in_one_test


def test_every_slow_test_is_on_a_list(request: pytest.FixtureRequest) -> None:
    """CI runs all other tests. `make test` collects the whole tree, so it sees every slow one."""
    stray = "tests/engine_like/test_stray.py::test_stray"
    assert find_unlisted([*request.config.stash[SLOW_TESTS], stray]) == [stray]


def find_unguarded(page: str, slow: set[tuple[Path, str]]) -> list[str]:
    """Return the guarantees that cite only `slow` functions, or generators of `make fuzz`."""
    citation = re.compile(r"\[`(test_\w+)`\]\(\.\./\.\./(tests/\S+\.py)\)")
    guarantees = re.findall(r"(?m)^\* .*(?:\n  .*)*", page)
    assert guarantees
    return [
        guarantee.partition("\n")[0]
        for guarantee in guarantees
        if {(ROOT / file, name) for name, file in citation.findall(guarantee)} <= slow
    ]


def test_every_guarantee_cites_a_test_that_ci_runs(request: pytest.FixtureRequest) -> None:
    """`make check` verifies that the cited tests exist."""
    page = (ROOT / "docs" / "reference" / "guarantees.md").read_text()
    assert find_unguarded(page, request.config.stash[SLOW_FUNCTIONS]) == []


def test_slow_tests_and_generators_alone_do_not_guard_a_guarantee() -> None:
    slow, quick, generator = (
        f"  * [`{name}`](../../tests/test_a.py)\n" for name in ("test_slow", "test_quick", "faults")
    )
    page = f"* Both\n{slow}{quick}* Slow\n{slow}* Generator\n{generator}"
    assert find_unguarded(page, {(ROOT / "tests/test_a.py", "test_slow")}) == [
        "* Slow",
        "* Generator",
    ]


@in_one_test("line", read_lines() + read_lines(EXTENDED_CHECK))
def test_listed_test_exists(line: str) -> None:
    assert line.startswith("tests/")
    path, _, test = line.partition("::")
    assert (ROOT / path).exists()
    if test:
        assert f"def {test.partition('[')[0]}(" in (ROOT / path).read_text()


@in_one_test(
    "directory",
    [
        *(f"interop/{name}" for name in ("engine", "store", "fencing", "ais", "sam", "blackbox")),
        *("replication", "contrib", "cli", "servers/test_packages.py", "containers", "upgrade"),
    ],
)
def test_every_product_and_way_of_installing_is_listed(directory: str) -> None:
    assert any(line.startswith(f"tests/{directory}") for line in read_lines())


def test_every_file_with_slow_mutants_is_listed() -> None:
    """No other gate would notice that a checker has stopped catching one of them."""
    files = [
        path
        for path in ROOT.glob("tests/**/test_*.py")
        if {"mutant", "slow"} <= set(re.findall(r"pytest\.mark\.(\w+)", path.read_text()))
    ]
    assert files
    named = {ROOT / line.partition("::")[0] for line in read_lines()}
    assert [path for path in files if path not in named and not is_listed(str(path))] == []
