"""Records: what all host daemons of a cluster know alike of their hosts and machines.

Interface:   `apply`, `snapshot`, `restore`, `merge` for `unisono.replicated._core`; `situate` adds the
             answers to a question, for `unisono._fencing.core.decision`.
Invariants:  equal operations in equal order give equal records. A place is the number of operations
             so far, the only clock here. What a former daemon of a host did never counts for its
             present one, and a machine stays known after its host has forgotten it.
Must not:    forget a host, except when there are too many.
"""

import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._fencing.core.backend import Machine
from unisono._fencing.core.decision import Host, Word
from unisono._fencing.core.operations import Ask, Fenced, Gone, Here, Leaving, Operation, Pass, Say
from unisono._fencing.limits import (
    FENCING_HOSTS_MAX,
    FENCING_MACHINES_MAX,
    FENCING_REQUESTS_REMEMBERED_MAX,
)


@event
class HostRecord:
    """One host, and the newest daemon that was seen there. Places are 0 for what has not been."""

    node: int
    name: str
    incarnation: int
    gone: int = 0
    ring: int = 0
    """The newest ring in which it was there or gone."""
    left_empty: bool = False
    fenced: int = 0
    source: str = ""
    """Who confirmed the fencing."""

    @property
    def is_there(self) -> bool:
        """Whether its daemon is there, by what is recorded."""
        return self.gone == 0

    @property
    def is_clear(self) -> bool:
        """Whether nothing can run there, though no daemon says so."""
        return self.gone > 0 and (self.left_empty or self.fenced > self.gone)


@event
class MachineRecord:
    """One machine, wherever it is."""

    name: str
    uuid: str
    hosts: list[int]
    """Hosts whose last list has it, running or not."""
    running: list[int]
    """Hosts whose last list has it running: two while it moves. The newest stands last."""

    def is_meant(self, target: str) -> bool:
        """Whether a request can mean it."""
        return self.name == target or self.uuid == target.lower() != ""


