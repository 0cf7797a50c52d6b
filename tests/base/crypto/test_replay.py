"""Tests for the replay window, using an unbounded set as the model."""

from hypothesis import given
from hypothesis import strategies as st

from unisono._base.crypto import ReplayWindow

SIZE = 64


@given(st.lists(st.one_of(st.integers(0, 300), st.integers(0, 2**64 - 1)), max_size=200))
def test_window_rejects_duplicate_and_old_counters(counters: list[int]) -> None:
    window, seen, top = ReplayWindow(SIZE), set[int](), -1
    for counter in counters:
        expected = counter not in seen and counter > top - SIZE
        assert window.accept(counter) is expected
        seen.add(counter)
        top = max(top, counter)


def test_oldest_counter_in_window_is_accepted_once() -> None:
    window = ReplayWindow(SIZE)
    assert window.accept(SIZE - 1)
    assert window.accept(0)
    assert not window.accept(0)
    assert window.accept(SIZE)
    assert not window.accept(0)


def test_window_handles_huge_counter_jump() -> None:
    window = ReplayWindow(SIZE)
    assert window.accept(2**64 - 1)
    assert window.accept(2**64 - SIZE)
    assert not window.accept(5)


@given(start=st.integers(1, 1000), back=st.integers(1, 200))
def test_counters_below_start_are_rejected(start: int, back: int) -> None:
    window = ReplayWindow(SIZE, start)
    assert not window.accept(max(0, start - back))
    assert window.accept(start)
    assert not window.accept(start)


@given(
    st.integers(0, 100),
    st.lists(st.integers(0, 300), max_size=50),
    st.one_of(st.integers(0, 400), st.just(2**64 - 1)),
)
def test_has_seen_predicts_accept_without_side_effects(
    start: int, counters: list[int], candidate: int
) -> None:
    window = ReplayWindow(SIZE, start)
    for counter in counters:
        window.accept(counter)
    seen = window.has_seen(candidate)
    assert window.has_seen(candidate) is seen
    assert window.accept(candidate) is not seen


@given(st.lists(st.tuples(st.integers(0, 200), st.booleans()), max_size=100))
def test_advance_slides_window_without_marking_counters(
    steps: list[tuple[int, bool]],
) -> None:
    window, seen, top = ReplayWindow(SIZE), set[int](), -1
    for counter, arrives in steps:
        if not arrives:
            window.advance(counter)
        else:
            assert window.has_seen(counter) is (counter in seen or counter <= top - SIZE)
            assert window.accept(counter) is (counter not in seen and counter > top - SIZE)
            seen.add(counter)
        top = max(top, counter)
