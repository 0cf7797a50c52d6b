"""The choice between the system-wide daemons and those of an instance directory."""

import os
from pathlib import Path
from typing import Final

INSTANCE_VARIABLE: Final = "UNISONO_INSTANCE"
"""The environment variable that names the default instance directory."""


def find_instance(instance: str | os.PathLike[str] | None) -> Path | None:
    """Return the instance directory to use, or None for the system-wide daemon."""
    directory = instance or os.environ.get(INSTANCE_VARIABLE)
    return Path(directory) if directory else None
