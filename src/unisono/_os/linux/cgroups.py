"""Control groups of both versions, and the memory that they allow a process (cgroups(7))."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

CGROUPS: Final = Path("/sys/fs/cgroup")
_SELF: Final = Path("/proc/self")
_MEMORY_LIMITS: Final = "memory.max", "memory.high", "memory.limit_in_bytes"


def list_cgroups(process: Path, mount: Path) -> Iterator[Path]:
    """Yield the control groups of the process with a directory in /proc, and their ancestors.

    Some may not exist: a container can see the host's path, but has its own group as the root.
    """
    with suppress(OSError):
        for line in (process / "cgroup").read_text(errors="replace").splitlines():
            _, controllers, name = line.split(":", 2)
            root, group = mount / (controllers or "unified"), Path(name.lstrip("/"))
            if not controllers and not root.exists():
                root = mount
            yield from (root / path for path in (group, *group.parents))


def read_memory_limit(process: Path = _SELF, mount: Path = CGROUPS) -> int:
    """Return the lowest limit of a process's control groups in bytes, or else the host's memory."""
    limit = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    for group in list_cgroups(process, mount):
        for name in _MEMORY_LIMITS:
            with suppress(OSError, ValueError):  # another version or controller, or "max"
                limit = min(limit, int((group / name).read_bytes()))
    return limit


def read_resident_bytes() -> int:
    """Return the resident memory of this process, or 0 if /proc cannot be read."""
    try:
        return int((_SELF / "statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return 0
