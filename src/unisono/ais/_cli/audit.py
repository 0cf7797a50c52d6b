"""Lines of the audit log, from the journal or a log file."""

import re
import subprocess
from collections import deque
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import UsageError
from unisono._base.ids import SECOND

LOG_FILE: Final = Path("/var/log/unisono-aisd/audit.log")
"""Where the how-to puts it; without it the journal is read."""
UNIT: Final = "_SYSTEMD_UNIT=unisono-aisd.service"
"""What the journal itself knows of a line; the name before a line is whatever its writer says."""
_LINE: Final = re.compile(r"ais-audit (ver=1 .*)")
_ESCAPE: Final = re.compile(r"\\x([0-9a-f]{2})")
_NUMBER: Final = re.compile(r"-?\d+")
_NAMES: Final = ("obj", "user", "why", "op")
"""Fields that are text, also when they look like numbers."""


def read_audit(
    file: Path | None, lines: int, *, is_followed: bool = False, only_denied: bool = False
) -> Iterator[dict[str, Any]]:
    """The last lines, and then what comes, if that is wanted."""
    found = (each for each in map(parse_line, _read(file, is_followed)) if each)
    wanted = (each for each in found if not only_denied or each.get("res") == "deny")
    yield from wanted if is_followed else deque(wanted, maxlen=max(0, lines))


def parse_line(line: str) -> dict[str, Any] | None:
    """What the line says, by field; None if it is no line of the audit log."""
    match = _LINE.search(line)
    if match is None:
        return None
    fields: dict[str, Any] = {}
    for word in match[1].split(" "):
        key, _, value = word.partition("=")
        is_number = key not in _NAMES and _NUMBER.fullmatch(value)
        fields[key] = int(value) if is_number else _plain(value)
    time = datetime.fromtimestamp(fields.get("t", 0) // SECOND, UTC).astimezone()
    return {"time": time.isoformat(sep=" "), **fields}


def _plain(value: str) -> str:
    data = _ESCAPE.sub(lambda match: chr(int(match[1], 16)), value)
    return data.encode("latin-1", errors="replace").decode(errors="backslashreplace")


def _read(file: Path | None, is_followed: bool) -> Iterator[str]:
    if file is None and LOG_FILE.exists():
        file = LOG_FILE
    if file is None:
        command = ["journalctl", UNIT, "-o", "cat", "--no-pager", "-n", "all"]
        command += ["-f"] if is_followed else []
    else:
        command = ["tail", "-n", "+1", *(["-F"] if is_followed else []), "--", str(file)]
    try:
        reading = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, errors="replace")
    except OSError as reason:
        raise UsageError(f"cannot run {command[0]}: {reason.strerror}; name the log file") from None
    with reading:
        assert reading.stdout is not None
        try:
            yield from reading.stdout
        except BaseException:  # nobody wants to read on
            reading.terminate()
            raise
    if reading.returncode > 0:
        raise UsageError(f"{command[0]} could not read the log: name the log file")
