"""Single runs of the generators that are ordinary tests, and need pytest for their fixtures.

They are found in the source, so that a new one joins by using Hypothesis or `cases.fuzzed`.
"""

import ast
import os
import re
import shlex
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]
WITH_DAEMONS: Final = ("tests/interop/", "tests/system/")
"""The directories whose fuzzed tests need root, and so have rows of their own in the table."""
EXAMPLES: Final = 400
"""Four times what the tests otherwise try, which makes up for the time that pytest takes to start.
"""


def _find_files(pattern: str) -> dict[str, str]:
    """Return the source of each test file that matches `pattern`, by its path from the root."""
    paths = sorted(ROOT.glob("tests/**/test_*.py"))
    sources = {str(path.relative_to(ROOT)): path.read_text() for path in paths}
    return {name: source for name, source in sources.items() if re.search(pattern, source)}


@cache
def find_properties() -> list[str]:
    """Return the test files that use Hypothesis."""
    return [*_find_files(r"(?m)^(from|import) hypothesis")]


@cache
def find_fuzzed_tests() -> list[str]:
    """Return the node IDs of the tests that call `fuzzed`, in their body or in a decorator."""
    return [
        f"{name}::{node.name}"
        for name, source in _find_files(r"\bfuzzed\(").items()
        for node in ast.parse(source).body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and any(isinstance(each, ast.Name) and each.id == "fuzzed" for each in ast.walk(node))
    ]


def properties(seed: int, *, file: str = "") -> None:
    """Run the Hypothesis properties of one file."""
    files = find_properties()
    arguments = file or files[seed % len(files)], "-m", "hypothesis", f"--hypothesis-seed={seed}"
    _run_pytest(seed, *arguments, HYPOTHESIS_PROFILE="fuzz", UNISONO_EXAMPLES=EXAMPLES)


def fuzzed_tests(seed: int, *, test: str = "") -> None:
    """Run one of the fuzzed tests that need no daemons."""
    tests = [each for each in find_fuzzed_tests() if not each.startswith(WITH_DAEMONS)]
    test = test or tests[seed % len(tests)]
    _run_pytest(seed, test, "-m", "", UNISONO_SEED=seed, UNISONO_EXAMPLES=EXAMPLES)


def fuzzed_test(test: str, seed: int) -> None:
    """Run a fuzzed test with as many fresh seeds as it has fixed ones."""
    _run_pytest(seed, test, "-m", "", UNISONO_SEED=seed, UNISONO_EXAMPLES=100)


def _run_pytest(seed: int, *arguments: str, **values: object) -> None:
    variables = {name: str(value) for name, value in values.items()}
    variables["PYTHONHASHSEED"] = str(seed % 2**32)
    command = [sys.executable, "-m", "pytest", "-xq", "-p", "no:randomly", *arguments]
    done = subprocess.run(
        command, cwd=ROOT, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    # pytest's own command to repeat a failure lacks the variables, and so would run other seeds.
    output = re.sub(r"(?m)^repeat: .*\n", "", done.stdout + done.stderr)
    shown = shlex.join([*(f"{name}={value}" for name, value in variables.items()), *command])
    assert done.returncode == 0, f"{shown}\n{output}"
    assert re.search(r"\d+ passed", output), f"all tests were skipped: {shown}\n{output}"
