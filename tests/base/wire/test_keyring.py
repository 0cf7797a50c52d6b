"""Tests for the codecs of key rotation messages."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from unisono._base.errors import WireError
from unisono._base.wire.service import extension
from unisono._base.wire.service.keyring import (
    Held,
    Order,
    Ordered,
    decode_keyring,
    encode_held,
    encode_ordered,
)

KIDS = st.binary(min_size=4, max_size=4)
HELD = st.builds(
    Held,
    st.integers(0, (1 << 32) - 1),
    KIDS,
    st.none() | KIDS,
    st.none() | KIDS,
    st.lists(KIDS, max_size=16).map(tuple),
)


@given(HELD)
def test_key_state_round_trips_and_rejects_truncation(held: Held) -> None:
    body = encode_held(held)
    assert decode_keyring(body) == held
    for length in range(len(body)):
        with pytest.raises(WireError):
            decode_keyring(body[:length])


@given(st.sampled_from(Order), KIDS)
def test_key_command_contains_only_action_and_fingerprint(order: Order, kid: bytes) -> None:
    body = encode_ordered(Ordered(order, kid))
    assert body == bytes([order, 0, 0, 0]) + kid
    assert decode_keyring(memoryview(body)) == Ordered(order, kid)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        bytes(8),
        b"\x04" + bytes(7),
        b"\x40\0\x11\0" + bytes(16 + 17 * 4),
        b"\x41" + bytes(19),
    ],
)
def test_malformed_body_is_rejected(body: bytes) -> None:
    with pytest.raises(WireError):
        decode_keyring(body)


@given(st.binary(max_size=120))
def test_random_body_raises_only_wire_error(body: bytes) -> None:
    with contextlib.suppress(WireError):
        decode_keyring(body)


def test_extension_message_preserves_keyring_body() -> None:
    message = extension.encode_keyring(b"body")
    assert extension.decode_body(memoryview(message)) == b"body"
