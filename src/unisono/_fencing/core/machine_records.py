"""The replicated records of VMs: their names, where they may be on, and where they last ran.

A VM's identity is its UUID, or its name if the hypervisor provides no UUID. Names are recorded per
host, because each host may know the same VM under a different one. A VM stays known after the last
host has stopped listing it.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

from unisono._fencing.core.backend import Inventory, Machine
from unisono._fencing.core.decision import PowerState
from unisono._fencing.core.operations import Listing
from unisono._fencing.limits import FENCING_MACHINES_MAX

FORMER_NAMES_MAX: Final = 4


def list_states(inventory: Inventory) -> list[Listing]:
    """Return the VMs of a local inventory in the form in which they are announced."""
    return [Listing(vm.name, vm.uuid, _power_state(vm, inventory)) for vm in inventory.machines]


def _power_state(machine: Machine, inventory: Inventory) -> PowerState:
    if not machine.is_on:
        return PowerState.OFF
    if machine.uuid in inventory.saved:
        return PowerState.SAVED
    return PowerState.MIGRATING if machine.uuid in inventory.migrating else PowerState.ON


def combine(listings: Iterable[Listing]) -> PowerState:
    """Return the most active state among a VM's entries in one host's inventory."""
    states = {listing.power_state for listing in listings}
    return next((state for state in PowerState if state in states), PowerState.ABSENT)


@dataclass(slots=True)
class MachineRecord:
    """A VM and the hosts that have reported it."""

    uuid: str
    known_as: list[str] = field(default_factory=list)
    """The names under which the VM has been reported, most recent first."""
    names: dict[int, str] = field(default_factory=dict)
    """The VM's name on each host whose latest inventory lists it."""
    copies: dict[int, PowerState] = field(default_factory=dict)
    """The VM's state on each host that last reported it as able to continue."""
    placement: list[int] = field(default_factory=list)
    """The hosts on which the VM has run, most recent first."""
    moves: int = 0
    """Counts changes of placement, to order the claims that hosts have stored on disk."""

    @property
    def name(self) -> str:
        """The VM's name on the host that has its memory, or else its most recent name."""
        nodes = (*self.copies, *self.placement, *self.names)
        return next((self.names[node] for node in nodes if node in self.names), self.known_as[0])

    def drop_copy(self, node: int) -> None:
        """Record that the VM cannot continue on `node`."""
        if self.copies.pop(node, None):
            self.update_placement()

    def update_placement(self) -> None:
        """Follow the VM once it has stopped running in its last place and runs in another."""
        running = [node for node, state in self.copies.items() if state is PowerState.ON]
        if running and not (self.moves and {*self.placement[:1]} & {*running}):
            self.place(running[0])
        elif self.copies and not self.placement:
            self.placement = [next(iter(self.copies))]  # a guess, which any stored claim overrides

    def place(self, node: int) -> None:
        """Record that `node` is the latest host to have run the VM."""
        self.placement = [node, *(other for other in self.placement if other != node)]
        self.moves += 1


