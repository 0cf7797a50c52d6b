"""Many lives leave nothing behind: no file, shared memory, process, descriptor or socket."""

import os
from collections.abc import Callable

import pytest

from tests.system.life import cycles

pytestmark = pytest.mark.root
RING_SEQ_STEP_MIN = 4
CYCLES = int(os.environ.get("UNISONO_CYCLES", "10000"))
"""Of the run by hand."""


def _judge(count: int) -> None:
    found = cycles.run(count)
    assert found["statuses"] == {"[0, 0, 0, 18, 0]": count}
    assert found["differences"] == {}
    assert found["ring sequence"] >= RING_SEQ_STEP_MIN * (count + cycles.WARM_UP)


def test_daemon_when_it_lived_dozens_of_times_then_nothing_is_left() -> None:
    _judge(40)


@pytest.mark.slow
@pytest.mark.timeout(20_100)
def test_daemon_when_it_lived_thousands_of_times_then_nothing_is_left(
    record_property: Callable[[str, object], None],
) -> None:
    _judge(CYCLES)
    record_property("lives", CYCLES)
