"""The replicated state of cluster mode: hosts, VMs and request coordinators.

Applying the same operations in the same order yields the same records. The hosts and VMs form the
*table*, which every host also keeps on disk. Any two tables can be merged: what concerns one host
comes from the table with the higher stamp for it, and a VM's owner from that with the higher run.

`apply`, `start_view`, `snapshot`, `restore` and `merge` serve the replication layer.
"""

import json
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from msgspec import convert, to_builtins

from unisono._base.errors import WireError
from unisono._base.ids import default_host_name
from unisono._base.levels import Levels
from unisono.fencing.core.decision import PowerState
from unisono.fencing.core.machine_records import MachineRecord, MachineRecords
from unisono.fencing.core.operations import (
    CommandResult,
    ConfirmationEnded,
    HostFenced,
    HostInventory,
    HostResigned,
    Operation,
    ReleaseRequest,
    Standing,
    StatusQuery,
    StoredTable,
    VirtdInventory,
)
from unisono.fencing.core.versions import GROUP_LEVELS, UnsupportedLevel
from unisono.fencing.limits import FENCING_HOSTS_MAX, FENCING_TRACKED_REQUESTS_MAX

HEADER_TAG: Final = "records"
HOST_TAG: Final = "host"
MACHINE_TAG: Final = "machine"
REQUEST_TAG: Final = "request"
PART_MACHINES_MAX: Final = 256
"""The number of VMs in one `StoredTable`."""


@dataclass(slots=True)
class HostRecord:
    """A host, as of its latest inventory and of what the others have learned since."""

    node: int
    name: str
    incarnation: int = 0
    """The daemon's incarnation, or 0 if no daemon on this host has announced itself yet."""
    version: int = 0
    is_complete: bool = False
    is_guarded: bool = False
    standing: Standing = Standing.BLANK
    held: tuple[str, ...] = ()
    is_present: bool = False
    """Whether the daemon has contributed its table, and announced itself in the current view."""
    ring: int = 0
    changes: int = 0
    """The number of changes to the following fields."""
    is_out: bool = False
    """Whether the host has resigned or been powered off, and so knows that it is not current."""
    confirmation: HostFenced | None = None
    """The evidence that the host is off, until it returns."""

    @property
    def stamp(self) -> tuple[int, int]:
        """Orders the records of one host."""
        return self.version, self.changes

    @property
    def is_retired(self) -> bool:
        """Whether an administrator has retired the host."""
        return self.confirmation is not None and self.confirmation.is_retired

    def may_have_missed_runs(self, inventory: "HostInventory | HostRecord") -> bool:
        """Return True if a VM can have come and gone unreported before the next `inventory`."""
        was_watching = (self.incarnation, self.ring) == (inventory.incarnation, inventory.ring)
        has_kept_hook = self.is_guarded and inventory.standing is not Standing.BLANK
        return not (has_kept_hook or (was_watching and self.is_complete))

    def is_fenced_by(self, older: "HostRecord") -> bool:
        """Return True if the confirmation in a record with an older inventory covers this one too.

        No daemon outlives a fencing. If one is in a later ring, the confirmation was a mistake.
        """
        was_confirmed = self.confirmation is not None or self.changes > 1
        return (
            older.confirmation is not None
            and older.incarnation == self.incarnation != 0
            and older.version < self.version
            and 0 < self.ring < older.confirmation.ring
            and not was_confirmed
        )


