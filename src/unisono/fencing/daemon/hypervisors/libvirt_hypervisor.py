"""Hypervisor driver for libvirt (QEMU, Xen, LXC and any other URI).

All blocking libvirt calls run in worker threads. While disconnected, the driver fails requests
immediately and reconnects with exponential back-off. Corresponds to libvirt.c and virt.c in
fence-agents' agents/virt/server.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import Any, Final, TypeVar
from zlib import crc32

from unisono._os.blocking_calls import BlockingCalls, TooManyCalls
from unisono.fencing.core.backend import Inventory, Machine
from unisono.fencing.daemon.hypervisors import libvirt_domains as domains
from unisono.fencing.daemon.hypervisors.domain_set import DomainSet
from unisono.fencing.daemon.hypervisors.hypervisor import Ending, HypervisorError, Stopped
from unisono.fencing.daemon.hypervisors.libvirt_domains import Condition, Domain, Migration
from unisono.fencing.daemon.hypervisors.libvirt_events import load_libvirt
from unisono.fencing.limits import (
    FENCING_INVENTORY_SECONDS_MAX,
    FENCING_MACHINES_MAX,
    FENCING_POWER_OPERATIONS_MAX,
)

BACKOFF_SECONDS_MIN: Final = 0.5
BACKOFF_SECONDS_MAX: Final = 2.0
"""Bounds of the delay between connection attempts, during which requests cannot be served."""
READERS_MAX: Final = 4
"""Maximum number of threads for read-only calls. More than one is needed only if calls hang."""
KEEPALIVE_SECONDS: Final = 5
KEEPALIVE_COUNT: Final = 2
"""Number of unanswered keepalives that closes the connection and fails its pending calls."""
CLOSE_SECONDS_MAX: Final = 1.0
EXAMINE_SECONDS_MAX: Final = 2.0
"""Timeout for reading a VM's definition and migration state before it is destroyed."""
ENDINGS_MAX: Final = 1_024
"""Maximum number of domains to remember after libvirt has forgotten them."""
PID_FILES: Final = {"qemu:///system": Path("/run/libvirt/qemu")}
_Result = TypeVar("_Result")
_OBSTACLES: Final = {
    Condition.SAVED: "{0} was saved to a file, from which `virsh restore` can resume it; restore "
    "it, or delete the file and start it paused on this host, then fence it again",
    Condition.ORPHANED: "libvirtd reports {0} as shut off, but its QEMU process is alive; kill it",
}
"""Why a domain that libvirt cannot destroy is nevertheless not off."""
_NAME_LOST: Final = (
    "the name of the saved domain {0} has been lost; restore the domain, or delete its image and "
    "the empty file {0} below the state directory and restart the daemon"
)
"""An inventory error, because a request for any unknown name may refer to that domain."""


