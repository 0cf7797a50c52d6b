"""Hypervisor driver for libvirt (QEMU, Xen, LXC and any other URI).

A domain is off only if it is shut off and cannot continue with its memory. Every other state counts
as on: a paused, suspended or crashed domain still has its QEMU process, and a saved one has an
image of its memory. `states` classifies what libvirt reports, and `DomainHistory` adds what libvirt
forgets. Corresponds to libvirt.c and virt.c in fence-agents' agents/virt/server.
"""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Final, TypeVar

from unisono._base.errors import ConfigError
from unisono._base.optional import describe_missing
from unisono.fencing.core.backend import Focus, Inventory, Machine
from unisono.fencing.daemon.hypervisors import libvirt_calls as calls
from unisono.fencing.daemon.hypervisors.domain_cache import DomainCache
from unisono.fencing.daemon.hypervisors.domain_history import VANISHED_MAX, Domain, DomainHistory
from unisono.fencing.daemon.hypervisors.hypervisor import Ending, HypervisorError, Stopped
from unisono.fencing.daemon.hypervisors.libvirt_calls import Files, Observation, Role
from unisono.fencing.daemon.hypervisors.libvirt_connections import Connections
from unisono.fencing.daemon.hypervisors.libvirt_logs import ends_in_failure, find_migrations
from unisono.fencing.daemon.hypervisors.states import Meaning
from unisono.fencing.limits import FENCING_INVENTORY_SECONDS_MAX

EXAMINE_SECONDS_MAX: Final = 2.0
"""Timeout for reading a VM's definition and migration state before it is destroyed."""
PID_FILES: Final = {"qemu:///system": Path("/run/libvirt/qemu")}
_NAME_LOST: Final = (
    "the name of the saved domain {0} has been lost; restore the domain, or delete its image and "
    "the empty file {0} below the state directory and restart the daemon"
)
"""An inventory error, because a request for any unknown name may refer to that domain."""
_Result = TypeVar("_Result")


