"""What a host without cluster mode knows about the last run of each of its VMs.

A host vouches for a VM without a process only if the VM's last run ended there. Only a run on this
host leads to that state, and the news of a run elsewhere ends it.
"""

from collections.abc import Callable, Mapping
from enum import Enum, IntEnum
from typing import Final

from msgspec import Struct, field

from unisono.fencing.core.backend import Inventory, Machine
from unisono.fencing.limits import FENCING_HOSTS_MAX

VANISHED_MAX: Final = 1_024
"""Maximum number of records of VMs that no hypervisor lists any more."""
ADDRESSES_MAX: Final = 8
"""Maximum number of addresses to remember for another host."""


class Run(Enum):
    """The state of a VM's last known run."""

    UNSEEN = "unseen"
    STARTED = "started"
    """It began here, and is not known to have ended."""
    ENDED = "ended"
    MIGRATED = "migrated"
    ELSEWHERE = "elsewhere"
    """Another host has reported it."""


class Presence(IntEnum):
    """What a host reports about a VM, in ascending order of significance."""

    IDLE = 0
    ENDED = 1
    """The host believes that it had the last run."""
    RESUMABLE = 2
    """The VM is saved, starting, or paused at either end of a migration."""
    RUNNING = 3


class LastRun(Struct):
    """The stored record of one VM."""

    name: str
    uuid: str
    run: Run = Run.UNSEEN
    location: str = ""
    """The hypervisor that last ran the VM on this host."""
    holders: dict[str, list[str]] = field(default_factory=dict)
    """The addresses of the other hosts that have or have had the VM, by host ID."""

    @property
    def machine(self) -> Machine:
        """The VM, as it would be listed when off."""
        return Machine(self.name, self.uuid, is_on=False)

    @property
    def is_local(self) -> bool:
        """Whether the last known run was on this host."""
        return self.run in (Run.STARTED, Run.ENDED)


class StoredRuns(Struct):
    """The part of `LastRuns` that survives a restart."""

    records: dict[str, LastRun] = field(default_factory=dict)
    """By `Machine.identity`."""
    has_met_host: bool = False
    """Whether a host with one of our keys or VMs has ever reported."""


class LastRuns:
    """Derives the records from scans of the hypervisors and from other hosts' reports."""

    def __init__(self, stored: StoredRuns, on_elsewhere: Callable[[str], None]) -> None:
        """`on_elsewhere` receives the identity of each VM that another host reports running."""
        self._on_elsewhere = on_elsewhere
        self.stored = stored
        self.records = stored.records
        self.inventory = Inventory((), ("the hypervisors have not been read yet",))
        self.processes: Mapping[str, str] = {}
        """The location of each VM that had a process in the latest scan."""
        self._newer_than_scan: set[str] = set()
        self._report_times: dict[str, dict[str, int]] = {}

    def begin_scan(self) -> None:
        """Note the start of a scan, whose result must not undo what is learnt from now on."""
        self._newer_than_scan.clear()

    def finish_scan(self, inventory: Inventory, processes: Mapping[str, str]) -> None:
        """Record the VMs and the runs that a scan has found."""
        is_changed = inventory != self.inventory
        self.inventory, self.processes = inventory, processes
        if is_changed:
            for vm in inventory.machines:
                self.records.setdefault(vm.identity, LastRun(vm.name, vm.uuid)).name = vm.name
            if not inventory.errors:
                self._expire_vanished()
        for identity in processes.keys() - inventory.migrating - self._newer_than_scan:
            record = self.records[identity]
            record.run, record.location = Run.STARTED, processes[identity]

    def _expire_vanished(self) -> None:
        listed = {vm.identity for vm in self.inventory.machines}
        by_name = {vm.name: self.records[vm.identity] for vm in self.inventory.machines}
        kept = 0
        for identity, record in reversed(list(self.records.items())):
            if identity in listed:
                continue
            if successor := by_name.get(record.name):  # a transient VM often gets a new UUID
                successor.holders = successor.holders or record.holders
            elif record.run is not Run.UNSEEN and kept < VANISHED_MAX:
                kept += 1
                continue
            del self.records[identity]
            self._report_times.pop(identity, None)

    def set_run(self, identity: str, run: Run, location: str = "") -> None:
        """Record that a VM's run on this host is over."""
        if record := self.records.get(identity):
            if record.run is not run:  # the oldest records expire first
                self.records[identity] = self.records.pop(identity)
            record.run, record.location = run, location or record.location
            self._newer_than_scan.add(identity)

    def is_newest_report(self, identity: str, host: str, time_ns: int, *, is_fresh: bool) -> bool:
        """Return False for a delayed or replayed report. A fresh reply resets the host's clock."""
        times = self._report_times.setdefault(identity, {})
        if time_ns <= times.get(host, -1) and not is_fresh:
            return False
        if host in times or len(times) < FENCING_HOSTS_MAX:
            times[host] = time_ns
        return True

    def on_report(self, identity: str, host: str, address: str, presence: Presence) -> bool:
        """Record another host's state of a VM, and return True if the record has changed.

        If the VM also runs here, the next scan restores this host's own run.
        """
        record = self.records[identity]
        has_room = host in record.holders or len(record.holders) < FENCING_HOSTS_MAX
        addresses = record.holders.get(host, [])
        is_new = has_room and address not in addresses
        if is_new:
            # The first ones stay, because anybody can relay a report from another address.
            half = ADDRESSES_MAX // 2
            record.holders[host] = addresses[:half] + [*addresses[half:], address][-half:]
        if presence is Presence.RUNNING:
            self._on_elsewhere(identity)
        elif has_room:
            return is_new
        before = record.run
        self.set_run(identity, Run.MIGRATED if before is Run.MIGRATED else Run.ELSEWHERE)
        return is_new or record.run is not before or identity in self.processes

    def presence(self, identity: str) -> Presence:
        """Return what this host reports about a VM."""
        if identity in self.processes:
            return Presence.RESUMABLE if identity in self.inventory.migrating else Presence.RUNNING
        if identity in self.inventory.saved:  # even if the daemon has missed the run
            return Presence.RESUMABLE
        record = self.records.get(identity)
        return Presence.ENDED if record is not None and record.is_local else Presence.IDLE
