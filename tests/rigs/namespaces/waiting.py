"""Waiting for conditions in other processes, which can only be polled."""

import re
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

SECONDS_MAX: Final = 60.0
"""Default timeout for events that take a few seconds on an idle machine."""


def poll(
    condition: Callable[[], object], seconds: float, interval: float, longest: float = 0
) -> bool:
    """Poll until `condition` holds; return False on timeout.

    The pause between attempts starts at `interval` and backs off to `longest`, if that is longer.
    """
    deadline, longest = time.monotonic() + seconds, max(interval, longest)
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
        interval = min(1.5 * interval, longest)
    return True


def wait_until(
    what: str,
    condition: Callable[[], object],
    describe: Callable[[], object] = str,
    seconds: float = SECONDS_MAX,
    interval: float = 0.1,
) -> None:
    """Poll until `condition` holds. On timeout, fail with the diagnostics from `describe`."""
    if not poll(condition, seconds, interval):
        raise AssertionError(f"timed out after {seconds} s waiting for: {what}\n{describe()}")


def wait_for_log(
    process: "subprocess.Popen[bytes]", log: Path, pattern: str, offset: int = 0
) -> None:
    """Wait until a log matches a regular expression after byte `offset`, or its writer exits."""

    def read() -> str:
        return log.read_bytes()[offset:].decode(errors="replace")

    def has_logged() -> bool:
        status = process.poll()
        is_found = re.search(pattern, text := read()) is not None
        assert is_found or status is None, f"exit with status {status} before {pattern!r}:\n{text}"
        return is_found

    wait_until(f"{pattern!r} in the log", has_logged, read, interval=0.01)
