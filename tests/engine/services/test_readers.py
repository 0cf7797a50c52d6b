"""How far the ring is slowed down for clients that leave messages unread."""

from dataclasses import dataclass

import pytest

from unisono._base.ids import ClientId
from unisono._engine.limits import PACE_LEVELS
from unisono._engine.services.readers import Bounds, Readers

BOUNDS = Bounds(
    slow_bytes=1_000,
    far_bytes=2_000,
    client_bytes=16_000,
    all_bytes=30_000,
    awake_bytes=10,
    asleep_ns=100,
)


@dataclass
class Queue:
    client: ClientId
    output_bytes: int = 0
    taken_bytes: int = 0


def queues(*sizes: int) -> list[Queue]:
    return [Queue(ClientId(number), size) for number, size in enumerate(sizes, 1)]


def levels(*sizes: int) -> list[int]:
    """The level after each size of one client's queue, one after the other."""
    readers, (queue,) = Readers(BOUNDS), queues(0)
    found = []
    for now, size in enumerate(sizes):
        queue.output_bytes = size
        readers.look([queue], now)
        found.append(readers.level)
    return found


def test_level_when_a_queue_grows_then_it_rises_with_it_and_is_full_at_half_of_the_bound() -> None:
    found = levels(0, 2_000, 2_001, 3_500, 6_000, 8_000, 16_000)
    assert found[:3] == [0, 0, 1]
    assert found == sorted(found)
    assert len(set(found)) == 5
    assert found[-2:] == [PACE_LEVELS] * 2


def test_client_when_behind_then_it_is_until_half_of_what_made_it_so_is_read() -> None:
    readers, (queue,) = Readers(BOUNDS), queues(0)
    found = []
    for now, size in enumerate((900, 1_200, 900, 500, 900)):
        queue.output_bytes = size
        readers.look([queue], now)
        found.append(readers.awake == {1})
        assert not readers.level, "its group waits, the ring does not"
    assert found == [False, True, True, False, False]


def test_client_when_it_reads_nothing_then_asleep_and_the_ring_goes_on() -> None:
    readers, (sleeper, reader) = Readers(BOUNDS), queues(9_000, 3_000)
    readers.look([sleeper, reader], 0)
    assert (readers.level, readers.asleep) == (PACE_LEVELS, {})
    reader.taken_bytes += 10
    readers.look([sleeper, reader], 99)
    assert (readers.level, readers.asleep) == (PACE_LEVELS, {})
    readers.look([sleeper, reader], 100)
    assert readers.asleep == {1: 9_000}
    assert readers.awake == {2}
    assert 0 < readers.level < PACE_LEVELS  # for the other one
    sleeper.taken_bytes += 10
    readers.look([sleeper, reader], 101)
    assert (readers.level, readers.asleep) == (PACE_LEVELS, {})


def test_client_when_it_reads_next_to_nothing_then_asleep() -> None:
    readers, (queue,) = Readers(BOUNDS), queues(9_000)
    for now in range(101):
        queue.taken_bytes += now % 20 == 0
        readers.look([queue], now)
    assert readers.asleep == {1: 9_000}


def test_clients_when_all_together_leave_too_much_then_the_worst_sleeper_is_named() -> None:
    readers, all_queues = Readers(BOUNDS), queues(15_000, 900, 15_500)
    readers.look(all_queues, 0)
    assert (readers.level, readers.surplus) == (PACE_LEVELS, None)
    readers.look(all_queues, 100)
    assert readers.surplus == 3
    all_queues.pop()
    readers.look(all_queues, 101)
    assert readers.surplus is None


@pytest.mark.parametrize("count", [20, 31])
def test_clients_when_each_leaves_little_and_all_much_then_the_ring_is_slowed(count: int) -> None:
    readers = Readers(BOUNDS)
    readers.look(queues(*[999] * count), 0)
    assert 0 < readers.level <= PACE_LEVELS
    assert (readers.level == PACE_LEVELS) == (count == 31)
