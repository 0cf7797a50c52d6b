"""Hypervisor driver for libvirt (QEMU, Xen, LXC and any other URI).

A domain is off only if it is shut off and cannot continue with its memory. Every other state counts
as on: a paused, suspended or crashed domain still has its QEMU process, and a saved one has an
image of its memory. libvirtd forgets some of this when it restarts, so the driver also reads the
domains' logs and keeps its own `DomainSet`s.

`LibvirtHypervisor` runs all blocking libvirt calls in worker threads. Each thread opens, uses and
closes its own connection, and no libvirt object leaves it. One more connection only receives
events. When any of them fails, a new *epoch* begins, in which all are replaced. Corresponds to
libvirt.c and virt.c in fence-agents' agents/virt/server.
"""

from __future__ import annotations

import asyncio
import os
import re
import threading
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import AbstractContextManager, suppress
from enum import Enum, auto
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple, TypeVar
from zlib import crc32

from unisono._base.errors import ConfigError
from unisono._base.optional import describe_missing
from unisono._os.blocking_calls import BlockingCalls, TooManyCalls
from unisono._os.exhaustion import suppress_unless_exhausted
from unisono.fencing.core.backend import Inventory, Machine
from unisono.fencing.daemon.hypervisors.hypervisor import Ending, HypervisorError, Stopped
from unisono.fencing.daemon.hypervisors.qemu_processes import read_command_line
from unisono.fencing.daemon.waiting import wait_until_set
from unisono.fencing.limits import (
    FENCING_INVENTORY_SECONDS_MAX,
    FENCING_MACHINES_MAX,
    FENCING_POWER_OPERATIONS_MAX,
    FENCING_POWER_SECONDS_MAX,
)

RETRY_SECONDS_MIN: Final = 0.05
RETRY_SECONDS_MAX: Final = 1.0
"""The pause between connection attempts if a request is waiting, and if none is."""
CONNECT_SECONDS_MAX: Final = FENCING_INVENTORY_SECONDS_MAX - 1
"""How long requests wait for a connection attempt. The rest of their time is for the scan."""
READERS_MAX: Final = 4
"""Maximum number of threads in a pool for queries. More than one is needed only if calls hang."""
KEEPALIVE_SECONDS: Final = 5
KEEPALIVE_COUNT: Final = 2
"""Number of unanswered keepalives that closes the connection and fails its pending calls."""
CLOSE_SECONDS_MAX: Final = 1.0
EXAMINE_SECONDS_MAX: Final = 2.0
"""Timeout for reading a VM's definition and migration state before it is destroyed."""
MIGRATION_POLL_SECONDS: Final = 0.1
"""Interval between checks of whether an aborted migration has ended."""
ENDINGS_MAX: Final = 1_024
"""Maximum number of domains to remember after libvirt has forgotten them."""
PID_FILES: Final = {"qemu:///system": Path("/run/libvirt/qemu")}
LOG_DIRECTORY: Final = Path("/var/log/libvirt/qemu")
LOG_TAIL_BYTES: Final = 32_768
_LOG_EVENT: Final = re.compile(
    rb"^\d{4}-\S+ \S+: (starting up|initiating migration|shutting down, reason=\w+)", re.MULTILINE
)
_LOG_DEPARTURE: Final = re.compile(
    rb"^(\d{4}-\S+ \S+): shutting down, reason=migrated", re.MULTILINE
)
_DOMAIN_0_UUID: Final = "00000000-0000-0000-0000-000000000000"
"""UUID of Xen's Domain-0, which is listed as a VM but must never be fenced."""
_ENDINGS: Final = {
    "migrated": Ending.MIGRATED,
    **dict.fromkeys(("shutdown", "destroyed", "crashed", "saved"), Ending.HERE),
}
"""libvirt's reasons for being shut off. "failed" is missing: it means that no run began."""
_NAME_LOST: Final = (
    "the name of the saved domain {0} has been lost; restore the domain, or delete its image and "
    "the empty file {0} below the state directory and restart the daemon"
)
"""An inventory error, because a request for any unknown name may refer to that domain."""
_Result = TypeVar("_Result")


class Condition(Enum):
    """What is left of a domain."""

    ACTIVE = auto()
    """It has a process: it is starting, running, paused, suspended, crashed or shutting down."""
    MANAGED_SAVE = auto()
    """It has a managed save image, from which the next start resumes it."""
    SAVED = auto()
    """It was saved, and libvirt does not know whether an image still exists."""
    ORPHANED = auto()
    """Its QEMU process is alive, although libvirtd has lost track of it and reports it shut off."""
    OFF = auto()


_OBSTACLES: Final = {
    Condition.SAVED: "{0} was saved to a file, from which `virsh restore` can resume it; restore "
    "it, or delete the file and start it paused on this host, then fence it again",
    Condition.ORPHANED: "libvirtd reports {0} as shut off, but its QEMU process is alive; kill it",
}
"""Why a domain that libvirt cannot destroy is nevertheless not off."""


class Domain(NamedTuple):
    """An entry in the list of domains."""

    name: str
    uuid: str
    condition: Condition
    is_migrating: bool = False
    """Whether it is paused at either end of a migration, or is about to start."""
    ending: Ending = Ending.UNKNOWN


