"""Machines of libvirt: QEMU, Xen, LXC and whatever else has a URI.

Corosync:    fence-agents agents/virt/server/libvirt.c, virt.c.
Invariants:  the loop never waits for libvirt; while there is no connection requests fail at once,
             and it is opened again in the background, ever more slowly.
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
    FENCING_ANSWER_SECONDS_MAX,
    FENCING_OFF_SECONDS_MAX,
    FENCING_SWITCHINGS_MAX,
)
from unisono._runtime.blocking_calls import BlockingCalls, TooManyCalls

PAUSE_SECONDS_MIN: Final = 0.5
PAUSE_SECONDS_MAX: Final = 15.0
"""Between two attempts to connect."""
READERS_MAX: Final = 4
"""Threads that look at machines; more than one only when calls hang."""
KEEPALIVE_SECONDS: Final = 5
KEEPALIVE_COUNT: Final = 2
"""So many unanswered questions end a connection, and every call that hangs in it."""
CLOSE_SECONDS_MAX: Final = 1.0
EXAMINE_SECONDS_MAX: Final = 2.0
"""For a machine to say what it is like, and whether it moves, before it is destroyed."""
MIGRATION_LOOK_SECONDS: Final = 0.1
"""Between two looks whether a migration has ended that was told to."""
_Answer = TypeVar("_Answer")
_HYPERVISOR_ITSELF: Final = "00000000-0000-0000-0000-000000000000"
"""Xen lists it as a machine, Domain-0: it must never be switched."""


class LibvirtHypervisor:
    """One URI. `tell` hears of connections that are lost and made."""

    def __init__(self, uri: str, tell: Callable[[str], None]) -> None:
        """ConfigError without libvirt-python."""
        self.place = uri
        self._libvirt = load_libvirt()
        self._tell = tell
        self._changed: Callable[[], None] = lambda: None
        self._loop = asyncio.get_running_loop()
        self._looks = BlockingCalls(f"look {uri}", READERS_MAX)
        self._switches = BlockingCalls(f"switch {uri}", FENCING_SWITCHINGS_MAX)
        self._connection: Any = None
        self._events = -1
        """Number of the callback for events."""
        self._problem = "not connected yet"
        self._look: asyncio.Task[Inventory] | None = None
        self._looked_at = 0.0
        self._lost = asyncio.Event()
        self.tried = asyncio.Event()
        """Set after the first attempt, whatever came of it."""
        self._keeper = asyncio.create_task(self._keep_connected())

    # -- Hypervisor --------------------------------------------------------------------------------

    @property
    def problem(self) -> str:
        """Why there is no connection."""
        return self._problem if self._connection is None else ""

    async def inventory(self) -> Inventory:
        """All domains, active or only defined."""
        now = self._loop.time()
        if self._look is not None and not self._look.done():
            if now - self._looked_at > FENCING_ANSWER_SECONDS_MAX:
                raise HypervisorError(
                    f"{self.place} has not answered for {now - self._looked_at:.0f} s"
                )
        self._looked_at = now
        self._look = asyncio.create_task(self._call(self._looks, _list, self._libvirt))
        self._look.add_done_callback(_forget)
        return await asyncio.shield(self._look)

    async def descriptions(self) -> list[tuple[str, str]]:
        """UUID and XML of each domain that is active."""
        return await self._call(self._looks, _describe, self._libvirt)

    async def stop(self, machine: Machine) -> Stopped:
        """Destroy it; with what it was like, since some are not defined anywhere else."""
        description, job = None, None
        # libvirt waits for a machine that hangs, but not when it is to be destroyed.
        with suppress(HypervisorError, TimeoutError):
            async with asyncio.timeout(EXAMINE_SECONDS_MAX):
                description, job = await self._call(
                    self._switches, _examine, self._libvirt, machine
                )
        # One that comes from another host goes on there.
        is_here = job != self._libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_IN
        if job == self._libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT:
            is_here = await self._call(self._switches, _keep_here, self._libvirt, machine)
        has_ended = await self._call(self._switches, _destroy, self._libvirt, machine) and is_here
        return Stopped(has_ended, job is not None and not has_ended, description)

    async def has_left(self, machine: Machine) -> bool:
        """libvirt keeps the definition, and why it does not run."""
        return await self._call(self._looks, _has_left, self._libvirt, machine)

    async def start(self, machine: Machine, stopped: Stopped | None = None) -> None:
        """Create it, as it was when it was stopped if possible."""
        description = stopped.description if stopped else None
        await self._call(self._switches, _create, self._libvirt, machine, description)

    async def reset(self, machine: Machine) -> bool:
        """libvirt's reset leaves machines as they are that cannot be reset: stop and start."""
        return False

    def watch(self, changed: Callable[[], None]) -> None:
        """As libvirt's events tell."""
        self._changed = changed

    async def close(self) -> None:
        """Machines stay as they are."""
        self._keeper.cancel()
        with suppress(asyncio.CancelledError):
            await self._keeper
        connection, self._connection = self._connection, None
        if connection is not None:
            await self._let_go(connection)
        self._looks.close()
        self._switches.close()

    # -- the connection ----------------------------------------------------------------------------

    async def _call(
        self, calls: BlockingCalls, what: Callable[..., _Answer], *arguments: Any
    ) -> _Answer:
        connection = self._connection
        if connection is None:
            raise HypervisorError(f"{self.place}: {self._problem}")
        try:
            return await calls.run(what, connection, *arguments)
        except TooManyCalls as error:
            raise HypervisorError(f"{self.place} does not answer: {error}") from error
        except self._libvirt.libvirtError as error:
            if not connection.isAlive():
                self._lose(connection, _text(error))
            raise HypervisorError(f"{self.place}: {_text(error)}") from error

    async def _let_go(self, connection: Any) -> None:
        with suppress(TooManyCalls, TimeoutError):
            async with asyncio.timeout(CLOSE_SECONDS_MAX):
                await self._looks.run(_close, connection, self._libvirt, self._events)

    def _lose(self, connection: Any, reason: str) -> None:
        if connection is self._connection:
            self._connection, self._problem = None, f"connection lost: {reason}"
            self._tell(f"{self.place}: {self._problem}")
            self._lost.set()

    async def _keep_connected(self) -> None:
        pause, told = PAUSE_SECONDS_MIN, ""
        while True:
            try:
                self._connection = await self._looks.run(self._open)
            except (self._libvirt.libvirtError, TooManyCalls) as error:
                self._problem = f"cannot connect: {_text(error)}"
                if told != self._problem:
                    told = self._problem
                    self._tell(f"{self.place}: {told}; trying again until it can")
                self.tried.set()
                await asyncio.sleep(pause)
                pause = min(2 * pause, PAUSE_SECONDS_MAX)
                continue
            pause, told = PAUSE_SECONDS_MIN, ""
            self._tell(f"{self.place}: connected")
            self.tried.set()
            self._changed()
            connection = self._connection
            await self._lost.wait()
            self._lost.clear()
            await self._let_go(connection)

    def _open(self) -> Any:
        """In a thread."""
        libvirt = self._libvirt
        connection = libvirt.open(self.place or None)
        with suppress(libvirt.libvirtError):  # drivers in this process need neither
            connection.setKeepAlive(KEEPALIVE_SECONDS, KEEPALIVE_COUNT)
        with suppress(libvirt.libvirtError):
            connection.registerCloseCallback(self._on_close, None)
        with suppress(libvirt.libvirtError):
            kind = libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE
            self._events = connection.domainEventRegisterAny(None, kind, self._on_event, None)
        return connection

    def _on_close(self, connection: Any, reason: int, _opaque: object) -> None:
        """In libvirt's thread."""
        with suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(self._lose, connection, f"reason {reason}")

    def _on_event(self, *_what: object) -> None:
        """In libvirt's thread."""
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._on_change)

    def _on_change(self) -> None:
        self._changed()


