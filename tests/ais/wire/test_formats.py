"""Tests that no format changes without a new version."""

import pytest

from tests.ais.wire.formats import GOLDEN, LAYOUTS, create_state, read_history
from tests.support import golden
from unisono.ais.services.state import Snapshot, State
from unisono.ais.wire.versions import LEVELS

ADVICE = f"{golden.ADVICE}, and record that with `python -m tests.ais.wire.formats`"
SUPPORTED = range(LEVELS.low, LEVELS.high + 1)


@pytest.mark.parametrize("name", LAYOUTS)
def test_layout_is_unchanged(name: str) -> None:
    assert LAYOUTS[name]() == (GOLDEN / name).read_text().splitlines(), ADVICE


@pytest.mark.parametrize("level", SUPPORTED)
def test_recorded_log_leads_to_the_recorded_state(level: int) -> None:
    log, snapshot = read_history(level)
    state = create_state()
    for operation in log:
        state.apply(operation)
    assert (state.level, state.rejected, [*state.faults]) == (level, 0, [])
    assert [*state.snapshot()] == snapshot, ADVICE


@pytest.mark.parametrize("level", SUPPORTED)
def test_recorded_snapshot_is_restored(level: int) -> None:
    _, records = read_history(level)
    state, snapshot = State(), Snapshot()
    for record in records:
        snapshot.add(record)
    state.restore(snapshot)
    assert all(collection.objects for collection in state.collections.values())
    assert [*state.snapshot()] == records, ADVICE
