"""Running the system's own tools, and saying so when a check is not possible."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

TOOL_SECONDS_MAX: Final = 10


class ToolError(OSError):
    """A tool could not be run, or has failed with the exit status `status`."""

    def __init__(self, text: str, status: int | None = None) -> None:
        super().__init__(text)
        self.status = status


def find_tool(name: str) -> str | None:
    """Return the path of a tool, also if it is not on an ordinary user's PATH."""
    return shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin")


def run_tool(name: str, *arguments: str) -> str:
    """Return the output of a tool. Raises ToolError if it is missing, fails or hangs."""
    if (program := find_tool(name)) is None:
        raise ToolError(f"{name} is not installed")
    try:
        result = subprocess.run(
            [program, *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            env=os.environ | {"LC_ALL": "C"},
            timeout=TOOL_SECONDS_MAX,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise ToolError(f"{name} did not finish within {TOOL_SECONDS_MAX} s") from None
    if result.returncode:
        reason = result.stderr.strip().partition("\n")[0] or f"exit status {result.returncode}"
        raise ToolError(f"{name}: {reason}", result.returncode)
    return result.stdout


def query(name: str, *arguments: str) -> Any:
    """Return the decoded output of a tool that prints JSON when given `-j`."""
    return json.loads(run_tool(name, "-j", *arguments))


@contextmanager
def attempt(subject: str, notes: list[str]) -> Iterator[None]:
    """Add a note, instead of failing, if the block cannot read or understand its source."""
    try:
        yield
    except OSError as error:
        notes.append(f"{subject} could not be checked ({error.strerror or error})")
    except (ValueError, LookupError, TypeError, SyntaxError) as error:
        notes.append(f"{subject} could not be checked (unexpected data: {error})")
