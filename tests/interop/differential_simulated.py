"""The simulator as a stage: our ring and services under virtual time.

Invariants:  all that clients report comes from the trace; every checker of the simulator watches.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Any, Final

from tests.interop.differential_client import DATA, MARK, payload
from tests.interop.differential_scripts import PATIENCE
from tests.interop.differential_stage import Event, Mark, Message, Ring, Sending, View
from unisono._base.config.settings import RingSettings
from unisono._base.ids import MS, NodeId
from unisono._base.ring_interface import ConfigurationChanged, Delivered
from unisono._base.wire.service.header import GROUP_EXTENSION
from unisono._engine.services import ServiceManager
from unisono.testing._simulator import trace
from unisono.testing._simulator.checkers import Checker, group_checkers, ring_checkers
from unisono.testing._simulator.checkers.groups import GroupAgreement
from unisono.testing._simulator.clients import SimulatedClient, SimulatedIpc, engine_settings
from unisono.testing._simulator.cluster import Cluster, ring_settings
from unisono.testing._simulator.messages import key_of
from unisono.testing._simulator.network import DatagramKind, NetworkOptions, Rule

GROUP: Final = b"choir"
TOKEN_MS: Final = 1_000
STEP_NS: Final = 2 * MS
WAIT_MAX_NS: Final = 60_000 * MS
UNLIMITED: Final = 1_000_000_000


class EngineBesideCorosync(ServiceManager):
    """Hears nothing that only Unisono's daemons say, as if one member of the ring were Corosync."""

    __slots__ = ()

    def receive(self, event: Delivered | ConfigurationChanged, now: Any) -> None:
        if not (isinstance(event, Delivered) and event.group == GROUP_EXTENSION):
            super().receive(event, now)


def _is_strict(checker: Checker) -> bool:
    """Whether it knows of no newcomer that misses a tail; differential_judge does."""
    return isinstance(checker, GroupAgreement)


@dataclass
class _Actor:
    """A client and what it has reported."""

    node: NodeId
    client: SimulatedClient | None = None
    events: list[Event] = field(default_factory=list)
    busy_until: int = 0
    is_gone: bool = False


