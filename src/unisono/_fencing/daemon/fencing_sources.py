"""Fencing sources: programs of this host that know when another host was fenced.

Interface:   `PacemakerHistory`, `Command`: each is a `Source` of the module confirmation.
Corosync:    stonith_admin(8) of Pacemaker.
Invariants:  a program that hangs is ended, and what it says is bounded; only what it clearly says
             counts.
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
_SWITCHED_OFF: Final = ("off", "reboot")


class PacemakerHistory:
    """Pacemaker's list of fencings, which each of its hosts keeps.

    An entry has the time at which this host's fencer heard that it was done, by this host's clock.
    Only entries from before the fencer's start come from others, with the times of theirs.
    """

    name = "Pacemaker"

    @staticmethod
    def is_there() -> bool:
        """Whether this host has Pacemaker's tools."""
        return which(STONITH_ADMIN) is not None

    async def find_last(self, host: str, node: int) -> float | None:
        """The newest successful fencing of this host."""
        # Without --verbose, only the oldest of several fencings by the same host is shown.
        said = await _run([STONITH_ADMIN, "--history", host, "--verbose", "--output-as=xml"])
        try:
            return max(_read_history(said, host), default=None)
        except (ElementTree.ParseError, ValueError) as reason:
            raise OSError(f"{STONITH_ADMIN}'s history cannot be read: {reason}") from reason


def _read_history(said: bytes, host: str) -> Iterator[float]:
    """When this host was switched off. ValueError, ParseError."""
    for event in ElementTree.fromstring(said).iter("fence_event"):
        is_done = event.get("status") == "success" and event.get("action") in _SWITCHED_OFF
        if is_done and event.get("target") == host:
            yield _read_time(event.get("completed", ""))


class Command:
    """A program of the administrator's.

    It gets the host's name and node id, and prints when the host was last fenced: seconds since
    1970 or a date with its time zone; nothing if it never was. Another exit status than 0 says that
    it does not know.
    """

    def __init__(self, command: str) -> None:
        """ValueError unless it is a command line."""
        self._arguments = shlex.split(command)
        self.name = self._arguments[0]

    async def find_last(self, host: str, node: int) -> float | None:
        """What it prints."""
        said = (await _run([*self._arguments, host, str(node)])).decode(errors="replace").strip()
        try:
            return _read_time(said) if said else None
        except ValueError as reason:
            raise OSError(f"it prints {said[:80]!r}, and not a time") from reason


def _read_time(text: str) -> float:
    """Seconds since 1970; ValueError."""
    with suppress(ValueError):
        if isfinite(seconds := float(text)):
            return seconds
    time = datetime.fromisoformat(text)
    if time.tzinfo is None:
        raise ValueError(f"{text} has no time zone")
    return time.timestamp()


async def _run(arguments: Sequence[str]) -> bytes:
    """What the program prints. OSError when it fails or takes too long."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *arguments, stdin=asyncio.subprocess.DEVNULL, stdout=pipe, stderr=pipe
    )
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        async with asyncio.timeout(FENCING_SOURCE_SECONDS_MAX):
            said, complaint = await asyncio.gather(_read(process.stdout), _read(process.stderr))
            status = await process.wait()
    except TimeoutError:
        raise OSError(f"it has not ended within {FENCING_SOURCE_SECONDS_MAX} s") from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if status:
        text = complaint.decode(errors="replace").strip().partition("\n")[0]
        raise OSError(f"exit status {status}: {text or 'no reason given'}")
    return said


async def _read(stream: asyncio.StreamReader) -> bytes:
    """All of it; OSError when it is too much."""
    data = b""
    while part := await stream.read(FENCING_SOURCE_BYTES_MAX):
        data += part
        if len(data) > FENCING_SOURCE_BYTES_MAX:
            raise OSError(f"it prints more than {FENCING_SOURCE_BYTES_MAX} bytes")
    return data