def _forget(look: "asyncio.Task[Inventory]") -> None:
    """Whoever has asked may have gone: nobody else needs to hear of an error."""
    if not look.cancelled():
        look.exception()


# -- in threads ------------------------------------------------------------------------------------


def _close(connection: Any, libvirt: ModuleType, events: int) -> None:
    """With its callbacks, each of which would keep it open."""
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
            except libvirt.libvirtError as error:  # it may have gone away since it was listed
                if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN:
                    raise
    off = (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_CRASHED)
    saved = _find_saved(connection, libvirt)
    machines = (
        Machine(d.name(), uuid, state not in off or uuid in saved)
        for d, state in states
        for uuid in (d.UUIDString(),)
    )
    return Inventory(tuple(each for each in machines if each.uuid != _HYPERVISOR_ITSELF))


def _find_saved(connection: Any, libvirt: ModuleType) -> set[str]:
    """Machines that were suspended to disk: they go on when they are started, as paused ones do."""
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
        with suppress(libvirt.libvirtError):  # it went away since it was listed
            found.append((domain.UUIDString(), domain.XMLDesc()))
    return found


def _examine(
    connection: Any, libvirt: ModuleType, machine: Machine
) -> tuple[str | None, int | None]:
    """What it is like, and whether it is moving from or to another host."""
    domain = connection.lookupByUUIDString(machine.uuid)
    description: str | None = None
    with suppress(libvirt.libvirtError):  # a machine that cannot be described is stopped as well
        description = domain.XMLDesc(libvirt.VIR_DOMAIN_XML_SECURE)
    return description, _find_move(libvirt, domain)


