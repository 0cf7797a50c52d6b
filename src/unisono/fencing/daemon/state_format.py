"""The file that states the format level of everything else in the state directory."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import Struct, convert

from unisono._base.errors import StorageError
from unisono._base.levels import Levels, describe_mismatch
from unisono._base.version import VERSION
from unisono._os.linux.files import refuse_unknown_files, write_atomically
from unisono.fencing.core.versions import STATE_LEVELS

FILE_NAME: Final = "format.json"
LOCK_NAME: Final = "fenced.lock"
_DATA_FILES: Final = (
    "owners.json", "served-requests",
    "other-hosts", "saved-domains-*", "discarded-images-*",
    "hook-unused",
    "owners-copy.json", "autostart.json",
    "last-runs.json", "host-name",
    LOCK_NAME,
)  # fmt: skip
"""What a daemon may have stored after it had failed to write `FILE_NAME`."""
STATE_FILES: Final = (FILE_NAME, *_DATA_FILES)


class _Format(Struct):
    level: int
    release: str
    """The release that set the level."""


def check_state_format(state_dir: Path, *, is_shared: bool = False) -> None:
    """Raise StorageError unless this release can use the directory, and mark it if it is new.

    A new directory gets the lowest level, so that the previous release can use it too.
    `is_shared` is for an instance directory, which also holds the files of other programs.
    """
    path = state_dir / FILE_NAME
    try:
        found = convert(json.loads(path.read_bytes()), _Format)
    except FileNotFoundError:
        _mark(state_dir, is_shared=is_shared)
        return
    except (OSError, ValueError) as reason:
        raise StorageError(
            f"cannot read {path}: {reason}; remove that file if release {VERSION} wrote the others"
        ) from reason
    if not STATE_LEVELS.supports(found.level):
        raise StorageError(
            describe_mismatch(
                "fencing state format", str(state_dir), theirs=Levels(found.level, found.level),
                ours=STATE_LEVELS, their_release=found.release,
                remedy="Nothing was changed. Run the release that wrote it",
            )
        )  # fmt: skip


def _mark(state_dir: Path, *, is_shared: bool) -> None:
    try:
        if not is_shared:
            refuse_unknown_files(state_dir, _DATA_FILES)
    except OSError as reason:
        raise StorageError(f"cannot read {state_dir}: {reason}") from reason
    data = json.dumps({"level": STATE_LEVELS.low, "release": VERSION}).encode()
    with suppress(OSError):  # fencing must work even if the disk is full or read-only
        write_atomically(state_dir / FILE_NAME, data, mode=0o600)