class Migration(Enum):
    """The direction of a migration in progress."""

    INCOMING = auto()
    OUTGOING = auto()


class _Connection(NamedTuple):
    """A thread's connection, and the ID of its lifecycle event callback if it has one."""

    handle: Any
    epoch: int
    events: int | None = None


class _ConnectionLost(HypervisorError):
    """A thread's connection has failed, or could not be opened."""


class LibvirtHypervisor:
    """The connections to one libvirt URI. Connects and disconnects are reported to `log`."""

    def __init__(self, uri: str, log: Callable[[str], None], state_dir: Path | None = None) -> None:
        """Start connecting in the background; raise ConfigError if libvirt-python is missing."""
        self.location = uri
        self._libvirt = load_libvirt()
        self._log_message = log
        self._changed: Callable[[], None] = lambda: None
        self._loop = asyncio.get_running_loop()
        self._queries = BlockingCalls(f"query {uri}", READERS_MAX)
        self._guest_queries = BlockingCalls(f"examine {uri}", READERS_MAX)
        """For queries that a hung guest blocks. They must not hold up a scan or a `destroy`."""
        self._power_calls = BlockingCalls(f"power {uri}", FENCING_POWER_OPERATIONS_MAX)
        self._starts = BlockingCalls(f"start {uri}", FENCING_POWER_OPERATIONS_MAX)
        """Starts block for as long as the storage hangs, and must not hold up a `destroy`."""
        self._event_calls = BlockingCalls(f"watch {uri}", 1)
        self._connections: dict[int, _Connection] = {}
        """By thread ID. Each thread touches only its own entry."""
        self._epoch = 0
        self._attempted_at = self._failed_attempt_at = self._loop.time()
        """When the latest connection attempt began, and the latest one that failed."""
        self.error_message = "not connected yet"
        """The reason why there is no connection, or "" while connected."""
        self._discarded = DomainSet(_set_directory(state_dir, "discarded-images", uri), log)
        """The domains whose saved memory has been removed, or superseded on another host.

        They are off, although libvirt reports them as saved until their next start.
        """
        self._saved_to_file = DomainSet(_set_directory(state_dir, "saved-domains", uri), log)
        """The domains that are saved without a managed image.

        libvirtd forgets that when it restarts, and it forgets a transient domain altogether.
        """
        self._restored: set[str] = set()
        """The domains whose process came from a saved image and has not been resumed.

        libvirt reports such a domain as paused for migration.
        """
        self._rescan: asyncio.Task[list[Domain]] | None = None
        self._departures: dict[str, str] = {}
        """The marks of the migrations, by UUID. Each event that outdates one replaces the dict."""
        self._endings: dict[str, Ending] = {}
        """How each domain stopped while connected. A transient one leaves no state behind."""
        self._with_image: dict[str, str] = {}
        """Names by UUID of the domains that had a managed image in the latest scan."""
        self._pid_files: Path | None = None
        self._scan: asyncio.Task[Inventory] | None = None
        self._scan_started_at = 0.0
        self._reconnect = asyncio.Event()
        self._connect_task = asyncio.create_task(self._keep_connected())

    # -- Hypervisor interface ----------------------------------------------------------------------

    async def inventory(self) -> Inventory:
        """Return all domains, whether active or only defined."""
        now = self._loop.time()
        if self._scan is not None and not self._scan.done():
            if now - self._scan_started_at > FENCING_INVENTORY_SECONDS_MAX:
                raise HypervisorError(
                    f"{self.location} has not responded for {now - self._scan_started_at:.0f} s"
                )
        self._scan_started_at = now
        self._scan = asyncio.create_task(self._read_inventory())
        self._scan.add_done_callback(_retrieve_exception)
        return await asyncio.shield(self._scan)

    async def descriptions(self) -> list[tuple[str, str]]:
        """Return the UUID and XML description of each active domain."""
        return await self._call(self._queries, describe_active)

    async def stop(self, machine: Machine) -> Stopped:
        """Destroy the domain and discard its managed save image."""
        description, migration = await self._examine(machine)
        # Destroying the target of an incoming migration leaves the VM running on the source host.
        is_local = migration is None
        if migration is Migration.OUTGOING:
            is_local = await self._power(abort_migration, machine)
        was_active = await self._power(destroy_domain, machine)
        # An image outlives the process if the domain was being saved or restored.
        had_image = await self._power(discard_image, machine)
        if had_image:
            self._discarded.add(machine.uuid, machine.name)
            self._log_message(f"{self.location}: discarded the saved memory of {machine.name}")
        elif not was_active:
            await self._check_is_off(machine)
        was_stopped = was_active and is_local
        return Stopped(
            was_stopped, migration is not None and not was_stopped, description, had_image
        )

    async def find_ending(self, machine: Machine) -> Ending:
        """Return how the domain's last run ended, according to its state, its log or an event."""
        await self._await_connection()  # which sets `_pid_files`
        uuid = machine.uuid
        reason = await self._call(self._queries, find_reason, machine, self._pid_files)
        if reason == "saved" and not machine.is_on and uuid not in self._discarded:
            if uuid not in self._saved_to_file:  # a transient domain, whose event was missed
                self._on_saved(machine.name, uuid)
            raise HypervisorError(_OBSTACLES[Condition.SAVED].format(machine.name))
        return to_ending(reason) if reason else self._endings.get(uuid, Ending.UNKNOWN)

    def mark_running_elsewhere(self, uuid: str) -> None:
        """Count a domain that `virsh save` wrote to a file as off, as after a start on this host.

        libvirt would report it as saved for ever, and every `off` would fail.
        """
        if uuid in self._saved_to_file and uuid not in self._discarded:
            self._discarded.add(uuid, self._saved_to_file.names[uuid])
            self._changed()

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Start the domain, preferably from the XML saved by `stop`."""
        description = stopped.description if stopped else None
        await self._call(self._starts, create_domain, machine, description)

    async def reset(self, machine: Machine) -> bool:
        """Return False, because libvirt's reset has no effect on guests that do not support it."""
        return False

    def watch(self, changed: Callable[[], None]) -> None:
        """Register a callback for libvirt's lifecycle events."""
        self._changed = changed

    async def close(self) -> None:
        """Close the connections and stop the worker threads."""
        self._connect_task.cancel()
        with suppress(asyncio.CancelledError):
            await self._connect_task
        self.error_message = "closed"
        queries = self._queries, self._guest_queries
        for calls in (*queries, self._power_calls, self._starts, self._event_calls):
            calls.close(self._disconnect)
        deadline = self._loop.time() + CLOSE_SECONDS_MAX
        while self._connections and self._loop.time() < deadline:
            await asyncio.sleep(RETRY_SECONDS_MIN)
        self._retry_writes()

    # -- Domains -----------------------------------------------------------------------------------

    async def _list(self) -> list[Domain]:
        await self._await_connection()  # before the first one, saved domains would look off
        # A scan that overlaps `stop` or an event is out of date, so it must not undo their records.
        were_discarded, were_saved = set(self._discarded.names), set(self._saved_to_file.names)
        arguments = self._pid_files, were_saved, set(self._with_image)
        found = await self._call(self._queries, list_domains, *arguments)
        found += self._find_unlisted(found)
        saved = {
            domain.uuid: domain.name for domain in found if domain.condition is Condition.SAVED
        }
        for uuid, name in saved.items():
            self._saved_to_file.add(uuid, name)
        for uuid in were_saved - saved.keys():
            self._saved_to_file.discard(uuid)
        self._update_discarded(found, were_discarded - saved.keys())
        self._retry_writes()
        return [
            domain._replace(condition=Condition.OFF)
            if domain.uuid in self._discarded and domain.uuid in saved
            else domain
            for domain in found
        ]

    def _update_discarded(self, found: list[Domain], unsaved: set[str]) -> None:
        """Keep the marks of undefined domains, whose logs go on saying that they were saved."""
        listed = {domain.uuid for domain in found}
        for uuid in [*(unsaved & listed), *sorted(unsaved - listed)[ENDINGS_MAX:]]:
            self._discarded.discard(uuid)
        for uuid in self._with_image.keys() - listed:  # undefining has removed the image
            self._discarded.add(uuid, self._with_image[uuid])
        self._with_image = {
            domain.uuid: domain.name
            for domain in found
            if domain.condition is Condition.MANAGED_SAVE
        }

    def _retry_writes(self) -> None:
        self._saved_to_file.retry_writes()
        self._discarded.retry_writes()

    def _find_unlisted(self, listed: list[Domain]) -> list[Domain]:
        """Return the saved domains that have no definition, and that libvirt could still restore.

        libvirt refuses to restore a domain whose name now belongs to another one.
        """
        if not self._saved_to_file.names:
            return []
        uuids, names = {domain.uuid for domain in listed}, {domain.name for domain in listed}
        return [
            Domain(name, uuid, Condition.SAVED)
            for uuid, name in self._saved_to_file.names.items()
            if uuid not in uuids and name not in names and uuid not in self._discarded
        ]

    async def _read_inventory(self) -> Inventory:
        marks, found = self._departures, await self._list()
        saved = Condition.MANAGED_SAVE, Condition.SAVED
        endings = self._endings | {domain.uuid: domain.ending for domain in found}
        migrated = frozenset(uuid for uuid, end in endings.items() if end is Ending.MIGRATED)
        if unmarked := migrated - marks.keys():
            is_local = self._pid_files is not None
            marks |= await self._call(self._queries, mark_migrations, unmarked, is_local)
        return Inventory(
            tuple(
                Machine(d.name or d.uuid, d.uuid, d.condition is not Condition.OFF) for d in found
            ),
            tuple(_NAME_LOST.format(d.uuid) for d in found if not d.name),
            saved=frozenset(d.uuid for d in found if d.condition in saved),
            migrating=frozenset(d.uuid for d in found if d.is_migrating) - self._restored,
            ended=frozenset(uuid for uuid, ending in endings.items() if ending is Ending.HERE),
            migrated=migrated,
            departures={uuid: marks[uuid] for uuid in migrated},
        )

    async def _examine(self, machine: Machine) -> tuple[str | None, Migration | None]:
        """Return the domain's XML, since a transient one has no definition, and its migration."""
        description, query = None, partial(self._call, self._guest_queries)
        # If the guest hangs, libvirt blocks on queries, but destroying the domain still works.
        with suppress(HypervisorError, TimeoutError):
            async with asyncio.timeout(EXAMINE_SECONDS_MAX):
                with suppress(HypervisorError):
                    description = await query(describe_domain, machine)
                return description, await query(find_migration, machine)
        # Without any answer, the target of a migration would count as the VM. This call needs
        # nothing from the guest, so it blocks only if `destroy` would.
        is_migrating = await self._power(may_be_migrating, machine)
        return description, Migration.INCOMING if is_migrating else None

    async def _check_is_off(self, machine: Machine) -> None:
        for domain in await self._list():
            if domain.uuid == machine.uuid and domain.condition in _OBSTACLES:
                raise HypervisorError(_OBSTACLES[domain.condition].format(machine.name))

    async def _power(self, function: Callable[..., _Result], *arguments: Any) -> _Result:
        return await self._call(self._power_calls, function, *arguments)

    # -- Connection management ---------------------------------------------------------------------

    async def _call(
        self, calls: BlockingCalls, function: Callable[..., _Result], *arguments: Any
    ) -> _Result:
        """Call `function` in a thread, and once more if libvirtd turns out to have restarted."""
        with suppress(_ConnectionLost):
            return await self._call_once(calls, function, arguments)
        return await self._call_once(calls, function, arguments)

    async def _call_once(
        self, calls: BlockingCalls, function: Callable[..., _Result], arguments: tuple[Any, ...]
    ) -> _Result:
        await self._await_connection()
        try:
            return await calls.run(self._run, function, arguments)
        except TooManyCalls as error:
            raise HypervisorError(f"{self.location} is not responding: {error}") from error

    async def _await_connection(self) -> None:
        """Wait until connected; raise HypervisorError if a new attempt fails or one hangs."""
        now = self._loop.time()
        # A libvirtd that stays hung must not hold up each request for other hypervisors' VMs.
        deadline = max(self._attempted_at + CONNECT_SECONDS_MAX, now + RETRY_SECONDS_MAX)
        while self.error_message:
            if self._failed_attempt_at > now or self._loop.time() > deadline:
                raise HypervisorError(f"{self.location}: {self.error_message}")
            self._reconnect.set()
            await asyncio.sleep(RETRY_SECONDS_MIN)

    def _on_connection_lost(self, epoch: int, reason: str) -> None:
        if epoch == self._epoch:
            self._epoch, self.error_message = epoch + 1, f"connection lost: {reason}"
            self._log_message(f"{self.location}: {self.error_message}")
            self._endings.clear()
            self._departures = {}
            self._with_image.clear()
            self._restored.clear()
            self._attempted_at = self._loop.time()
            self._reconnect.set()

    async def _keep_connected(self) -> None:
        while True:
            self._attempted_at = started_at = self._loop.time()
            epoch = self._epoch
            try:
                # libvirt alone cannot tell which inactive domains can still be resumed.
                self._saved_to_file.load()
                self._discarded.load()
                migrated = await self._event_calls.run(self._subscribe, epoch)
            except (self._libvirt.libvirtError, TooManyCalls, HypervisorError, OSError) as error:
                self._failed_attempt_at = started_at
                if (message := f"cannot connect: {_error_message(error)}") != self.error_message:
                    self.error_message = message
                    self._log_message(f"{self.location}: {message}; retrying in the background")
            else:
                if epoch == self._epoch:  # or the new connection has already failed
                    self._endings = dict.fromkeys(migrated, Ending.MIGRATED) | self._endings
                    self.error_message = ""
                    self._log_message(f"{self.location}: connected")
                    self._changed()
            self._reconnect.clear()
            await wait_until_set(self._reconnect, RETRY_SECONDS_MAX if self.error_message else None)
            await asyncio.sleep(RETRY_SECONDS_MIN)

    # -- In worker threads and libvirt's event thread ----------------------------------------------

    def _run(self, function: Callable[..., _Result], arguments: tuple[Any, ...]) -> _Result:
        epoch, connection = self._epoch, None
        try:
            held = self._connections.get(threading.get_ident())
            connection = held.handle if held and held.epoch == epoch else self._connect(epoch)
            return function(connection, self._libvirt, *arguments)
        except (self._libvirt.libvirtError, OSError) as error:
            reason = _error_message(error)
        # The error is not chained: its traceback holds domains, which another thread would free.
        if connection is not None and connection.isAlive():
            raise HypervisorError(f"{self.location}: {reason}")
        self._report_loss(epoch, reason)
        raise _ConnectionLost(f"{self.location}: {reason}")

    def _connect(self, epoch: int) -> Any:
        """Replace the calling thread's connection, and return the new one."""
        self._disconnect()
        connection = self._libvirt.open(self.location or None)
        self._connections[threading.get_ident()] = _Connection(connection, epoch)
        with suppress(self._libvirt.libvirtError):  # unsupported by in-process drivers
            connection.setKeepAlive(KEEPALIVE_SECONDS, KEEPALIVE_COUNT)
        return connection

    def _disconnect(self) -> None:
        if held := self._connections.get(threading.get_ident()):
            _close_connection(held.handle, self._libvirt, held.events)
            del self._connections[threading.get_ident()]

    def _subscribe(self, epoch: int) -> list[str]:
        """Open the connection for events, and return the domains that migrated before it."""
        libvirt, connection = self._libvirt, self._connect(epoch)
        self._pid_files = PID_FILES.get(self.location or connection.getURI())
        with suppress(libvirt.libvirtError):
            connection.registerCloseCallback(
                lambda _, reason, _opaque: self._report_loss(epoch, f"close reason {reason}"), None
            )
        if not connection.isAlive():  # the callback misses a failure from before its registration
            raise HypervisorError("libvirtd closed the connection")
        with suppress(libvirt.libvirtError):
            kind = libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE
            events = connection.domainEventRegisterAny(None, kind, self._on_event, None)
            self._connections[threading.get_ident()] = _Connection(connection, epoch, events)
        return find_logged_migrations(ENDINGS_MAX) if self._pid_files else []

    def _report_loss(self, epoch: int, reason: str) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._on_connection_lost, epoch, reason)

    def _on_event(self, _connection: Any, domain: Any, event: int, detail: int, _: object) -> None:
        """Forward a lifecycle event from libvirt's event thread to the asyncio loop."""
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(
                self._on_change, domain.name(), domain.UUIDString(), event, detail
            )

    # -- Events ------------------------------------------------------------------------------------

    def _on_change(self, name: str, uuid: str, event: int, detail: int) -> None:
        libvirt = self._libvirt
        migrated = libvirt.VIR_DOMAIN_EVENT_STOPPED, libvirt.VIR_DOMAIN_EVENT_STOPPED_MIGRATED
        saved = libvirt.VIR_DOMAIN_EVENT_STOPPED, libvirt.VIR_DOMAIN_EVENT_STOPPED_SAVED
        restored = libvirt.VIR_DOMAIN_EVENT_STARTED, libvirt.VIR_DOMAIN_EVENT_STARTED_RESTORED
        if event == libvirt.VIR_DOMAIN_EVENT_STARTED or (event, detail) == migrated:
            self._saved_to_file.discard(uuid)
            self._discarded.discard(uuid)
        elif (event, detail) == saved:
            self._on_saved(name, uuid)
        if (event, detail) == restored:
            self._restored.add(uuid)
        elif event in (libvirt.VIR_DOMAIN_EVENT_RESUMED, libvirt.VIR_DOMAIN_EVENT_STOPPED):
            self._restored.discard(uuid)
        self._note_ending(uuid, event, detail)
        self._changed()

    def _note_ending(self, uuid: str, event: int, detail: int) -> None:
        libvirt = self._libvirt
        if event in (libvirt.VIR_DOMAIN_EVENT_STARTED, libvirt.VIR_DOMAIN_EVENT_STOPPED):
            kept = self._departures.keys() - {uuid}
            self._departures = {each: self._departures[each] for each in kept}
        if event == libvirt.VIR_DOMAIN_EVENT_STARTED:
            self._endings.pop(uuid, None)
            self._with_image.pop(uuid, None)
        elif event == libvirt.VIR_DOMAIN_EVENT_STOPPED:
            has_migrated = detail == libvirt.VIR_DOMAIN_EVENT_STOPPED_MIGRATED
            self._endings[uuid] = Ending.MIGRATED if has_migrated else Ending.HERE
            if len(self._endings) > ENDINGS_MAX:
                del self._endings[next(iter(self._endings))]

    def _on_saved(self, name: str, uuid: str) -> None:
        """Record a save. The event is the same for a managed image, which only a scan reveals."""
        if len(self._saved_to_file.names) < FENCING_MACHINES_MAX:
            self._saved_to_file.add(uuid, name)
        self._rescan = asyncio.create_task(self._list())
        self._rescan.add_done_callback(_retrieve_exception)


