"""Tells the end of this host's daemon from a restart or a reboot.

The other hosts go on relying on the libvirt hook of a stopped daemon. One that may not come back
withdraws the hook first, because its host may have no code left with which to do that later.
"""

import asyncio
import os
import subprocess
from pathlib import Path
from typing import Final

UNIT: Final = "unisono-fenced"
UNITS_DIRECTORY: Final = Path("/etc/systemd/system")
DEBIAN_DIRECTORY: Final = Path("/usr/lib/python3/dist-packages")
SYSTEM_STATE: Final = ("systemctl", "is-system-running")
SYSTEM_STATE_SECONDS_MAX: Final = 3.0


async def is_final_stop() -> bool:
    """Return True if this may be the last chance to withdraw the hook."""
    try:
        return await asyncio.to_thread(_is_final_stop)
    except (OSError, RuntimeError, subprocess.TimeoutExpired):
        return True


def _is_final_stop() -> bool:
    unit = Path(os.environ.get("RUNTIME_DIRECTORY", "").rpartition(":")[2]).name
    is_service = unit.partition("@")[0] == UNIT
    if not Path(__file__).exists():
        return True
    if is_service and not any(UNITS_DIRECTORY.glob(f"*/{unit}.service")):
        return True
    if not is_service or Path(__file__).is_relative_to(DEBIAN_DIRECTORY):
        return False
    # Unlike dpkg, pip runs no script before it removes a package.
    state = subprocess.run(
        SYSTEM_STATE, capture_output=True, timeout=SYSTEM_STATE_SECONDS_MAX, check=False
    )
    return state.stdout.strip() != b"stopping"
