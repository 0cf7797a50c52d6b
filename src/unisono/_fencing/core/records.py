"""The replicated state of cluster mode: hosts, VMs and request coordinators.

Applying the same operations in the same order yields the same records. The only clock is the log
index, which counts the operations applied. An operation about an earlier incarnation of a daemon
never affects the current one.

`apply`, `start_view`, `snapshot`, `restore` and `merge` serve the replication layer.
"""

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from msgspec import convert, to_builtins

from unisono._base.errors import WireError
from unisono._base.levels import Levels
from unisono._fencing.core.machine_records import MachineRecord, MachineRecords
from unisono._fencing.core.operations import (
    CommandResult,
    ConfirmationEnded,
    HostFenced,
    HostInventory,
    HostLeaving,
    HostLost,
    HostRetired,
    Operation,
    PlacementClaims,
    ReleaseRequest,
    StatusQuery,
    VirtdInventory,
)
from unisono._fencing.core.versions import GROUP_LEVELS, UnsupportedLevel
from unisono._fencing.limits import FENCING_HOSTS_MAX, FENCING_TRACKED_REQUESTS_MAX

HEADER_TAG: Final = "records"
HOST_TAG: Final = "host"
MACHINE_TAG: Final = "machine"
REQUEST_TAG: Final = "request"


@dataclass(slots=True)
class HostRecord:
    """A host and the latest incarnation of its daemon. An index of 0 means "never"."""

    node: int
    name: str
    incarnation: int
    """The daemon's incarnation, or 0 if no daemon on this host has announced itself yet."""
    ring: int = 0
    """The latest ring in which the daemon was reported present or lost."""
    announced_at: int = 0
    """Index of the latest inventory."""
    is_guarded: bool = False
    """Whether the libvirt hook was active when that inventory was taken."""
    lost_at: int = 0
    """Index at which the daemon left or the host was last seen without it; 0 while present."""
    has_stopped: bool = False
    """Whether the daemon is known not to be running in another partition."""
    fenced: int = 0
    """Index of the latest fencing confirmation, which is valid only if it follows `lost_at`."""
    was_reachable: bool = False
    """Whether the host's address responded even at the time of that confirmation."""
    is_retired: bool = False

    @property
    def is_present(self) -> bool:
        """Whether the daemon is recorded as present."""
        return self.lost_at == 0

    @property
    def is_confirmed(self) -> bool:
        """Whether the host is retired, or lost and covered by a valid fencing confirmation."""
        return self.is_retired or self.fenced > self.lost_at > 0

    def mark_lost(self, index: int) -> None:
        """Record that the host may be up without a daemon in the group."""
        self.lost_at, self.is_retired = index, False


