"""Compare the transitions of the service with the table in their module's docstring."""

import re
from functools import partial

import pytest

from unisono._base.conditions import Code
from unisono.ais.daemon import phases

ROWS = [line.split() for line in re.findall(r"(?m)^`\w+` +(?:yes|no) .*", phases.__doc__ or "")]
EVENTS = (
    phases.gain_sync,
    phases.lose_sync,
    partial(phases.suspend, outage=Code.NO_QUORUM),
    phases.serve,
)


def test_transitions_are_those_of_the_table() -> None:
    assert len(ROWS) == 4
    for name, is_in_sync, is_available, *targets in ROWS:
        phase = getattr(phases, name.strip("`"))()
        assert phase.is_in_sync == (is_in_sync == "yes")
        assert (phase.outage is None) == (is_available == "yes")
        for event, target in zip(EVENTS, targets, strict=True):
            if target == "impossible":
                with pytest.raises(AssertionError):
                    event(phase)
            else:
                assert f"`{type(event(phase)).__name__}`" == target.replace("(stays)", name)


def test_reason_for_an_outage_lasts_until_the_replica_is_in_sync_again() -> None:
    lost = phases.lose_sync(phases.suspend(phases.Serving(), Code.RING_LOST))
    assert lost.outage is Code.RING_LOST
    assert phases.gain_sync(lost).outage is Code.NO_STATE
