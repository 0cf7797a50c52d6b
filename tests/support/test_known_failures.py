"""A known failure is expected only at about its recorded rate, and only in its known form."""

from collections.abc import Callable

import pytest

from tests.support.known_failures import xfail_at_rate


def expect_8_of_24(run: Callable[[int], None]) -> None:
    known = pytest.RaisesExc(AssertionError, match="late")
    xfail_at_rate(run, failures=8, seeds=24, raises=known, reason="a known fault")


@pytest.mark.parametrize(
    ("count", "outcome", "text"),
    [
        (0, pytest.fail, "make this an ordinary test"),
        (3, pytest.fail, "record the new rate"),
        (4, pytest.xfail, "a known fault"),
        (12, pytest.xfail, "a known fault"),
        (13, pytest.fail, "more frequent"),
    ],
)
def test_outcome_depends_on_the_rate(count: int, outcome, text: str) -> None:
    def run(seed: int) -> None:
        assert seed > count, "late"

    with pytest.raises(pytest.fail.Exception, match=f"^{count} of 24 seeds .*{text}") as raised:
        expect_8_of_24(run)
    assert raised.type is outcome.Exception


@pytest.mark.parametrize("error", [AssertionError("lost"), KeyError("late")])
def test_other_failure_is_raised_with_its_seed(error: Exception) -> None:
    def run(seed: int) -> None:
        assert seed > 8, "late"
        if seed == 20:
            raise error

    with pytest.raises((type(error), pytest.xfail.Exception), match="seed 20 did not fail"):
        expect_8_of_24(run)
