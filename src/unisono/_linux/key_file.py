"""Read and write key files, which only their owner may access.

Writes are atomic and never replace an existing key unless the caller asks for it. Reads reject a
file that other users can open. Error messages never include key material. Compare corosync-keygen.c
and `read_keyfile` in Corosync's exec/totemconfig.c.
"""

import os
import stat
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from unisono._base.errors import ConfigError
from unisono._linux.atomic_file import sync_directory, write_atomically

KEY_FILE_MODE: Final = 0o400
_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO
_OTHERS_READ: Final = stat.S_IRGRP | stat.S_IROTH
_MOUNT_ADVICE: Final = (
    "it is mounted read-only, so use chmod 0400 on the original; for a Kubernetes Secret, set "
    "`defaultMode: 0400`, and `fsGroup` unless the container runs as root"
)
_MOUNT_OWNER_ADVICE: Final = (
    "it is mounted read-only, so use chown on the original, or run the container as its owner"
)


class MissingKeyFile(ConfigError):
    """The key file does not exist."""


def next_path(path: Path) -> Path:
    """Return the path of the key that is staged to replace the one at `path`."""
    return path.with_name(f"{path.name}.next")


def previous_path(path: Path) -> Path:
    """Return the path where the previous key is kept during a rotation."""
    return path.with_name(f"{path.name}.previous")


def retired_path(path: Path) -> Path:
    """Return the path of the file that lists the fingerprints of removed keys."""
    return path.with_name(f"{path.name}.retired")


def remove_key_file(path: Path) -> None:
    """Durably remove a key file if it exists. Raise OSError on failure."""
    try:
        path.unlink()
    except FileNotFoundError:
        return
    sync_directory(path.parent)


def write_key_file(path: Path, key: bytes, *, replace: bool) -> None:
    """Atomically write a key file with mode 0400.

    Raises:
        FileExistsError: If the file exists and `replace` is false.
        OSError: If the file cannot be written.
    """
    write_atomically(path, key, mode=KEY_FILE_MODE, replace=replace)


def restrict_key_file(path: Path, *, dry_run: bool = False) -> int | None:
    """Remove other users' access to a key file that the current user owns.

    Return the previous mode, or None if nothing had to or could be changed. A symbolic link is not
    followed if another user could have created it, because it could point to any file.
    """
    with suppress(OSError), ExitStack() as stack:
        no_follow = os.O_NOFOLLOW if _others_can_write(path.parent) else 0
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


def _others_can_write(directory: Path) -> bool:
    status = directory.stat()
    is_shared = bool(status.st_mode & (stat.S_IWGRP | stat.S_IWOTH))
    return is_shared or status.st_uid not in (0, os.geteuid())


def read_key_file(path: Path, bytes_max: int, *, checks_access: bool = True) -> bytes:
    """Return the contents of a key file, up to `bytes_max` + 1 bytes.

    Raises:
        MissingKeyFile: If the file does not exist.
        ConfigError: If the file is unreadable, not a regular file, or accessible to other users.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except FileNotFoundError as error:
        raise MissingKeyFile(f"the key file {path} is missing") from error
    except OSError as error:
        raise ConfigError(f"cannot read the key file {path}: {error.strerror}") from error
    try:
        if checks_access:
            is_read_only = bool(os.fstatvfs(descriptor).f_flag & os.ST_RDONLY)
            _check(os.fstat(descriptor), path, is_read_only=is_read_only)
        with os.fdopen(descriptor, "rb", closefd=False) as file:
            return file.read(bytes_max + 1)
    finally:
        os.close(descriptor)


def check_config_file(path: Path) -> None:
    """Raise ConfigError if other users can read a configuration file that contains a key."""
    try:
        status = path.stat()
    except OSError as error:
        raise ConfigError(f"cannot stat {path}: {error.strerror}") from error
    if status.st_mode & _OTHERS_READ:
        raise ConfigError(
            f"{path} contains totem.key and is readable by other users (mode "
            f"{stat.S_IMODE(status.st_mode):04o}): run chmod 0600 {path}"
        )


def _check(status: os.stat_result, path: Path, *, is_read_only: bool = False) -> None:
    if not stat.S_ISREG(status.st_mode):
        raise ConfigError(f"the key file {path} is not a regular file")
    others = _OTHERS
    # Allow root to share the key with a group, which is how Kubernetes mounts secrets. A root
    # process needs no such group, so it accepts only what fsGroup gives it.
    is_fs_group = is_read_only and status.st_gid in os.getgroups()
    if status.st_uid == 0 and (os.geteuid() != 0 or is_fs_group):
        others &= ~stat.S_IRGRP
    if status.st_mode & others:
        mode = stat.S_IMODE(status.st_mode)
        advice = _MOUNT_ADVICE if is_read_only else f"run chmod 0400 {path}"
        raise ConfigError(
            f"the key file {path} is accessible to other users (mode {mode:04o}): {advice}"
        )
    if status.st_uid not in (0, os.geteuid()):
        advice = _MOUNT_OWNER_ADVICE if is_read_only else f"run chown root {path}"
        raise ConfigError(
            f"the key file {path} is owned by uid {status.st_uid}, expected root or the current "
            f"user: {advice}"
        )