class MachineRecords:
    """All VM records, by identity. The most recently reported VM comes last."""

    def __init__(self) -> None:
        self.records: dict[str, MachineRecord] = {}

    # -- Updates -----------------------------------------------------------------------------------

    def update(self, node: int, machines: Iterable[Listing], *, is_complete: bool) -> set[int]:
        """Record a host's inventory, and return the hosts whose running VMs had to be forgotten."""
        reported: dict[str, list[Listing]] = {}
        for machine in machines:
            reported.setdefault(machine.identity, []).append(machine)
        if is_complete:
            for identity, record in self.records.items():
                if identity not in reported:
                    record.names.pop(node, None)
                    record.drop_copy(node)
        for identity, entries in reported.items():
            self._update_machine(node, identity, entries, is_complete=is_complete)
        return self._evict()

    def _update_machine(
        self, node: int, identity: str, entries: list[Listing], *, is_complete: bool
    ) -> None:
        name, state = entries[0].name, combine(entries)
        record = self.records.pop(identity, None) or MachineRecord(entries[0].uuid)
        self.records[identity] = record
        record.names[node] = name
        record.known_as = [*dict.fromkeys([name, *record.known_as])][:FORMER_NAMES_MAX]
        if state is not PowerState.OFF:
            record.copies[node] = state
            record.update_placement()
        elif is_complete:  # otherwise an unresponsive hypervisor may be running it
            record.drop_copy(node)

    def _evict(self) -> set[int]:
        forgotten: set[int] = set()
        while len(self.records) > FENCING_MACHINES_MAX:
            idle = (identity for identity, record in self.records.items() if not record.copies)
            forgotten.update(self.records.pop(next(idle, next(iter(self.records)))).copies)
        return forgotten

    def claim(self, node: int, identity: str, moves: int) -> None:
        """Apply a host's stored claim that it ran the VM last, unless a later one is known."""
        record = self.records.get(identity)
        if record is None or moves <= record.moves:
            return
        if PowerState.ON in record.copies.values():
            record.moves = moves + 1
        else:
            record.place(node)
            record.moves = moves

    def on_stopped(self, node: int, identity: str) -> None:
        """Record that a host has stopped a VM, which may have arrived since its last inventory."""
        record = self.records.get(identity)
        if record is not None and PowerState.ON not in record.copies.values():
            record.place(node)

    def on_power_off(self, node: int) -> None:
        """Record that a host was powered off, which its saved images survive."""
        for record in self.records.values():
            if record.copies.get(node) is not PowerState.SAVED:
                record.drop_copy(node)

    def forget_host(self, node: int) -> None:
        """Remove every trace of a retired host."""
        for record in self.records.values():
            record.names.pop(node, None)
            record.drop_copy(node)
            record.placement = [other for other in record.placement if other != node]

    def merge(self, other: "MachineRecords") -> None:
        """Add everything that another partition knows."""
        for identity, theirs in other.records.items():
            record = self.records.setdefault(identity, theirs)
            record.names = theirs.names | record.names
            record.copies = theirs.copies | record.copies
            if theirs.moves > record.moves:
                record.placement, record.moves = theirs.placement, theirs.moves

    # -- Queries -----------------------------------------------------------------------------------

    def resolve(self, target: str, responsive: Collection[int]) -> list[str]:
        """Return the identities of the VMs that a name or UUID refers to.

        A mere definition on a host that is not `responsive` counts only if nothing else matches.
        After that comes the last VM to have had the name, if no host lists it any longer.
        """
        current, stale, vanished = [], [], []
        uuid = target.lower()
        for identity, record in self.records.items():
            nodes = [node for node, name in record.names.items() if name == target]
            if record.uuid == uuid != "" or any(
                node in responsive or node in record.copies for node in nodes
            ):
                current.append(identity)
            elif nodes:
                stale.append(identity)
            elif not record.names and target in record.known_as:
                vanished = [identity]
        return current or stale or ([] if self.find_renamed(target) else vanished)

    def find_renamed(self, name: str) -> MachineRecord | None:
        """Return a VM that still exists and has had this name."""
        records = self.records.values()
        return next((each for each in records if each.names and name in each.known_as), None)

    def list_on(self, node: int) -> list[str]:
        """Return the names of the VMs that may be running on a host."""
        return [
            record.name
            for record in self.records.values()
            if record.copies.get(node, PowerState.SAVED) is not PowerState.SAVED
        ]

    def claims_of(self, node: int) -> dict[str, int]:
        """Return the value of `moves` for each VM that last ran on a host that still lists it."""
        return {
            identity: record.moves
            for identity, record in self.records.items()
            if record.placement[:1] == [node] and node in record.names
        }

    def list_all(self, *, is_snapshot: bool) -> tuple[Machine, ...]:
        """Return all VMs. None is reported as off unless the records are a verified snapshot.

        A VM that no host lists any longer is omitted if another VM has taken its name.
        """
        taken = {name for record in self.records.values() for name in record.names.values()}
        found = []
        for record in reversed(self.records.values()):  # most recent first
            if record.names or record.name not in taken:
                taken.add(record.name)
                is_on = bool(record.copies) or not is_snapshot
                found.append(Machine(record.name, record.uuid, is_on))
        return tuple(reversed(found))
