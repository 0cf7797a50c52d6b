"""The private directory that holds a shared member's socket, lock file and log."""

import hashlib
import os
import pwd
import re
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.errors import ConfigError
from unisono._os.trusted_path import (
    Role,
    UntrustedPath,
    check_path,
    explain_distrust,
    find_own_directory,
    is_own_directory,
)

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
            with suppress(FileNotFoundError):
                check_path(chosen, Role.PARENT)
            directory = Path(os.path.realpath(chosen)) / _file_name(name, "")
        else:  # hosts may share a home directory
            directory = (_claim_home() or _claim_temporary()) / _file_name(
                name, socket.gethostname()
            )
        if len(bytes(directory)) > PATH_BYTES_MAX:
            raise ConfigError(f"{directory} is longer than {PATH_BYTES_MAX} bytes: {_REMEDY}")
        for each, role in ((directory.parent, Role.PARENT), (directory, Role.PRIVATE)):
            each.mkdir(mode=0o700, exist_ok=True)
            check_path(each, role)
    except UntrustedPath as error:
        raise ConfigError(f"other users can replace the member: {error}; or {_REMEDY}") from error
    except OSError as error:
        raise ConfigError(f"cannot use {error.filename}: {error.strerror}; {_REMEDY}") from error
    return directory


def is_permanent(directory: Path) -> bool:
    """Return True if a member's directory is in the user's home, where nothing cleans it up."""
    home = None if os.environ.get(VARIABLE) else _claim_home()
    return home is not None and home.samefile(directory.parent)


def list_member_directories(*, of_daemons: bool = False) -> list[Path]:
    """Return the directories of this user's members for `shared`, or for daemons. Create none."""
    if chosen := os.environ.get(VARIABLE):
        parents = [Path(os.path.realpath(chosen))]
    else:
        parents = [*TEMPORARY.glob(f"unisono-shared-{os.geteuid()}-*")]
        with suppress(KeyError):
            parents.append(Path(pwd.getpwuid(os.geteuid()).pw_dir, ".unisono"))
    found: list[Path] = []
    for parent in parents:
        with suppress(OSError):
            found += filter(is_own_directory, parent.iterdir())
    return sorted(each for each in found if each.name.startswith("daemon__") == of_daemons)


def _is_suitable(instance: Path, name: str) -> bool:
    fits = len(bytes(instance / _file_name(name, "", _PREFIX_CHARS))) <= PATH_BYTES_MAX
    return (
        instance.stat().st_uid == os.geteuid()
        and fits
        and not explain_distrust(instance, Role.PARENT)
    )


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
    return find_own_directory(TEMPORARY / f"unisono-shared-{os.geteuid()}", "-0", create=True)
