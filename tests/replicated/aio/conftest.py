"""Fixtures for replicated objects."""

import pytest

from unisono.replicated._core import learner, replica, snapshot


@pytest.fixture
def copies_in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Copies of small objects are as those of large ones are: others write meanwhile."""
    monkeypatch.setattr(snapshot, "SNAPSHOT_PIECE_BYTES", 100)
    monkeypatch.setattr(learner, "CLOSE_OPERATIONS", 0)
    monkeypatch.setattr(replica, "OPERATIONS_AT_ONCE", 1)
