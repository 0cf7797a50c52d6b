"""The replicated state of cluster mode: hosts, VMs and request coordinators.

Applying the same operations in the same order yields the same records. The only clock is the log
index, which counts the operations applied. An operation about an earlier incarnation of a daemon
never affects the current one. A VM stays known after its host stops listing it, and a host is
evicted only when there are too many.

`apply`, `start_view`, `snapshot`, `restore` and `merge` serve the replication layer, and
`host_states` provides the input for `decide`.
"""

import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._fencing.core.backend import Machine
from unisono._fencing.core.decision import HostState, PowerState
from unisono._fencing.core.operations import (
    HostFenced,
    HostInventory,
    HostLeaving,
    HostLost,
    Operation,
    ReleaseRequest,
    StatusQuery,
    StatusReply,
)
from unisono._fencing.limits import (
    FENCING_HOSTS_MAX,
    FENCING_MACHINES_MAX,
    FENCING_TRACKED_REQUESTS_MAX,
)


@event
class HostRecord:
    """A host and the latest incarnation of its daemon. An index of 0 means "never"."""

    node: int
    name: str
    incarnation: int
    """The daemon's incarnation, or 0 if no daemon on this host has announced itself yet."""
    lost_at: int = 0
    ring: int = 0
    """The latest ring in which the daemon was reported present or lost."""
    left_empty: bool = False
    fenced: int = 0
    source: str = ""
    """The origin of the fencing confirmation."""
    leaving_replica: str = ""
    """The replica that announced the shutdown. It may still appear in a view record after that."""

    @property
    def is_present(self) -> bool:
        """Whether the daemon is recorded as present."""
        return self.lost_at == 0

    @property
    def is_clear(self) -> bool:
        """Whether the daemon is absent and the host is known to run no VMs."""
        return self.lost_at > 0 and (self.left_empty or self.fenced > self.lost_at)


@event
class MachineRecord:
    """A VM and the hosts that have reported it."""

    name: str
    uuid: str
    hosts: list[int]
    """Hosts whose latest inventory lists the VM, in any state."""
    running: list[int]
    """Hosts that last reported the VM running (two during a migration), most recent last."""

    def matches(self, target: str) -> bool:
        """Return True if `target` is this VM's name or UUID."""
        return self.name == target or self.uuid == target.lower() != ""


