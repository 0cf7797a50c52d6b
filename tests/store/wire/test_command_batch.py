"""Batches of command calls."""

import pytest

from unisono._base.errors import UsageError
from unisono.store.limits import BATCH_BYTES, STRING_DISCOUNT
from unisono.store.wire.payloads import capture, decode_runs, join_runs, split_runs
from unisono.store.wire.plain_values import encode


def test_calls_arrive_in_order_as_they_were_when_added() -> None:
    items = [(1,)]
    captured = [("set", capture(("\ud800", items))[0])]
    items.clear()
    with pytest.raises(UsageError, match="set cannot be replicated"):
        capture(("a", {1}))
    captured += [("set", capture((b"a", 2**70))[0]), ("clear", ())]
    calls = [*split_runs(decode_runs(encode(join_runs(captured))))]
    assert calls == [("set", ("\ud800", [(1,)])), ("set", (b"a", 2**70)), ("clear", ())]


def test_large_argument_fills_a_batch() -> None:
    length = BATCH_BYTES * STRING_DISCOUNT
    for large in ("x" * length, b"x" * length, [b"x" * BATCH_BYTES]):
        assert capture((large,))[1] >= BATCH_BYTES


def test_malformed_batch_has_no_runs() -> None:
    for runs in (1, [1], [["a", 1]], [["a", -1, []]], [["a", 2, [1, 2, 3]]], [[b"a", 1, [1]]]):
        assert decode_runs(encode(runs)) == []
