"""Where unisono-fenced keeps its sockets, PID file and state."""

import os
import zlib
from pathlib import Path
from typing import Final

from unisono._os.linux.endpoint import Endpoint

FENCED_RUN_DIR: Final = Path("/run/unisono-fenced")
"""The runtime directory of the system-wide unisono-fenced."""
FENCED_PID_FILES: Final = (f"{FENCED_RUN_DIR}/pid", "/run/unisono-fenced.pid")
"""Its PID file with and without systemd."""
FENCED_STATE_DIR: Final = Path("/var/lib/unisono-fenced")


def fenced_endpoint(directory: Path | None) -> Endpoint:
    """Return the endpoint on which unisono-fenced serves its status."""
    path = directory / "fenced-status.sock" if directory else FENCED_RUN_DIR / "status.sock"
    return Endpoint("unisono-fenced", path)


def fenced_control_path(directory: Path | None) -> Path:
    """Return the socket on which unisono-fenced serves its administrator and the libvirt hook."""
    return (directory or FENCED_RUN_DIR) / "fenced-control.sock"


def fenced_hosts_path(directory: Path | None) -> Path:
    """Return the socket on which unisono-fenced retires hosts without cluster mode."""
    return (directory or FENCED_RUN_DIR) / "fenced-hosts.sock"


def fenced_suffix(directory: Path | None) -> str:
    """Return what distinguishes the file names of one unisono-fenced from those of the others."""
    return f".{zlib.crc32(bytes(directory.resolve())):08x}" if directory else ""


def fenced_link_path(directory: Path) -> Path:
    """Return the link to the instance directory of a unisono-fenced on the system-wide ring."""
    return FENCED_RUN_DIR / f"instance{fenced_suffix(directory)}"


def find_fenced_instances() -> list[Path]:
    """Return the directories of this host's further unisono-fenced daemons, running or not."""
    named = FENCED_STATE_DIR.parent.glob(f"{FENCED_STATE_DIR.name}-*")
    paths = (*named, *FENCED_RUN_DIR.glob("instance.*"))
    return sorted({path.resolve() for path in paths if os.access(f"{path}/", os.F_OK)})


def unused_hook_path(control_socket: Path) -> Path:
    """Return the file that exists only while no host relies on that daemon's libvirt hook."""
    is_system_wide = control_socket.parent == FENCED_RUN_DIR
    directory = FENCED_STATE_DIR if is_system_wide else control_socket.parent
    return directory / "hook-unused"
