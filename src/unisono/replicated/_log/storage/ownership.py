"""The owner of a data directory that root creates for a service."""

import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from unisono._base.errors import UsageError
from unisono._linux.atomic_file import create_directory
from unisono.replicated._log.storage.layout import lock_for_maintenance


@contextmanager
def create_for(directory: Path, user: str | None) -> Iterator[None]:
    """Create a directory unless it exists, and give it away once the block has filled it.

    Without a `user`, root leaves a new directory to the owner of its parent.
    """
    owner = _choose_owner(directory, user)
    create_directory(directory)
    if owner is None:
        yield
        return
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        yield
        os.fchown(descriptor, *owner)
        with lock_for_maintenance(directory):  # this passes the files on
            os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _choose_owner(directory: Path, user: str | None) -> tuple[int, int] | None:
    """Return the user and group that the directory must be given to, if any."""
    if user is None:
        if os.geteuid() or directory.exists() or not directory.parent.exists():
            return None
        parent = directory.parent.stat()
        return (parent.st_uid, parent.st_gid) if parent.st_uid else None
    uid, gid = _look_up(user)
    if os.geteuid() not in {0, uid}:
        raise UsageError(f"only root can restore a backup for user {user}")
    if not directory.parent.is_dir():
        raise UsageError(f"{directory.parent} does not exist: create it, with access for {user}")
    current = directory.stat().st_uid if directory.exists() else os.geteuid()
    if current not in {0, uid}:
        raise UsageError(f"{directory} belongs to uid {current}, not to {user}: remove it first")
    return None if current == uid else (uid, gid)


def _look_up(user: str) -> tuple[int, int]:
    is_number = user.isdecimal() and int(user) < 2**32 - 1
    try:
        account = pwd.getpwuid(int(user)) if is_number else pwd.getpwnam(user)
    except KeyError:
        if is_number:  # the user of a container
            return int(user), int(user)
        raise UsageError(f"there is no user named {user!r}") from None
    return account.pw_uid, account.pw_gid
