"""The file that states the format level of everything else in the state directory."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import Struct, convert

from unisono._base.errors import StorageError
from unisono._base.levels import Levels, describe_mismatch
from unisono._base.version import VERSION
from unisono._fencing.core.versions import STATE_LEVELS
from unisono._linux.atomic_file import write_atomically

FILE_NAME: Final = "format.json"


class _Format(Struct):
    level: int
    release: str
    """The release that set the level."""


def check_state_format(state_dir: Path) -> None:
    """Raise StorageError unless this release can use the directory, and mark it if it is new.

    A new directory gets the lowest level, so that the previous release can use it too. Builds
    before 0.2.0 wrote level 1 without saying so.
    """
    path = state_dir / FILE_NAME
    try:
        found = convert(json.loads(path.read_bytes()), _Format)
    except FileNotFoundError:
        data = json.dumps({"level": STATE_LEVELS.low, "release": VERSION}).encode()
        with suppress(OSError):  # fencing must work even if the disk is full or read-only
            write_atomically(path, data, mode=0o600)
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
