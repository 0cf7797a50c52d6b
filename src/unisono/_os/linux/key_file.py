"""Read and write key files, which only their owner may access.

Writes are atomic and never replace an existing key unless the caller asks for it. Reads reject a
file that other users can open. Error messages never include key material. Compare corosync-keygen.c
and `read_keyfile` in Corosync's exec/totemconfig.c.

The members of a store take their cluster key from an argument, from the environment, or from a file
that is created on first use.
"""

import base64
import binascii
import os
import stat
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from unisono._base.crypto import (
    AUTHKEY_BYTES_MAX,
    AUTHKEY_BYTES_MIN,
    decode_key_file,
    expand_hex_key,
)
from unisono._base.errors import ConfigError, UsageError
from unisono._base.text import format_command
from unisono._os.linux.files import sync_directory, write_atomically
from unisono._os.trusted_path import Role, UntrustedPath, check_path, explain_distrust

KEY_FILE_MODE: Final = 0o400
KEY_BYTES: Final = 256
KEY_VARIABLE: Final = "UNISONO_KEY"
_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO
_OTHERS_READ: Final = stat.S_IRGRP | stat.S_IROTH


class MissingKeyFile(ConfigError):
    """The key file does not exist."""


def read_key_file(
    path: Path, bytes_max: int, *, checks_access: bool = True, allows_readers: bool = False
) -> bytes:
    """Return the contents of a key file, up to `bytes_max` + 1 bytes.

    With `allows_readers`, other users may read the file, and root accepts one of them as its owner.

    Raises:
        MissingKeyFile: If the file does not exist.
        ConfigError: If the file is unreadable, not a regular file, or other users can access or
            replace it.
    """
    try:
        if checks_access:
            if not stat.S_ISREG(path.stat().st_mode):
                raise ConfigError(f"the key file {path} is not a regular file")
            check_path(path, Role.FILE if allows_readers else Role.SECRET, on_behalf=allows_readers)
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except FileNotFoundError as error:
        raise MissingKeyFile(f"the key file {path} is missing") from error
    except UntrustedPath as error:
        raise ConfigError(f"cannot trust the key file {path}: {error}") from error
    except OSError as error:
        raise ConfigError(f"cannot read the key file {path}: {error.strerror}") from error
    try:
        with os.fdopen(descriptor, "rb", closefd=False) as file:
            return file.read(bytes_max + 1)
    finally:
        os.close(descriptor)


def write_key_file(path: Path, key: bytes, *, replace: bool) -> None:
    """Atomically write a key file with mode 0400.

    Raises:
        FileExistsError: If the file exists and `replace` is false.
        OSError: If the file cannot be written.
    """
    write_atomically(path, key, mode=KEY_FILE_MODE, replace=replace)


def remove_key_file(path: Path) -> None:
    """Durably remove a key file if it exists. Raise OSError on failure."""
    try:
        path.unlink()
    except FileNotFoundError:
        return
    sync_directory(path.parent)


def restrict_key_file(path: Path, *, dry_run: bool = False) -> int | None:
    """Remove other users' access to a key file that the current user owns.

    Return the previous mode, or None if nothing had to or could be changed. A symbolic link is not
    followed if another user could have created it, because it could point to any file.
    """
    with suppress(OSError), ExitStack() as stack:
        check_path(path.parent, Role.PARENT)
        is_safe = not (
            explain_distrust(path.parent, Role.PRIVATE) or explain_distrust(path, Role.FILE)
        )
        no_follow = 0 if is_safe else os.O_NOFOLLOW
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | no_follow)
        stack.callback(os.close, descriptor)
        status = os.fstat(descriptor)
        if stat.S_ISREG(status.st_mode) and status.st_uid == os.geteuid():
            mode = stat.S_IMODE(status.st_mode)
            if mode & _OTHERS:
                if not dry_run:
                    os.fchmod(descriptor, mode & ~_OTHERS)
                return mode
    return None


def check_config_file(path: Path, *, allows_readers: bool) -> None:
    """Raise ConfigError if other users can read or change a configuration file that has a key.

    `allows_readers` is as in `read_key_file`.
    """
    try:
        status = path.stat()
        if status.st_mode & _OTHERS_READ and not allows_readers:
            raise ConfigError(
                f"{path} contains totem.key and is readable by other users (mode "
                f"{stat.S_IMODE(status.st_mode):04o}): run {format_command('chmod 0600', path)}"
            )
        check_path(path, Role.FILE, on_behalf=allows_readers)
    except UntrustedPath as error:
        raise ConfigError(f"cannot trust totem.key in {path}: {error}") from error
    except OSError as error:
        raise ConfigError(f"cannot stat {path}: {error.strerror}") from error


def next_path(path: Path) -> Path:
    """Return the path of the key that is staged to replace the one at `path`."""
    return path.with_name(f"{path.name}.next")


def previous_path(path: Path) -> Path:
    """Return the path where the previous key is kept during a rotation."""
    return path.with_name(f"{path.name}.previous")


def retired_path(path: Path) -> Path:
    """Return the path of the file that lists the fingerprints of removed keys."""
    return path.with_name(f"{path.name}.retired")


# -- The cluster key of a store --------------------------------------------------------------------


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
    key = decode_key_file(read_key_file(path, AUTHKEY_BYTES_MAX), path)
    if not AUTHKEY_BYTES_MIN <= len(key) <= AUTHKEY_BYTES_MAX:
        expected = f"{AUTHKEY_BYTES_MIN} to {AUTHKEY_BYTES_MAX} bytes"
        raise ConfigError(f"{path} is not a cluster key: expected {expected}")
    return key


def read_cluster_keys(
    path: Path, read: Callable[[Path], bytes] = read_cluster_key
) -> dict[str, bytes]:
    """Return the active key, and any next or previous one beside it. Raises ConfigError."""
    keys = {"active": b""}
    # Keys move through the files in this order, so a concurrent rotation cannot hide one.
    with suppress(MissingKeyFile):
        keys["next"] = read(next_path(path))
    keys["active"] = read(path)
    with suppress(MissingKeyFile):
        keys["previous"] = read(previous_path(path))
    return keys


def ensure_key_file(path: Path) -> bool:
    """Create a random key at `path` unless the file exists, and return True if it was created.

    If several processes start concurrently, one of them creates the key and all of them use it.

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
