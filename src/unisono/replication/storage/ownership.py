"""Maintenance of a data directory that root performs for the member's user."""

import os
import pwd
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path

from unisono._base.errors import StorageError, UsageError
from unisono._os.linux.files import create_directory
from unisono._os.trusted_path import Role, check_path
from unisono.replication.storage.impersonation import impersonate
from unisono.replication.storage.layout import (
    LOCK_NAME,
    LogFiles,
    check_directory,
    exists,
    lock_directory,
)


@contextmanager
def lock_for_maintenance(directory: Path) -> Iterator[None]:
    """Check and lock a data directory. Inside the block, root acts as the member's user.

    That is the owner of the directory or, if that is root, of the main database.
    """
    owner, database = directory.stat(), LogFiles(directory).database
    if not owner.st_uid and exists(database):
        owner = database.lstat()
    check_directory(directory, owner=0 if os.geteuid() else owner.st_uid)
    with _act_for(owner, directory), lock_directory(directory):
        yield


def create_for(directory: Path, user: str | None) -> None:
    """Create a directory unless it exists, and give it to `user` if it is empty.

    Without a `user`, root creates it as the owner of the nearest existing parent.
    """
    owner = None if user is None else _look_up(user)
    if owner and os.geteuid() not in {0, owner[0]}:
        raise UsageError(f"only root can restore a backup for user {user}")
    if owner and not directory.parent.is_dir():
        raise UsageError(f"{directory.parent} does not exist: create it, with access for {user}")
    nearest = next(filter(exists, [directory, *directory.parents]))
    status = nearest.stat()
    needs_chown = owner is not None and owner[0] != status.st_uid and not os.geteuid()
    if needs_chown and status.st_uid and nearest == directory:
        raise UsageError(f"{directory} belongs to uid {status.st_uid}, not to {user}: remove it")
    check_directory(directory, owner=0 if needs_chown or os.geteuid() else status.st_uid)
    with nullcontext() if needs_chown else _act_for(status, nearest):
        create_directory(directory)
    # Any user can prepare an empty directory in /tmp, and wait for a backup to be restored into it.
    check_path(directory, Role.DIRECTORY, on_behalf=not needs_chown)
    if owner and needs_chown:
        check_is_empty(directory)
        os.chown(directory, *owner)


def check_is_empty(directory: Path) -> None:
    """Raise StorageError if a restore would mix its files with others."""
    if any(path.name not in {"lost+found", LOCK_NAME} for path in directory.iterdir()):
        raise StorageError(f"{directory} is not empty: restore into a new directory")


def _act_for(owner: os.stat_result, directory: Path) -> AbstractContextManager[None]:
    if os.geteuid() or not owner.st_uid:
        return nullcontext()
    return impersonate(owner.st_uid, owner.st_gid, directory)


def _look_up(user: str) -> tuple[int, int]:
    is_number = user.isdecimal() and int(user) < 2**32 - 1
    try:
        account = pwd.getpwuid(int(user)) if is_number else pwd.getpwnam(user)
    except KeyError:
        if is_number:  # the user of a container
            return int(user), int(user)
        raise UsageError(f"there is no user named {user!r}") from None
    return account.pw_uid, account.pw_gid
