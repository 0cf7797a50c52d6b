"""Tests for the deadline queue."""

from random import Random

from unisono.ais.services.context import Deadlines, Key
from unisono.ais.wire.objects import END


def key(number: int) -> Key:
    return 1, number, 0, b""


def test_setting_deadline_replaces_previous_one() -> None:
    deadlines = Deadlines()
    deadlines.set(key(1), 10)
    deadlines.set(key(1), 20)
    deadlines.set(key(2), 15)
    deadlines.set(key(3), 5)
    deadlines.set(key(3), END)
    assert deadlines.take_due(14) is None
    assert deadlines.next() == 15
    assert [deadlines.take_due(30) for _ in range(3)] == [key(2), key(1), None]
    assert deadlines.next() == END


def test_stale_deadlines_are_compacted() -> None:
    random, deadlines, times = Random(1), Deadlines(), {}
    for _ in range(5_000):
        number = random.randrange(20)
        times[number] = random.randrange(1_000)
        deadlines.set(key(number), times[number])
    assert len(deadlines._heap) < 200
    order = [deadlines.take_due(1_000) for _ in times]
    assert order == [key(number) for _, number in sorted((time, n) for n, time in times.items())]
