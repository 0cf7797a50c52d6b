"""Tests for the codecs of key rotation messages."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from unisono._base.errors import WireError
from unisono.engine.wire.service import extension
from unisono.engine.wire.service.keyring import (
    KeyAction,
    KeyCommand,
    KeyState,
    decode_keyring,
    encode_key_command,
    encode_key_state,
)

KIDS = st.binary(min_size=4, max_size=4)
KEY_STATES = st.builds(
    KeyState,
    st.integers(0, (1 << 32) - 1),
    KIDS,
    st.none() | KIDS,
    st.none() | KIDS,
    st.lists(KIDS, max_size=16).map(tuple),
)


@given(KEY_STATES)
def test_key_state_round_trips_and_rejects_truncation(state: KeyState) -> None:
    body = encode_key_state(state)
    assert decode_keyring(body) == state
    for length in range(len(body)):
        with pytest.raises(WireError):
            decode_keyring(body[:length])


@given(st.sampled_from(KeyAction), KIDS)
def test_key_command_contains_only_action_and_fingerprint(action: KeyAction, kid: bytes) -> None:
    body = encode_key_command(KeyCommand(action, kid))
    assert body == bytes([action, 0, 0, 0]) + kid
    assert decode_keyring(memoryview(body)) == KeyCommand(action, kid)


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
