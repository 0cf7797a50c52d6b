"""Tests for `DatagramBatch`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from unisono._base.errors import UsageError
from unisono.engine.net.links.events import DatagramBatch


@given(st.binary(min_size=1, max_size=300), st.integers(1, 400))
def test_batch_behaves_as_sequence_of_datagrams(data: bytes, step: int) -> None:
    datagrams = [data[offset : offset + step] for offset in range(0, len(data), step)]
    batch = DatagramBatch(data, step)
    assert list(batch) == batch.cut() == datagrams
    assert len(batch) == len(datagrams)
    assert [batch[offset] for offset in range(len(batch))] == datagrams
    assert batch[-1] == datagrams[-1]
    assert batch[1:] == datagrams[1:]


def test_index_out_of_range_raises_index_error() -> None:
    with pytest.raises(IndexError):
        _ = DatagramBatch(b"abc", 2)[2]


@pytest.mark.parametrize(("data", "step"), [(b"", 1), (b"abc", 0), (b"abc", -1)])
def test_empty_data_or_nonpositive_step_is_rejected(data: bytes, step: int) -> None:
    with pytest.raises(UsageError, match="invalid datagram batch"):
        DatagramBatch(data, step)
