"""How a `Dict` stores a key, and the checks on what commands may put there.

A record is one `bytes` object: a header, followed by the value as its writer encoded it.
"""

from struct import Struct
from typing import Any, Final

from unisono._base.errors import UsageError
from unisono.replicated._limits import (
    KEY_BYTES_MAX,
    KEYS_PER_COMMAND_MAX,
    KEYS_PER_STEP_MAX,
    TTL_SECONDS_MAX,
)
from unisono.replicated._state.key_encoding import StoredKey, check_stored_key

HEADER: Final = Struct("<QQQ")
"""The revision of the last write, the revision that created the key, and its lease or 0."""
HEADER_BYTES: Final = HEADER.size
REVISION: Final = Struct("<Q")
"""The start of the header."""
KEY_OVERHEAD_BYTES: Final = 160
"""The approximate memory that a key occupies besides its own bytes and its record."""
NO_EXPIRY: Final = -1
"""The TTL that removes a key's expiry."""
SESSION_LEASE: Final = -1
"""Stands for the lease of the session that has sent the command."""


def measure_key(key: StoredKey) -> int:
    """Return the approximate size of a key's contents."""
    return len(key) if type(key) is bytes or key.isascii() else 4 * len(key)


def measure(key: Any, record: bytes) -> int:
    """Return the size with which a key counts against quotas."""
    return KEY_OVERHEAD_BYTES + measure_key(key) + len(record)


def validate_key(key: Any) -> None:
    """Raise UsageError unless `key` can be stored."""
    if type(key) is str and 4 * len(key) <= KEY_BYTES_MAX:
        return
    check_stored_key(key)
    if (size := measure_key(key)) > KEY_BYTES_MAX:
        raise UsageError(f"key too long: {size} bytes (maximum {KEY_BYTES_MAX})")


def validate_number(name: str, number: object, low: int, high: int = 2**63 - 1) -> None:
    """Raise UsageError unless `number` is an int in the given range."""
    if type(number) is not int or not low <= number <= high:
        found = number if type(number) is int and abs(number) < 2**64 else type(number).__name__
        raise UsageError(f"{name} must be an int from {low} to {high}, got {found}")


def validate_ttl(ttl_ms: object, low: int = NO_EXPIRY) -> None:
    """Raise UsageError unless `ttl_ms` is a TTL in milliseconds."""
    validate_number("the TTL in milliseconds", ttl_ms, low, TTL_SECONDS_MAX * 1000)


def has_prefix(key: object, prefix: str) -> bool:
    """Return True if reads, deletions and watches of `prefix` include `key`."""
    return not prefix or (type(key) is str and key.startswith(prefix))


def check_prefix(prefix: str) -> str:
    """Return `prefix`. Raises UsageError if it is not a string that a key could start with."""
    if type(prefix) is not str:
        raise UsageError(f"prefix must be a str, got {type(prefix).__name__}")
    validate_key(prefix)
    return prefix


def check_key_count(count: int, expiries: int = 0) -> None:
    """Raise UsageError if a call names too many keys."""
    if count > KEYS_PER_COMMAND_MAX:
        raise UsageError(f"too many keys in one call: {count} (maximum {KEYS_PER_COMMAND_MAX})")
    if expiries > KEYS_PER_STEP_MAX:
        limit = f"maximum {KEYS_PER_STEP_MAX}"
        raise UsageError(f"too many keys with an expiry in one call: {expiries} ({limit})")