@cache
def load_libvirt() -> ModuleType:
    """Import libvirt and start its event loop; raise ConfigError if it is not installed.

    The loop runs in a daemon thread and drives keepalives, which detect dead connections. It must
    be registered once, before the first connection; see virEventRegisterDefaultImpl and
    virConnectSetKeepAlive.
    """
    try:
        libvirt = import_module("libvirt")  # has no type stubs
    except ImportError as error:
        missing = describe_missing("libvirt-python", "python3-libvirt")
        raise ConfigError(f"{missing} ({error})") from error
    libvirt.registerErrorHandler(lambda _context, _error: None, None)  # do not print errors
    libvirt.virEventRegisterDefaultImpl()
    threading.Thread(
        target=_run_event_loop, args=(libvirt,), name="libvirt events", daemon=True
    ).start()
    return libvirt


def _run_event_loop(libvirt: ModuleType) -> None:
    while True:
        libvirt.virEventRunDefaultImpl()


def _retrieve_exception(scan: asyncio.Task[Any]) -> None:
    """Mark the task's exception as retrieved, in case its caller was cancelled."""
    if not scan.cancelled():
        scan.exception()


def _error_message(error: Exception) -> str:
    """Return libvirt's own message for an error, or else its string form."""
    get_message = getattr(error, "get_error_message", None)
    return (get_message() if get_message else None) or str(error)


