"""The key of a cluster of programs: made by whoever starts first, when there is none.

Invariants:  of several that start at once one makes the key, and all use it; no other user can read
             it.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.errors import ConfigError
from unisono._linux.key_file import write_key_file

KEY_BYTES: Final = 256


def make_key_file(path: Path) -> bool:
    """Whether there was none, and now is; ConfigError when it cannot be written."""
    try:
        if path.exists():
            return False
        with suppress(FileExistsError):
            write_key_file(path, os.urandom(KEY_BYTES), replace=False)
            return True
    except OSError as error:
        raise ConfigError(f"cannot make the key file {path}: {error.strerror}") from error
    return False