class LibvirtHypervisor:
    """A connection to one libvirt URI. Connects and disconnects are reported to `log`."""

    def __init__(self, uri: str, log: Callable[[str], None], state_dir: Path | None = None) -> None:
        """Start connecting in the background; raise ConfigError if libvirt-python is missing."""
        self.location = uri
        self._libvirt = load_libvirt()
        self._log_message = log
        self._changed: Callable[[], None] = lambda: None
        self._loop = asyncio.get_running_loop()
        self._queries = BlockingCalls(f"query {uri}", READERS_MAX)
        self._power_calls = BlockingCalls(f"power {uri}", FENCING_POWER_OPERATIONS_MAX)
        self._connection: Any = None
        self._events = -1
        """ID of the registered lifecycle event callback."""
        self._error_message = "not connected yet"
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
        self._endings: dict[str, Ending] = {}
        """How each domain stopped while connected. A transient one leaves no state behind."""
        self._with_image: dict[str, str] = {}
        """Names by UUID of the domains that had a managed image in the latest scan."""
        self._pid_files: Path | None = None
        self._scan: asyncio.Task[Inventory] | None = None
        self._scan_started_at = 0.0
        self._lost = asyncio.Event()
        self._connect_task = asyncio.create_task(self._keep_connected())

    # -- Hypervisor interface ----------------------------------------------------------------------

    @property
    def error_message(self) -> str:
        """The reason why there is no connection, or "" while connected."""
        return self._error_message if self._connection is None else ""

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
        return await self._call(self._queries, domains.describe_active, self._libvirt)

    async def stop(self, machine: Machine) -> Stopped:
        """Destroy the domain and discard its managed save image."""
        description, migration = await self._examine(machine)
        # Destroying the target of an incoming migration leaves the VM running on the source host.
        is_local = migration is None
        if migration is Migration.OUTGOING:
            is_local = await self._power(domains.abort_migration, machine)
        was_active = await self._power(domains.destroy, machine)
        # An image outlives the process if the domain was being saved or restored.
        had_image = await self._power(domains.discard_image, machine)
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
        uuid, arguments = machine.uuid, (self._libvirt, machine, self._pid_files)
        reason = await self._call(self._queries, domains.find_reason, *arguments)
        if reason == "saved" and not machine.is_on and uuid not in self._discarded:
            if uuid not in self._saved_to_file:  # a transient domain, whose event was missed
                self._on_saved(machine.name, uuid)
            raise HypervisorError(_OBSTACLES[Condition.SAVED].format(machine.name))
        return domains.to_ending(reason) if reason else self._endings.get(uuid, Ending.UNKNOWN)

    def mark_running_elsewhere(self, uuid: str) -> None:
        """Count a domain that `virsh save` wrote to a file as off, as after a start on this host.

        libvirt would report it as saved for ever, and every `off` would fail.
        """
        if uuid in self._saved_to_file and uuid not in self._discarded:
            self._discarded.add(uuid, self._saved_to_file.names[uuid])
            self._changed()

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Start the domain, preferably from the XML saved by `stop`."""
        await self._power(domains.create, machine, stopped.description if stopped else None)

    async def reset(self, machine: Machine) -> bool:
        """Return False, because libvirt's reset has no effect on guests that do not support it."""
        return False

    def watch(self, changed: Callable[[], None]) -> None:
        """Register a callback for libvirt's lifecycle events."""
        self._changed = changed

    async def close(self) -> None:
        """Close the connection and stop the worker threads."""
        self._connect_task.cancel()
        with suppress(asyncio.CancelledError):
            await self._connect_task
        connection, self._connection = self._connection, None
        if connection is not None:
            await self._disconnect(connection)
        self._retry_writes()
        self._queries.close()
        self._power_calls.close()

    # -- Domains -----------------------------------------------------------------------------------

    async def _list(self) -> list[Domain]:
        # A scan that overlaps `stop` or an event is out of date, so it must not undo their records.
        were_discarded, were_saved = set(self._discarded.names), set(self._saved_to_file.names)
        arguments = self._libvirt, self._pid_files, were_saved, set(self._with_image)
        found = await self._call(self._queries, domains.list_domains, *arguments)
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
        found = await self._list()
        saved = Condition.MANAGED_SAVE, Condition.SAVED
        endings = self._endings | {domain.uuid: domain.ending for domain in found}
        return Inventory(
            tuple(
                Machine(d.name or d.uuid, d.uuid, d.condition is not Condition.OFF) for d in found
            ),
            tuple(_NAME_LOST.format(d.uuid) for d in found if not d.name),
            saved=frozenset(d.uuid for d in found if d.condition in saved),
            migrating=frozenset(d.uuid for d in found if d.is_migrating) - self._restored,
            ended=frozenset(uuid for uuid, ending in endings.items() if ending is Ending.HERE),
            migrated=frozenset(uuid for uuid, end in endings.items() if end is Ending.MIGRATED),
        )

    async def _examine(self, machine: Machine) -> tuple[str | None, Migration | None]:
        """Return the domain's XML, since a transient one has no definition, and its migration."""
        description = migration = None
        # If the guest hangs, libvirt blocks on queries, but destroying the domain still works.
        with suppress(HypervisorError, TimeoutError):
            async with asyncio.timeout(EXAMINE_SECONDS_MAX):
                if await self._power(domains.may_be_migrating, machine):
                    migration = Migration.INCOMING  # stands only if libvirt does not answer below
                with suppress(HypervisorError):
                    description = await self._power(domains.describe, machine)
                migration = await self._power(domains.find_migration, machine)
        return description, migration

    async def _check_is_off(self, machine: Machine) -> None:
        for domain in await self._list():
            if domain.uuid == machine.uuid and domain.condition in _OBSTACLES:
                raise HypervisorError(_OBSTACLES[domain.condition].format(machine.name))

    async def _power(self, function: Callable[..., _Result], *arguments: Any) -> _Result:
        return await self._call(self._power_calls, function, self._libvirt, *arguments)

    # -- Connection management ---------------------------------------------------------------------

    async def _call(
        self, calls: BlockingCalls, function: Callable[..., _Result], *arguments: Any
    ) -> _Result:
        connection = self._connection
        if connection is None:
            raise HypervisorError(f"{self.location}: {self._error_message}")
        try:
            return await calls.run(function, connection, *arguments)
        except TooManyCalls as error:
            raise HypervisorError(f"{self.location} is not responding: {error}") from error
        except OSError as error:
            raise HypervisorError(f"{self.location}: {error}") from error
        except self._libvirt.libvirtError as error:
            if not connection.isAlive():
                self._on_connection_lost(connection, _error_message(error))
            raise HypervisorError(f"{self.location}: {_error_message(error)}") from error

    async def _disconnect(self, connection: Any) -> None:
        with suppress(TooManyCalls, TimeoutError):
            async with asyncio.timeout(CLOSE_SECONDS_MAX):
                await self._queries.run(_close, connection, self._libvirt, self._events)

    def _on_connection_lost(self, connection: Any, reason: str) -> None:
        if connection is self._connection:
            self._connection, self._error_message = None, f"connection lost: {reason}"
            self._log_message(f"{self.location}: {self._error_message}")
            self._endings.clear()
            self._with_image.clear()
            self._restored.clear()
            self._lost.set()

    async def _keep_connected(self) -> None:
        delay, last_logged = BACKOFF_SECONDS_MIN, ""
        while True:
            try:
                # libvirt alone cannot tell which inactive domains can still be resumed.
                self._saved_to_file.load()
                self._discarded.load()
                self._connection, migrated = await self._queries.run(self._open)
                self._endings = dict.fromkeys(migrated, Ending.MIGRATED) | self._endings
            except (self._libvirt.libvirtError, TooManyCalls, HypervisorError, OSError) as error:
                self._error_message = f"cannot connect: {_error_message(error)}"
                if last_logged != self._error_message:
                    last_logged = self._error_message
                    self._log_message(f"{self.location}: {last_logged}; retrying in the background")
                await asyncio.sleep(delay)
                delay = min(2 * delay, BACKOFF_SECONDS_MAX)
                continue
            delay, last_logged = BACKOFF_SECONDS_MIN, ""
            self._log_message(f"{self.location}: connected")
            self._changed()
            connection = self._connection
            await self._lost.wait()
            self._lost.clear()
            await self._disconnect(connection)

    def _open(self) -> tuple[Any, list[str]]:
        """Return a new connection, and the domains that migrated before it. Runs in a thread."""
        libvirt = self._libvirt
        connection = libvirt.open(self.location or None)
        self._pid_files = PID_FILES.get(self.location or connection.getURI())
        with suppress(libvirt.libvirtError):  # unsupported by in-process drivers
            connection.setKeepAlive(KEEPALIVE_SECONDS, KEEPALIVE_COUNT)
        with suppress(libvirt.libvirtError):
            connection.registerCloseCallback(self._on_close, None)
        with suppress(libvirt.libvirtError):
            kind = libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE
            self._events = connection.domainEventRegisterAny(None, kind, self._on_event, None)
        return connection, domains.find_logged_migrations(ENDINGS_MAX) if self._pid_files else []

    def _on_close(self, connection: Any, reason: int, _opaque: object) -> None:
        """Forward a disconnect from libvirt's event thread to the asyncio loop."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(
                self._on_connection_lost, connection, f"close reason {reason}"
            )

    def _on_event(self, _connection: Any, domain: Any, event: int, detail: int, _: object) -> None:
        """Forward a lifecycle event from libvirt's event thread to the asyncio loop."""
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(
                self._on_change, domain.name(), domain.UUIDString(), event, detail
            )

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


def _set_directory(state_dir: Path | None, name: str, uri: str) -> Path | None:
    return state_dir / f"{name}-{crc32(uri.encode()):08x}" if state_dir else None


def _retrieve_exception(scan: "asyncio.Task[Any]") -> None:
    """Mark the task's exception as retrieved, in case its caller was cancelled."""
    if not scan.cancelled():
        scan.exception()


# -- Blocking functions that run in worker threads -------------------------------------------------


def _close(connection: Any, libvirt: ModuleType, events: int) -> None:
    """Close a connection, first unregistering the callbacks that would keep it alive."""
    with suppress(libvirt.libvirtError):
        connection.domainEventDeregisterAny(events)
    with suppress(libvirt.libvirtError):
        connection.unregisterCloseCallback()
    with suppress(libvirt.libvirtError):
        connection.close()


def _error_message(error: Exception) -> str:
    """Return libvirt's own message for an error, or else its string form."""
    get_message = getattr(error, "get_error_message", None)
    return (get_message() if get_message else None) or str(error)
