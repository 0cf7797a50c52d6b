"""Tests that no format of the engine changes without a new level."""

import pytest

from tests.engine.formats import EXTENSIBLE, GOLDEN, LAYOUTS

ADVICE = (
    "a format has changed: raise its level (see docs/decisions/0022), and record that with "
    "`python -m tests.engine.formats`. Add --unreleased if no release has used this level"
)


@pytest.mark.parametrize("name", LAYOUTS)
def test_layout_is_unchanged(name: str) -> None:
    assert list(LAYOUTS[name]()) == (GOLDEN / name).read_text().splitlines(), ADVICE


@pytest.mark.parametrize("name", EXTENSIBLE)
def test_no_key_is_removed(name: str) -> None:
    assert not set((GOLDEN / name).read_text().splitlines()) - set(EXTENSIBLE[name]()), ADVICE
