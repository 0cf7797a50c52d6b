"""Hypervisor driver for libvirt (QEMU, Xen, LXC and any other URI).

All blocking libvirt calls run in worker threads. While disconnected, the driver fails requests
immediately and reconnects with exponential back-off. Corresponds to libvirt.c and virt.c in
fence-agents' agents/virt/server.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from types import ModuleType
from typing import Any, Final, TypeVar

from unisono._fencing.core.backend import Inventory, Machine
from unisono._fencing.daemon.hypervisors.hypervisor import HypervisorError, Stopped
from unisono._fencing.daemon.hypervisors.libvirt_events import load_libvirt
from unisono._fencing.limits import (
    FENCING_INVENTORY_SECONDS_MAX,
    FENCING_POWER_OPERATIONS_MAX,
    FENCING_POWER_SECONDS_MAX,
)
from unisono._runtime.blocking_calls import BlockingCalls, TooManyCalls

BACKOFF_SECONDS_MIN: Final = 0.5
BACKOFF_SECONDS_MAX: Final = 15.0
"""Bounds of the delay between connection attempts."""
READERS_MAX: Final = 4
"""Maximum number of threads for read-only calls. More than one is needed only if calls hang."""
KEEPALIVE_SECONDS: Final = 5
KEEPALIVE_COUNT: Final = 2
"""Number of unanswered keepalives that closes the connection and fails its pending calls."""
CLOSE_SECONDS_MAX: Final = 1.0
EXAMINE_SECONDS_MAX: Final = 2.0
"""Timeout for reading a VM's definition and migration state before it is destroyed."""
MIGRATION_POLL_SECONDS: Final = 0.1
"""Interval between checks of whether an aborted migration has ended."""
_Result = TypeVar("_Result")
_DOMAIN_0_UUID: Final = "00000000-0000-0000-0000-000000000000"
"""UUID of Xen's Domain-0, which is listed as a VM but must never be fenced."""


class LibvirtHypervisor:
    """A connection to one libvirt URI. Connects and disconnects are reported to `log`."""

    def __init__(self, uri: str, log: Callable[[str], None]) -> None:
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
        self._scan: asyncio.Task[Inventory] | None = None
        self._scan_started_at = 0.0
        self._lost = asyncio.Event()
        self.first_attempt_done = asyncio.Event()
        """Set once the first connection attempt has succeeded or failed."""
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
        self._scan = asyncio.create_task(self._call(self._queries, _list, self._libvirt))
        self._scan.add_done_callback(_retrieve_exception)
        return await asyncio.shield(self._scan)

    async def descriptions(self) -> list[tuple[str, str]]:
        """Return the UUID and XML description of each active domain."""
        return await self._call(self._queries, _describe, self._libvirt)

    async def stop(self, machine: Machine) -> Stopped:
        """Destroy the domain, saving its XML first because a transient domain has no definition."""
        description, job = None, None
        # If the guest hangs, libvirt blocks on queries, but destroying the domain still works.
        with suppress(HypervisorError, TimeoutError):
            async with asyncio.timeout(EXAMINE_SECONDS_MAX):
                description, job = await self._call(
                    self._power_calls, _examine, self._libvirt, machine
                )
        # Destroying the target of an incoming migration leaves the VM running on the source host.
        is_local = job != self._libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_IN
        if job == self._libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT:
            is_local = await self._call(self._power_calls, _abort_migration, self._libvirt, machine)
        was_stopped = (
            await self._call(self._power_calls, _destroy, self._libvirt, machine) and is_local
        )
        return Stopped(was_stopped, job is not None and not was_stopped, description)

    async def has_migrated(self, machine: Machine) -> bool:
        """Return True if the domain was shut off by a migration or no longer exists."""
        return await self._call(self._queries, _has_migrated, self._libvirt, machine)

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Start the domain, preferably from the XML saved by `stop`."""
        description = stopped.description if stopped else None
        await self._call(self._power_calls, _create, self._libvirt, machine, description)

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
        self._queries.close()
        self._power_calls.close()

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
            self._lost.set()

    async def _keep_connected(self) -> None:
        delay, last_logged = BACKOFF_SECONDS_MIN, ""
        while True:
            try:
                self._connection = await self._queries.run(self._open)
            except (self._libvirt.libvirtError, TooManyCalls) as error:
                self._error_message = f"cannot connect: {_error_message(error)}"
                if last_logged != self._error_message:
                    last_logged = self._error_message
                    self._log_message(f"{self.location}: {last_logged}; retrying in the background")
                self.first_attempt_done.set()
                await asyncio.sleep(delay)
                delay = min(2 * delay, BACKOFF_SECONDS_MAX)
                continue
            delay, last_logged = BACKOFF_SECONDS_MIN, ""
            self._log_message(f"{self.location}: connected")
            self.first_attempt_done.set()
            self._changed()
            connection = self._connection
            await self._lost.wait()
            self._lost.clear()
            await self._disconnect(connection)

    def _open(self) -> Any:
        """Open a connection and register its callbacks. Runs in a worker thread."""
        libvirt = self._libvirt
        connection = libvirt.open(self.location or None)
        with suppress(libvirt.libvirtError):  # unsupported by in-process drivers
            connection.setKeepAlive(KEEPALIVE_SECONDS, KEEPALIVE_COUNT)
        with suppress(libvirt.libvirtError):
            connection.registerCloseCallback(self._on_close, None)
        with suppress(libvirt.libvirtError):
            kind = libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE
            self._events = connection.domainEventRegisterAny(None, kind, self._on_event, None)
        return connection

    def _on_close(self, connection: Any, reason: int, _opaque: object) -> None:
        """Forward a disconnect from libvirt's event thread to the asyncio loop."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(
                self._on_connection_lost, connection, f"close reason {reason}"
            )

    def _on_event(self, *_arguments: object) -> None:
        """Forward a lifecycle event from libvirt's event thread to the asyncio loop."""
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._on_change)

    def _on_change(self) -> None:
        self._changed()


