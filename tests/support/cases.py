"""How many cases of a test run, where, and whether each needs a test of its own."""

import inspect
import os
from collections.abc import Callable, Iterable, Sequence
from functools import wraps
from typing import Any

import pytest

EXAMPLES = int(os.environ.get("UNISONO_EXAMPLES", "100"))
"""How often a test of Hypothesis looks that does not say it itself; `make test` sets fewer."""
FAILURES_MAX = 10
"""Enough to see what they have in common."""
CASE_CHARACTERS_MAX = 300


def examples(number: int) -> int:
    """For a test of Hypothesis that looks more or less often: so many in `make test-all`."""
    return max(1, number * EXAMPLES // 100)


def one_in(step: int, cases: Iterable[Any]) -> list[Any]:
    """For `pytest.mark.parametrize`: each `step`-th in `make test`, the rest in `make test-all`."""
    return [
        case if number % step == 0 else pytest.param(case, marks=pytest.mark.long)
        for number, case in enumerate(cases)
    ]


def in_one_test(
    names: str | Sequence[str], cases: Iterable[Any]
) -> Callable[[Callable[..., None]], Any]:
    """As `pytest.mark.parametrize`, but one test: it runs all cases, and names each that fails.

    What pytest does for each test takes longer than most cases. They share the test's fixtures.
    """
    wanted = names.replace(",", " ").split() if isinstance(names, str) else names
    table = [dict(zip(wanted, case if len(wanted) > 1 else (case,), strict=True)) for case in cases]
    assert table, "no cases"

    def decorate(check: Callable[..., None]) -> Callable[..., None]:
        @wraps(check)
        def test(**fixtures: Any) -> None:
            failures: list[BaseException] = []
            for values in table:
                try:
                    check(**values, **fixtures)
                except (Exception, pytest.fail.Exception) as failure:  # noqa: BLE001  # they are told of below
                    failure.add_note(f"case: {values}"[:CASE_CHARACTERS_MAX])
                    failures.append(failure)
                    if len(failures) == FAILURES_MAX:
                        break
            if failures:
                raise BaseExceptionGroup(f"of {len(table)} cases", failures)

        signature = inspect.signature(check)
        others = [value for name, value in signature.parameters.items() if name not in wanted]
        # pytest reads there which fixtures are wanted.
        setattr(test, "__signature__", signature.replace(parameters=others))  # noqa: B010  # for mypy
        return test

    return decorate