class DomainSet:
    """A set of domains that survives restarts of the daemon.

    It has a file for each UUID, and works from memory if files cannot be written.

    Attributes:
        names: The name of each domain, by UUID. It is "" if the file was found empty.
    """

    def __init__(self, directory: Path | None, log: Callable[[str], None]) -> None:
        """Create an empty set, which is kept only in memory if `directory` is None."""
        self._directory = directory
        self._log = log
        self.names: dict[str, str] = {}
        self._stored: dict[str, str] = {}
        self._is_loaded = False
        self._is_failing = False

    def __contains__(self, uuid: str) -> bool:
        return uuid in self.names

    def load(self) -> None:
        """Read the files, unless that has been done. Call this before changing the set.

        Raises:
            HypervisorError: If the directory or one of its files exists but cannot be read.
        """
        if self._directory is not None and not self._is_loaded:
            try:
                self._stored = _read_names(self._directory)
            except OSError as error:
                path = error.filename or self._directory
                raise HypervisorError(f"cannot read {path}: {error.strerror}") from error
            self.names, self._is_loaded = dict(self._stored), True

    def add(self, uuid: str, name: str) -> None:
        """Add a domain, or update its name."""
        if self.names.get(uuid) != name:
            self.names[uuid] = name
            self._store([uuid])

    def discard(self, uuid: str) -> None:
        """Remove a domain if it is present."""
        if self.names.pop(uuid, None) is not None:
            self._store([uuid])

    def retry_writes(self) -> None:
        """Write the changes that could not be written earlier."""
        if self._is_failing:
            self._store({uuid for uuid, _ in self.names.items() ^ self._stored.items()})

    def _store(self, uuids: Iterable[str]) -> None:
        if self._directory is None:
            return
        for uuid in uuids:
            try:
                self._store_file(self._directory / uuid)
            except OSError as error:
                if not self._is_failing:
                    self._log(
                        f"cannot update {self._directory}: {error.strerror}; "
                        "a saved VM may count as off if the daemon restarts before a retry succeeds"
                    )
                self._is_failing = True
        if self._is_failing and self.names == self._stored:
            self._is_failing = False
            self._log(f"{self._directory} is up to date again")

    def _store_file(self, path: Path) -> None:
        uuid = path.name
        if uuid in self.names:
            path.parent.mkdir(exist_ok=True)
            with path.open("wb") as file:
                self._stored[uuid] = ""  # on a full disk, an empty file remains
                file.write(self.names[uuid].encode())
            self._stored[uuid] = self.names[uuid]
        elif uuid in self._stored:
            path.unlink(missing_ok=True)
            del self._stored[uuid]


