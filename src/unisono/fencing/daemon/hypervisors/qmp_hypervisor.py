"""Hypervisor driver for QEMU processes without libvirt.

The location is a QMP socket or a directory of them, as created by `qemu -qmp
unix:PATH,server=on,wait=off`. A VM is off if and only if its process has exited, regardless of what
its monitor reports. A VM that was never seen running is unknown. A missing or stale socket proves
nothing, so the driver also looks for QEMU processes in /proc.

`QmpHypervisor` watches each process through a pidfd, and sends commands to its monitor with `Qmp`,
a minimal client for the QEMU Machine Protocol.
"""

from __future__ import annotations

import asyncio
import json
import os
import select
import signal
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from unisono._base.ids import Credentials
from unisono._os.exhaustion import suppress_unless_exhausted
from unisono._os.linux.endpoint import peer_credentials
from unisono._os.linux.syscalls import pidfd_open, pidfd_send_signal
from unisono.fencing.core.backend import CLONED_TEXT, Focus, Inventory, Machine
from unisono.fencing.daemon.hypervisors.hypervisor import Ending, HypervisorError, Stopped
from unisono.fencing.daemon.hypervisors.qemu_processes import (
    CommandLine,
    explain_impostor,
    is_authorised,
    is_in_other_network,
    normalize_uuid,
    qemu_processes,
    read_command_line,
    read_credentials,
    sees_other_directory,
)
from unisono.fencing.daemon.hypervisors.states import (
    ABORTED_HANDOVER,
    UNCLASSIFIED_TEXT,
    Meaning,
    State,
    classify_qemu,
)
from unisono.fencing.limits import FENCING_MACHINES_MAX

RETRY_SECONDS: Final = 2.0
"""Delay before an unresponsive socket is probed again."""
POLL_INTERVAL_SECONDS: Final = 0.01
HANDOVER_SECONDS_MAX: Final = 2.0
OWNING: Final = (Meaning.RUNNING, Meaning.HALTED)
"""The states in which the VM has neither migrated away nor has yet to arrive."""
STATE_SECONDS_MAX: Final = 0.5
"""How long an inventory waits for run states, so that a hung VM does not block the others."""
QUIT_SECONDS_MAX: Final = 5.0
"""Time allowed for QEMU to exit after `quit`, before it is killed."""
ANSWER_SECONDS_MAX: Final = 2.0
LINE_BYTES_MAX: Final = 64 * 1024
EVENTS_MAX: Final = 1_000
"""Maximum number of lines to read while waiting for a response or event."""
_SocketId = tuple[int, int]
"""The inode number and change time of a socket."""


class _Process(NamedTuple):
    """A VM with its monitor socket and its QEMU process, which may have exited."""

    machine: Machine
    path: Path | None
    """The monitor socket, or None if the process was found without one."""
    descriptor: int
    command: CommandLine

    @property
    def is_incoming(self) -> bool:
        """Whether the process was started as the target of a migration."""
        return "-incoming" in self.command.arguments

    @property
    def is_running(self) -> bool:
        """Whether the process is still running. A zombie counts as exited."""
        poll = select.poll()
        poll.register(self.descriptor, select.POLLIN)
        return not poll.poll(0)


