"""Tests for the hash and MAC helpers."""

import hashlib
import hmac

import pytest

from unisono._base.crypto import HASH_BYTES, constant_time_equal, hmac_sha256, sha256

KEY = bytes(range(32))


@pytest.mark.parametrize("data", [b"", b"abc", memoryview(bytes(1_000))])
def test_digests_match_standard_library(
    data: bytes | memoryview,
) -> None:
    assert sha256(data) == hashlib.sha256(data).digest()
    assert hmac_sha256(KEY, data) == hmac.digest(KEY, data, hashlib.sha256)
    assert len(sha256(data)) == HASH_BYTES


def test_constant_time_equal_detects_differences() -> None:
    assert constant_time_equal(KEY, b"0123456789abcdef", b"0123456789abcdef")
    assert not constant_time_equal(KEY, b"0123456789abcdef", b"0123456789abcdeg")
    assert not constant_time_equal(KEY, b"0123456789abcdef", b"0123456789abcde")
