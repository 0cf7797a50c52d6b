"""The replicated records of VMs: their names, owners and run numbers.

A VM's identity is its UUID, or its name if the hypervisor provides no UUID. Names are recorded per
host, because each host may know the same VM under a different one. A VM stays known after the last
host has stopped listing it.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

from unisono._fencing.core.backend import Inventory, Machine
from unisono._fencing.core.decision import PowerState
from unisono._fencing.core.operations import HostInventory, Listing
from unisono._fencing.limits import FENCING_MACHINES_MAX

FORMER_NAMES_MAX: Final = 4
RUNNING: Final = (PowerState.ON, PowerState.MIGRATING)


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
    holders: dict[int, PowerState] = field(default_factory=dict)
    """The VM's state on each host that has its memory, and on its owner even while it is off."""
    owners: list[int] = field(default_factory=list)
    """The owner, followed by the earlier ones."""
    run: int = 0
    """Increases whenever the VM runs under a new owner. It is 0 if it was never seen running."""
    has_ended: bool = False
    """Whether the owner knows that the run has ended, rather than moved."""
    suspects: list[int] = field(default_factory=list)
    """The hosts to which the run may have moved unseen, and that have not looked since."""
    claimants: list[int] = field(default_factory=list)
    """The owners in merged tables that disagreed. They stay holders, since none has consented."""

    @property
    def owner(self) -> int:
        """The host on which the VM last ran, or else the first to list it."""
        return self.owners[0] if self.owners else 0

    @property
    def copies(self) -> list[int]:
        """The hosts on which the VM can continue with its memory."""
        return [node for node, state in self.holders.items() if state is not PowerState.OFF]

    @property
    def is_located(self) -> bool:
        """Whether any host holds the VM, or may have received it."""
        return bool(self.holders or self.suspects)

    @property
    def name(self) -> str:
        """The VM's name on the host that has its memory, or else its most recent name."""
        nodes = (*self.copies, *self.owners, *self.names)
        names = (self.names[node] for node in nodes if node in self.names)
        return next(names, self.known_as[0] if self.known_as else "")

    def set_state(self, node: int, state: PowerState, unguarded: Iterable[int]) -> None:
        """Record what a host reports. A run that vanishes may be on any `unguarded` host."""
        previous = self.holders.get(node)
        self.owners = self.owners or [node]
        if state not in (PowerState.OFF, PowerState.ABSENT):
            self.holders[node] = state
        elif previous or (node == self.owner and not self.holders):
            self.holders[node] = PowerState.OFF
        if state is PowerState.ON:
            self.has_ended, self.suspects = False, []
            for other in () if self.run else unguarded:  # they have only listed a definition
                if self.holders.get(other) is PowerState.OFF:
                    del self.holders[other]
        elif (previous in RUNNING or not self.known_as) and not self.has_ended:
            if not any(each in RUNNING for each in self.holders.values()):
                self.suspects = sorted({*self.suspects, *unguarded} - {node})

    def end_run(self, node: int) -> None:
        """Record that the VM's process on `node` ended without having migrated."""
        if node == self.owner and PowerState.ON not in self.holders.values():
            self.has_ended, self.suspects = True, []

    def begin_run(self, node: int) -> None:
        """Make `node` the owner."""
        if node != self.owner or not self.run:
            self.owners = [node, *(other for other in self.owners if other != node)]
            self.run += 1

    def settle(self, present: Collection[int]) -> None:
        """Let ownership follow the running VM. Only hosts that are `present` gain or lose it."""
        for node, state in self.holders.items():
            is_owned = self.run and self.holders.get(self.owner) is PowerState.ON
            if state is PowerState.ON and node in present and not is_owned:
                self.begin_run(node)
        for node, state in list(self.holders.items()):
            is_spare = state is PowerState.OFF and node not in (self.owner, *self.claimants)
            # The last holder stays, because its disk may still say that it needs no consent.
            if is_spare and node in present and len(self.holders) > 1:
                del self.holders[node]

    def clear(self, node: int) -> None:
        """Record that the run has not moved to `node` unseen."""
        if node in self.suspects:
            self.suspects.remove(node)

    def merge(self, theirs: "MachineRecord", newer: Collection[int]) -> None:
        """Take the higher run, and what `theirs` says about the hosts that it knows better."""
        for node in newer:
            self.names.pop(node, None)
            self.holders.pop(node, None)
        self.names |= {node: name for node, name in theirs.names.items() if node in newer}
        self.holders |= {node: state for node, state in theirs.holders.items() if node in newer}
        self.known_as = [*dict.fromkeys(self.known_as + theirs.known_as)][:FORMER_NAMES_MAX]
        self.uuid = self.uuid or theirs.uuid
        claimants = {self.owner, theirs.owner, *self.claimants, *theirs.claimants} - {0}
        if not self.owners or (theirs.run, theirs.owner in newer) > (self.run, False):
            self.run, self.owners = theirs.run, theirs.owners
            self.has_ended, self.suspects = theirs.has_ended, theirs.suspects
        self.claimants = sorted(claimants & self.holders.keys()) if len(claimants) > 1 else []