class QmpHypervisor:
    """Controls the VMs behind one QMP socket or one directory of sockets."""

    can_overlap = False

    def __init__(
        self,
        location: str,
        all_locations: Callable[[], Iterable[str]] = tuple,
        *,
        is_clustered: bool = False,
    ) -> None:
        """Create the driver. It leaves processes with a socket in `all_locations` to others.

        Unless `is_clustered`, a VM whose process has exited is listed as off. A cluster keeps its
        own record of such VMs, and would treat a listed VM as defined on this host. The name would
        then be ambiguous as soon as another host ran a different VM under it.
        """
        self.location = location
        self._all_locations = all_locations
        self._is_clustered = is_clustered
        self._known: dict[int, _Process] = {}
        """The running processes and the last process of each VM that is off, by pidfd."""
        self._superseded: deque[str] = deque(maxlen=FENCING_MACHINES_MAX)
        """The exited VMs that a request can address although they are not in `_known`."""
        self._identified: dict[Path, tuple[_SocketId, int]] = {}
        """The pid behind each socket, which is asked again only if the socket is replaced."""
        self._unresponsive: dict[Path, str] = {}
        """The error for each unresponsive socket. These sockets are retried in the background."""
        self._state_queries: dict[int, asyncio.Task[bool]] = {}
        """The unfinished queries of run states, by pidfd."""
        self._handed_over: dict[int, bool] = {}
        """The pidfds of the processes that were last seen at the idle end of a migration, each with
        whether it is known to have sent the VM away.
        """
        self._refusals: dict[int, str] = {}
        """Why `stop` would fail in each process's latest state, or "", by pidfd."""
        self._token = os.urandom(8).hex()
        """Makes a pidfd unique across restarts, so that it can serve as the mark of a migration."""
        self._stopped: set[int] = set()
        """The pidfds of the processes whose VM this driver has stopped while it ran here."""
        self._users = {0, os.geteuid()}
        """The users whose processes can be VMs: these two, and any found behind a socket."""
        self._changed: Callable[[], None] = lambda: None
        self._loop = asyncio.get_running_loop()
        self._retries: asyncio.Task[None] | None = None

    # -- Hypervisor interface ----------------------------------------------------------------------

    @property
    def error_message(self) -> str:
        """The errors of all unresponsive sockets, or "" if there are none."""
        return "; ".join(self._unresponsive.values())

    async def inventory(self, focus: Focus | None = None) -> Inventory:
        """Return the running VMs and, outside a cluster, known VMs that have since exited."""
        try:
            return await self._scan()
        except OSError as error:
            raise HypervisorError(f"{self.location}: {error}") from error

    async def _scan(self) -> Inventory:
        sockets, pids = list(self._sockets()), self._running_pids()
        self._identified = {
            path: self._identified[path] for path in sockets if self._is_identified(path, pids)
        }
        paths = [path for path in sockets if path not in self._identified]
        self._unresponsive = {
            path: self._unresponsive[path] for path in paths if path in self._unresponsive
        }
        await asyncio.gather(
            *(self._probe(path) for path in paths if path not in self._unresponsive)
        )
        if self._unresponsive and (self._retries is None or self._retries.done()):
            self._retries = asyncio.create_task(self._retry_unresponsive())
        self._adopt_processes_without_socket()
        migrating = await self._find_migrating()
        known = (each.machine._replace(is_on=each.is_running) for each in self._known.values())
        machines = tuple(machine for machine in known if machine.is_on or not self._is_clustered)
        # Any other exit may follow a migration between two scans. Calling that the end of the run
        # would report a VM as off while it runs on a silent host.
        ended = frozenset(self._known[each].machine.identity for each in self._stopped)
        ended -= {
            each.machine.identity
            for each in self._known.values()
            if each.is_running or each.descriptor not in self._stopped
        }
        sources = (self._known[each] for each, has_sent in self._handed_over.items() if has_sent)
        marks = {each.machine.identity: f"{self._token}/{each.descriptor}" for each in sources}
        errors = tuple(self._unresponsive.values())
        refused = ((self._known[each], text) for each, text in self._refusals.items() if text)
        refusals = {each.machine.identity: text for each, text in refused if each.is_running}
        return Inventory(
            machines, errors, frozenset(), migrating, ended, frozenset(marks), marks, refusals
        )

    async def stop(self, machine: Machine) -> Stopped:
        """End all of the VM's processes; there are two during a migration within the host."""
        processes = self._find(machine)
        booted = (each.command for each in processes if not each.is_incoming)
        if len({command.machine.name for command in booted}) > 1:
            raise HypervisorError(CLONED_TEXT)
        known = [each for each in self._known.values() if each.machine.identity == machine.identity]
        # A busy monitor can hide a migration. A cluster settles that by asking all of its hosts.
        results = await asyncio.gather(
            *(
                _quit(each, assume_idle=self._is_clustered or each.descriptor in self._handed_over)
                for each in processes
            )
        )
        for process, is_local in zip(processes, results, strict=True):
            self._note_handover(process, is_idle=not is_local)
        if was_stopped := any(results):
            self._stopped.update(each.descriptor for each in known if self._is_known(each))
            self._changed()  # a scan may already have found the process gone
        return Stopped(was_stopped, has_migrated=bool(results) and not was_stopped)

    async def find_ending(self, machine: Machine) -> Ending:
        """Return how the VM was last seen, or UNKNOWN. QEMU leaves no record of its exit."""
        identity = machine.identity
        known = [each for each in self._known.values() if each.machine.identity == identity]
        if not known and identity not in self._superseded:  # it ran before the daemon started
            self._superseded.append(identity)
            await self.inventory()
        if self._find(machine):
            raise HypervisorError(f"{self.location}: {machine.name} has a QEMU process")
        if not known:  # it may have migrated while no daemon was watching
            return Ending.UNKNOWN
        has_left = all(each.descriptor in self._handed_over for each in known)
        return Ending.MIGRATED if has_left else Ending.HERE

    def recall(self, machine: Machine) -> None:
        """Do nothing, because a process that has exited leaves no trace."""

    def mark_running_elsewhere(self, uuid: str) -> None:
        """Do nothing, because this driver keeps no record of saved VMs."""

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Raise HypervisorError, because this driver cannot launch QEMU."""
        raise HypervisorError(
            f"{self.location}: cannot start {machine.name}: the qmp backend cannot launch QEMU"
        )

    async def reset(self, machine: Machine) -> bool:
        """Reset the VM and wait for the RESET event; return False if that is not possible."""
        processes = self._find(machine)
        if len(processes) != 1:
            return False
        with suppress(HypervisorError):  # the caller falls back to `stop`
            async with _monitor(processes[0]) as monitor:
                return await _reset(monitor)
        return False

    def watch(self, changed: Callable[[], None]) -> None:
        """Register a callback for when a QEMU process exits."""
        self._changed = changed

    async def close(self) -> None:
        """Stop the retries and close all pidfds."""
        if self._retries is not None:
            self._retries.cancel()
        for query in self._state_queries.values():
            query.cancel()
        for process in list(self._known.values()):
            self._forget(process)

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
            socket_id = _socket_id(path)
            process = await _identify(path)
        except MonitorAbsent:
            self._unresponsive.pop(path, None)
            return
        except HypervisorError as error:
            self._unresponsive[path] = str(error)
            return
        self._unresponsive.pop(path, None)
        self._remember(process)
        # QEMU may have changed its user since creating the socket.
        with suppress_unless_exhausted():
            self._users.add(read_credentials(process.command.pid)[0])
        self._identified[path] = socket_id, process.command.pid

    async def _find_migrating(self) -> frozenset[str]:
        """Return the UUIDs of the VMs whose processes here await their memory or have sent it.

        A reboot must reset the end of a migration that runs the VM, and terminate the other.
        A process whose state is unknown counts as migrating, so that it never displaces one that
        is known to run the VM.
        """
        running = [process for process in self._known.values() if process.is_running]
        for process in running:
            if process.descriptor not in self._state_queries:  # concurrent scans share a query
                query = asyncio.create_task(self._is_migrating(process))
                query.add_done_callback(partial(self._state_queries.pop, process.descriptor))
                self._state_queries[process.descriptor] = query
        queries = {process: self._state_queries[process.descriptor] for process in running}
        if queries:
            await asyncio.wait(queries.values(), timeout=STATE_SECONDS_MAX)
        migrating = {
            process for process, query in queries.items() if not query.done() or query.result()
        }
        settled = {process.machine.uuid for process in running if process not in migrating}
        return frozenset(process.machine.uuid for process in migrating) - settled - {""}

    async def _is_migrating(self, process: _Process) -> bool:
        with suppress(HypervisorError):
            async with _monitor(process) as monitor:
                state = await _run_state(monitor)
                is_idle, has_sent = state.meaning not in OWNING, state.meaning is Meaning.SENT
                self._note_handover(process, is_idle=is_idle, has_sent=has_sent)
                if self._is_known(process):
                    self._refusals[process.descriptor] = _explain_refusal(process, state)
                if process.is_incoming and not is_idle:
                    self._forget_sources(process)
                return is_idle
        return True

    def _forget_sources(self, target: _Process) -> None:
        """Forget the exited sources of a VM that has arrived here, or it would count as gone."""
        for other in [self._known[each] for each in self._handed_over]:
            if other.machine.identity == target.machine.identity and not other.is_running:
                self._forget(other)

    def _is_known(self, process: _Process) -> bool:
        known = self._known.get(process.descriptor)
        return known is not None and known.command == process.command  # pidfds are reused

    def _note_handover(self, process: _Process, *, is_idle: bool, has_sent: bool = False) -> None:
        if self._is_known(process):
            has_sent |= self._handed_over.pop(process.descriptor, False)
            if is_idle:
                self._handed_over[process.descriptor] = has_sent

    def _adopt_processes_without_socket(self) -> None:
        """Watch QEMU processes that run a known VM, or whose socket in `location` is gone."""
        pids = self._running_pids()
        known = {process.machine.identity for process in self._known.values()}
        known.update(self._superseded)
        location = Path(self.location)
        directory = location if location.is_dir() else location.parent
        for command in qemu_processes():
            if command.pid in pids or not is_authorised(command.pid, self._users, directory):
                continue
            machine = command.machine
            if path := command.find_socket(self.location):
                if not sees_other_directory(command.pid, path.parent):
                    self._adopt(machine._replace(name=machine.name or path.stem), command)
            elif (
                machine.identity in known
                and not any(map(command.find_socket, self._all_locations()))
                and not is_in_other_network(command.pid)
            ):
                self._adopt(machine, command)

    def _adopt(self, machine: Machine, command: CommandLine) -> None:
        with suppress(ProcessLookupError), ExitStack() as unused:
            process = _Process(machine, None, pidfd_open(command.pid), command)
            unused.callback(os.close, process.descriptor)
            with suppress_unless_exhausted():
                if read_command_line(command.pid) == command:  # the pid has not been reused
                    unused.pop_all()
                    self._remember(process)

    def _remember(self, process: _Process) -> None:
        """Watch a process, and forget any exited process with its name or UUID."""
        for other in list(self._known.values()):
            if other.is_running:
                if other.command.pid == process.command.pid:
                    os.close(process.descriptor)  # an operation may be using the older one
                    self._known[other.descriptor] = process._replace(descriptor=other.descriptor)
                    return
            elif _may_be_same(other.machine, process.machine):
                self._forget(other)
                if other.machine.uuid not in ("", process.machine.uuid):
                    self._superseded.append(other.machine.uuid)
        self._known[process.descriptor] = process
        self._loop.add_reader(process.descriptor, self._on_exit, process.descriptor)
        if len(self._known) > FENCING_MACHINES_MAX:
            ended = (other for other in self._known.values() if not other.is_running)
            self._forget(next(ended, process))

    async def _retry_unresponsive(self) -> None:
        await asyncio.sleep(RETRY_SECONDS)
        with suppress(OSError):  # the socket is not marked as identified, so a scan asks again
            await asyncio.gather(*map(self._probe, list(self._unresponsive)))

    def _on_exit(self, descriptor: int) -> None:
        self._loop.remove_reader(descriptor)
        self._changed()

    def _is_identified(self, path: Path, pids: set[int]) -> bool:
        socket_id, pid = self._identified.get(path, (None, 0))
        return pid in pids and socket_id == _socket_id(path)

    def _running_pids(self) -> set[int]:
        return {known.command.pid for known in self._known.values() if known.is_running}

    def _find(self, machine: Machine) -> list[_Process]:
        """Return the VM's running processes."""
        return [
            process
            for process in self._known.values()
            if process.machine.identity == machine.identity and process.is_running
        ]

    def _forget(self, process: _Process) -> None:
        del self._known[process.descriptor]
        self._handed_over.pop(process.descriptor, None)
        self._refusals.pop(process.descriptor, None)
        self._stopped.discard(process.descriptor)
        self._loop.remove_reader(process.descriptor)
        os.close(process.descriptor)


