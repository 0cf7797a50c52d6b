"""Tests for the reassembly of CPG fragments."""

import pytest

from unisono._base.errors import WireError
from unisono.engine.wire.ipc.cpg import Assembler, Fragment

FIRST, NEXT, LAST = Fragment


def test_interleaved_senders_are_reassembled_separately() -> None:
    assembler = Assembler(bytes_max=3, senders_max=2)
    for sender in ((1, 9), (2, 9)):
        assert assembler.add(sender, FIRST, 3, b"a") is None
        assert assembler.add(sender, NEXT, 3, b"b") is None
    assert assembler.add((1, 9), LAST, 3, b"c") == b"abc"
    assembler.discard((2, 9))
    with pytest.raises(WireError, match="first fragment"):
        assembler.add((2, 9), LAST, 3, b"c")


@pytest.mark.parametrize(
    ("fragment", "message_bytes", "payload"),
    [(NEXT, 3, b"abc"), (LAST, 3, b"abc"), (LAST, 3, b"b"), (NEXT, 4, b"b")],
    ids=["longer", "longer-last", "shorter", "too-long"],
)
def test_message_with_inconsistent_size_is_dropped(
    fragment: Fragment, message_bytes: int, payload: bytes
) -> None:
    assembler = Assembler(bytes_max=3, senders_max=1)
    assembler.add((1, 9), FIRST, 3, b"a")
    with pytest.raises(WireError, match="fragments total"):
        assembler.add((1, 9), fragment, message_bytes, payload)
    with pytest.raises(WireError, match="first fragment"):
        assembler.add((1, 9), LAST, 3, b"bc")


def test_sender_beyond_limit_is_rejected() -> None:
    assembler = Assembler(bytes_max=3, senders_max=1)
    assembler.add((1, 9), FIRST, 2, b"a")
    with pytest.raises(WireError, match="too many"):
        assembler.add((2, 9), FIRST, 2, b"a")
    assert assembler.add((1, 9), LAST, 2, b"b") == b"ab"
