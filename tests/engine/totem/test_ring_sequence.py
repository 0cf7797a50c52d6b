"""Ring sequences are never reused, whatever the disk does."""

import random

import pytest

from unisono.engine.totem.ring_sequence import BLOCK, SLOTS, STEP, RingSequence, next_incarnation


@pytest.mark.parametrize("stored", [0, SLOTS - 2, SLOTS + 5, BLOCK - 2, 1 << 40])
def test_no_sequence_is_reused_when_writes_are_lost(stored: int) -> None:
    """Every incarnation hears of the same far-ahead rings, and most of its writes are lost."""
    rng = random.Random(stored)
    peers = [stored + offset for offset in range(1, 120 * BLOCK, BLOCK // 2)]
    used: set[int] = set()
    for _ in range(40):
        seq, reserved = next_incarnation(stored)
        assert stored < seq <= reserved
        stored, sequence, mine = reserved, RingSequence(reserved), [seq]
        for _ in range(20):
            ahead = [peer for peer in peers if peer > seq][:5]
            seen = rng.choice([seq, *ahead])
            seq = sequence.allocate(seen)
            assert seen + STEP <= seq <= seen + STEP + BLOCK
            mine.append(seq)
            wanted = sequence.extend(seq)
            if wanted is not None and rng.random() < 0.005:
                stored = wanted
                sequence.confirm(wanted)
        assert used.isdisjoint(mine)
        used.update(mine)


def test_prompt_disk_keeps_every_sequence_reserved() -> None:
    seq, stored = next_incarnation(0)
    sequence, writes = RingSequence(stored), 0
    for _ in range(5_000):
        seq = sequence.allocate(seq)
        assert seq <= stored
        if (wanted := sequence.extend(seq)) is not None:
            stored, writes = wanted, writes + 1
            sequence.confirm(wanted)
    assert writes == 4


def test_node_without_a_disk_steps_like_corosync() -> None:
    sequence = RingSequence(None)
    assert sequence.allocate(SLOTS) == SLOTS + 4
    assert sequence.extend(SLOTS + 4) is None