def _may_be_same(one: Machine, other: Machine) -> bool:
    """Return True if the two share their UUID or their name."""
    return one.uuid == other.uuid != "" or one.name == other.name != ""


def _socket_id(path: Path) -> _SocketId:
    try:
        status = path.stat()
    except OSError:
        return 0, 0
    return status.st_ino, status.st_ctime_ns


async def _quit(process: _Process, *, assume_idle: bool) -> bool:
    """Send `quit` to QEMU, and kill it if it does not exit in time.

    Return False if the process may have been one end of a migration. `assume_idle` decides that
    if the monitor is busy: killing a source does not stop the VM.
    """
    # The driver closes its own pidfd as soon as the VM has a new process.
    process = process._replace(descriptor=os.dup(process.descriptor))
    is_local, refusal = not (assume_idle or process.is_incoming), ""
    try:
        with suppress(HypervisorError):  # an unresponsive process is killed below
            async with _monitor(process) as monitor:
                state = await _cancel_migration(monitor)
                is_local = state.meaning in OWNING and state is not ABORTED_HANDOVER
                if refusal := _explain_refusal(process, state):  # an exit would erase the doubt
                    raise HypervisorError(refusal)
                with suppress(HypervisorError):  # QEMU may exit before it responds
                    await monitor.execute("quit")
            await _wait_for_exit(process)
        if refusal:
            raise HypervisorError(refusal)
        with suppress(ProcessLookupError):
            pidfd_send_signal(process.descriptor, signal.SIGKILL)
    except PermissionError as error:
        text = f"cannot kill QEMU (pid {process.command.pid}): {error.strerror}"
        raise HypervisorError(text) from error
    finally:
        os.close(process.descriptor)
    return is_local


