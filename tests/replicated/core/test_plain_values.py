"""Plain values travel as they are, or are refused."""

from collections import OrderedDict
from enum import IntEnum
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.cases import in_one_test
from unisono._base.errors import UsageError, WireError
from unisono.replicated._core.plain_values import copy_plain, decode, encode, pack
from unisono.replicated._limits import PLAIN_DEPTH_MAX

ATOMS = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False)
    | st.text(st.characters())
    | st.binary()
)
KEYS = st.recursive(ATOMS, lambda some: st.tuples(some, some), max_leaves=3)
VALUES = st.recursive(
    ATOMS,
    lambda some: (
        st.lists(some)
        | st.lists(some).map(tuple)
        | st.dictionaries(KEYS, some)
        | st.dictionaries(st.sampled_from(["$b", "$t", "$d", "$", "a"]), some)
    ),
    max_leaves=20,
)


def types(value: Any) -> Any:
    """What `==` does not see: 1 is 1.0 and True."""
    if isinstance(value, dict):
        return [(types(key), types(each)) for key, each in value.items()]
    if isinstance(value, list | tuple):
        return type(value), [types(each) for each in value]
    return type(value)


@given(VALUES)
def test_value_when_it_travels_then_comes_back_equal_and_of_its_type(value: Any) -> None:
    back = decode(encode(pack(value)))
    assert back == value
    assert types(back) == types(value)
    assert types(copy_plain(value)) == types(value)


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
        (NESTED, f"maximum depth {PLAIN_DEPTH_MAX}"),
    ],
)
def test_value_when_it_cannot_travel_then_the_error_says_why(value: Any, text: str) -> None:
    for attempt in (pack, copy_plain):
        with pytest.raises(UsageError, match=text):
            attempt(value)


def test_value_when_an_integer_has_thousands_of_digits_then_comes_back() -> None:
    """Python refuses to write it in decimal digits."""
    value = {"a": [10**5_000, -(10**5_000), 10, True], "$i": (2, "a")}
    back = decode(encode(pack(value)))
    assert back == value
    assert types(back) == types(value)


@in_one_test("data", [b"", b"{", b"\xff", b'{"$b":"a"}', b'{"$d":[1]}', b'{"$t":1}'])
def test_bytes_when_they_are_no_value_then_are_a_wire_error(data: bytes) -> None:
    with pytest.raises(WireError):
        decode(data)