def _retrieve_exception(scan: "asyncio.Task[Inventory]") -> None:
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


def _list(connection: Any, libvirt: ModuleType) -> Inventory:
    try:
        found = connection.getAllDomainStats(libvirt.VIR_DOMAIN_STATS_STATE, 0)
        states = [(domain, state["state.state"]) for domain, state in found]
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_SUPPORT:
            raise
        states = []
        for domain in connection.listAllDomains():
            try:
                states.append((domain, domain.state()[0]))
            except libvirt.libvirtError as error:  # it may have vanished since it was listed
                if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN:
                    raise
    off = (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_CRASHED)
    saved = _find_saved(connection, libvirt)
    machines = (
        Machine(d.name(), uuid, state not in off or uuid in saved)
        for d, state in states
        for uuid in (d.UUIDString(),)
    )
    return Inventory(tuple(vm for vm in machines if vm.uuid != _DOMAIN_0_UUID))


def _find_saved(connection: Any, libvirt: ModuleType) -> set[str]:
    """Return the UUIDs of VMs suspended to disk, which count as on because they can resume."""
    try:
        found = connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_MANAGEDSAVE)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_SUPPORT:
            raise
        return set()
    return {domain.UUIDString() for domain in found}


def _describe(connection: Any, libvirt: ModuleType) -> list[tuple[str, str]]:
    found = []
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
        with suppress(libvirt.libvirtError):  # it may have vanished since it was listed
            found.append((domain.UUIDString(), domain.XMLDesc()))
    return found


def _examine(
    connection: Any, libvirt: ModuleType, machine: Machine
) -> tuple[str | None, int | None]:
    """Return the domain's XML and its migration direction; either may be None."""
    domain = connection.lookupByUUIDString(machine.uuid)
    description: str | None = None
    with suppress(libvirt.libvirtError):  # stop the VM even without its XML
        description = domain.XMLDesc(libvirt.VIR_DOMAIN_XML_SECURE)
    return description, _migration_direction(libvirt, domain)


def _migration_direction(libvirt: ModuleType, domain: Any) -> int | None:
    """Return libvirt's job operation code if the domain is migrating, otherwise None."""
    outgoing: int = libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT
    incoming: int = libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_IN
    try:
        return outgoing if domain.jobStats().get("operation") == outgoing else None
    except libvirt.libvirtError:  # libvirt reports no job on the destination host
        incoming_state = [libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_MIGRATION]
        return incoming if domain.state() == incoming_state else None


def _abort_migration(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """Abort an outgoing migration, which could keep the VM alive on the destination.

    A migration that can no longer be aborted has to finish first. Return True if the migration
    ended in time and the domain still exists.
    """
    with suppress(libvirt.libvirtError):  # the migration has completed
        domain = connection.lookupByUUIDString(machine.uuid)
        for _ in range(int(FENCING_POWER_SECONDS_MAX / MIGRATION_POLL_SECONDS)):
            if _migration_direction(libvirt, domain) is None:
                return True
            with suppress(libvirt.libvirtError):
                domain.abortJob()
            time.sleep(MIGRATION_POLL_SECONDS)
    return False


def _destroy(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """Destroy a domain or its saved state; return False if it was already off."""
    try:
        domain = connection.lookupByUUIDString(machine.uuid)
        if not domain.isActive() and domain.hasManagedSaveImage():
            domain.managedSaveRemove()
            return True
        domain.destroy()
    except libvirt.libvirtError as error:
        if error.get_error_code() not in (
            libvirt.VIR_ERR_OPERATION_INVALID,  # already off
            libvirt.VIR_ERR_NO_DOMAIN,
        ):
            raise
        return False
    return True


def _has_migrated(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    try:
        state, reason = connection.lookupByUUIDString(machine.uuid).state()
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN:
            raise
        return True  # a transient domain may have either stopped or migrated
    moved = libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_MIGRATED
    return (state, reason) == moved


def _create(connection: Any, libvirt: ModuleType, machine: Machine, saved_xml: str | None) -> None:
    if saved_xml is not None:
        with suppress(libvirt.libvirtError):  # fall back to the persistent definition
            connection.createXML(saved_xml)
            return
    domain = connection.lookupByUUIDString(machine.uuid)
    if domain.state()[0] == libvirt.VIR_DOMAIN_CRASHED:
        with suppress(libvirt.libvirtError):  # the crashed domain may already be gone
            domain.destroy()
    domain.create()


def _error_message(error: Exception) -> str:
    """Return libvirt's own message for an error, or else its string form."""
    get_message = getattr(error, "get_error_message", None)
    return (get_message() if get_message else None) or str(error)
