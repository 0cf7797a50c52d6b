"""Decide which tests cannot run on this system, and summarise the tests that were deselected."""

import os
import shutil
import subprocess
from collections import Counter
from collections.abc import Generator, Iterable, Iterator
from functools import cache
from typing import Final

import pytest

KINDS: Final = {
    "slow": ("take minutes", "make release-check, or pytest -m slow PATH"),
    "interop": ("run beside real Corosync daemons", "make test-all, as root"),
    "root": ("need root", "make test-all, as root"),
    "long": ("take longer", "make test-all"),
}
"""For each mark, in order of precedence: a description of its tests and the command that runs them.
"""
Report = pytest.TestReport | pytest.CollectReport
NAMESPACES: Final = ("unshare", "--net", "--mount", "--pid", "--fork", "--propagation", "private")


@cache
def namespace_error() -> str:
    """Return the error from creating namespaces, or "" if it works. Many containers forbid it."""
    result = subprocess.run([*NAMESPACES, "true"], check=False, capture_output=True, text=True)
    return result.stderr.strip()


def skip_reason(item: pytest.Item, directory: str) -> str:
    """Return the reason why a selected test cannot run here, or "" if it can."""
    is_interop = item.get_closest_marker("interop") is not None
    if not is_interop and item.get_closest_marker("root") is None:
        return ""
    if os.geteuid() != 0:
        return "needs root (network namespaces, other users' credentials)"
    if (is_interop or directory == "system/life") and (error := namespace_error()):
        return f"needs namespaces, which this system refuses: {error}"
    if is_interop and not shutil.which("corosync"):
        return "needs Debian's corosync: make setup"
    return ""


class NoSkips:
    """A plugin that turns skips into failures, so that a gate cannot pass by running nothing."""

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self) -> Generator[None, Report, Report]:
        return self._fail_if_skipped((yield))

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_make_collect_report(self) -> Generator[None, Report, Report]:
        return self._fail_if_skipped((yield))

    @staticmethod
    def _fail_if_skipped(report: Report) -> Report:
        if report.skipped and not hasattr(report, "wasxfail"):
            _path, _line, reason = report.longrepr
            report.outcome, report.longrepr = "failed", reason
        return report


def count_by_mark(items: Iterable[pytest.Item]) -> Counter[str]:
    """Count the tests by their first mark in `KINDS`."""
    found = (next(filter(item.get_closest_marker, KINDS), "") for item in items)
    return Counter(kind for kind in found if kind)


def summary(deselected: Counter[str]) -> Iterator[str]:
    """Yield one line for each kind of deselected test."""
    for kind, (description, command) in KINDS.items():
        if count := deselected[kind]:
            yield f"left out: tests that {description} ({count:,}): {command}"
