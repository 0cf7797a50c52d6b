"""The key of a cluster of members, and the creation of its file on first use.

If several processes start concurrently, one of them creates the key and all of them use it. Only
the owner can read the file.
"""

import base64
import binascii
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.crypto import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN, expand_hex_key
from unisono._base.errors import ConfigError, UsageError
from unisono._os.linux.key_file import (
    MissingKeyFile,
    next_path,
    previous_path,
    read_key_file,
    write_key_file,
)
from unisono._os.trusted_path import Role, check_path

KEY_BYTES: Final = 256
KEY_VARIABLE: Final = "UNISONO_KEY"


def choose_key(key: bytes | str | None, key_file: object) -> bytes:
    """Return the key from the argument or the environment, or b"" if there is a file or no key.

    Raises:
        UsageError: If the key is invalid, or is given together with a file.
    """
    if key_file is not None:
        if key is not None:
            raise UsageError("pass either `key` or `key_file`, not both")
        return b""
    source = "key"
    if key is None:
        source, key = KEY_VARIABLE, os.environ.get(KEY_VARIABLE)
        if not key:
            return b""
    secret = os.fsencode(key)
    if secret.startswith(b"base64:"):  # a variable cannot hold a null byte
        try:
            secret = base64.b64decode(secret.removeprefix(b"base64:").strip(), validate=True)
        except binascii.Error as error:
            raise UsageError(f"{source} is not valid Base64: {error}") from None
    secret = expand_hex_key(secret)
    if not AUTHKEY_BYTES_MIN <= len(secret) <= AUTHKEY_BYTES_MAX:
        raise UsageError(
            f"{source} must be 64 hexadecimal digits, or {AUTHKEY_BYTES_MIN} to "
            f"{AUTHKEY_BYTES_MAX} bytes, got {len(secret)} bytes: use `openssl rand -hex 32`"
        )
    return secret


def read_cluster_key(path: Path) -> bytes:
    """Return the key in a file. Raises ConfigError."""
    key = expand_hex_key(read_key_file(path, AUTHKEY_BYTES_MAX))
    if not AUTHKEY_BYTES_MIN <= len(key) <= AUTHKEY_BYTES_MAX:
        expected = f"{AUTHKEY_BYTES_MIN} to {AUTHKEY_BYTES_MAX} bytes"
        raise ConfigError(f"{path} is not a cluster key: expected {expected}")
    return key


def read_cluster_keys(path: Path) -> dict[str, bytes]:
    """Return the active key, and any next or previous one beside it. Raises ConfigError."""
    keys = {"active": b""}
    # Keys move through the files in this order, so a concurrent rotation cannot hide one.
    with suppress(MissingKeyFile):
        keys["next"] = read_cluster_key(next_path(path))
    keys["active"] = read_cluster_key(path)
    with suppress(MissingKeyFile):
        keys["previous"] = read_cluster_key(previous_path(path))
    return keys


def ensure_key_file(path: Path) -> bool:
    """Create a random key at `path` unless the file exists, and return True if it was created.

    Raises:
        ConfigError: If the file cannot be written.
    """
    try:
        if path.exists():
            return False
        check_path(path.parent, Role.PARENT)
        with suppress(FileExistsError):
            write_key_file(path, os.urandom(KEY_BYTES), replace=False)
            return True
    except OSError as error:
        raise ConfigError(f"cannot create the key file {path}: {error.strerror}") from error
    return False