def _set_directory(state_dir: Path | None, name: str, uri: str) -> Path | None:
    return state_dir / f"{name}-{crc32(uri.encode()):08x}" if state_dir else None


def _read_names(directory: Path) -> dict[str, str]:
    paths = []
    with suppress(FileNotFoundError):
        paths = list(directory.iterdir())
    return {path.name: path.read_bytes().decode(errors="replace") for path in paths}


# -- Blocking calls, which run in worker threads ---------------------------------------------------


def list_domains(
    connection: Any,
    libvirt: ModuleType,
    pid_files: Path | None,
    were_saved: Collection[str],
    had_image: Collection[str],
) -> list[Domain]:
    """Return all domains.

    `pid_files` is the directory of QEMU's pid files, if it is local. The domains in `were_saved`
    still count as saved if libvirtd has forgotten why they are shut off. Those in `had_image` had
    a managed image in the previous scan.
    """
    states = _read_states(connection, libvirt)
    is_any_off = any(state == libvirt.VIR_DOMAIN_SHUTOFF for _, state, _ in states)
    without_image = _find_off_without_image(connection, libvirt) if is_any_off else set()
    found = []
    for domain, state, reason in states:
        name, uuid = domain.name(), domain.UUIDString()
        is_active = state != libvirt.VIR_DOMAIN_SHUTOFF
        why = "" if is_active else _name_reason(libvirt, reason, name, uuid, pid_files)
        is_forgotten = reason == libvirt.VIR_DOMAIN_SHUTOFF_UNKNOWN and uuid in were_saved
        is_saved = not is_active and (why == "saved" or is_forgotten)
        may_have_image = uuid not in without_image  # or it has just been started or undefined
        if may_have_image and is_saved and uuid not in had_image:
            # A file that is mistaken for a managed image would count as gone with the definition.
            may_have_image = _has_image(connection, libvirt, uuid)
        if is_active:
            condition = Condition.ACTIVE
        elif may_have_image:
            condition = Condition.MANAGED_SAVE
        elif is_saved:
            condition = Condition.SAVED
        elif pid_files is not None and _has_process(pid_files / f"{name}.pid", uuid):
            condition, why = Condition.ORPHANED, ""
        else:
            condition = Condition.OFF
        if uuid != _DOMAIN_0_UUID:
            is_migrating, ending = _is_migrating(libvirt, state, reason), to_ending(why)
            found.append(Domain(name, uuid, condition, is_migrating, ending))
    return found


