"""Tests that no format of the engine changes without a new level."""

import pytest

from tests.engine.formats import EXTENSIBLE, GOLDEN, LAYOUTS
from tests.support import golden
from unisono.engine.wire.announcement import RING_LEVELS
from unisono.engine.wire.stream_protocol import STREAM_LEVELS

ADVICE = f"{golden.ADVICE}, and record that with `python -m tests.engine.formats`"


@pytest.mark.parametrize("name", LAYOUTS)
def test_layout_is_unchanged(name: str) -> None:
    assert list(LAYOUTS[name]()) == (GOLDEN / name).read_text().splitlines(), ADVICE


@pytest.mark.parametrize("name", EXTENSIBLE)
def test_no_key_is_removed(name: str) -> None:
    assert not set((GOLDEN / name).read_text().splitlines()) - set(EXTENSIBLE[name]()), ADVICE


def test_every_supported_level_is_compared() -> None:
    """Rolling upgrades run at the lower level, so a second level needs a description of its own."""
    for kind, (low, high) in {"ring": RING_LEVELS, "stream": STREAM_LEVELS}.items():
        assert {f"{kind}-level-{level}.txt" for level in range(low, high + 1)} <= LAYOUTS.keys()
