"""The private directory that holds a shared member's socket, lock file and log."""

import hashlib
import os
import pwd
import re
import socket
import stat
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from unisono._base.errors import ConfigError

VARIABLE: Final = "UNISONO_RUNTIME_DIR"
TEMPORARY: Final = Path("/tmp")  # noqa: S108  # see `_claim_temporary`
PATH_BYTES_MAX: Final = 80
"""Leaves room for file names, since the path of a Unix socket has at most 107 bytes."""
_PREFIX_CHARS: Final = len("daemon")
_REMEDY: Final = f"set {VARIABLE} to a private directory with a short path"


def member_directory(name: str, instance: Path | None = None) -> Path:
    """Return the directory of the cluster `name`, creating it if necessary.

    The location does not depend on HOME, TMPDIR or XDG_RUNTIME_DIR, which differ between a service,
    a cron job and a shell of the same user. The directory of a daemon's `instance` is preferred if
    it belongs to the user, so that nothing is left behind when that is deleted.

    Raises:
        ConfigError: If the directory cannot be created, or other users could tamper with it.
    """
    try:
        if instance is not None and _is_suitable(instance := instance.resolve(), name):
            directory = instance / _file_name(name, "", _PREFIX_CHARS)
        elif chosen := os.environ.get(VARIABLE):
            # Whoever owns a symbolic link could redirect it after the checks below.
            directory = Path(os.path.realpath(chosen)) / _file_name(name, "")
        else:  # hosts may share a home directory
            directory = (_claim_home() or _claim_temporary()) / _file_name(
                name, socket.gethostname()
            )
        if len(bytes(directory)) > PATH_BYTES_MAX:
            raise ConfigError(f"{directory} is longer than {PATH_BYTES_MAX} bytes: {_REMEDY}")
        for each in (directory.parent, directory):
            each.mkdir(mode=0o700, exist_ok=True)
        if not (_is_private(directory) and _protects_entries(directory.parent)):
            raise ConfigError(f"other users can access or replace {directory}: {_REMEDY}")
    except OSError as error:
        raise ConfigError(f"cannot use {error.filename}: {error.strerror}; {_REMEDY}") from error
    return directory


def _is_suitable(instance: Path, name: str) -> bool:
    fits = len(bytes(instance / _file_name(name, "", _PREFIX_CHARS))) <= PATH_BYTES_MAX
    return instance.stat().st_uid == os.geteuid() and _protects_entries(instance) and fits


def _file_name(name: str, host: str, chars: int = 16) -> str:
    readable = re.sub(r"\W", "_", name, flags=re.ASCII)[:chars]
    return f"{readable}-{hashlib.sha256(repr((name, host)).encode()).hexdigest()[:8]}"


def _claim_home() -> Path | None:
    with suppress(KeyError, OSError):
        home = Path(pwd.getpwuid(os.geteuid()).pw_dir)
        if home.stat().st_uid == os.geteuid():
            (home / ".unisono").mkdir(mode=0o700, exist_ok=True)
            if os.access(home / ".unisono", os.W_OK):
                return home / ".unisono"
    return None


def _claim_temporary() -> Path:
    """Return the user's directory in /tmp, skipping the names that other users have taken."""
    prefix = f"unisono-shared-{os.geteuid()}-"
    for existing in sorted(TEMPORARY.glob(f"{prefix}*")):
        if _is_private(existing):
            return existing
    for number in count():
        candidate = TEMPORARY / f"{prefix}{number}"
        with suppress(FileExistsError):
            candidate.mkdir(mode=0o700)
        if _is_private(candidate):
            return candidate
    raise AssertionError("count() has ended")


def _is_private(path: Path) -> bool:
    try:
        status = path.lstat()
    except FileNotFoundError:
        return False
    is_own = stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid()
    return is_own and not status.st_mode & 0o077


def _protects_entries(path: Path) -> bool:
    status = path.stat()
    is_open = status.st_mode & 0o022 and not status.st_mode & stat.S_ISVTX
    return status.st_uid in (0, os.geteuid()) and not is_open