class SimulatedStage:
    """`all_unisono`: every member is known as Unisono; else all behave as beside Corosync."""

    def __init__(self, nodes: Iterable[int], *, all_unisono: bool) -> None:
        numbers = [NodeId(node) for node in nodes]

        def create_services(node: NodeId, ring: RingSettings) -> ServiceManager:
            settings = engine_settings(node, numbers, ring, votequorum=True)
            return ServiceManager(settings) if all_unisono else EngineBesideCorosync(settings)

        self._options = NetworkOptions(delay_min_ns=100_000, delay_mean_ns=0)
        self.cluster = Cluster(
            numbers,
            seed="differential",
            settings=replace(ring_settings(TOKEN_MS), fail_recv_const=PATIENCE),
            options=self._options,
            checkers=ring_checkers()
            + [c for c in group_checkers() if all_unisono or not _is_strict(c)],
            create_services=create_services,
        )
        self.cluster.ipc = {n: SimulatedIpc(machine) for n, machine in self.cluster.nodes.items()}
        self.cluster.trace.watch(self._take)
        self._actors: dict[str, _Actor] = {}
        self._names: dict[trace.Member, str] = {}
        self._opening = ""
        self._keys: dict[int, Event] = {}
        self._installed: dict[NodeId, trace.Installed] = {}
        self._rings: dict[NodeId, Ring] = {}

    def conclude(self) -> None:
        """End every fault, and let the simulator's own checkers judge. Raises Violation."""
        deadline = self.cluster.clear_faults(self._options)
        self.cluster.run_until_settled(deadline)
        self.cluster.conclude()

    # -- what is reported -------------------------------------------------------------------------

    def _take(self, record: trace.Record) -> None:
        match record:
            case trace.Installed(regular=True):
                self._installed[record.process.node] = record
            case trace.ClientStarted():
                self._names[record.member] = self._opening
            case trace.Synced():
                self._synced(record.process.node)
            case trace.GroupDelivered():
                self._report(record.member, self._keys[record.key])
            case trace.GroupViewed():
                self._viewed(record)
            case _:
                pass

    def _synced(self, node: NodeId) -> None:
        installed = self._installed[node]
        ring = Ring((installed.ring.rep, installed.ring.seq), tuple(installed.members))
        self._rings[node] = ring
        for actor in self._actors.values():
            client = actor.client
            if actor.node == node and client and client.joined and not actor.is_gone:
                actor.events.append(ring)

    def _viewed(self, record: trace.GroupViewed) -> None:
        members = tuple(sorted(self._names[each] for each in record.members))
        joined = tuple((self._names[each], reason) for each, reason in record.joined)
        left = tuple((self._names[each], reason) for each, reason in record.left)
        self._report(record.member, View(members, joined, left))
        if any(each == record.member for each, _ in record.joined):
            self._report(record.member, self._rings[record.member.node])

    def _report(self, member: trace.Member, event: Event) -> None:
        self._actors[self._names[member]].events.append(event)

    def events(self, name: str) -> list[Event]:
        return self._actors[name].events

    # -- verbs ------------------------------------------------------------------------------------

    def start(self, node: int) -> None:
        self.cluster.start(NodeId(node))

    def stop(self, node: int) -> None:
        self._lose_clients(node)
        self.cluster.leave(NodeId(node))
        machine = self.cluster.nodes[NodeId(node)]
        self.wait(f"daemon {node} has ended", lambda: not machine.running)

    def kill(self, node: int) -> None:
        self._lose_clients(node)
        self.cluster.kill(NodeId(node))

    def _lose_clients(self, node: int) -> None:
        for actor in self._actors.values():
            actor.is_gone = actor.is_gone or actor.node == node

    def open(self, name: str, node: int) -> None:
        self._opening = name
        actor = self._actors[name] = _Actor(NodeId(node))
        actor.client = self.cluster.ipc[actor.node].open(GROUP, is_stream=False)
        assert actor.client is not None, f"node {node} is down"

    def send(self, name: str, sending: Sending) -> None:
        for number in range(sending.first, sending.first + sending.count):
            data = payload(name, DATA, number, sending.size)
            self._later(name, data, Message(name, number, sending.size, True), sending.safe)
            self._actors[name].busy_until += sending.gap_us * 1_000

    def mark(self, name: str, number: int) -> None:
        self._later(name, payload(name, MARK, number), Mark(name, number), False)

    def _later(self, name: str, data: bytes, event: Event, safe: bool) -> None:
        actor = self._actors[name]
        self._keys[key_of(GROUP, data)] = event
        actor.busy_until = max(actor.busy_until, self.cluster.now)

        def send() -> None:
            if actor.client is not None and not actor.is_gone:
                actor.client.send([data], safe=safe)

        self.cluster.scheduler.at(actor.busy_until, send)

    def leave(self, name: str) -> None:
        client = self._actors[name].client
        assert client is not None
        client.leave()

    def die(self, name: str) -> None:
        actor = self._actors[name]
        actor.is_gone = True
        assert actor.client is not None
        self.cluster.ipc[actor.node].kill(actor.client)

    def cut(self, sides: list[list[int]]) -> None:
        self.cluster.partition([[NodeId(node) for node in side] for side in sides])

    def heal(self) -> None:
        self.cluster.heal()

    def deafen(self, node: int) -> None:
        rule = Rule(DatagramKind.MCAST, None, NodeId(node), UNLIMITED, "drop")
        self.cluster.network.add_rule(rule)

    def hear(self) -> None:
        self.cluster.network.clear_faults(self._options)

    def linger(self, ms: int) -> None:
        self.cluster.run_until(self.cluster.now + ms * MS)

    def wait(self, what: str, is_true: Callable[[], bool]) -> None:
        end = self.cluster.now + WAIT_MAX_NS
        while not is_true():
            assert self.cluster.now < end, (
                f"the simulator never came to: {what}\n{self._describe()}"
            )
            self.cluster.run_until(self.cluster.now + STEP_NS)

    def _describe(self) -> str:
        return "\n".join(
            f"{name}: {event}"
            for name, actor in self._actors.items()
            for event in actor.events[-6:]
        )
