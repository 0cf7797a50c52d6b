"""Everything that can happen to copies, in any order: what was confirmed stays, all go on."""

import pytest

from tests.replicated.core.network import Network
from unisono.replicated._core import learner, replica, snapshot

SEEDS = 25
STEPS = 800


@pytest.mark.parametrize("has_worth", [False, True])
@pytest.mark.parametrize("has_files", [False, True])
def test_copies_when_anything_happens_then_nothing_confirmed_is_lost(
    monkeypatch: pytest.MonkeyPatch, has_files: bool, has_worth: bool
) -> None:
    monkeypatch.setattr(snapshot, "SNAPSHOT_PIECE_BYTES", 3)
    monkeypatch.setattr(learner, "CLOSE_OPERATIONS", 0)
    monkeypatch.setattr(replica, "OPERATIONS_AT_ONCE", 1)
    learned = confirmed = 0
    for seed in range(SEEDS):
        network = Network(seed, 3, has_files=has_files, has_worth=has_worth)
        for _ in range(STEPS):
            network.step()
        network.end()
        learned += network.learned
        confirmed += len(network.confirmed)
    assert learned > SEEDS
    assert confirmed > 10 * SEEDS
