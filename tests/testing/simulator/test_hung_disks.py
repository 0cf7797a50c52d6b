"""Ring IDs stay unique, and rings keep forming, if daemons crash while every disk hangs."""

import pytest

from tests.simulation.run import Request, run_seed
from unisono._base.ids import SECOND
from unisono.engine.totem.ring_sequence import STEP, RingSequence
from unisono.testing.simulator.hardware import StateDisk

SEEDS = range(1, 61)
pytestmark = pytest.mark.slow


def hang_disks(monkeypatch: pytest.MonkeyPatch) -> None:
    set_latency, write = StateDisk.set_latency, StateDisk.write

    def write_slowly(disk: StateDisk, *arguments) -> None:
        set_latency(disk, 1_000_000 * SECOND)
        write(disk, *arguments)

    monkeypatch.setattr(StateDisk, "write", write_slowly)
    monkeypatch.setattr(StateDisk, "set_latency", lambda _disk, _latency_ns: None)


def passes(seed: int) -> bool:
    return run_seed(Request(seed, stack="ring", profile="crashes")).ok


@pytest.mark.mutant
def test_overflow_sequences_are_what_prevents_reuse(monkeypatch: pytest.MonkeyPatch) -> None:
    hang_disks(monkeypatch)
    with monkeypatch.context() as patch:
        patch.setattr(RingSequence, "allocate", lambda _self, highest_seen: highest_seen + STEP)
        failing = next(seed for seed in SEEDS if not passes(seed))
    assert passes(failing)
