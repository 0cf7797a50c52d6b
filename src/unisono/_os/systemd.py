"""Whether advice about systemd is of any use here."""

import os
from typing import Final

RUN_DIR: Final = "/run/systemd/system"


def has_systemd() -> bool:
    """Return True if systemd manages this host or container, by the test of sd_booted(3)."""
    return os.access(RUN_DIR, os.F_OK)
