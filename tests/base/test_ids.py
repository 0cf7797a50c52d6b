"""Tests for wrap-around sequence number arithmetic."""

from hypothesis import given
from hypothesis import strategies as st

from unisono._base.ids import (
    SEQ_BEFORE_FIRST,
    seq_add,
    seq_distance,
    seq_less,
    seq_less_equal,
)

SEQS = st.integers(min_value=0, max_value=0xFFFF_FFFF)


@given(SEQS, st.integers(min_value=1, max_value=16_384))
def test_seq_less_orders_numbers_within_a_window(start: int, count: int) -> None:
    later = seq_add(start, count)
    assert seq_less(start, later)
    assert not seq_less(later, start)


@given(SEQS, SEQS)
def test_seq_distance_is_inverse_of_seq_add(start: int, end: int) -> None:
    assert seq_add(start, seq_distance(start, end)) == end


@given(SEQS)
def test_seq_is_not_less_than_itself(seq: int) -> None:
    assert seq_less_equal(seq, seq)
    assert not seq_less(seq, seq)


def test_seq_before_first_precedes_initial_numbers() -> None:
    for first in (0, 1, 2, 64, 16_384):
        assert seq_less(SEQ_BEFORE_FIRST, first)
        assert not seq_less(first, SEQ_BEFORE_FIRST)
