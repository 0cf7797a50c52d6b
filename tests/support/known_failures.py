"""Known faults that only some seeds expose, stated as a failure rate."""

from collections.abc import Callable
from math import sqrt
from typing import Final, NoReturn

import pytest

DEVIATIONS_MAX: Final = 2
"""How many standard deviations the number of failures may differ from the recorded one.

Any change to the simulated code can give every seed a new meaning. That draws a new sample, which
moves the count although the fault is as likely as before.
"""


def xfail_at_rate(
    run: Callable[[int], object],
    *,
    failures: int,
    seeds: int,
    raises: pytest.RaisesExc[Exception],
    reason: str,
) -> NoReturn:
    """Call `run` with the seeds from 1 to `seeds`, and report an expected failure with its rate.

    The test fails instead if the rate is clearly above or below the recorded one, or is zero.

    Args:
        run: The scenario, with the assertions that would hold without the fault.
        failures: The recorded number of seeds that fail.
        seeds: The number of seeds.
        raises: The known failure. Any other exception fails the test.
        reason: A description of the fault, for pytest's summary.
    """
    __tracebackhide__ = True
    failed = []
    for seed in range(1, seeds + 1):
        try:
            run(seed)
        except Exception as error:
            if not raises.matches(error):
                error.add_note(f"seed {seed} did not fail in the known way: {raises.fail_reason}")
                raise
            failed.append(seed)
    rate = f"{len(failed)} of {seeds} seeds fail (recorded: {failures})"
    margin = DEVIATIONS_MAX * sqrt(failures * (1 - failures / seeds))
    if not failed:
        pytest.fail(f"{rate}: if the fault is fixed, make this an ordinary test")
    if len(failed) > failures + margin:
        pytest.fail(f"{rate}: the fault has become more frequent. Seeds: {failed}")
    if len(failed) < failures - margin:
        pytest.fail(f"{rate}: the fault has become rarer, so record the new rate")
    pytest.xfail(f"{rate}: {reason}")