class Records:
    """The replicated state."""

    def __init__(self) -> None:
        self.place = 0
        self.hosts: dict[int, HostRecord] = {}
        """By node id."""
        self.machines: dict[str, MachineRecord] = {}
        """By UUID, or by name where there is none; who was told of last stands last."""
        self.requests: dict[str, tuple[int, int]] = {}
        """Which daemon answers a request: node and incarnation. The newest stands last."""

    # -- operations --------------------------------------------------------------------------------

    def apply(self, operation: Operation, node: int) -> None:
        """What the daemon of `node` says."""
        self.place += 1
        match operation:
            case Here():
                self._on_here(operation, node)
            case Leaving(incarnation, is_empty):
                host = self._find(node, incarnation)
                if host is not None and host.is_there:
                    host.gone, host.left_empty = self.place, is_empty
            case Gone(other, incarnation, ring):
                host = self._find(other, incarnation)
                if host is not None and (ring > host.ring or (ring == host.ring and host.is_there)):
                    host.gone, host.ring, host.left_empty = self.place, ring, False
            case Fenced(other, incarnation, gone, source):
                host = self._find(other, incarnation)
                if host is not None and host.gone == gone > 0:
                    host.fenced, host.source = self.place, source
            case Ask(_, key, _):
                self._on_ask(key, node)
            case Pass(key) if self.answers(key, node):
                del self.requests[key]
            case Say(word=Word.ON, name=name, uuid=uuid):
                self._on_machine(uuid or name, Machine(name, uuid, True), node)

    def _find(self, node: int, incarnation: int) -> HostRecord | None:
        """The host, unless another daemon runs there by now."""
        host = self.hosts.get(node)
        return host if host is not None and host.incarnation == incarnation else None

    def _on_here(self, here: Here, node: int) -> None:
        former = self.hosts.get(node)
        if former is None and len(self.hosts) >= FENCING_HOSTS_MAX:
            self._forget_host()
        fenced, source = (0, "") if former is None else (former.fenced, former.source)
        self.hosts[node] = HostRecord(
            node, here.name, here.incarnation, ring=here.ring, fenced=fenced, source=source
        )
        told = {machine.uuid or machine.name: machine for machine in here.machines}
        if here.is_complete:
            for key, record in self.machines.items():
                if key not in told:
                    for places in (record.hosts, record.running):
                        if node in places:
                            places.remove(node)
        for key, machine in told.items():
            self._on_machine(key, machine, node)

    def _on_machine(self, key: str, machine: Machine, node: int) -> None:
        record = self.machines.pop(key, None)
        hosts, running = ([], []) if record is None else (record.hosts, record.running)
        hosts = [*(each for each in hosts if each != node), node]
        running = [each for each in running if each != node] + [node] * machine.is_on
        self.machines[key] = MachineRecord(machine.name, machine.uuid, hosts, running)
        if len(self.machines) > FENCING_MACHINES_MAX:
            idle = (each for each, known in self.machines.items() if not known.running)
            del self.machines[next(idle, next(iter(self.machines)))]

    def _on_ask(self, key: str, node: int) -> None:
        """Who asks first answers; somebody else may when that daemon is gone."""
        asker = self.hosts.get(node)
        if asker is None or self._answers(key) is not None:
            return
        self.requests.pop(key, None)
        self.requests[key] = node, asker.incarnation
        if len(self.requests) > FENCING_REQUESTS_REMEMBERED_MAX:
            del self.requests[next(iter(self.requests))]

    def _answers(self, key: str) -> int | None:
        """The node that answers this request, as long as its daemon is there."""
        node, incarnation = self.requests.get(key, (0, 0))
        host = self._find(node, incarnation)
        return node if host is not None and host.is_there else None

    def _forget_host(self) -> None:
        """One that can run nothing, if there is one: the others are what makes a request wait."""
        clear = (node for node, host in self.hosts.items() if host.is_clear)
        del self.hosts[next(clear, next(iter(self.hosts)))]

    # -- questions ---------------------------------------------------------------------------------

    def answers(self, key: str, node: int) -> bool:
        """Whether the daemon of `node` is the one that answers this request."""
        return self._answers(key) == node

    def is_known(self, target: str) -> bool:
        """Whether any host has ever had a machine of this name or UUID."""
        return any(record.is_meant(target) for record in self.machines.values())

    def find_lost(self, target: str, members: Collection[int]) -> set[str]:
        """The machines that it can mean and that ran on hosts that are no members now."""
        return {
            key
            for key, record in self.machines.items()
            if record.is_meant(target) and not {*record.running} <= {*members}
        }

    def is_newest(self, node: int, incarnation: int) -> bool:
        """Whether this daemon is the newest of its host."""
        return self._find(node, incarnation) is not None

    def situate(
        self, target: str, words: Mapping[int, Word], members: Iterable[int]
    ) -> tuple[Host, ...]:
        """The hosts with respect to this machine; `words` are the answers to the last question.

        `members` are the nodes that have daemons now: one may not have told of itself yet.
        """
        had_it = {
            node
            for record in self.machines.values()
            if record.is_meant(target)
            for node in record.running
        }
        unknown = tuple(Host(node, f"node {node}") for node in members if node not in self.hosts)
        return unknown + tuple(
            Host(
                node,
                host.name,
                words.get(node, Word.NONE),
                node in had_it,
                host.gone,
                host.left_empty,
                host.fenced,
            )
            for node, host in sorted(self.hosts.items())
        )

    def list_machines(self) -> tuple[Machine, ...]:
        """All machines; one is on unless it is certain that it is not.

        One that no host lists any more is left out when another one has its name by now.
        """
        uncertain = {node for node, host in self.hosts.items() if not host.is_clear}
        taken = {record.name for record in self.machines.values() if record.hosts}
        found = []
        for record in reversed(self.machines.values()):  # the newest first
            if record.hosts or record.name not in taken:
                taken.add(record.name)
                is_on = not uncertain.isdisjoint(record.running)
                found.append(Machine(record.name, record.uuid, is_on))
        return tuple(reversed(found))

    # -- copies ------------------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """The records of these records."""
        yield _dump(PLACE, self.place)
        for host in self.hosts.values():
            yield _dump(HOST, *(getattr(host, name) for name in HostRecord.__match_args__))
        for key, machine in self.machines.items():
            yield _dump(MACHINE, key, machine.name, machine.uuid, machine.hosts, machine.running)
        for key, (node, incarnation) in self.requests.items():
            yield _dump(REQUEST, key, node, incarnation)

    def restore(self, records: Iterable[bytes]) -> None:
        """Take what `snapshot` gave elsewhere."""
        self.hosts, self.machines, self.requests = {}, {}, {}
        for record in records:
            match json.loads(record):
                case [kind, place] if kind == PLACE:
                    self.place = place
                case [kind, node, *rest] if kind == HOST:
                    self.hosts[node] = HostRecord(node, *rest)
                case [kind, key, *rest] if kind == MACHINE:
                    self.machines[key] = MachineRecord(*rest)
                case [kind, key, node, incarnation] if kind == REQUEST:
                    self.requests[key] = node, incarnation
                case _:
                    raise WireError("the records of another version: start all daemons anew")

    def merge(self, records: Iterable[bytes]) -> None:
        """Add what another part of the cluster knows that went on without this one.

        Places of two parts cannot be compared. So a host is clear only if both say so, and whoever
        is there will say so itself.
        """
        other = Records()
        other.restore(records)
        self.place = max(self.place, other.place) + 1
        for node, host in other.hosts.items():
            known = self.hosts.setdefault(node, host)
            if not (known.is_clear and host.is_clear and known.incarnation == host.incarnation):
                known.gone, known.left_empty = self.place, False
        for key, machine in other.machines.items():
            record = self.machines.setdefault(key, machine)
            record.running += [node for node in machine.running if node not in record.running]
            record.hosts += [node for node in machine.hosts if node not in record.hosts]
        self.requests = other.requests | self.requests


PLACE: Final = "place"
HOST: Final = "host"
MACHINE: Final = "machine, hosts"
"""Another one whenever its fields are others."""
REQUEST: Final = "request"


def _dump(*values: object) -> bytes:
    return json.dumps(values, separators=(",", ":")).encode()
