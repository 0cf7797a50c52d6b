"""Creation of an embedded cluster's key file on first use.

If several processes start concurrently, one of them creates the key and all of them use it. Only
the owner can read the file.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.errors import ConfigError
from unisono._linux.key_file import write_key_file

KEY_BYTES: Final = 256


def ensure_key_file(path: Path) -> bool:
    """Create a random key at `path` unless the file exists, and return True if it was created.

    Raises:
        ConfigError: If the file cannot be written.
    """
    try:
        if path.exists():
            return False
        with suppress(FileExistsError):
            write_key_file(path, os.urandom(KEY_BYTES), replace=False)
            return True
    except OSError as error:
        raise ConfigError(f"cannot create the key file {path}: {error.strerror}") from error
    return False