def _is_migrating(libvirt: ModuleType, state: int, reason: int) -> bool:
    return state == libvirt.VIR_DOMAIN_PAUSED and reason in (
        libvirt.VIR_DOMAIN_PAUSED_MIGRATION,
        libvirt.VIR_DOMAIN_PAUSED_POSTCOPY,
        libvirt.VIR_DOMAIN_PAUSED_STARTING_UP,
    )


class _IgnoredErrors(AbstractContextManager[None]):
    """Suppresses the libvirt errors that have one of these codes."""

    def __init__(self, libvirt: ModuleType, *codes: int) -> None:
        self._error_type, self._codes = libvirt.libvirtError, codes

    def __exit__(self, _kind: object, error: Any, _trace: object) -> bool:
        return isinstance(error, self._error_type) and error.get_error_code() in self._codes


def _read_states(connection: Any, libvirt: ModuleType) -> list[tuple[Any, int, int]]:
    with _IgnoredErrors(libvirt, libvirt.VIR_ERR_NO_SUPPORT):
        found = connection.getAllDomainStats(libvirt.VIR_DOMAIN_STATS_STATE, 0)
        return [(domain, stats["state.state"], stats["state.reason"]) for domain, stats in found]
    states = []
    for domain in connection.listAllDomains():
        with _IgnoredErrors(libvirt, libvirt.VIR_ERR_NO_DOMAIN):  # it may have vanished since
            state, reason = domain.state()
            states.append((domain, state, reason))
    return states


