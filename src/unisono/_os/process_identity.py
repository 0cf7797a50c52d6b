"""Boot id and start time, which together identify a process despite pid reuse.

Containers may hide /proc. The functions then return zeros.
"""

from pathlib import Path
from typing import Final

BOOT_ID_BYTES: Final = 16
_START_FIELD: Final = 22
_FIELDS_BEFORE_STATE: Final = 2
_EXITED_STATES: Final = (b"Z", b"X")
"""The states in /proc/PID/stat of a process that has exited."""


def boot_id() -> bytes:
    """Return the 16 random bytes that identify the current boot of this host."""
    try:
        text = Path("/proc/sys/kernel/random/boot_id").read_text()
        value = bytes.fromhex(text.strip().replace("-", ""))
    except (OSError, ValueError):
        return bytes(BOOT_ID_BYTES)
    return value if len(value) == BOOT_ID_BYTES else bytes(BOOT_ID_BYTES)


def start_ticks(pid: int) -> int:
    """Return the start time of a process in clock ticks since boot, or 0 if it has exited.

    A zombie counts as having exited.
    """
    try:
        # The second field is the command name in parentheses. It may contain any bytes.
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        if fields[0] in _EXITED_STATES:
            return 0
        return int(fields[_START_FIELD - _FIELDS_BEFORE_STATE - 1])
    except (OSError, ValueError, IndexError):
        return 0
