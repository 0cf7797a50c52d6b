"""Batches of command calls."""

import pytest

from unisono._base.errors import UsageError, WireError
from unisono.replicated._limits import BATCH_BYTES, STRING_DISCOUNT
from unisono.replicated._state.command_batch import CommandBatch, check_runs, split_runs
from unisono.replicated._state.plain_values import decode, encode


def test_calls_arrive_in_order_as_they_were_when_added() -> None:
    batch, items = CommandBatch(), [(1,)]
    batch.add("set", ("\ud800", items), 0)
    items.clear()
    with pytest.raises(UsageError, match="set cannot be replicated"):
        batch.add("set", ("a", {1}), 1)
    batch.add("set", (b"a", 2**70), 2)
    batch.add("clear", (), 3)
    calls = [*split_runs(check_runs(decode(encode(batch.runs))))]
    assert calls == [("set", ("\ud800", [(1,)])), ("set", (b"a", 2**70)), ("clear", ())]
    assert batch.waiting == [0, 2, 3]


def test_batch_is_full_by_calls_or_by_bytes() -> None:
    batch = CommandBatch(calls_max=2)
    assert [batch.add("clear", (), None) for _ in range(2)] == [False, True]
    length = BATCH_BYTES * STRING_DISCOUNT
    for large in ("x" * length, b"x" * length, [b"x" * BATCH_BYTES]):
        assert CommandBatch().add("put", (large,), None)


def test_malformed_runs_raise_wire_error() -> None:
    for runs in (1, [1], [["a", 1]], [["a", -1, []]], [["a", 2, [1, 2, 3]]], [[b"a", 1, [1]]]):
        with pytest.raises(WireError):
            check_runs(runs)