def _explain_refusal(process: _Process, state: State) -> str:
    is_known = state.meaning is not Meaning.UNCLASSIFIED
    return "" if is_known else UNCLASSIFIED_TEXT.format(process.machine.name, state.name)


async def _wait_for_exit(process: _Process) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(QUIT_SECONDS_MAX):
            while process.is_running:
                await asyncio.sleep(POLL_INTERVAL_SECONDS)


@asynccontextmanager
async def _monitor(process: _Process) -> AsyncIterator[Qmp]:
    """Connect to a process's monitor; raise HypervisorError if another process owns the socket."""
    pid = process.command.pid
    if process.path is None:
        raise HypervisorError(f"process {pid} has no monitor socket")
    async with Qmp(process.path) as monitor:
        os.close(monitor.pidfd)
        if monitor.command.pid != pid:
            raise HypervisorError(
                f"{process.path} now belongs to process {monitor.command.pid}, expected {pid}"
            )
        yield monitor


async def _cancel_migration(monitor: Qmp) -> State:
    """Cancel any outgoing migration, which could keep the VM alive, and return the run state."""
    await monitor.execute("migrate_cancel")
    return await _run_state(monitor)


async def _await_handover(monitor: Qmp) -> State:
    """Cancel any outgoing migration, and return the run state once the outcome is settled."""
    state = await _cancel_migration(monitor)
    deadline = asyncio.get_running_loop().time() + HANDOVER_SECONDS_MAX
    while state.meaning is Meaning.HANDOVER and asyncio.get_running_loop().time() < deadline:
        await asyncio.sleep(POLL_INTERVAL_SECONDS)
        state = await _run_state(monitor)
    return state


