"""Tests for key derivation."""

import hashlib
import hmac

import pytest

from unisono._base.crypto import derive, group_key
from unisono._base.errors import UsageError

AUTHKEY = bytes(range(256))


def expand(root: bytes, info: bytes) -> bytes:
    """Return the first block of HKDF-Expand (RFC 5869, section 2.3)."""
    return hmac.digest(root, info + b"\x01", hashlib.sha256)


def test_derivation_follows_rfc_5869() -> None:
    keys = derive(AUTHKEY, "demo")
    root = hmac.digest(b"unisono/ust1/psk", AUTHKEY, hashlib.sha256)
    assert keys.psk == expand(root, b"ust1 noise\0demo")
    assert keys.mac1 == expand(root, b"ust1 mac1\0demo")
    assert keys.cookie == expand(root, b"ust1 cookie\0demo")
    assert keys.kid == expand(root, b"ust1 kid\0demo")[:4]
    assert keys.fingerprint == keys.kid.hex()


def test_keys_differ_by_cluster_and_authkey() -> None:
    sets = [derive(AUTHKEY, "demo"), derive(AUTHKEY, "demo2"), derive(AUTHKEY[::-1], "demo")]
    values = [value for keys in sets for value in (keys.kid, keys.psk, keys.mac1, keys.cookie)]
    assert len(set(values)) == len(values)


def test_repr_hides_secret_keys() -> None:
    keys = derive(AUTHKEY, "demo")
    text = f"{keys!r}{keys}"
    for secret in (keys.psk, keys.mac1, keys.cookie):
        assert secret.hex() not in text
        assert repr(secret)[2:-1] not in text


@pytest.mark.parametrize("size", [0, 127, 4097])
def test_authkey_with_invalid_size_is_rejected(size: int) -> None:
    with pytest.raises(UsageError, match=f"got {size}"):
        derive(bytes(size), "demo")


@pytest.mark.parametrize("size", [128, 256, 4096])
def test_authkey_with_valid_size_is_accepted(size: int) -> None:
    assert len(derive(bytes(size), "demo").psk) == 32


def test_group_key_differs_by_sender_and_generation() -> None:
    secret = bytes(32)
    keys = {group_key(secret, 1, 1), group_key(secret, 2, 1), group_key(secret, 1, 2)}
    assert len(keys) == 3
    assert group_key(secret, 1, 1) == expand(secret, b"ust1 group\0\0\0\1\0\0\0\1")
