"""Helpers that make large tables of test cases cheap to run."""

import inspect
import os
from collections.abc import Callable, Iterable, Sequence
from functools import wraps
from random import Random
from typing import Any

import pytest

EXAMPLES = int(os.environ.get("UNISONO_EXAMPLES", "100"))
"""Default number of Hypothesis examples per test. `make test` lowers it."""
FAILURES_MAX = 10
"""Number of failing cases after which `in_one_test` stops."""
CASE_CHARACTERS_MAX = 300


def examples(number: int) -> int:
    """Scale a count of Hypothesis examples, given for a full run, to the current run."""
    return max(1, number * EXAMPLES // 100)


def fuzzed(seeds: Sequence[Any]) -> Sequence[Any]:
    """Return a test's fixed seeds, or fresh ones under `make fuzz`, which looks for this call."""
    if (fresh := os.environ.get("UNISONO_SEED")) is None:
        return seeds
    return Random(fresh).sample(range(10**9), examples(len(seeds)))


def one_in(step: int, cases: Iterable[Any], mark: Any = pytest.mark.long) -> list[Any]:
    """Put `mark` on all but every `step`-th case, for use with `pytest.mark.parametrize`."""
    return [
        case if number % step == 0 else pytest.param(case, marks=mark)
        for number, case in enumerate(cases)
    ]


def in_one_test(
    names: str | Sequence[str], cases: Iterable[Any]
) -> Callable[[Callable[..., None]], Any]:
    """Parametrize a test, but run all cases in a single pytest item and report each failure.

    pytest's overhead per item exceeds the running time of most cases. The cases share the test's
    fixtures.
    """
    parameters = names.replace(",", " ").split() if isinstance(names, str) else names
    table = [
        dict(zip(parameters, case if len(parameters) > 1 else (case,), strict=True))
        for case in cases
    ]
    assert table, "no cases"

    def decorate(check: Callable[..., None]) -> Callable[..., None]:
        @wraps(check)
        def test(**fixtures: Any) -> None:
            failures: list[BaseException] = []
            for values in table:
                try:
                    check(**values, **fixtures)
                except (Exception, pytest.fail.Exception) as failure:  # noqa: BLE001  # re-raised below
                    failure.add_note(f"case: {values}"[:CASE_CHARACTERS_MAX])
                    failures.append(failure)
                    if len(failures) == FAILURES_MAX:
                        break
            if failures:
                raise BaseExceptionGroup(f"of {len(table)} cases", failures)

        signature = inspect.signature(check)
        fixture_parameters = [
            value for name, value in signature.parameters.items() if name not in parameters
        ]
        # pytest finds the fixtures to inject in the signature.
        setattr(test, "__signature__", signature.replace(parameters=fixture_parameters))  # noqa: B010  # mypy rejects a plain assignment
        return test

    return decorate
