"""Hypervisor driver for QEMU processes without libvirt.

The location is a QMP socket or a directory of them, as created by `qemu -qmp
unix:PATH,server=on,wait=off`. A VM is off if and only if its process has exited, regardless of what
its monitor reports. A VM that was never seen running is unknown.
"""

import asyncio
import os
import select
import signal
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from unisono._fencing.core.backend import Inventory, Machine
from unisono._fencing.daemon.hypervisors.hypervisor import HypervisorError, Stopped
from unisono._fencing.daemon.hypervisors.qmp import MonitorAbsent, Qmp
from unisono._fencing.limits import FENCING_MACHINES_MAX
from unisono._linux.syscalls import pidfd_send_signal

RETRY_SECONDS: Final = 2.0
"""Delay before an unresponsive socket is probed again."""
POLL_INTERVAL_SECONDS: Final = 0.01
MIGRATED_STATES: Final = ("postmigrate", "inmigrate")
"""QEMU run states in which the VM has migrated away or has not yet arrived."""
QUIT_SECONDS_MAX: Final = 5.0
"""Time allowed for QEMU to exit after `quit`, before it is killed."""


class _Process(NamedTuple):
    """A VM with its monitor socket and its QEMU process, which may have exited."""

    machine: Machine
    path: Path
    descriptor: int
    pid: int

    @property
    def is_running(self) -> bool:
        """Whether the process is still running. A zombie counts as exited."""
        poll = select.poll()
        poll.register(self.descriptor, select.POLLIN)
        return not poll.poll(0)


class QmpHypervisor:
    """Controls the VMs behind one QMP socket or one directory of sockets."""

    def __init__(self, location: str) -> None:
        self.location = location
        self._known: dict[Path, _Process] = {}
        self._unresponsive: dict[Path, str] = {}
        """The error for each unresponsive socket. These sockets are retried in the background."""
        self._changed: Callable[[], None] = lambda: None
        self._loop = asyncio.get_running_loop()
        self._retries: asyncio.Task[None] | None = None

    # -- Hypervisor interface ----------------------------------------------------------------------

    @property
    def error_message(self) -> str:
        """The errors of all unresponsive sockets, or "" if there are none."""
        return "; ".join(self._unresponsive.values())

    async def inventory(self) -> Inventory:
        """Return the VMs behind the current sockets, and known VMs that have since exited."""
        paths = [path for path in self._sockets() if not self._is_running(path)]
        self._unresponsive = {
            path: self._unresponsive[path] for path in paths if path in self._unresponsive
        }
        await asyncio.gather(
            *(self._probe(path) for path in paths if path not in self._unresponsive)
        )
        if self._unresponsive and (self._retries is None or self._retries.done()):
            self._retries = asyncio.create_task(self._retry_unresponsive())
        machines = (
            candidate.machine._replace(is_on=candidate.is_running)
            for candidate in self._known.values()
        )
        return Inventory(tuple(machines), tuple(self._unresponsive.values()))

    async def stop(self, machine: Machine) -> Stopped:
        """Send `quit` to QEMU, and kill the process if it does not exit in time."""
        process = self._find(machine)
        was_stopped, has_migrated = process.is_running, False
        with suppress(HypervisorError):  # an unresponsive process is killed below
            async with _monitor(process) as monitor:
                has_migrated = await _cancel_migration(monitor) in MIGRATED_STATES
                await monitor.execute("quit")
        if not await self._wait_for_exit(process):
            with suppress(ProcessLookupError):
                pidfd_send_signal(process.descriptor, signal.SIGKILL)
        return Stopped(was_stopped and not has_migrated, has_migrated)

    async def has_migrated(self, machine: Machine) -> bool:
        """Return False, because the reason for a process's exit is not available."""
        return False

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Raise HypervisorError, because this driver cannot launch QEMU."""
        raise HypervisorError(
            f"{self.location}: cannot start {machine.name}: the qmp backend cannot launch QEMU"
        )

    async def reset(self, machine: Machine) -> bool:
        """Reset the VM and wait for the RESET event; return False if that is not possible."""
        with suppress(HypervisorError):  # the caller falls back to `stop`
            async with _monitor(self._find(machine)) as monitor:
                if await _cancel_migration(monitor) in MIGRATED_STATES:
                    return False
                await monitor.execute("system_reset")
                await monitor.await_event("RESET")
                if not (await monitor.execute("query-status")).get("running"):  # paused
                    await monitor.execute("cont")
                return True
        return False

    def watch(self, changed: Callable[[], None]) -> None:
        """Register a callback for when a QEMU process exits."""
        self._changed = changed

    async def close(self) -> None:
        """Stop the retries and close all pidfds."""
        if self._retries is not None:
            self._retries.cancel()
        for path in list(self._known):
            self._forget(path)

    # -- Sockets and processes ---------------------------------------------------------------------

    def _sockets(self) -> Iterator[Path]:
        location = Path(self.location)
        try:
            if not location.is_dir():
                yield location
                return
            for count, path in enumerate(sorted(location.iterdir())):
                if count >= FENCING_MACHINES_MAX:
                    raise HypervisorError(
                        f"{location}: too many directory entries (maximum {FENCING_MACHINES_MAX})"
                    )
                if path.is_socket():
                    yield path
        except OSError as error:
            raise HypervisorError(f"{location}: {error.strerror}") from error

    async def _probe(self, path: Path) -> None:
        """Identify the VM behind a socket and start watching its process."""
        try:
            process = await _identify(path)
        except MonitorAbsent:
            self._unresponsive.pop(path, None)
            return
        except HypervisorError as error:
            self._unresponsive[path] = str(error)
            return
        self._unresponsive.pop(path, None)
        self._forget(path)
        self._known[path] = process
        self._loop.add_reader(process.descriptor, self._on_exit, process.descriptor)
        if len(self._known) > FENCING_MACHINES_MAX:
            ended = next(
                (candidate for candidate in self._known.values() if not candidate.is_running), None
            )
            self._forget(ended.path if ended else path)

    async def _retry_unresponsive(self) -> None:
        await asyncio.sleep(RETRY_SECONDS)
        await asyncio.gather(*map(self._probe, list(self._unresponsive)))

    def _on_exit(self, descriptor: int) -> None:
        self._loop.remove_reader(descriptor)
        self._changed()

    def _is_running(self, path: Path) -> bool:
        known = self._known.get(path)
        return known is not None and known.is_running

    def _find(self, machine: Machine) -> _Process:
        """Return the VM's process, preferring a running one to those that have exited."""
        matches = [
            candidate for candidate in self._known.values() if candidate.machine[:2] == machine[:2]
        ]
        for candidate in sorted(matches, key=lambda candidate: not candidate.is_running):
            return candidate
        raise HypervisorError(f"{self.location}: VM {machine.name} no longer exists")

    async def _wait_for_exit(self, process: _Process) -> bool:
        deadline = self._loop.time() + QUIT_SECONDS_MAX
        while process.is_running:
            if self._loop.time() > deadline:
                return False
            await asyncio.sleep(POLL_INTERVAL_SECONDS)
        return True

    def _forget(self, path: Path) -> None:
        known = self._known.pop(path, None)
        if known is not None:
            self._loop.remove_reader(known.descriptor)
            os.close(known.descriptor)


