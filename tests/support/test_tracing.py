"""Tests that a count of calls does not depend on the garbage of earlier tests."""

import gc

from tests.support.tracing import counting_calls


class Cycle:
    def __init__(self) -> None:
        self.itself = self

    def __del__(self) -> None:
        pass


def count_calls_of_allocating() -> int:
    with counting_calls() as count:
        lists = [[] for _ in range(2 * gc.get_threshold()[0])]
    assert lists
    return count()


def test_finalizers_of_older_garbage_are_not_counted() -> None:
    gc.collect()
    clean = count_calls_of_allocating()
    gc.collect()
    for _ in range(100):
        Cycle()
    assert count_calls_of_allocating() == clean
    assert gc.isenabled()