async def _reset(monitor: Qmp) -> bool:
    """Reset the VM and let it run; return False if it has migrated away."""
    if (await _await_handover(monitor)).meaning not in OWNING:
        return False
    await monitor.execute("system_reset")
    await monitor.await_event("RESET")
    state = await _await_handover(monitor)  # a migration may have started in the meantime
    if state.meaning not in OWNING:
        return False
    if state.meaning is not Meaning.RUNNING:
        await monitor.execute("cont")  # it was paused or had panicked
    return True


async def _run_state(monitor: Qmp) -> State:
    status = await monitor.execute("query-status")
    may_have_sent = status.get("status") in ("prelaunch", "postmigrate")
    return classify_qemu(status, await monitor.execute("query-migrate") if may_have_sent else {})


async def _identify(path: Path) -> _Process:
    """Return the VM and process behind a socket; raise HypervisorError on failure."""
    monitor = Qmp(path, needs_identity=True)
    try:
        async with monitor:
            name = (await monitor.execute("query-name")).get("name") or path.stem
            uuid = normalize_uuid((await monitor.execute("query-uuid")).get("UUID", ""))
    except BaseException as error:
        if monitor.pidfd >= 0:
            # A hung VM is the most likely one to need fencing, so use its command line instead.
            machine = monitor.command.machine
            is_identified = machine.identity and monitor.command.mentions(path.name)
            if is_identified and isinstance(error, HypervisorError):
                machine = machine._replace(name=machine.name or path.stem)
                return _Process(machine, path, monitor.pidfd, monitor.command)
            os.close(monitor.pidfd)
        raise
    return _Process(Machine(name, uuid, is_on=True), path, monitor.pidfd, monitor.command)


# -- The protocol ----------------------------------------------------------------------------------


class MonitorAbsent(HypervisorError):
    """The monitor socket is missing, or the process that created it has exited."""


class Qmp:
    """A QMP connection, used as an async context manager. Failures raise HypervisorError.

    It runs one command at a time. The peer is not trusted: at most one line is buffered, and every
    wait has a timeout.
    """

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

    async def __aenter__(self) -> Qmp:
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

    async def __aexit__(self, *_: object) -> None:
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