def _find_move(libvirt: ModuleType, domain: Any) -> int | None:
    """The migration that the machine is in, by libvirt's number."""
    leaves: int = libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT
    comes: int = libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_IN
    try:
        return leaves if domain.jobStats().get("operation") == leaves else None
    except libvirt.libvirtError:  # where it comes to, libvirt does not tell of the job
        waits = [libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_MIGRATION]
        return comes if domain.state() == waits else None


def _keep_here(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """End a migration to another host: the machine could go on there when it is destroyed here.

    One that cannot be ended any more has to come to its own end first. Whether it has, in time.
    """
    with suppress(libvirt.libvirtError):  # it has moved already
        domain = connection.lookupByUUIDString(machine.uuid)
        for _ in range(int(FENCING_OFF_SECONDS_MAX / MIGRATION_LOOK_SECONDS)):
            if _find_move(libvirt, domain) is None:
                return True
            with suppress(libvirt.libvirtError):
                domain.abortJob()
            time.sleep(MIGRATION_LOOK_SECONDS)
    return False


def _destroy(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    """Whether it ran until now, or could have gone on from where it was saved."""
    try:
        domain = connection.lookupByUUIDString(machine.uuid)
        if not domain.isActive() and domain.hasManagedSaveImage():
            domain.managedSaveRemove()
            return True
        domain.destroy()
    except libvirt.libvirtError as error:
        if error.get_error_code() not in (
            libvirt.VIR_ERR_OPERATION_INVALID,  # it was off already, or is gone
            libvirt.VIR_ERR_NO_DOMAIN,
        ):
            raise
        return False
    return True


def _has_left(connection: Any, libvirt: ModuleType, machine: Machine) -> bool:
    try:
        state, reason = connection.lookupByUUIDString(machine.uuid).state()
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN:
            raise
        return True  # without a definition it is gone, whether it has ended or has moved
    moved = libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_MIGRATED
    return (state, reason) == moved


def _create(connection: Any, libvirt: ModuleType, machine: Machine, before: str | None) -> None:
    if before is not None:
        with suppress(libvirt.libvirtError):  # then as it is defined
            connection.createXML(before)
            return
    domain = connection.lookupByUUIDString(machine.uuid)
    if domain.state()[0] == libvirt.VIR_DOMAIN_CRASHED:
        with suppress(libvirt.libvirtError):  # what is left of it may be gone already
            domain.destroy()
    domain.create()


def _text(error: Exception) -> str:
    """What libvirt says, without its advice to look at its log."""
    get_message = getattr(error, "get_error_message", None)
    return (get_message() if get_message else None) or str(error)
