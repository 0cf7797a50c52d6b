"""Reads the keys of a sealed group."""

from contextlib import suppress
from pathlib import Path

from unisono._base.crypto import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN
from unisono._base.errors import ConfigError
from unisono._os.linux.key_file import MissingKeyFile, next_path, previous_path, read_key_file


def read_group_keys(path: Path) -> tuple[bytes, ...]:
    """Return the current key, followed by the next or previous one during a rotation.

    Raises:
        ConfigError: If the key is missing, or a file is invalid or accessible to other users.
    """
    try:
        keys = [_read_key(path)]
    except MissingKeyFile as error:
        hint = f"copy it from another node, or generate it with `unisono auth keygen -k {path}`"
        raise ConfigError(f"{error}: {hint}") from error
    for other in (next_path(path), previous_path(path)):
        with suppress(MissingKeyFile):
            keys.append(_read_key(other))
    return tuple(keys)


def _read_key(path: Path) -> bytes:
    secret = read_key_file(path, AUTHKEY_BYTES_MAX)
    if not AUTHKEY_BYTES_MIN <= len(secret) <= AUTHKEY_BYTES_MAX:
        allowed = f"expected {AUTHKEY_BYTES_MIN} to {AUTHKEY_BYTES_MAX}"
        raise ConfigError(f"key file {path} has {len(secret)} bytes: {allowed}")
    return secret
