"""The numbered requirements of the blackbox, and the tests that cover them.

A test named `test_bb7_bb8_...` covers requirements 7 and 8. `make check` fails if a requirement has
no test or a test names an unknown requirement. `pytest -v` ends with a table of the results.
"""

import ast
import re
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Any, Final

TESTS: Final = Path(__file__).parents[1]
REQUIREMENTS: Final = {
    1: "No file is ever named after a bare pid.",
    2: "A process that reuses a pid, including a second daemon or a probe, cannot disturb a "
    "running daemon, its blackbox or its clients.",
    3: "Importing the package, --version, --help, the configuration check and the commands "
    "create, change and remove nothing.",
    4: "Files, links, directories and pipes that other users place under a name the blackbox "
    "might use have no effect and are left untouched.",
    5: "The daemon starts and serves clients if /dev/shm is full, read-only, absent or noexec.",
    6: "Not even root can truncate or extend the blackbox memory of a running daemon.",
    7: "After SIGKILL, at least the last thousand records can be read.",
    8: "SIGSEGV, SIGABRT, SIGBUS, SIGFPE and SIGILL leave a dump that ends with the last record.",
    9: "A forked child of the daemon does not write to the blackbox and has no crash dumper.",
    10: "Dumps are limited in number and total size; the oldest are deleted first.",
    11: "Writing a requested dump does not delay the ring.",
    12: "Unprivileged users can neither read nor request dumps.",
    13: "A dump from an earlier boot or from another process is recognised as such.",
    14: "If a dump is damaged, the intact parts are shown, the exit status is 2, and no exception "
    "escapes.",
    15: "libqb's dumps, with or without its marker, print as they do in qb-blackbox, and "
    "qb-blackbox can print ours.",
    16: "The log shows the daemon's own pid, in the foreground and in the background.",
    17: "SIGHUP, SIGUSR1 and SIGUSR2 neither stop the daemon nor make it leave the ring.",
    18: "The lock holder writes the pid file and removes it on every exit that it can handle. The "
    "lock, not the pid in the file, tells whether the daemon is running.",
    19: "A failure of the blackbox or the crash dumper is logged and counted, and it recovers.",
    20: "Keys and message payloads never reach the blackbox.",
}
_NUMBER: Final = re.compile(r"(?<=_)bb(\d+)(?=_)")
_WORST_FIRST: Final = ("error", "failed", "passed", "skipped")
_LABELS: Final = {"passed": "passed", "skipped": "not run"}


def numbers(name: str) -> list[int]:
    """Return the numbers of the requirements in a test's name."""
    return [int(n) for n in _NUMBER.findall(name)] if name.startswith("test_bb") else []


@cache
def covering_tests() -> dict[int, list[str]]:
    """Map each requirement to its tests, given as `file: name`."""
    found: dict[int, list[str]] = {}
    for path in sorted(TESTS.rglob("test_*.py")):
        for name in _functions(path):
            for number in numbers(name):
                found.setdefault(number, []).append(f"{path.relative_to(TESTS)}: {name}")
    return found


def _functions(path: Path) -> Iterator[str]:
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and numbers(node.name):
            yield node.name


def results(stats: dict[str, list[Any]]) -> dict[tuple[int, str], str]:
    """Map (requirement, test name) to the worst outcome among the test's parametrizations."""
    found: dict[tuple[int, str], str] = {}
    for outcome in reversed(_WORST_FIRST):
        for report in stats.get(outcome, []):
            name = getattr(report, "nodeid", "").rpartition("::")[2].partition("[")[0]
            for number in numbers(name):
                found[number, name] = _LABELS.get(outcome, "failed")
    return found


def table(stats: dict[str, list[Any]]) -> Iterable[str]:
    """Yield the lines of the summary table, or nothing if no requirement was tested."""
    found = results(stats)
    if not set(found.values()) - {"not run"}:
        return
    yield "requirements of the blackbox"
    for number in REQUIREMENTS:
        rows = sorted(
            (name, label) for (requirement, name), label in found.items() if requirement == number
        )
        for name, label in rows or [("", "not run")]:
            yield f"BB{number:<3} {label:<8} {name}".rstrip()
