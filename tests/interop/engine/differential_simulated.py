"""The differential test driver for the simulator.

Client events are reconstructed from the trace, and the simulator's own checkers stay enabled.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Any, Final

from tests.interop.engine.differential_client import DATA, MARK, payload
from tests.interop.engine.differential_driver import Burst, Event, Mark, Message, Ring, View
from tests.interop.engine.differential_scripts import FAIL_RECV_CONST
from tests.simulation.clients import SimulatedClient, SimulatedIpc
from unisono._base.ids import MS, NodeId
from unisono.engine.config.settings import RingSettings
from unisono.engine.ring_interface import ConfigurationChanged, Delivered
from unisono.engine.services import ServiceManager
from unisono.engine.wire.service.header import GROUP_EXTENSION
from unisono.testing.simulator import trace
from unisono.testing.simulator.checkers import Checker, group_checkers, ring_checkers
from unisono.testing.simulator.checkers.groups import GroupAgreement
from unisono.testing.simulator.cluster import Cluster, engine_settings, ring_settings
from unisono.testing.simulator.messages import key_of
from unisono.testing.simulator.network import DatagramKind, NetworkOptions, Rule

GROUP: Final = b"choir"
TOKEN_MS: Final = 1_000
STEP_NS: Final = 2 * MS
WAIT_MAX_NS: Final = 60_000 * MS
UNLIMITED: Final = 1_000_000_000


class MixedRingServices(ServiceManager):
    """Ignores Unisono's extension messages, as if the ring had a Corosync member."""

    __slots__ = ()

    def receive(self, event: Delivered | ConfigurationChanged, now: Any) -> None:
        if not (isinstance(event, Delivered) and event.group == GROUP_EXTENSION):
            super().receive(event, now)


def _is_strict(checker: Checker) -> bool:
    """Return True for checkers that reject `Difference.TAIL`."""
    return isinstance(checker, GroupAgreement)


@dataclass
class _ClientState:
    """A simulated client and the events it has reported."""

    node: NodeId
    client: SimulatedClient | None = None
    events: list[Event] = field(default_factory=list)
    busy_until: int = 0
    is_dead: bool = False


