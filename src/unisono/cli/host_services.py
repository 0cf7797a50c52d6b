"""The AIS and fencing daemons of this host, so that the tools speak only of what it runs."""

import os
from pathlib import Path
from typing import Final

from unisono.ais.paths import ais_status_endpoint
from unisono.fencing.paths import FENCED_STATE_DIR, fenced_endpoint

AIS: Final = "unisono-aisd"
FENCING: Final = "unisono-fenced"
AIS_CONFIG_FILE: Final = Path("/etc/unisono-aisd.conf")


def find_services(instance: Path | None) -> list[str]:
    """Return the names of the daemons that run here, or have been set up to."""
    signs = {AIS: [ais_status_endpoint(instance).path], FENCING: [fenced_endpoint(instance).path]}
    if instance is None:
        signs[AIS].append(AIS_CONFIG_FILE)
        # An empty directory is left by a start that failed.
        signs[FENCING] += FENCED_STATE_DIR.glob("*")
    return [name for name in signs if any(os.access(x, os.F_OK) for x in signs[name] if x)]
