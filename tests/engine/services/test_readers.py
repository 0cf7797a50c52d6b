"""Tests of slow client detection and the resulting throttle level."""

from dataclasses import dataclass

from tests.support.cases import in_one_test
from unisono._base.ids import ClientId
from unisono._engine.limits import PACE_LEVELS
from unisono._engine.services.readers import Bounds, Readers

BOUNDS = Bounds(
    slow_bytes=1_000,
    far_bytes=2_000,
    client_bytes=16_000,
    all_bytes=30_000,
    progress_bytes=10,
    stall_timeout_ns=100,
)


@dataclass
class Queue:
    client: ClientId
    output_bytes: int = 0
    taken_bytes: int = 0


def queues(*sizes: int) -> list[Queue]:
    return [Queue(ClientId(number), size) for number, size in enumerate(sizes, 1)]


def levels(*sizes: int) -> list[int]:
    """Return the throttle level after setting one client's queue to each size in turn."""
    readers, (queue,) = Readers(BOUNDS), queues(0)
    found = []
    for now, size in enumerate(sizes):
        queue.output_bytes = size
        readers.update([queue], now)
        found.append(readers.level)
    return found


def test_level_rises_with_queue_and_peaks_at_half_the_limit() -> None:
    found = levels(0, 2_000, 2_001, 3_500, 6_000, 8_000, 16_000)
    assert found[:3] == [0, 0, 1]
    assert found == sorted(found)
    assert len(set(found)) == 5
    assert found[-2:] == [PACE_LEVELS] * 2


def test_client_lags_until_queue_is_half_drained() -> None:
    readers, (queue,) = Readers(BOUNDS), queues(0)
    found = []
    for now, size in enumerate((900, 1_200, 900, 500, 900)):
        queue.output_bytes = size
        readers.update([queue], now)
        found.append(readers.lagging == {1})
        assert not readers.level, "its group waits, the ring does not"
    assert found == [False, True, True, False, False]


def test_stalled_client_stops_throttling_ring() -> None:
    readers, (sleeper, reader) = Readers(BOUNDS), queues(9_000, 3_000)
    readers.update([sleeper, reader], 0)
    assert (readers.level, readers.stalled) == (PACE_LEVELS, {})
    reader.taken_bytes += 10
    readers.update([sleeper, reader], 99)
    assert (readers.level, readers.stalled) == (PACE_LEVELS, {})
    readers.update([sleeper, reader], 100)
    assert readers.stalled == {1: 9_000}
    assert readers.lagging == {2}
    assert 0 < readers.level < PACE_LEVELS  # because of the other client
    sleeper.taken_bytes += 10
    readers.update([sleeper, reader], 101)
    assert (readers.level, readers.stalled) == (PACE_LEVELS, {})


def test_client_with_negligible_progress_is_stalled() -> None:
    readers, (queue,) = Readers(BOUNDS), queues(9_000)
    for now in range(101):
        queue.taken_bytes += now % 20 == 0
        readers.update([queue], now)
    assert readers.stalled == {1: 9_000}


def test_largest_stalled_client_is_evicted_at_total_limit() -> None:
    readers, all_queues = Readers(BOUNDS), queues(15_000, 900, 15_500)
    readers.update(all_queues, 0)
    assert (readers.level, readers.to_evict) == (PACE_LEVELS, None)
    readers.update(all_queues, 100)
    assert readers.to_evict == 3
    all_queues.pop()
    readers.update(all_queues, 101)
    assert readers.to_evict is None


@in_one_test("count", [20, 31])
def test_many_small_queues_throttle_ring(count: int) -> None:
    readers = Readers(BOUNDS)
    readers.update(queues(*[999] * count), 0)
    assert 0 < readers.level <= PACE_LEVELS
    assert (readers.level == PACE_LEVELS) == (count == 31)