def _find_off_without_image(connection: Any, libvirt: ModuleType) -> set[str]:
    """Return the UUIDs of the domains that are inactive and have no managed save image.

    One call checks both. Separate calls would miss a domain that resumes between them.
    """
    flags = (
        libvirt.VIR_CONNECT_LIST_DOMAINS_INACTIVE | libvirt.VIR_CONNECT_LIST_DOMAINS_NO_MANAGEDSAVE
    )
    return {domain.UUIDString() for domain in connection.listAllDomains(flags)}


def _has_process(pid_file: Path, uuid: str) -> bool:
    with suppress_unless_exhausted(), suppress(ValueError):
        return read_command_line(int(pid_file.read_text())).machine.uuid == uuid
    return False


def describe_active(connection: Any, libvirt: ModuleType) -> list[tuple[str, str]]:
    """Return the UUID and XML description of each active domain."""
    found = []
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
        with suppress(libvirt.libvirtError):  # it may have vanished since it was listed
            found.append((domain.UUIDString(), domain.XMLDesc()))
    return found


def describe_domain(connection: Any, libvirt: ModuleType, machine: Machine) -> str:
    """Return the XML from which the domain can be created again."""
    return str(connection.lookupByUUIDString(machine.uuid).XMLDesc(libvirt.VIR_DOMAIN_XML_SECURE))


def find_migration(connection: Any, libvirt: ModuleType, machine: Machine) -> Migration | None:
    """Return the direction of the domain's migration, if any. This blocks if QEMU hangs."""
    domain = connection.lookupByUUIDString(machine.uuid)
    try:
        operation = domain.jobStats().get("operation")
    except libvirt.libvirtError as error:  # libvirt reports no job on the destination host
        is_refused = error.get_error_code() == libvirt.VIR_ERR_OPERATION_UNSUPPORTED
        is_incoming = is_refused or may_be_migrating(connection, libvirt, machine)
        return Migration.INCOMING if is_incoming else None
    if operation == libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_IN:
        return Migration.INCOMING
    is_outgoing = operation == libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT
    return Migration.OUTGOING if is_outgoing or _is_in_post_copy(libvirt, domain) else None