class LibvirtHypervisor:
    """Controls the domains of one libvirt URI. Connects and disconnects are reported to `log`."""

    can_overlap = True

    def __init__(self, uri: str, log: Callable[[str], None], state_dir: Path | None = None) -> None:
        """Start connecting in the background; raise ConfigError if libvirt-python is missing."""
        self.location = uri
        self._libvirt = load_libvirt()
        self._log_message = log
        self._changed: Callable[[], None] = lambda: None
        self._loop = asyncio.get_running_loop()
        self._history = DomainHistory(state_dir, uri, log)
        self._cache = DomainCache()
        self._files = Files(None, {})
        self._scan: asyncio.Task[None] | None = None
        self._scan_started_at = 0.0
        self._listed: list[Domain] | None = None
        self._outdated: set[str] = set()
        self._inventory = Inventory(())
        """The summary of `_listed` and `_outdated`."""
        self._rescan: asyncio.Task[None] | None = None
        self._settling: asyncio.Task[None] | None = None
        self._connections = Connections(self._libvirt, uri, log, self)

    # -- Hypervisor interface ----------------------------------------------------------------------

    @property
    def error_message(self) -> str:
        """The reason why there is no connection, or "" while connected."""
        return self._connections.error_message

    async def inventory(self, focus: Focus | None = None) -> Inventory:
        """Return all domains, whether active or only defined."""
        if focus and not focus.includes_changes and self._cache.is_complete:
            await self._read(focus)
            return self._inventory
        now = self._loop.time()
        if self._scan is not None and not self._scan.done():
            if now - self._scan_started_at > FENCING_INVENTORY_SECONDS_MAX:
                raise HypervisorError(
                    f"{self.location} has not responded for {now - self._scan_started_at:.0f} s"
                )
        self._scan_started_at = now
        self._scan = asyncio.create_task(self._read(focus))
        self._scan.add_done_callback(_retrieve_exception)
        await asyncio.shield(self._scan)
        return self._inventory

    async def descriptions(self) -> list[tuple[str, str]]:
        """Return the UUID and XML description of each active domain."""
        return await self._query(calls.describe_active)

    async def stop(self, machine: Machine) -> Stopped:
        """Destroy the domain and discard its managed save image."""
        before = await self._observe(machine, self._power)
        if before.state.meaning is Meaning.UNCLASSIFIED:  # destroying it would erase the doubt
            raise HypervisorError(self._history.judge(before).refusal)
        description, role, attempt = await self._examine(machine)
        if role is Role.SENDING:
            role, attempt = await self._power(calls.abort_migration, machine, self._files)
        self._history.note_role(machine.uuid, role, attempt)
        was_active = await self._power(calls.destroy_domain, machine)
        # An image outlives the process if the domain was being saved or restored.
        if had_image := await self._power(calls.discard_image, machine):
            self._history.note_discarded(machine)
            self._log_message(f"{self.location}: discarded the saved memory of {machine.name}")
        after = await self._observe(machine, self._power)
        if refusal := self._history.judge(after).refusal:
            raise HypervisorError(refusal)
        # Destroying either end of a migration leaves the VM to the other one.
        has_migrated = role is not Role.OWNER or (was_active and bool(after.run.attempt))
        return Stopped(was_active and not has_migrated, has_migrated, description, had_image)

    async def find_ending(self, machine: Machine) -> Ending:
        """Return how the domain's last run ended, according to its state, its log or an event."""
        domain = self._history.judge(await self._observe(machine, self._look_up))
        if domain.refusal and not (domain.is_saved and machine.is_on):
            self._history.note_saved(domain)  # perhaps a transient domain, whose event was missed
            raise HypervisorError(domain.refusal)
        return domain.ending

    def mark_running_elsewhere(self, uuid: str) -> None:
        """Count a domain that `virsh save` wrote to a file as off, as after a start on this host.

        libvirt would report it as saved for ever, and every `off` would fail.
        """
        if self._history.supersede_image(uuid):
            self._cache.mark(uuid)
            self._changed()

    def recall(self, machine: Machine) -> None:
        """Read the domain's log in the next scan, even if libvirt has forgotten the domain."""
        self._history.missed[machine.uuid] = machine.name

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Start the domain, preferably from the XML saved by `stop`."""
        xml = stopped.description if stopped else None
        arguments = machine, xml, threading.Event()
        await self._connections.call(self._connections.starts, calls.create_domain, *arguments)

    async def reset(self, machine: Machine) -> bool:
        """Return False, because libvirt's reset has no effect on guests that do not support it."""
        return False

    def watch(self, changed: Callable[[], None]) -> None:
        """Register a callback for libvirt's lifecycle events."""
        self._changed = changed

    async def close(self) -> None:
        """Close the connections and stop the worker threads."""
        if self._settling is not None:
            self._settling.cancel()
        await self._connections.close()
        self._history.retry_writes()

    # -- Subscriber interface ----------------------------------------------------------------------

    def on_connecting(self) -> None:
        """Load the records, since libvirt cannot tell which inactive domains can be resumed."""
        self._history.load()

    def prepare(self, connection: Any) -> Callable[[], None]:
        """Read the states and the logs, and return what applies them."""
        pid_files = PID_FILES.get(self.location or connection.getURI())
        states = calls.read_states(connection, self._libvirt)
        migrated = find_migrations(VANISHED_MAX) if pid_files else {}

        def apply() -> None:
            self._files = Files(pid_files, self._history.seen.names)
            self._history.on_connected(states, migrated, has_logs=pid_files is not None)
            self._cache.on_connection_change()
            self._changed()

        return apply

    def on_event(self, name: str, uuid: str, event: int, detail: int) -> None:
        """Record a lifecycle event."""
        self._cache.mark(uuid)
        if self._history.on_event(name, uuid, event, detail):
            self._rescan = asyncio.create_task(self._read(Focus.on(uuid)))
            self._rescan.add_done_callback(_retrieve_exception)
        self._changed()

    def on_connection_lost(self) -> None:
        """Forget whatever a missed event could outdate."""
        self._history.on_connection_lost()
        self._cache.on_connection_change()

    # -- Domains -----------------------------------------------------------------------------------

    async def _read(self, focus: Focus | None) -> None:
        """Read the domains in `focus`, or all of them, and update `_inventory`."""
        await self._connections.wait()  # before the first one, saved domains would look off
        cache = self._cache
        scan = self._history.begin_scan()
        tick = cache.begin_reading()
        if focus is None or not cache.is_complete:
            selected = None
            found = await self._query(calls.list_domains, self._files, scan.names, scan.had_image)
        else:
            selected = cache.select(focus, scan.names)
            call = self._query if focus.includes_changes else self._look_up
            found = await call(calls.read_domains, self._files, focus, selected, scan.names)
            if not self._cache.is_complete:  # libvirtd has restarted, and may have lost any domain
                await self._read(None)
                return
        fresh = cache.finish_reading(tick, found, selected)
        domains = self._history.finish_scan(scan, [*cache.found.values()], fresh)
        outdated = cache.find_outdated().difference(each.uuid for each in found)
        if domains is not self._listed or outdated != self._outdated:
            self._listed = domains
            self._outdated = outdated
            self._inventory = self._summarize(domains, outdated)
        unsettled = [domain.machine for domain in domains if domain.is_unsettled]
        if unsettled and (self._settling is None or self._settling.done()):
            self._settling = asyncio.create_task(self._settle(unsettled))

    async def _settle(self, machines: list[Machine]) -> None:
        """Find the guests that have outlasted a migration, for which libvirt has no event."""
        for machine in machines:
            with suppress(HypervisorError):
                role, attempt = await self._ask_guest(calls.find_role, machine, self._files)
                if role is Role.OWNER:
                    self._history.note_role(machine.uuid, role, attempt)
                    self._changed()

    def _summarize(self, found: list[Domain], outdated: set[str]) -> Inventory:
        ended = self._history.ended.keys() - {d.uuid for d in found}
        departures = self._history.list_departures(found)
        return Inventory(
            tuple(d.machine for d in found),
            tuple(_NAME_LOST.format(d.uuid) for d in found if not d.name),
            saved=frozenset(d.uuid for d in found if d.is_saved),
            # If such a domain has left, reporting it as running would end its later migrations.
            migrating=frozenset(d.uuid for d in found if d.is_migrating or d.uuid in outdated),
            ended=frozenset(ended | {d.uuid for d in found if d.ending is Ending.HERE}),
            migrated=frozenset(departures),
            departures=departures,
            refusals={d.uuid: d.refusal for d in found if d.refusal},
        )

    async def _examine(self, machine: Machine) -> tuple[str | None, Role, str]:
        """Return the domain's XML, since a transient one has no definition, and `find_role`."""
        description = None
        # If the guest hangs, libvirt blocks on queries, but destroying the domain still works.
        with suppress(HypervisorError, TimeoutError):
            async with asyncio.timeout(EXAMINE_SECONDS_MAX):
                with suppress(HypervisorError):
                    description = await self._ask_guest(calls.describe_domain, machine)
                return description, *await self._ask_guest(calls.find_role, machine, self._files)
        # Without any answer, either end of a migration would count as the VM.
        found = await self._observe(machine, self._power)
        role = self._history.guess_role(found)
        return description, role, found.run.attempt if found.is_active else ""

    async def _observe(self, machine: Machine, call: Callable[..., Any]) -> Observation:
        await self._connections.wait()  # which sets `_files`
        found: Observation = await call(calls.observe_domain, machine, self._files)
        return found

    async def _query(self, function: Callable[..., _Result], *arguments: Any) -> _Result:
        return await self._connections.call(self._connections.queries, function, *arguments)

    async def _look_up(self, function: Callable[..., _Result], *arguments: Any) -> _Result:
        return await self._connections.call(self._connections.lookups, function, *arguments)

    async def _ask_guest(self, function: Callable[..., _Result], *arguments: Any) -> _Result:
        return await self._connections.call(self._connections.guest_queries, function, *arguments)

    async def _power(self, function: Callable[..., _Result], *arguments: Any) -> _Result:
        return await self._connections.call(self._connections.power_calls, function, *arguments)


def has_failed(libvirt: ModuleType, domain: Any) -> bool:
    """Return True if an inactive domain's latest start failed, even under an earlier libvirtd."""
    if (reason := domain.state()[1]) != libvirt.VIR_DOMAIN_SHUTOFF_UNKNOWN:
        return bool(reason == libvirt.VIR_DOMAIN_SHUTOFF_FAILED)
    return ends_in_failure(domain.name())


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
        missing = describe_missing("libvirt-python")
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
