"""The choice between the system-wide daemons and those of an instance directory."""

import os
from typing import TYPE_CHECKING, Final, TypeAlias

if TYPE_CHECKING:
    from pathlib import Path

INSTANCE_VARIABLE: Final = "UNISONO_INSTANCE"
"""The environment variable that names the default instance directory."""
Instance: TypeAlias = str | os.PathLike[str] | None
"""An instance directory, or None for the default."""


def find_instance(instance: Instance) -> "Path | None":
    """Return the instance directory to use, or None for the system-wide daemon."""
    directory = instance or os.environ.get(INSTANCE_VARIABLE)
    if not directory:
        return None
    from pathlib import Path  # slow to import, and the Corosync tools rarely need it

    return Path(directory)
