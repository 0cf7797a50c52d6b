"""Fencing history sources that run a local program: stonith_admin(8) or a custom command.

The program's run time and output size are limited, and output that cannot be parsed never counts as
a confirmation.
"""

import asyncio
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from math import isfinite
from shutil import which
from typing import Final
from xml.etree import ElementTree

from unisono._fencing.limits import FENCING_SOURCE_BYTES_MAX, FENCING_SOURCE_SECONDS_MAX

STONITH_ADMIN: Final = "stonith_admin"
_FENCING_ACTIONS: Final = ("off", "reboot")


class PacemakerHistory:
    """Reads Pacemaker's fencing history, which every cluster node keeps.

    An entry is dated by this host's clock, at the moment the local fencer learned of the
    completion. Only entries from before the fencer started carry the timestamps of other hosts.
    """

    name = "Pacemaker"

    @staticmethod
    def is_installed() -> bool:
        """Return True if stonith_admin is installed."""
        return which(STONITH_ADMIN) is not None

    async def find_last(self, host: str, node: int) -> float | None:
        """Return the Unix time of the host's latest successful fencing, or None."""
        # Without --verbose, only the oldest of several fencings by the same host is listed.
        output = await _run([STONITH_ADMIN, "--history", host, "--verbose", "--output-as=xml"])
        try:
            return max(_read_history(output, host), default=None)
        except (ElementTree.ParseError, ValueError) as reason:
            raise OSError(f"cannot parse the output of {STONITH_ADMIN}: {reason}") from reason


def _read_history(output: bytes, host: str) -> Iterator[float]:
    """Yield the completion time of each successful off or reboot action against `host`."""
    for event in ElementTree.fromstring(output).iter("fence_event"):
        is_done = event.get("status") == "success" and event.get("action") in _FENCING_ACTIONS
        if is_done and event.get("target") == host:
            yield _read_time(event.get("completed", ""))


class Command:
    """Runs the configured `confirm_command`.

    The command receives the host's name and node ID. It prints when the host was last fenced, as
    Unix time or as an ISO 8601 date with a time zone, or nothing if it never was. A non-zero exit
    status means that the history is unavailable.
    """

    def __init__(self, command: str) -> None:
        """Split the command line; raise ValueError if its quoting is invalid."""
        self._arguments = shlex.split(command)
        self.name = self._arguments[0]

    async def find_last(self, host: str, node: int) -> float | None:
        """Run the command and return the time that it prints, or None if it prints nothing."""
        output = (await _run([*self._arguments, host, str(node)])).decode(errors="replace").strip()
        try:
            return _read_time(output) if output else None
        except ValueError as reason:
            raise OSError(
                f"invalid output {output[:80]!r}: expected Unix time or a date with a time zone"
            ) from reason


def _read_time(text: str) -> float:
    """Parse Unix time or an ISO 8601 date with a time zone; raise ValueError otherwise."""
    with suppress(ValueError):
        if isfinite(seconds := float(text)):
            return seconds
    time = datetime.fromisoformat(text)
    if time.tzinfo is None:
        raise ValueError(f"timestamp {text!r} has no time zone")
    return time.timestamp()


async def _run(arguments: Sequence[str]) -> bytes:
    """Run a program and return its output; raise OSError if it fails or times out."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *arguments, stdin=asyncio.subprocess.DEVNULL, stdout=pipe, stderr=pipe
    )
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        async with asyncio.timeout(FENCING_SOURCE_SECONDS_MAX):
            output, error_output = await asyncio.gather(
                _read(process.stdout), _read(process.stderr)
            )
            status = await process.wait()
    except TimeoutError:
        raise OSError(f"command timed out after {FENCING_SOURCE_SECONDS_MAX} s") from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if status:
        text = error_output.decode(errors="replace").strip().partition("\n")[0]
        raise OSError(f"exit status {status}: {text or 'no error output'}")
    return output


async def _read(stream: asyncio.StreamReader) -> bytes:
    """Read until end of file; raise OSError if the size limit is exceeded."""
    data = b""
    while part := await stream.read(FENCING_SOURCE_BYTES_MAX):
        data += part
        if len(data) > FENCING_SOURCE_BYTES_MAX:
            raise OSError(f"command output exceeds {FENCING_SOURCE_BYTES_MAX} bytes")
    return data
