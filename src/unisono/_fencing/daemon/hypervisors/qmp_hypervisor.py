"""Machines of QEMU without libvirt: each is a process with a QMP socket.

Interface:   a socket, or a directory of them, as of `qemu -qmp unix:PATH,server=on,wait=off`.
Invariants:  a machine is off when its process has ended, and on otherwise, whatever its monitor
             says or keeps to itself; one that was never seen alive is not known.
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
from unisono._fencing.daemon.hypervisors.qmp import NobodyListens, Qmp
from unisono._fencing.limits import FENCING_MACHINES_MAX
from unisono._linux.syscalls import pidfd_send_signal

RETRY_SECONDS: Final = 2.0
"""Before a socket that did not answer is asked again."""
LOOK_SECONDS: Final = 0.01
ELSEWHERE: Final = ("postmigrate", "inmigrate")
"""States of a process whose machine has moved away, or has not come yet."""
QUIT_SECONDS_MAX: Final = 5.0
"""For a machine to end as it was told; then its process is killed."""


class _Process(NamedTuple):
    """A machine, its socket and its process, which may have ended."""

    machine: Machine
    path: Path
    descriptor: int
    """A pidfd."""
    pid: int

    @property
    def is_running(self) -> bool:
        """Whether it has not ended; a zombie has."""
        poll = select.poll()
        poll.register(self.descriptor, select.POLLIN)
        return not poll.poll(0)


class QmpHypervisor:
    """All machines at one place of the file system."""

    def __init__(self, place: str) -> None:
        self.place = place
        self._known: dict[Path, _Process] = {}
        self._silent: dict[Path, str] = {}
        """Sockets that did not answer, and why; they are asked again in the background."""
        self._changed: Callable[[], None] = lambda: None
        self._loop = asyncio.get_running_loop()
        self._retries: asyncio.Task[None] | None = None

    # -- Hypervisor --------------------------------------------------------------------------------

    @property
    def problem(self) -> str:
        """What sockets said that did not answer."""
        return "; ".join(self._silent.values())

    async def inventory(self) -> Inventory:
        """Those whose sockets are there, and those that have ended since."""
        there = [path for path in self._sockets() if not self._is_running(path)]
        self._silent = {path: self._silent[path] for path in there if path in self._silent}
        await asyncio.gather(*(self._meet(path) for path in there if path not in self._silent))
        if self._silent and (self._retries is None or self._retries.done()):
            self._retries = asyncio.create_task(self._ask_again())
        machines = (each.machine._replace(is_on=each.is_running) for each in self._known.values())
        return Inventory(tuple(machines), tuple(self._silent.values()))

    async def stop(self, machine: Machine) -> Stopped:
        """Tell QEMU to quit; kill the process if it does not."""
        process = self._find(machine)
        has_ended, has_left = process.is_running, False
        with suppress(HypervisorError):  # what does not listen is killed
            async with _monitor(process) as monitor:
                has_left = await _keep_here(monitor) in ELSEWHERE
                await monitor.execute("quit")
        if not await self._has_ended(process):
            with suppress(ProcessLookupError):
                pidfd_send_signal(process.descriptor, signal.SIGKILL)
        return Stopped(has_ended and not has_left, has_left)

    async def has_left(self, machine: Machine) -> bool:
        """A process that has ended does not say why."""
        return False

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Only whoever has started QEMU can do so again."""
        raise HypervisorError(f"{self.place}: QEMU machines without libvirt cannot be started here")

    async def reset(self, machine: Machine) -> bool:
        """Reset it, and see that it did: the guest of before has ended then."""
        with suppress(HypervisorError):  # what does not listen has to be killed
            async with _monitor(self._find(machine)) as monitor:
                if await _keep_here(monitor) in ELSEWHERE:
                    return False
                await monitor.execute("system_reset")
                await monitor.await_event("RESET")
                if not (await monitor.execute("query-status")).get("running"):  # it was paused
                    await monitor.execute("cont")
                return True
        return False

    def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed` when a machine has ended."""
        self._changed = changed

    async def close(self) -> None:
        """Machines go on."""
        if self._retries is not None:
            self._retries.cancel()
        for path in list(self._known):
            self._forget(path)

    # -- sockets and processes ---------------------------------------------------------------------

    def _sockets(self) -> Iterator[Path]:
        place = Path(self.place)
        try:
            if not place.is_dir():
                yield place
                return
            for count, path in enumerate(sorted(place.iterdir())):
                if count >= FENCING_MACHINES_MAX:
                    raise HypervisorError(f"{place}: more than {FENCING_MACHINES_MAX} files")
                if path.is_socket():
                    yield path
        except OSError as error:
            raise HypervisorError(f"{place}: {error.strerror}") from error

    async def _meet(self, path: Path) -> None:
        """Learn which machine is behind a socket."""
        try:
            process = await _identify(path)
        except NobodyListens:
            self._silent.pop(path, None)
            return
        except HypervisorError as error:
            self._silent[path] = str(error)
            return
        self._silent.pop(path, None)
        self._forget(path)
        self._known[path] = process
        self._loop.add_reader(process.descriptor, self._on_end, process.descriptor)
        if len(self._known) > FENCING_MACHINES_MAX:
            ended = next((each for each in self._known.values() if not each.is_running), None)
            self._forget(ended.path if ended else path)

    async def _ask_again(self) -> None:
        await asyncio.sleep(RETRY_SECONDS)
        await asyncio.gather(*map(self._meet, list(self._silent)))

    def _on_end(self, descriptor: int) -> None:
        self._loop.remove_reader(descriptor)
        self._changed()

    def _is_running(self, path: Path) -> bool:
        known = self._known.get(path)
        return known is not None and known.is_running

    def _find(self, machine: Machine) -> _Process:
        """The process that runs a machine; it may have had others before."""
        same = [each for each in self._known.values() if each.machine[:2] == machine[:2]]
        for each in sorted(same, key=lambda each: not each.is_running):
            return each
        raise HypervisorError(f"{self.place}: {machine.name} is gone")

    async def _has_ended(self, process: _Process) -> bool:
        end = self._loop.time() + QUIT_SECONDS_MAX
        while process.is_running:
            if self._loop.time() > end:
                return False
            await asyncio.sleep(LOOK_SECONDS)
        return True

    def _forget(self, path: Path) -> None:
        known = self._known.pop(path, None)
        if known is not None:
            self._loop.remove_reader(known.descriptor)
            os.close(known.descriptor)


@asynccontextmanager
async def _monitor(process: _Process) -> AsyncIterator[Qmp]:
    """The monitor of this process. HypervisorError, also when the socket is another one's now."""
    async with Qmp(process.path) as monitor:
        os.close(monitor.process)
        if monitor.pid != process.pid:
            raise HypervisorError(f"{process.path} belongs to process {monitor.pid} now")
        yield monitor


async def _keep_here(monitor: Qmp) -> object:
    """End a migration to another host, where the machine could go on; the state of the machine."""
    await monitor.execute("migrate_cancel")
    return (await monitor.execute("query-status")).get("status")


async def _identify(path: Path) -> _Process:
    """The machine behind a socket, and its process. HypervisorError."""
    monitor = Qmp(path, is_unknown=True)
    try:
        async with monitor:
            name = (await monitor.execute("query-name")).get("name") or path.stem
            uuid = (await monitor.execute("query-uuid")).get("UUID", "").lower()
    except BaseException as error:
        if monitor.process >= 0:
            machine = _read_arguments(monitor.arguments, path)
            # One that hangs is just what has to be switched off.
            if machine is not None and isinstance(error, HypervisorError):
                return _Process(machine, path, monitor.process, monitor.pid)
            os.close(monitor.process)
        raise
    machine = Machine(name, uuid if uuid.strip("0-") else "", is_on=True)
    return _Process(machine, path, monitor.process, monitor.pid)


def _read_arguments(arguments: Sequence[str], path: Path) -> Machine | None:
    """The machine that a command line of QEMU starts, if the socket is in it."""
    values = dict(pairwise(arguments))
    name = values.get("-name", "").partition(",")[0].removeprefix("guest=")
    if not name or not any(path.name in each for each in arguments):
        return None
    return Machine(name, values.get("-uuid", "").lower(), is_on=True)
