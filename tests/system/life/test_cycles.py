"""Tests that restarts leak no files, shared memory, processes, descriptors or sockets."""

import os
from collections.abc import Callable

import pytest

from tests.system.life import cycles

pytestmark = pytest.mark.root
RING_SEQ_STEP_MIN = 4
CYCLES = int(os.environ.get("UNISONO_CYCLES", "10000"))
"""Number of cycles in the longest test."""


def _check(count: int) -> None:
    results = cycles.run(count)
    assert results["statuses"] == {"[0, 0, 0, 18, 0]": count}
    assert results["differences"] == {}
    assert results["ring sequence"] >= RING_SEQ_STEP_MIN * (count + cycles.WARM_UP)


@pytest.mark.parametrize("count", [8, pytest.param(60, marks=pytest.mark.slow)])
def test_restarts_leak_nothing(count: int) -> None:
    _check(count)


@pytest.mark.slow
@pytest.mark.timeout(20_100)
def test_thousands_of_restarts_leak_nothing(
    record_property: Callable[[str, object], None],
) -> None:
    _check(CYCLES)
    record_property("lives", CYCLES)