class SimulatedDriver:
    """Executes script steps in the simulator, as a mixed ring unless `all_unisono` is set."""

    def __init__(self, nodes: Iterable[int], *, all_unisono: bool) -> None:
        numbers = [NodeId(node) for node in nodes]

        def create_services(node: NodeId, ring: RingSettings) -> ServiceManager:
            settings = engine_settings(node, numbers, ring, votequorum=True)
            return ServiceManager(settings) if all_unisono else MixedRingServices(settings)

        self._options = NetworkOptions(delay_min_ns=100_000, delay_mean_ns=0)
        self.cluster = Cluster(
            numbers,
            seed="differential",
            settings=replace(ring_settings(TOKEN_MS), fail_recv_const=FAIL_RECV_CONST),
            options=self._options,
            checkers=ring_checkers()
            + [c for c in group_checkers() if all_unisono or not _is_strict(c)],
            create_services=create_services,
        )
        self.cluster.ipc = {n: SimulatedIpc(machine) for n, machine in self.cluster.nodes.items()}
        self.cluster.trace.watch(self._on_record)
        self._clients: dict[str, _ClientState] = {}
        self._names: dict[trace.Member, str] = {}
        self._starting_client = ""
        self._keys: dict[int, Event] = {}
        self._installed: dict[NodeId, trace.Installed] = {}
        self._rings: dict[NodeId, Ring] = {}

    def conclude(self) -> None:
        """Clear all faults and run the simulator's final checks, which may raise Violation."""
        deadline = self.cluster.clear_faults(self._options)
        self.cluster.run_until_settled(deadline)
        self.cluster.conclude()

    # -- Events ------------------------------------------------------------------------------------

    def _on_record(self, record: trace.Record) -> None:
        match record:
            case trace.Installed(regular=True):
                self._installed[record.process.node] = record
            case trace.ClientStarted():
                self._names[record.member] = self._starting_client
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
        for state in self._clients.values():
            client = state.client
            if state.node == node and client and client.joined and not state.is_dead:
                state.events.append(ring)

    def _viewed(self, record: trace.GroupViewed) -> None:
        members = tuple(sorted(self._names[entry] for entry in record.members))
        joined = tuple((self._names[entry], reason) for entry, reason in record.joined)
        left = tuple((self._names[entry], reason) for entry, reason in record.left)
        self._report(record.member, View(members, joined, left))
        if any(entry == record.member for entry, _ in record.joined):
            self._report(record.member, self._rings[record.member.node])

    def _report(self, member: trace.Member, event: Event) -> None:
        self._clients[self._names[member]].events.append(event)

    def events(self, name: str) -> list[Event]:
        return self._clients[name].events

    # -- Actions -----------------------------------------------------------------------------------

    def start(self, node: int) -> None:
        self.cluster.start(NodeId(node))

    def stop(self, node: int) -> None:
        self._lose_clients(node)
        self.cluster.leave(NodeId(node))
        machine = self.cluster.nodes[NodeId(node)]
        self.wait(f"daemon {node} has exited", lambda: not machine.running)

    def kill(self, node: int) -> None:
        self._lose_clients(node)
        self.cluster.kill(NodeId(node))

    def _lose_clients(self, node: int) -> None:
        for state in self._clients.values():
            state.is_dead = state.is_dead or state.node == node

    def open(self, name: str, node: int) -> None:
        self._starting_client = name
        state = self._clients[name] = _ClientState(NodeId(node))
        state.client = self.cluster.ipc[state.node].open(GROUP, is_stream=False)
        assert state.client is not None, f"node {node} is down"

    def send(self, name: str, burst: Burst) -> None:
        for number in range(burst.first, burst.first + burst.count):
            data = payload(name, DATA, number, burst.size)
            self._schedule_send(name, data, Message(name, number, burst.size, True), burst.safe)
            self._clients[name].busy_until += burst.gap_us * 1_000

    def mark(self, name: str, number: int) -> None:
        self._schedule_send(name, payload(name, MARK, number), Mark(name, number), False)

    def _schedule_send(self, name: str, data: bytes, event: Event, safe: bool) -> None:
        state = self._clients[name]
        self._keys[key_of(GROUP, data)] = event
        state.busy_until = max(state.busy_until, self.cluster.now)

        def send() -> None:
            if state.client is not None and not state.is_dead:
                state.client.send([data], safe=safe)

        self.cluster.scheduler.at(state.busy_until, send)

    def leave(self, name: str) -> None:
        client = self._clients[name].client
        assert client is not None
        client.leave()

    def die(self, name: str) -> None:
        state = self._clients[name]
        state.is_dead = True
        assert state.client is not None
        self.cluster.ipc[state.node].kill(state.client)

    def cut(self, sides: list[list[int]]) -> None:
        self.cluster.partition([[NodeId(node) for node in side] for side in sides])

    def heal(self) -> None:
        self.cluster.heal()

    def drop_multicasts(self, node: int) -> None:
        for kind in (DatagramKind.MCAST, DatagramKind.SLICE):
            self.cluster.network.add_rule(Rule(kind, None, NodeId(node), UNLIMITED, "drop"))

    def restore_multicasts(self) -> None:
        self.cluster.network.clear_faults(self._options)

    def sleep(self, ms: int) -> None:
        self.cluster.run_until(self.cluster.now + ms * MS)

    def wait(self, what: str, condition: Callable[[], bool]) -> None:
        end = self.cluster.now + WAIT_MAX_NS
        while not condition():
            assert self.cluster.now < end, (
                f"simulator timed out waiting for: {what}\n{self._describe()}"
            )
            self.cluster.run_until(self.cluster.now + STEP_NS)

    def _describe(self) -> str:
        return "\n".join(
            f"{name}: {event}"
            for name, state in self._clients.items()
            for event in state.events[-6:]
        )
