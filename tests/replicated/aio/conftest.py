"""Fixtures for replicated objects."""

import pytest

from unisono.replicated._core import learner, replica, snapshot


@pytest.fixture
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shrink state transfer chunks so that even small objects are transferred during writes."""
    monkeypatch.setattr(snapshot, "SNAPSHOT_PIECE_BYTES", 100)
    monkeypatch.setattr(learner, "CLOSE_OPERATIONS", 0)
    monkeypatch.setattr(replica, "OPERATIONS_AT_ONCE", 1)
