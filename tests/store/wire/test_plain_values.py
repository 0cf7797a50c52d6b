"""The encoding of plain values: exact, canonical and safe against malformed input."""

from collections import OrderedDict
from contextlib import suppress
from enum import IntEnum
from struct import pack as pack_struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from tests.support.cases import in_one_test
from unisono._base.errors import UsageError, WireError
from unisono.store.limits import PLAIN_DEPTH_MAX
from unisono.store.wire.plain_values import DECODED_DEPTH_MAX, decode, encode, pack

ATOMS = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.integers(-(2**70), 2**70)
    | st.floats()
    | st.just("\ud83d\ude00")
    | st.text(st.characters())
    | st.binary()
)
KEYS = st.recursive(ATOMS, lambda some: st.tuples(some, some), max_leaves=3)
VALUES = st.recursive(
    ATOMS,
    lambda some: st.lists(some) | st.lists(some).map(tuple) | st.dictionaries(KEYS, some),
    max_leaves=20,
)


def exactly(value: Any) -> Any:
    """Return a form whose equality includes types, the order of dicts and the bits of floats."""
    if isinstance(value, dict):
        return type(value), [(exactly(key), exactly(each)) for key, each in value.items()]
    if isinstance(value, list | tuple):
        return type(value), [exactly(each) for each in value]
    return type(value), pack_struct("d", value) if type(value) is float else value


@given(VALUES)
def test_values_round_trip_exactly(value: Any) -> None:
    assert exactly(decode(encode(pack(value)))) == exactly(value)


@in_one_test(
    ("value", "encoding"),
    [
        ([None, True, 1, 1.0, "a", b"a"], "96 c0 c3 01 cb3ff0000000000000 a161 c40161"),
        ([-0.0, float("nan")], "92 cb8000000000000000 cb7ff8000000000000"),
        ({"b": (), "a": ([1],)}, "82 a162 d40190 a161 c70301919101"),
        ([2**64 - 1, 2**64], "92 cfffffffffffffffff c70902010000000000000000"),
        ([-(2**63), -(2**63) - 1], "92 d38000000000000000 c70902ff7fffffffffffffff"),
        ({(1, ("\ud800",)): "\xe9"}, "81 920191c70303eda080 a2c3a9"),
    ],
)
def test_encoding_is_stable(value: Any, encoding: str) -> None:
    """These bytes are stored on disk and hashed, so they must never change."""
    assert encode(pack(value)) == bytes.fromhex(encoding)
    assert exactly(decode(bytes.fromhex(encoding))) == exactly(value)


class Colour(IntEnum):
    RED = 1


NESTED: list[Any] = []
for _ in range(PLAIN_DEPTH_MAX):
    NESTED = [NESTED]


@in_one_test(
    ("value", "text"),
    [
        ({1, 2}, "set cannot be replicated because its order differs between processes"),
        (object(), "object cannot be replicated; supported types are None, bool, int"),
        (Colour.RED, "Colour cannot be replicated"),
        (OrderedDict(a=1), "OrderedDict cannot be replicated"),
        ([bytearray(b"a")], "bytearray cannot be replicated"),
        ({(Colour.RED,): 1}, "Colour cannot be replicated"),
        (NESTED, f"maximum depth {PLAIN_DEPTH_MAX}"),
    ],
)
def test_unsupported_values_are_rejected(value: Any, text: str) -> None:
    with pytest.raises(UsageError, match=text):
        pack(value)


def test_integers_may_exceed_the_decimal_conversion_limit() -> None:
    value = {10**5_000: (-(10**5_000),)}
    assert decode(encode(pack(value))) == value


def nest_tuples(depth: int) -> bytes:
    data = b"\x00"
    for _ in range(depth):
        data = msgpack.encode(msgpack.Ext(1, b"\x91" + data))
    return data


def test_malformed_input_raises_wire_error() -> None:
    for data in [
        b"",
        b"\xc1",  # a reserved type
        b"\x00\x00",  # trailing data
        b"\xa1\xff",  # invalid UTF-8
        b"\xd4\x03\xff",
        b"\xdd\xff\xff\xff\xff",  # a truncated array
        b"\xd4\x7f\x00",  # an unknown extension type
        b"\xd4\x01\x80",  # a tuple that contains a map
        b"\x81\x80\x00",  # unhashable keys
        b"\x81\xd5\x01\x91\x90\x00",
        b"\xd7\x0520260102",  # a date in a form that the encoder does not write
        b"\xd6\x09SNAN",
        b"\xd4\x07\x00",  # a truncated timedelta
        b"\xc7\x0c\xff" + b"\0" * 4 + b"\x7f" * 8,  # a timestamp beyond the year 9999
        b"\x91" * DECODED_DEPTH_MAX + b"\x90",
        b"\x91" * 100_000 + b"\x00",
        nest_tuples(DECODED_DEPTH_MAX + 1),
        nest_tuples(2_000),
    ]:
        with pytest.raises(WireError):
            decode(data)
    assert decode(nest_tuples(DECODED_DEPTH_MAX))


@given(st.binary(max_size=12))
def test_arbitrary_bytes_decode_to_a_plain_value_or_fail_cleanly(data: bytes) -> None:
    with suppress(WireError):
        pack(decode(data))