class Records:
    """The state that all host daemons replicate."""

    def __init__(self) -> None:
        self.view = 0
        self.hosts: dict[int, HostRecord] = {}
        """Host records by node ID."""
        self.machines = MachineRecords()
        self.requests: dict[str, int] = {}
        """The node that coordinates each request, most recent last."""

    # -- Operations --------------------------------------------------------------------------------

    def apply(self, operation: Operation, node: int) -> None:
        """Apply an operation sent by the daemon on `node`; raise WireError if it is malformed."""
        match operation:
            case HostInventory():
                self._on_inventory(operation, node)
            case VirtdInventory(other, machines):
                checked = self.machines.find_suspected(other)
                name = default_host_name(other)
                self._on_inventory(HostInventory(0, 0, -1, name, machines, checked=checked), other)
            case StoredTable(records, is_last):
                self._merge_table(parse_table(records), is_last=is_last)
            case HostResigned():
                self._on_resignation(node)
            case HostFenced():
                self._on_fencing(operation)
            case ConfirmationEnded(other, stamp) if host := self._change(other, stamp):
                host.confirmation = None
            case CommandResult(was_stopped=True, identity=identity):
                self.machines.on_stopped(node, identity)
                self._settle(self.present)
            case StatusQuery(key=key):
                self.requests.setdefault(key, node)
                if len(self.requests) > FENCING_TRACKED_REQUESTS_MAX:
                    del self.requests[next(iter(self.requests))]
            case ReleaseRequest(key) if self.is_coordinator(key, node):
                del self.requests[key]

    def start_view(self, view: int, nodes: Collection[int]) -> None:
        """Begin a view with the daemons on `nodes`, which must all announce themselves again."""
        self.view = view
        self.requests = {key: node for key, node in self.requests.items() if node in nodes}
        for host in self.hosts.values():
            host.is_present, host.held = False, ()

    def _change(self, node: int, stamp: tuple[int, int]) -> HostRecord | None:
        """Advance the stamp of an absent host and return it, unless `stamp` is out of date."""
        host = self.hosts.get(node)
        if host is None or host.stamp != stamp or host.is_present:
            return None
        host.changes += 1
        return host

    def _on_fencing(self, confirmation: HostFenced) -> None:
        if host := self._change(confirmation.node, confirmation.stamp):
            host.confirmation, host.is_out = confirmation, True
            host.is_guarded &= not confirmation.is_retired  # it may be reinstalled
            if not confirmation.is_repeated:
                self.machines.on_power_off(host.node, is_retired=confirmation.is_retired)

    def _on_inventory(self, inventory: HostInventory, node: int) -> None:
        for other in (*inventory.nodes, node):
            if other not in self.hosts:
                self._add_host(HostRecord(other, default_host_name(other)))
        if inventory.view == self.view and not self.hosts[node].is_present:
            self.machines.limit_claims(node, inventory.held)  # no acquisition is under way yet
        if self.hosts[node].may_have_missed_runs(inventory):
            self.machines.on_return(node, inventory, self.hosts)
        version = max(inventory.version, self.hosts[node].version + 1)
        self.hosts[node] = HostRecord(
            node, inventory.name, inventory.incarnation, version, inventory.is_complete,
            inventory.is_guarded, inventory.standing, inventory.held, inventory.view == self.view,
            inventory.ring,
        )  # fmt: skip
        hosts = self.hosts.values()
        unguarded = [host.node for host in hosts if not (host.is_guarded or host.confirmation)]
        self.machines.update(node, inventory._replace(version=version), unguarded, self.hosts)
        self._settle(self.present | {node})

    def _settle(self, present: Collection[int]) -> None:
        fresh = [node for node, host in self.hosts.items() if node in present and host.is_complete]
        for record in self.machines.records.values():
            if record.claimants and PowerState.ON in map(record.holders.get, fresh):
                record.claimants = []  # that run had their consent
            record.settle(present)
        for node in self.hosts.keys() & self.machines.evict():
            self.hosts[node].is_guarded = False

    def _on_resignation(self, node: int) -> None:
        if node in self.present:
            host = self.hosts[node]
            host.is_present = False
            if any(self.hosts[other].standing is Standing.CURRENT for other in self.present):
                host.is_out, host.changes = True, host.changes + 1
                self.machines.release_idle(node)

    def _add_host(self, host: HostRecord) -> None:
        """Store a record. At the limit, prefer to evict a retired host, which blocks nothing."""
        if host.node not in self.hosts and len(self.hosts) >= FENCING_HOSTS_MAX:
            retired = (node for node, known in self.hosts.items() if known.is_retired)
            del self.hosts[next(retired, next(iter(self.hosts)))]
        self.hosts[host.node] = host

    # -- Queries -----------------------------------------------------------------------------------

    @property
    def present(self) -> frozenset[int]:
        """The nodes whose daemons have announced themselves in the current view."""
        return frozenset(node for node, host in self.hosts.items() if host.is_present)

    def is_coordinator(self, key: str, node: int) -> bool:
        """Return True if the daemon on `node` coordinates the request `key`."""
        return self.requests.get(key) == node

    # -- State transfer ----------------------------------------------------------------------------

    def dump_table(self) -> list[str]:
        """Serialise the hosts and then the VMs, for `parse_table`."""
        hosts = (replace(host, is_present=False, held=()) for host in self.hosts.values())
        return [*(_dump(HOST_TAG, host) for host in hosts), *self._dump_machines()]

    def split_table(self) -> list[StoredTable]:
        """Return the operations that merge this table into the records of a group."""
        table, size = self.dump_table(), PART_MACHINES_MAX
        hosts, machines = table[: len(self.hosts)], table[len(self.hosts) :]
        starts = range(0, len(machines) + 1, size)
        return [StoredTable(hosts + machines[at : at + size], at == starts[-1]) for at in starts]

    def _dump_machines(self) -> Iterator[str]:
        return (_dump(MACHINE_TAG, *item) for item in self.machines.records.items())

    def snapshot(self, level: int = GROUP_LEVELS.low) -> Iterator[bytes]:
        """Serialise the state at a format level, as a sequence of JSON records."""
        records = [
            _dump(HEADER_TAG, level, self.view),
            *(_dump(HOST_TAG, host) for host in self.hosts.values()),
            *self._dump_machines(),
            *(_dump(REQUEST_TAG, *item) for item in self.requests.items()),
        ]
        return map(str.encode, records)

    def restore(self, records: Iterable[bytes], levels: Levels = GROUP_LEVELS) -> None:
        """Replace the state with a snapshot; raise UnsupportedLevel, or WireError if malformed."""
        self.hosts, self.machines, self.requests = {}, MachineRecords(), {}
        try:
            for record in records:
                self._restore_record(record, levels)
        except (ValueError, TypeError, RecursionError) as reason:
            raise WireError("the snapshot is malformed") from reason

    def _restore_record(self, record: bytes, levels: Levels) -> None:
        match json.loads(record):
            case [kind, int(level), *_] if kind == HEADER_TAG and not levels.supports(level):
                raise UnsupportedLevel(level)
            case [kind, int(), int(view)] if kind == HEADER_TAG:
                self.view = view
            case [kind, fields] if kind == HOST_TAG:
                host = convert(fields, HostRecord)
                self.hosts[host.node] = host
            case [kind, str(identity), fields] if kind == MACHINE_TAG:
                self.machines.records[identity] = convert(fields, MachineRecord, str_keys=True)
            case [kind, str(key), int(node)] if kind == REQUEST_TAG:
                self.requests[key] = node
            case _:
                raise ValueError("unknown record")

    def merge(self, records: Iterable[bytes], levels: Levels = GROUP_LEVELS) -> None:
        """Merge in the snapshot of a partition that made progress independently."""
        other = Records()
        other.restore(records, levels)
        self.requests = other.requests | self.requests
        self.start_view(0, {*self.requests.values()})
        self._merge_table(other)

    def _merge_table(self, other: "Records", *, is_last: bool = True) -> None:
        """Merge in a part of a table. Stamps are adopted last, since every part compares them."""
        newer = [
            node
            for node, host in other.hosts.items()
            if (ours := self.hosts.get(node)) is None
            or (host.stamp > ours.stamp and not ours.is_present)
        ]
        returned = {
            node
            for node, host in other.hosts.items()
            if node not in newer and host.may_have_missed_runs(self.hosts[node])
        }
        self.machines.merge(other.machines, newer, returned, other.hosts)
        for node, theirs in other.hosts.items() if is_last else ():
            older, latest = theirs, self.hosts.get(node, theirs)
            if node in newer:
                older, latest = latest, theirs
                self._add_host(replace(theirs, is_present=False, held=()))
            if older.confirmation and latest.is_fenced_by(older):
                self._on_fencing(older.confirmation._replace(stamp=latest.stamp, is_repeated=False))
        self._settle(self.present)


def parse_table(table: Iterable[str]) -> Records:
    """Return the records for a result of `Records.dump_table`; raise WireError if malformed."""
    records = Records()
    records.restore(map(str.encode, table))
    return records


def _dump(*values: object) -> str:
    return json.dumps(to_builtins(values), separators=(",", ":"))
