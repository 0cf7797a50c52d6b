"""The reader of the text files that users edit."""

import errno
import os

from unisono._base.limits import CONFIG_BYTES_MAX
from unisono._base.text import decode_text


def read_text(path: str | os.PathLike[str], bytes_max: int = CONFIG_BYTES_MAX) -> str:
    """Return the text of a file, with its line endings. Raises OSError, also if it is too large."""
    with open(path, "rb") as file:  # noqa: PTH123  the Corosync tools start without pathlib
        data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        reason = f"file is too large (maximum {bytes_max} bytes)"
        raise OSError(errno.EFBIG, reason, os.fspath(path))
    return decode_text(data)
