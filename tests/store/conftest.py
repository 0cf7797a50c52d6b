"""Fixtures for replicated objects."""

from functools import partial

import pytest

from unisono.replication.protocol.settings import ReplicaSettings, Tuning
from unisono.store.server import member

SMALL = Tuning(
    chunk_bytes=500,
    round_bytes=2_000,
    join_entries_max=2,
    retained_bytes=2_000,
    retained_bytes_max=4_000,
    checkpoint_bytes=10_000,
)


def shrink_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shrink the log and the chunks, so that even small objects are sent as snapshots."""
    monkeypatch.setattr(member, "ReplicaSettings", partial(ReplicaSettings, tuning=SMALL))


@pytest.fixture
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    shrink_chunks(monkeypatch)
