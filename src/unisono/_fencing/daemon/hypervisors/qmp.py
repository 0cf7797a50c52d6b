"""QMP: one question or order at a time to a QEMU process, over its monitor socket.

See also:    QEMU's documentation, "QEMU Machine Protocol".
Invariants:  whoever is at the other end, at most a line is held, and every wait has an end.
"""

import asyncio
import json
import os
import socket
import struct
from collections import deque
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Final

from unisono._fencing.daemon.hypervisors.hypervisor import HypervisorError
from unisono._linux.syscalls import pidfd_open

LINE_BYTES_MAX: Final = 64 * 1024
ANSWER_SECONDS_MAX: Final = 2.0
EVENTS_MAX: Final = 1_000
"""Lines that are read before an answer has to be among them."""
_CREDENTIALS: Final = struct.Struct("3i")


class NobodyListens(HypervisorError):
    """The socket was left by a process that has ended, or is gone."""


class Qmp:
    """One connection: `async with Qmp(path) as monitor`. HypervisorError for all that fails."""

    def __init__(self, path: Path, *, is_unknown: bool = False) -> None:
        """`is_unknown`: `process` and `arguments` are wanted even when it does not answer."""
        self._path = path
        self._is_unknown = is_unknown
        self.arguments: list[str] = []
        """Of QEMU's command line."""
        self._events: deque[object] = deque(maxlen=EVENTS_MAX)
        self.process = -1
        """A descriptor of the process (pidfd) that has made the socket; the caller closes it."""
        self.pid = 0
        """Its number."""

    async def __aenter__(self) -> "Qmp":
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                self._reader, self._writer = await asyncio.open_unix_connection(
                    self._path, limit=LINE_BYTES_MAX
                )
        except (ConnectionRefusedError, FileNotFoundError) as error:
            raise NobodyListens(f"{self._path}: {error.strerror}") from error
        except (OSError, TimeoutError) as error:
            reason = getattr(error, "strerror", None) or "no answer"
            raise HypervisorError(f"{self._path}: {reason}") from error
        try:
            await self._line()  # its greeting
            self.process = self._open_process()
            await self.execute("qmp_capabilities")
        except BaseException as error:
            if not self._is_unknown and self.process >= 0:
                os.close(self.process)
            elif self._is_unknown and self.process < 0 and isinstance(error, HypervisorError):
                with suppress(HypervisorError):
                    self.process = self._open_process()
            await self.__aexit__(None, None, None)
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._writer.close()

    async def execute(self, command: str) -> Any:
        """What it returns; HypervisorError with its reason when it refuses."""
        self._writer.write(json.dumps({"execute": command}).encode() + b"\n")
        for _ in range(EVENTS_MAX):
            answer = await self._line()
            if "return" in answer:
                return answer["return"]
            if "error" in answer:
                reason = answer["error"]
                text = reason.get("desc", reason) if isinstance(reason, dict) else reason
                raise HypervisorError(f"{self._path}: {command} is refused: {text}")
        raise HypervisorError(f"{self._path}: no answer to {command} among {EVENTS_MAX} lines")

    async def await_event(self, name: str) -> None:
        """Return when an event of this name has come since the connection was made."""
        for _ in range(EVENTS_MAX):
            if name in self._events:
                return
            await self._line()
        raise HypervisorError(f"{self._path}: no event {name} among {EVENTS_MAX} lines")

    async def _line(self) -> dict[str, Any]:
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                line = await self._reader.readline()
        except TimeoutError as error:
            hint = "another program may be connected: give this daemon a monitor of its own"
            raise HypervisorError(f"{self._path}: no answer; {hint}") from error
        except (OSError, ValueError) as error:
            raise HypervisorError(f"{self._path}: {error}") from error
        if not line:
            raise HypervisorError(f"{self._path}: QEMU has closed the connection")
        try:
            message = json.loads(line)
        except ValueError:
            message = None
        if not isinstance(message, dict):
            raise HypervisorError(f"{self._path}: this is no QMP monitor")
        if "event" in message:
            self._events.append(message["event"])
        return message

    def _open_process(self) -> int:
        """It has just spoken, so that its number cannot be another's yet if it speaks again."""
        connection: socket.socket = self._writer.get_extra_info("socket")
        raw = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        self.pid = pid = _CREDENTIALS.unpack(raw)[0]
        try:
            words = Path(f"/proc/{pid}/cmdline").read_bytes() if pid > 0 else b""
            name, *self.arguments = words.decode(errors="replace").split("\0")
            if not ("qemu" in name or "kvm" in name):
                text = name or "a process of another namespace"
                raise HypervisorError(
                    f"{self._path} was made by {text} (pid {pid}), not by QEMU itself: then nobody "
                    "can see whether the machine is off"
                )
            return pidfd_open(pid)
        except OSError as error:
            raise HypervisorError(f"{self._path}: process {pid}: {error.strerror}") from error
