"""Reading and parsing of the AIS audit log, from a file or the systemd journal."""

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
"""The location that the manual recommends. If this file does not exist, the journal is read."""
UNIT: Final = "_SYSTEMD_UNIT=unisono-aisd.service"
"""The journal filter. It uses a trusted field, since any process can forge a syslog identifier."""
_LINE: Final = re.compile(r"ais-audit (ver=1 .*)")
_ESCAPE: Final = re.compile(r"\\x([0-9a-f]{2})")
_NUMBER: Final = re.compile(r"-?\d+")
_TEXT_FIELDS: Final = ("obj", "user", "why", "op")
"""Fields that are kept as strings even if they look like numbers."""


def read_audit(
    file: Path | None, lines: int, *, follow: bool = False, only_denied: bool = False
) -> Iterator[dict[str, Any]]:
    """Yield the last `lines` audit records, or all existing and future ones if `follow` is set."""
    records = (record for record in map(parse_line, _read(file, follow)) if record)
    selected = (record for record in records if not only_denied or record.get("res") == "deny")
    yield from selected if follow else deque(selected, maxlen=max(0, lines))


def parse_line(line: str) -> dict[str, Any] | None:
    """Parse an audit log line into its fields. Return None for any other line."""
    match = _LINE.search(line)
    if match is None:
        return None
    fields: dict[str, Any] = {}
    for word in match[1].split(" "):
        key, _, value = word.partition("=")
        is_number = key not in _TEXT_FIELDS and _NUMBER.fullmatch(value)
        fields[key] = int(value) if is_number else _unescape(value)
    time = datetime.fromtimestamp(fields.get("t", 0) // SECOND, UTC).astimezone()
    return {"time": time.isoformat(sep=" "), **fields}


def _unescape(value: str) -> str:
    data = _ESCAPE.sub(lambda match: chr(int(match[1], 16)), value)
    return data.encode("latin-1", errors="replace").decode(errors="backslashreplace")


def _read(file: Path | None, follow: bool) -> Iterator[str]:
    if file is None and LOG_FILE.exists():
        file = LOG_FILE
    if file is None:
        command = ["journalctl", UNIT, "-o", "cat", "--no-pager", "-n", "all"]
        command += ["-f"] if follow else []
    else:
        command = ["tail", "-n", "+1", *(["-F"] if follow else []), "--", str(file)]
    try:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, errors="replace")
    except OSError as failure:
        raise UsageError(
            f"cannot run {command[0]}: {failure.strerror}; specify the log file as an argument"
        ) from None
    with process:
        assert process.stdout is not None
        try:
            yield from process.stdout
        except BaseException:  # including GeneratorExit, when the caller stops reading
            process.terminate()
            raise
    if process.returncode > 0:
        raise UsageError(
            f"cannot read the audit log: {command[0]} exited with status "
            f"{process.returncode}; specify a readable log file"
        )