def may_be_migrating(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """Return True if the domain's state suggests a migration, without asking QEMU.

    This is only a hint: libvirt also reports a restored, paused domain as migrating.
    """
    migrating = [libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_MIGRATION]
    with _IgnoredErrors(libvirt, libvirt.VIR_ERR_NO_DOMAIN):
        domain = connection.lookupByUUIDString(machine.uuid)
        return domain.state() == migrating or _is_in_post_copy(libvirt, domain)
    return False


def _is_in_post_copy(libvirt: ModuleType, domain: Any) -> bool:
    return domain.state() in (
        [libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_POSTCOPY],
        [libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_POSTCOPY_FAILED],
        [libvirt.VIR_DOMAIN_RUNNING, libvirt.VIR_DOMAIN_RUNNING_POSTCOPY],
    )


def abort_migration(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """Abort an outgoing migration, which could keep the VM alive on the destination.

    A migration that can no longer be aborted has to finish first. Return True if the migration
    ended in time and the domain still exists.
    """
    deadline = time.monotonic() + FENCING_POWER_SECONDS_MAX
    with suppress(libvirt.libvirtError):  # the migration has completed
        domain = connection.lookupByUUIDString(machine.uuid)
        while time.monotonic() < deadline:
            if find_migration(connection, libvirt, machine) is None:
                return True
            with suppress(libvirt.libvirtError):
                domain.abortJob()
            time.sleep(MIGRATION_POLL_SECONDS)
    return False


def destroy_domain(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """Kill the domain's process; return False if it had none."""
    with _IgnoredErrors(libvirt, libvirt.VIR_ERR_OPERATION_INVALID, libvirt.VIR_ERR_NO_DOMAIN):
        connection.lookupByUUIDString(machine.uuid).destroy()
        return True
    return False


def discard_image(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """Remove the domain's managed save image; return False if it had none."""
    if has_image := _has_image(connection, libvirt, machine.uuid):
        connection.lookupByUUIDString(machine.uuid).managedSaveRemove()
    return has_image


def _has_image(connection: Any, libvirt: ModuleType, uuid: str) -> bool:
    with _IgnoredErrors(libvirt, libvirt.VIR_ERR_NO_SUPPORT, libvirt.VIR_ERR_NO_DOMAIN):
        return bool(connection.lookupByUUIDString(uuid).hasManagedSaveImage())
    return False


def create_domain(
    connection: Any, libvirt: ModuleType, machine: Machine, saved_xml: str | None
) -> None:
    """Start the domain, from `saved_xml` if possible."""
    if saved_xml is not None:
        with suppress(libvirt.libvirtError):  # fall back to the persistent definition
            connection.createXML(saved_xml)
            return
    connection.lookupByUUIDString(machine.uuid).create()


def _close_connection(connection: Any, libvirt: ModuleType, events: int | None) -> None:
    """Close a connection, first unregistering the callbacks that would keep it alive."""
    if events is not None:
        with suppress(libvirt.libvirtError):
            connection.domainEventDeregisterAny(events)
    with suppress(libvirt.libvirtError):
        connection.unregisterCloseCallback()
    with suppress(libvirt.libvirtError):
        connection.close()


# -- Why a domain is shut off, from its state and its log (also blocking) --------------------------


def find_reason(
    connection: Any, libvirt: ModuleType, machine: Machine, pid_files: Path | None
) -> str:
    """Return why the domain is shut off, or ""; raise OSError if libvirtd has lost its process."""
    state, reason = libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_UNKNOWN
    with _IgnoredErrors(libvirt, libvirt.VIR_ERR_NO_DOMAIN):
        state, reason = connection.lookupByUUIDString(machine.uuid).state()
    if state != libvirt.VIR_DOMAIN_SHUTOFF:
        return ""
    if pid_files is not None and _has_process(pid_files / f"{machine.name}.pid", machine.uuid):
        raise OSError(f"the QEMU process of {machine.name} is alive")
    return _name_reason(libvirt, reason, machine.name, machine.uuid, pid_files)


def to_ending(reason: str) -> Ending:
    """Return what a reason for being shut off says about the domain's last run."""
    return _ENDINGS.get(reason, Ending.UNKNOWN)


def _name_reason(
    libvirt: ModuleType, reason: int, name: str, uuid: str, pid_files: Path | None
) -> str:
    for known in _ENDINGS:
        if reason == getattr(libvirt, f"VIR_DOMAIN_SHUTOFF_{known.upper()}"):
            return known
    is_local = pid_files is not None
    return read_logged_reason(LOG_DIRECTORY / f"{name}.log", uuid) if is_local else ""


def has_failed(libvirt: ModuleType, domain: Any) -> bool:
    """Return True if an inactive domain's latest start failed, even under an earlier libvirtd."""
    if (reason := domain.state()[1]) != libvirt.VIR_DOMAIN_SHUTOFF_UNKNOWN:
        return bool(reason == libvirt.VIR_DOMAIN_SHUTOFF_FAILED)
    return _read_tail(LOG_DIRECTORY / f"{domain.name()}.log").endswith(b"reason=failed\n")


def read_logged_reason(path: Path, uuid: str) -> str:
    """Return why a domain has no process according to libvirt's log of it, or "".

    libvirtd forgets the reason when it restarts, and a transient domain takes its reason with it.
    """
    tail = _read_last_run(path)
    if b"-uuid " in tail and uuid.encode() not in tail:  # another domain had the name
        return ""
    events = (event.decode().rpartition("=")[2] for event in _LOG_EVENT.findall(tail))
    # With these two, a restarted libvirtd only says that it found the process gone or killed it.
    last = ["", *(event for event in events if event not in ("unknown", "daemon"))][-1]
    return "crashed" if last == "starting up" else last if last in _ENDINGS else ""


def find_logged_migrations(count_max: int) -> list[str]:
    """Return the UUIDs of the domains whose latest logs end in a migration, oldest first.

    Nothing else is left of a transient or undefined domain that migrated while nobody listened.
    """
    return [
        uuid
        for path in _list_logs(count_max)
        for uuid in map(os.fsdecode, re.findall(rb"-uuid ([-0-9a-f]{36})", _read_last_run(path)))
        if read_logged_reason(path, uuid) == "migrated"
    ]


def mark_migrations(
    _connection: Any, _libvirt: ModuleType, uuids: Collection[str], is_local: bool
) -> dict[str, str]:
    """Return the time at which each domain migrated according to its log, or else a random mark."""
    marks = {uuid: os.urandom(8).hex() for uuid in uuids}
    for run in map(_read_last_run, _list_logs(ENDINGS_MAX) if is_local else ()):
        if times := _LOG_DEPARTURE.findall(run):
            marks |= {uuid: os.fsdecode(times[-1]) for uuid in uuids if uuid.encode() in run}
    return marks


def _list_logs(count_max: int) -> list[Path]:
    with suppress_unless_exhausted():
        return sorted(LOG_DIRECTORY.glob("*.log"), key=os.path.getmtime)[-count_max:]
    return []


def _read_last_run(path: Path) -> bytes:
    tail = _read_tail(path)
    return tail[tail.rfind(b"\n", 0, max(0, tail.rfind(b": starting up"))) + 1 :]


def _read_tail(path: Path) -> bytes:
    with suppress_unless_exhausted(), path.open("rb") as log:
        log.seek(max(0, log.seek(0, os.SEEK_END) - LOG_TAIL_BYTES))
        return log.read(LOG_TAIL_BYTES)
    return b""