class Records:
    """The state that all host daemons replicate."""

    def __init__(self) -> None:
        self.index = 0
        self.hosts: dict[int, HostRecord] = {}
        """Host records by node ID."""
        self.machines: dict[str, MachineRecord] = {}
        """VM records by UUID, or by name if there is none; most recently reported last."""
        self.requests: dict[str, tuple[int, int]] = {}
        """The (node, incarnation) that coordinates each request, most recent last."""

    # -- Operations --------------------------------------------------------------------------------

    def apply(self, operation: Operation, node: int) -> None:
        """Apply an operation sent by the daemon on `node`."""
        self.index += 1
        match operation:
            case HostInventory():
                self._on_inventory(operation, node)
            case HostLeaving(incarnation, is_empty, replica):
                host = self._find(node, incarnation)
                if host is not None and host.is_present:
                    host.lost_at, host.left_empty = self.index, is_empty
                    host.leaving_replica = replica
            case HostLost(other, incarnation, ring):
                host = self._find(other, incarnation)
                if host is not None and (
                    ring > host.ring or (ring == host.ring and host.is_present)
                ):
                    host.lost_at, host.ring, host.left_empty = self.index, ring, False
            case HostFenced(other, incarnation, lost_at, source):
                host = self._find(other, incarnation)
                if host is not None and host.lost_at == lost_at > 0:
                    host.fenced, host.source = self.index, source
            case StatusQuery(_, key, _):
                self._on_query(key, node)
            case ReleaseRequest(key) if self.is_coordinator(key, node):
                del self.requests[key]
            case StatusReply(power_state=PowerState.ON, name=name, uuid=uuid):
                self._on_machine(uuid or name, Machine(name, uuid, True), node)

    def start_view(self, replicas: Iterable[tuple[int, str]]) -> None:
        """Record that the hosts in a view are up, so that they may run VMs.

        A view can start without a host that is hung or has yet to rejoin, even if that host has
        newer records. This is safe because every host that has been in a view blocks an "off" until
        it replies, leaves empty or is fenced, whether or not it ever announced itself.

        Args:
            replicas: The node ID and client ID of each replica. A lagging one has no client ID.
        """
        self.index += 1
        for node, replica in replicas:
            host = self.hosts.get(node)
            if host is None:
                self._add_host(HostRecord(node, f"node-id-{node}", 0, lost_at=self.index))
            elif not host.is_present and not (replica and replica == host.leaving_replica):
                host.lost_at, host.left_empty = self.index, False

    def _find(self, node: int, incarnation: int) -> HostRecord | None:
        """Return the host's record, or None if `incarnation` is not its latest daemon."""
        host = self.hosts.get(node)
        return host if host is not None and host.incarnation == incarnation else None

    def _on_inventory(self, inventory: HostInventory, node: int) -> None:
        previous = self.hosts.get(node)
        fenced, source = (0, "") if previous is None else (previous.fenced, previous.source)
        host = HostRecord(node, inventory.name, inventory.incarnation, ring=inventory.ring)
        host.fenced, host.source = fenced, source
        self._add_host(host)
        reported = {machine.uuid or machine.name: machine for machine in inventory.machines}
        if inventory.is_complete:
            for key, record in self.machines.items():
                if key not in reported:
                    for nodes in (record.hosts, record.running):
                        if node in nodes:
                            nodes.remove(node)
        for key, machine in reported.items():
            self._on_machine(key, machine, node)

    def _on_machine(self, key: str, machine: Machine, node: int) -> None:
        record = self.machines.pop(key, None)
        hosts, running = ([], []) if record is None else (record.hosts, record.running)
        hosts = [*(node_id for node_id in hosts if node_id != node), node]
        running = [node_id for node_id in running if node_id != node] + [node] * machine.is_on
        self.machines[key] = MachineRecord(machine.name, machine.uuid, hosts, running)
        if len(self.machines) > FENCING_MACHINES_MAX:
            idle = (vm_key for vm_key, known in self.machines.items() if not known.running)
            del self.machines[next(idle, next(iter(self.machines)))]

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

    def _add_host(self, host: HostRecord) -> None:
        """Store a record. At the limit, prefer to evict a clear host, which blocks nothing."""
        if host.node not in self.hosts and len(self.hosts) >= FENCING_HOSTS_MAX:
            clear = (node for node, known in self.hosts.items() if known.is_clear)
            del self.hosts[next(clear, next(iter(self.hosts)))]
        self.hosts[host.node] = host

    # -- Queries -----------------------------------------------------------------------------------

    def is_coordinator(self, key: str, node: int) -> bool:
        """Return True if the daemon on `node` coordinates the request `key`."""
        return self._coordinator_of(key) == node

    def is_known(self, target: str) -> bool:
        """Return True if any host has ever reported a VM with this name or UUID."""
        return any(record.matches(target) for record in self.machines.values())

    def find_lost(self, target: str, members: Collection[int]) -> set[str]:
        """Return the keys of matching VMs that were last seen running on a non-member."""
        return {
            key
            for key, record in self.machines.items()
            if record.matches(target) and not {*record.running} <= {*members}
        }

    def is_current_incarnation(self, node: int, incarnation: int) -> bool:
        """Return True if `incarnation` is the latest daemon on `node`."""
        return self._find(node, incarnation) is not None

    def host_states(
        self, target: str, replies: Mapping[int, PowerState], members: Iterable[int]
    ) -> tuple[HostState, ...]:
        """Return the state of every host with respect to `target`, given the latest replies.

        Group members that have not yet announced themselves are included with an unknown state.
        """
        was_running = {
            node
            for record in self.machines.values()
            if record.matches(target)
            for node in record.running
        }
        unknown = {
            node: HostState(
                node, host.name if host else f"node {node}", was_running=node in was_running
            )
            for node in members
            if (host := self.hosts.get(node)) is None or not host.is_present
        }
        return tuple(unknown.values()) + tuple(
            HostState(
                node,
                host.name,
                replies.get(node, PowerState.NONE),
                node in was_running,
                host.lost_at,
                host.left_empty,
                host.fenced,
            )
            for node, host in sorted(self.hosts.items())
            if node not in unknown
        )

    def list_machines(self) -> tuple[Machine, ...]:
        """Return all VMs, reporting each as on unless it is known to be off.

        A VM that no host lists any longer is omitted if another VM has taken its name.
        """
        uncertain = {node for node, host in self.hosts.items() if not host.is_clear}
        listed_names = {record.name for record in self.machines.values() if record.hosts}
        found = []
        for record in reversed(self.machines.values()):  # most recent first
            if record.hosts or record.name not in listed_names:
                listed_names.add(record.name)
                is_on = not uncertain.isdisjoint(record.running)
                found.append(Machine(record.name, record.uuid, is_on))
        return tuple(reversed(found))

    # -- State transfer ----------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Serialise the state as a sequence of JSON records."""
        yield _dump(INDEX_TAG, self.index)
        for host in self.hosts.values():
            yield _dump(HOST_TAG, *(getattr(host, name) for name in HostRecord.__match_args__))
        for key, machine in self.machines.items():
            yield _dump(
                MACHINE_TAG, key, machine.name, machine.uuid, machine.hosts, machine.running
            )
        for key, (node, incarnation) in self.requests.items():
            yield _dump(REQUEST_TAG, key, node, incarnation)

    def restore(self, records: Iterable[bytes]) -> None:
        """Replace the state with a snapshot; raise WireError if its format is unknown."""
        self.hosts, self.machines, self.requests = {}, {}, {}
        for record in records:
            match json.loads(record):
                case [kind, index] if kind == INDEX_TAG:
                    self.index = index
                case [kind, node, *rest] if kind == HOST_TAG:
                    self.hosts[node] = HostRecord(node, *rest)
                case [kind, key, *rest] if kind == MACHINE_TAG:
                    self.machines[key] = MachineRecord(*rest)
                case [kind, key, node, incarnation] if kind == REQUEST_TAG:
                    self.requests[key] = node, incarnation
                case _:
                    raise WireError(
                        "snapshot format is from another version: restart all daemons with "
                        "the same version"
                    )

    def merge(self, records: Iterable[bytes]) -> None:
        """Merge in the snapshot of a partition that made progress independently.

        Log indexes of different partitions are not comparable. A host in the snapshot is therefore
        marked as lost unless both sides know that it runs no VMs. Live daemons will announce
        themselves again.
        """
        other = Records()
        other.restore(records)
        self.index = max(self.index, other.index) + 1
        for node, host in other.hosts.items():
            known = self.hosts.setdefault(node, host)
            if not (known.is_clear and host.is_clear and known.incarnation == host.incarnation):
                known.lost_at, known.left_empty = self.index, False
        for key, machine in other.machines.items():
            record = self.machines.setdefault(key, machine)
            record.running += [node for node in machine.running if node not in record.running]
            record.hosts += [node for node in machine.hosts if node not in record.hosts]
        self.requests = other.requests | self.requests


INDEX_TAG: Final = "place"
HOST_TAG: Final = "host"
MACHINE_TAG: Final = "machine, hosts"
"""Snapshot tag of a VM record. Change it whenever the record's fields change."""
REQUEST_TAG: Final = "request"


def _dump(*values: object) -> bytes:
    return json.dumps(values, separators=(",", ":")).encode()