class MachineRecords:
    """All VM records, by identity. The most recently reported VM comes last."""

    def __init__(self) -> None:
        self.records: dict[str, MachineRecord] = {}

    # -- Updates -----------------------------------------------------------------------------------

    def update(self, node: int, inventory: HostInventory, unguarded: Collection[int]) -> None:
        """Record a host's inventory. An incomplete one can show only that VMs are on."""
        reported: dict[str, list[Listing]] = {}
        for machine in inventory.machines:
            reported.setdefault(machine.identity, []).append(machine)
        for identity, entries in reported.items():
            name, state = entries[0].name, combine(entries)
            record = self.records[identity] = self.records.pop(identity, MachineRecord(""))
            if inventory.is_complete or state in RUNNING or node not in record.copies:
                record.set_state(node, state, unguarded)
            record.uuid, record.names[node] = entries[0].uuid, name
            record.known_as = [*dict.fromkeys([name, *record.known_as])][:FORMER_NAMES_MAX]
        if inventory.is_complete:
            for identity in self.records.keys() - reported.keys():
                if self.records[identity].names.pop(node, None) is not None:
                    self.records[identity].set_state(node, PowerState.ABSENT, unguarded)
            for identity in self.records.keys() & inventory.ended:
                self.records[identity].end_run(node)
            for identity in self.records.keys() & inventory.checked:
                self.records[identity].clear(node)

    def evict(self) -> set[int]:
        """Enforce the size limit, and return the hosts whose running VMs had to be forgotten."""
        forgotten: set[int] = set()
        while len(self.records) > FENCING_MACHINES_MAX:
            idle = (identity for identity, record in self.records.items() if not record.copies)
            forgotten.update(self.records.pop(next(idle, next(iter(self.records)))).copies)
        return forgotten

    def on_stopped(self, node: int, identity: str) -> None:
        """Record that a host has stopped a VM, which may have arrived since its last inventory."""
        record = self.records.get(identity)
        if record is not None and PowerState.ON not in record.holders.values():
            record.holders.setdefault(node, PowerState.OFF)
            record.begin_run(node)
            record.end_run(node)

    def on_power_off(self, node: int, *, is_retired: bool) -> None:
        """Record that a host was powered off. Its saved images survive unless it is retired."""
        for record in self.records.values():
            record.clear(node)
            if is_retired or record.holders.get(node) is not PowerState.SAVED:
                record.holders.pop(node, None)
            if is_retired:
                record.names.pop(node, None)

    def limit_claims(self, node: int, held: Iterable[str]) -> None:
        """Record that a host would vouch only for the VMs in `held`, even after a restart."""
        for identity in self.records.keys() - held:
            if node in self.records[identity].claimants:
                self.records[identity].claimants.remove(node)

    def release_idle(self, node: int) -> None:
        """Record that a host has given up its VMs that are off."""
        for identity in self.find_held(node, [PowerState.OFF]):
            del self.records[identity].holders[node]

    def merge(self, other: "MachineRecords", newer: Collection[int]) -> None:
        """Merge in another table, whose knowledge of the hosts in `newer` is more recent."""
        for identity, theirs in other.records.items():
            self.records.setdefault(identity, MachineRecord("")).merge(theirs, newer)

    # -- Queries -----------------------------------------------------------------------------------

    def resolve(self, target: str, responsive: Collection[int]) -> list[str]:
        """Return the identities of the VMs that a name or UUID refers to.

        A mere definition on a host that is not `responsive` counts only if nothing else matches.
        After that comes the last VM to have had the name, if no host lists it any longer. It
        supersedes an earlier VM that only a fenced host lists. A VM that is gone from its owner
        also keeps its name, whatever other hosts call their definitions of it.
        """
        current: list[str] = []
        stale: list[str] = []
        vanished: list[str] = []
        orphaned: list[str] = []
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
                stale = [each for each in stale if self.records[each].is_located]
            elif target in record.known_as:
                orphaned.append(identity)
        return current or stale or ([] if self.find_renamed(target) else vanished + orphaned)

    def find_renamed(self, name: str) -> MachineRecord | None:
        """Return a VM that has lost this name on its owner, or on a host with its memory."""
        for each in self.records.values():
            has_lost_name = name in each.known_as and name not in each.names.values()
            if has_lost_name and each.names.keys() & {each.owner, *each.copies}:
                return each
        return None

    def list_on(self, node: int) -> list[str]:
        """Return the names of the VMs that may be running on a host."""
        return [each.name for each in self.records.values() if each.holders.get(node) in RUNNING]

    def find_held(self, node: int, states: Collection[PowerState] = (*PowerState,)) -> set[str]:
        """Return the identities of the VMs that a host holds in one of `states`."""
        return {key for key, record in self.records.items() if record.holders.get(node) in states}

    def find_suspected(self, node: int) -> tuple[str, ...]:
        """Return the identities of the VMs for which a host is a suspect."""
        return tuple(key for key, record in self.records.items() if node in record.suspects)

    def list_all(self, is_certain: Callable[[str], bool]) -> tuple[Machine, ...]:
        """Return all VMs. One is reported as off only if `is_certain` holds for its identity.

        A VM that no host lists any longer is omitted if another VM has taken its name.
        """
        taken = {name for record in self.records.values() for name in record.names.values()}
        found = []
        for identity, record in reversed(self.records.items()):  # most recent first
            if record.names or (record.known_as and record.name not in taken):
                taken.add(record.name)
                is_on = bool(record.copies) or not is_certain(identity)
                found.append(Machine(record.name, record.uuid, is_on))
        return tuple(reversed(found))