class Records:
    """The state that all host daemons replicate."""

    def __init__(self) -> None:
        self.index = 0
        self.hosts: dict[int, HostRecord] = {}
        """Host records by node ID."""
        self.machines = MachineRecords()
        self.requests: dict[str, tuple[int, int]] = {}
        """The (node, incarnation) that coordinates each request, most recent last."""

    # -- Operations --------------------------------------------------------------------------------

    def apply(self, operation: Operation, node: int) -> None:
        """Apply an operation sent by the daemon on `node`."""
        self.index += 1
        match operation:
            case HostInventory():
                self._on_inventory(operation, node)
            case VirtdInventory(other, machines):
                self._unguard({other} | self.machines.update(other, machines, is_complete=True))
            case PlacementClaims(claims):
                for identity, moves in claims.items():
                    self.machines.claim(node, identity, moves)
            case HostLeaving(incarnation):
                host = self._find(node, incarnation)
                if host is not None and host.is_present:
                    host.lost_at, host.has_stopped = self.index, True
            case HostLost():
                self._on_loss(operation)
            case HostFenced() | HostRetired():
                self._on_confirmation(operation)
            case ConfirmationEnded(other, fenced):
                host = self.hosts.get(other)
                if host is not None and host.fenced == fenced > host.lost_at > 0:
                    host.lost_at = self.index
            case CommandResult(was_stopped=True, identity=identity):
                self.machines.on_stopped(node, identity)
            case StatusQuery(key=key):
                self._on_query(key, node)
            case ReleaseRequest(key) if self.is_coordinator(key, node):
                del self.requests[key]

    def start_view(self, nodes: Iterable[int]) -> None:
        """Record that the hosts in a view are up, even if their daemons never announce them."""
        self.index += 1
        for node in nodes:
            host = self.hosts.get(node) or self._add_unannounced(node)
            if not host.is_present:
                host.mark_lost(self.index)
                host.has_stopped = False

    def _find(self, node: int, incarnation: int) -> HostRecord | None:
        """Return the host's record, or None if `incarnation` is not its latest daemon."""
        host = self.hosts.get(node)
        return host if host is not None and host.incarnation == incarnation else None

    def _on_inventory(self, inventory: HostInventory, node: int) -> None:
        incarnation, ring, name, machines, is_complete, is_guarded = inventory
        self._add_host(HostRecord(node, name, incarnation, ring, self.index, is_guarded))
        self._unguard(self.machines.update(node, machines, is_complete=is_complete))

    def _unguard(self, nodes: Iterable[int]) -> None:
        """Record that some hosts may run VMs that the records do not list."""
        for node in self.hosts.keys() & nodes:
            self.hosts[node].is_guarded = False

    def _on_loss(self, loss: HostLost) -> None:
        if loss.node not in self.hosts:
            self._add_unannounced(loss.node)
        host = self._find(loss.node, loss.incarnation)
        if host is None:
            return
        if loss.ring > host.ring or (loss.ring == host.ring and host.is_present):
            host.mark_lost(self.index)
            host.ring = loss.ring

    def _on_confirmation(self, confirmation: HostFenced | HostRetired) -> None:
        host = self._find(confirmation.node, confirmation.incarnation)
        if host is None or not host.lost_at == confirmation.lost_at > 0:
            return
        host.has_stopped = True
        if isinstance(confirmation, HostRetired):
            host.is_retired, host.is_guarded = True, False
            self.machines.forget_host(host.node)
        else:
            host.fenced, host.was_reachable = self.index, confirmation.was_reachable
            self.machines.on_power_off(host.node)

    def _on_query(self, key: str, node: int) -> None:
        """Make `node` the request's coordinator, unless a present daemon has already claimed it."""
        coordinator = self.hosts.get(node)
        if coordinator is None or self._coordinator_of(key) is not None:
            return
        self.requests.pop(key, None)
        self.requests[key] = node, coordinator.incarnation
        if len(self.requests) > FENCING_TRACKED_REQUESTS_MAX:
            del self.requests[next(iter(self.requests))]

    def _coordinator_of(self, key: str) -> int | None:
        """Return the node that coordinates the request, or None if its daemon is not present."""
        node, incarnation = self.requests.get(key, (0, 0))
        host = self._find(node, incarnation)
        return node if host is not None and host.is_present else None

    def _add_unannounced(self, node: int) -> HostRecord:
        return self._add_host(HostRecord(node, unannounced_name(node), 0, lost_at=self.index))

    def _add_host(self, host: HostRecord) -> HostRecord:
        """Store a record. At the limit, prefer to evict a retired host, which blocks nothing."""
        if host.node not in self.hosts and len(self.hosts) >= FENCING_HOSTS_MAX:
            retired = (node for node, known in self.hosts.items() if known.is_retired)
            del self.hosts[next(retired, next(iter(self.hosts)))]
        self.hosts[host.node] = host
        return host

    # -- Queries -----------------------------------------------------------------------------------

    def is_coordinator(self, key: str, node: int) -> bool:
        """Return True if the daemon on `node` coordinates the request `key`."""
        return self._coordinator_of(key) == node

    # -- State transfer ----------------------------------------------------------------------------

    def snapshot(self, level: int = GROUP_LEVELS.low) -> Iterator[bytes]:
        """Serialise the state at a format level, as a sequence of JSON records."""
        yield _dump(HEADER_TAG, level, self.index)
        for host in self.hosts.values():
            yield _dump(HOST_TAG, to_builtins(host))
        for identity, machine in self.machines.records.items():
            yield _dump(MACHINE_TAG, identity, to_builtins(machine))
        for key, (node, incarnation) in self.requests.items():
            yield _dump(REQUEST_TAG, key, node, incarnation)

    def restore(self, records: Iterable[bytes], levels: Levels = GROUP_LEVELS) -> None:
        """Replace the state with a snapshot; raise UnsupportedLevel, or WireError if malformed."""
        self.hosts, self.machines, self.requests = {}, MachineRecords(), {}
        try:
            for record in records:
                self._restore_record(record, levels)
        except (ValueError, TypeError) as reason:
            raise WireError("the snapshot is malformed") from reason

    def _restore_record(self, record: bytes, levels: Levels) -> None:
        match json.loads(record):
            case [kind, int(level), *_] if kind == HEADER_TAG and not levels.supports(level):
                raise UnsupportedLevel(level)
            case [kind, int(), int(index)] if kind == HEADER_TAG:
                self.index = index
            case [kind, fields] if kind == HOST_TAG:
                host = convert(fields, HostRecord)
                self.hosts[host.node] = host
            case [kind, identity, fields] if kind == MACHINE_TAG:
                self.machines.records[identity] = convert(fields, MachineRecord, str_keys=True)
            case [kind, key, node, incarnation] if kind == REQUEST_TAG:
                self.requests[key] = node, incarnation
            case _:
                raise ValueError("unknown record")

    def merge(self, records: Iterable[bytes], levels: Levels = GROUP_LEVELS) -> None:
        """Merge in the snapshot of a partition that made progress independently.

        Log indexes of different partitions are not comparable. A host in the snapshot is therefore
        marked as lost, and it stays guarded or retired only if both sides agree. Live daemons will
        announce themselves again.
        """
        other = Records()
        other.restore(records, levels)
        self.index = max(self.index, other.index) + 1
        for node, host in other.hosts.items():
            known = self.hosts.setdefault(node, host)
            known.lost_at = self.index
            known.is_guarded &= host.is_guarded
            known.is_retired &= host.is_retired
            known.has_stopped &= host.has_stopped
        self.machines.merge(other.machines)
        self.requests = other.requests | self.requests


def unannounced_name(node: int) -> str:
    """Return the name of a host whose daemon has never announced itself."""
    return f"node-id-{node}"


def _dump(*values: object) -> bytes:
    return json.dumps(values, separators=(",", ":")).encode()
