"""A minimal client for the QEMU Machine Protocol that runs one command at a time.

The peer is not trusted: at most one line is buffered, and every wait has a timeout.
"""

import asyncio
import json
import os
from collections import deque
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Final

from unisono._base.control import Credentials
from unisono._os.linux.endpoint import peer_credentials
from unisono._os.linux.syscalls import pidfd_open
from unisono.fencing.daemon.hypervisors.hypervisor import HypervisorError
from unisono.fencing.daemon.hypervisors.qemu_processes import (
    CommandLine,
    explain_impostor,
    read_command_line,
)

LINE_BYTES_MAX: Final = 64 * 1024
ANSWER_SECONDS_MAX: Final = 2.0
EVENTS_MAX: Final = 1_000
"""Maximum number of lines to read while waiting for a response or event."""


class MonitorAbsent(HypervisorError):
    """The monitor socket is missing, or the process that created it has exited."""


class Qmp:
    """A QMP connection, used as an async context manager. Failures raise HypervisorError."""

    def __init__(self, path: Path, *, needs_identity: bool = False) -> None:
        """Prepare a connection to `path`.

        If `needs_identity` is set, `pidfd` and `command` are filled in even if the monitor does
        not respond.
        """
        self._path = path
        self._needs_identity = needs_identity
        self.command = CommandLine(0, "", ())
        """The command line of the process that created the socket."""
        self._events: deque[object] = deque(maxlen=EVENTS_MAX)
        self.pidfd = -1
        """A pidfd of the process that created the socket, or -1. The caller must close it."""

    async def __aenter__(self) -> "Qmp":
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                self._reader, self._writer = await asyncio.open_unix_connection(
                    self._path, limit=LINE_BYTES_MAX
                )
        except (ConnectionRefusedError, FileNotFoundError) as error:
            raise MonitorAbsent(f"{self._path}: {error.strerror}") from error
        except (OSError, TimeoutError) as error:
            reason = getattr(error, "strerror", None) or "connection timed out"
            raise HypervisorError(f"{self._path}: {reason}") from error
        try:
            self._check_peer()
            await self._read_message()  # the QMP greeting
            self.pidfd = self._open_process()
            await self.execute("qmp_capabilities")
        except BaseException as error:
            if not self._needs_identity and self.pidfd >= 0:
                os.close(self.pidfd)
            elif self._needs_identity and self.pidfd < 0 and isinstance(error, HypervisorError):
                with suppress(HypervisorError):
                    self.pidfd = self._open_process()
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
        """Execute a command and return its result; raise HypervisorError if it fails."""
        self._writer.write(json.dumps({"execute": command}).encode() + b"\n")
        for _ in range(EVENTS_MAX):
            answer = await self._read_message()
            if "return" in answer:
                return answer["return"]
            if "error" in answer:
                reason = answer["error"]
                text = reason.get("desc", reason) if isinstance(reason, dict) else reason
                raise HypervisorError(f"{self._path}: {command} failed: {text}")
        raise HypervisorError(f"{self._path}: no response to {command} within {EVENTS_MAX} lines")

    async def await_event(self, name: str) -> None:
        """Wait for an event; one received earlier on this connection also counts."""
        for _ in range(EVENTS_MAX):
            if name in self._events:
                return
            await self._read_message()
        raise HypervisorError(f"{self._path}: no {name} event within {EVENTS_MAX} lines")

    async def _read_message(self) -> dict[str, Any]:
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                line = await self._reader.readline()
        except TimeoutError as error:
            hint = "if another client is connected, give this daemon a dedicated monitor"
            raise HypervisorError(
                f"{self._path}: no response within {ANSWER_SECONDS_MAX:g} s; {hint}"
            ) from error
        except (OSError, ValueError) as error:
            raise HypervisorError(f"{self._path}: {error}") from error
        if not line:
            raise HypervisorError(f"{self._path}: QEMU closed the connection")
        try:
            message = json.loads(line)
        except ValueError:
            message = None
        if not isinstance(message, dict):
            raise HypervisorError(f"{self._path} is not a QMP monitor: expected a JSON object")
        if "event" in message:
            self._events.append(message["event"])
        return message

    def _check_peer(self) -> Credentials:
        """Return the peer's credentials, unless any local user could be posing as a VM."""
        try:
            peer = peer_credentials(self._writer.get_extra_info("socket"))
        except OSError as error:  # asyncio closes the socket if an exiting QEMU resets it
            raise HypervisorError(f"{self._path}: QEMU closed the connection") from error
        if problem := explain_impostor(peer.uid, self._path.parent):
            raise HypervisorError(f"{self._path}: {problem}")
        return peer

    def _open_process(self) -> int:
        """Return a pidfd for the peer, after checking that it is QEMU.

        If the peer responds both before and after this call, its pid cannot have been reused.
        """
        pid = self._check_peer().pid
        try:
            if pid > 0:
                self.command = read_command_line(pid)
            if not self.command.is_qemu:
                text = self.command.program or "a process in another namespace"
                raise HypervisorError(
                    f"{self._path} was created by {text} (pid {pid}) rather than by QEMU, so the "
                    "VM's power state cannot be verified"
                )
            return pidfd_open(pid)
        except OSError as error:
            raise HypervisorError(f"{self._path}: process {pid}: {error.strerror}") from error
