"""What this host tells the cluster about its own VMs.

The announced VMs are those of the latest inventory, plus those that the libvirt hook has admitted
since that inventory was begun. While the hook is active, the host can run no others.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from itertools import count
from types import MappingProxyType
from typing import Final, NamedTuple

from unisono.fencing.core.backend import Inventory
from unisono.fencing.core.decision import PowerState
from unisono.fencing.core.hook_script import PROBE_UUID
from unisono.fencing.core.operations import Listing
from unisono.fencing.core.records import MachineRecords, combine, list_states
from unisono.fencing.daemon.local_backend import LocalBackend
from unisono.fencing.limits import FENCING_HOST_MACHINES_MAX

INVENTORY_SECONDS_MAX: Final = 2.0
"""Time after which a hypervisor is reported as unresponsive."""
REASON_CHARACTERS_MAX: Final = 300
UNTESTED: Final = object()
"""Stands for a hook that is in place, but cannot be tested until libvirtd responds."""


class Report(NamedTuple):
    """The variable part of a `HostInventory`."""

    machines: list[Listing]
    is_complete: bool
    is_guarded: bool
    ended: tuple[str, ...]
    migrated: tuple[str, ...]
    departures: tuple[str, ...]


class Scan(NamedTuple):
    """One reading of the hypervisors, with the number of their events before and after it."""

    machines: list[Listing]
    is_complete: bool
    changes_before: int
    changes_after: int
    ended: frozenset[str] = frozenset()
    migrated: Mapping[str, str] = MappingProxyType({})
    """The mark of each migration, by identity."""
    refusals: Mapping[str, str] = MappingProxyType({})

    def state_of(self, identity: str) -> PowerState:
        """Return a VM's state. An incomplete scan can show only that it is on."""
        state = combine(vm for vm in self.machines if vm.identity == identity)
        is_off = state in (PowerState.OFF, PowerState.ABSENT, PowerState.SAVED)
        return PowerState.NONE if is_off and not self.is_complete else state


class LocalHost:
    """Scans the local hypervisors. `hook` identifies the active libvirt hook, or returns None."""

    def __init__(self, backend: LocalBackend, hook: Callable[[], object] = lambda: None) -> None:
        self.backend = backend
        self.is_stale = asyncio.Event()
        """Set when the report may have changed."""
        self.was_guarded = False
        """Whether the others have relied on the hook while this daemon was away.

        They go on until it has been tested, or a hung libvirtd would block the VMs of all hosts.
        """
        self._hook = hook
        self._guarding_hook: object = None
        """The hook that was active throughout a complete scan, if any."""
        self._changes = 0
        self._ticks = count(1)
        self._latest = Scan([], False, 0, 0)
        self._latest_tick = 0
        self._listed = Inventory(())
        self._listings: list[Listing] = []
        """The VMs of `_listed`, as they are announced."""
        self._admitted: dict[str, tuple[Listing, int]] = {}
        backend.watch(self._on_change)

    def _on_change(self) -> None:
        self._changes += 1
        self.is_stale.set()

    @property
    def is_outdated(self) -> bool:
        """Whether a hypervisor has had an event since the latest scan began."""
        return self._latest.changes_before != self._changes

    @property
    def refusals(self) -> dict[str, str]:
        """The latest `Inventory.refusals`, cut to the size of a message."""
        found = sorted(self._latest.refusals.items())[:FENCING_HOST_MACHINES_MAX]
        return {identity: reason[:REASON_CHARACTERS_MAX] for identity, reason in found}

    def admit(self, name: str, uuid: str) -> None:
        """Report a VM as starting until a later scan shows what became of it.

        libvirt marks a VM as active before it calls the hook, so no later scan can miss it.
        """
        self._admitted[uuid] = Listing(name, uuid, PowerState.MIGRATING), next(self._ticks)
        self.is_stale.set()

    def supersede_saved(self, machines: MachineRecords, others: Collection[int]) -> None:
        """Tell the backend which of its saved VMs are running on one of the nodes `others`."""
        for vm in self._latest.machines:
            if vm.power_state is PowerState.SAVED and (record := machines.records.get(vm.uuid)):
                if any(record.holders.get(node) is PowerState.ON for node in others):
                    self.backend.mark_running_elsewhere(vm.uuid)

    def report(self) -> Report:
        """Return what the cluster must know about this host."""
        machines = self._latest.machines + [listing for listing, _ in self._admitted.values()]
        hook = self._hook()
        is_tested = hook not in (None, UNTESTED) and hook == self._guarding_hook
        self.was_guarded &= hook is not None and not is_tested
        is_guarded = is_tested or self.was_guarded
        ended, migrated = (
            tuple(sorted(each - self._admitted.keys())[:FENCING_HOST_MACHINES_MAX])
            for each in (self._latest.ended, self._latest.migrated.keys())
        )
        marks = tuple(self._latest.migrated[identity] for identity in migrated)
        return Report(machines, self._latest.is_complete, is_guarded, ended, migrated, marks)

    async def scan(self) -> Scan:
        """Read the hypervisors, and update the report unless a later scan has already done so."""
        tick, hook, changes = next(self._ticks), self._hook(), self._changes
        try:
            async with asyncio.timeout(INVENTORY_SECONDS_MAX):
                inventory = await self.backend.inventory()
        except TimeoutError:
            inventory = Inventory((), ("the hypervisor did not respond",))
        if inventory != self._listed:
            self._listed = inventory
            self._listings = [vm for vm in list_states(inventory) if vm.uuid != PROBE_UUID]
        machines = self._listings
        is_truncated = len(machines) > FENCING_HOST_MACHINES_MAX
        is_complete = not (inventory.errors or is_truncated)
        scan = Scan(
            machines[:FENCING_HOST_MACHINES_MAX],
            is_complete,
            changes,
            self._changes,
            inventory.ended,
            {key: inventory.departures.get(key, "") for key in inventory.migrated},
            inventory.refusals,
        )
        if tick > self._latest_tick:
            self._latest, self._latest_tick = scan, tick
            if is_complete:
                self._guarding_hook = hook
                self._admitted = {
                    uuid: entry for uuid, entry in self._admitted.items() if entry[1] > tick
                }
        return scan