@asynccontextmanager
async def _monitor(process: _Process) -> AsyncIterator[Qmp]:
    """Connect to a process's monitor; raise HypervisorError if another process owns the socket."""
    async with Qmp(process.path) as monitor:
        os.close(monitor.pidfd)
        if monitor.pid != process.pid:
            raise HypervisorError(
                f"{process.path} now belongs to process {monitor.pid}, expected {process.pid}"
            )
        yield monitor


async def _cancel_migration(monitor: Qmp) -> object:
    """Cancel any outgoing migration, which could keep the VM alive, and return the run state."""
    await monitor.execute("migrate_cancel")
    return (await monitor.execute("query-status")).get("status")


async def _identify(path: Path) -> _Process:
    """Return the VM and process behind a socket; raise HypervisorError on failure."""
    monitor = Qmp(path, needs_identity=True)
    try:
        async with monitor:
            name = (await monitor.execute("query-name")).get("name") or path.stem
            uuid = (await monitor.execute("query-uuid")).get("UUID", "").lower()
    except BaseException as error:
        if monitor.pidfd >= 0:
            machine = _read_arguments(monitor.arguments, path)
            # A hung VM is the most likely one to need fencing, so use its command line instead.
            if machine is not None and isinstance(error, HypervisorError):
                return _Process(machine, path, monitor.pidfd, monitor.pid)
            os.close(monitor.pidfd)
        raise
    machine = Machine(name, uuid if uuid.strip("0-") else "", is_on=True)
    return _Process(machine, path, monitor.pidfd, monitor.pid)


def _read_arguments(arguments: Sequence[str], path: Path) -> Machine | None:
    """Return the VM named by a QEMU command line, provided that it mentions the socket."""
    values = dict(pairwise(arguments))
    name = values.get("-name", "").partition(",")[0].removeprefix("guest=")
    if not name or not any(path.name in argument for argument in arguments):
        return None
    return Machine(name, values.get("-uuid", "").lower(), is_on=True)
