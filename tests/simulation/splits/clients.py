"""The clients of the quorum services: a tracker on each node, and a quorum device."""

from collections.abc import Collection
from typing import Final

from tests.engine.wire.extra_codecs import encode_poll
from tests.simulation.checkers.splits import QuorumNotified
from tests.simulation.clients import SimulatedIpc
from unisono._base.ids import SECOND, ClientId, Credentials, NodeId, Pid, RingId, RingSeq
from unisono.engine.ipc_interface import (
    ClientConnected,
    ClientRequest,
    Disconnect,
    Notify,
    Reply,
    Service,
)
from unisono.engine.wire.ipc import quorum, votequorum
from unisono.testing.simulator import trace
from unisono.testing.simulator.cluster import Cluster

_TRACKER: Final = ClientId(1_000_001)
_DEVICE: Final = ClientId(1_000_002)
_DEVICE_NAME: Final = b"Qdevice"


class QuorumIpc(SimulatedIpc):
    """The clients of a node, including one that adds libquorum's notifications to the trace."""

    def connect(self, *, has_device: bool) -> None:
        """Connect to a daemon that has just started."""
        self._open(_TRACKER, Service.QUORUM, quorum.encode_trackstart(quorum.TRACK_CHANGES))
        if has_device:
            register = votequorum.Request.QDEVICE_REGISTER
            message = votequorum.encode_device_name(register, _DEVICE_NAME)
            self._open(_DEVICE, Service.VOTEQUORUM, message)

    def _open(self, client: ClientId, service: Service, message: bytes) -> None:
        self.queue_request(ClientConnected(client, service, Credentials(Pid(client), 0, 0)))
        self.queue_request(ClientRequest(client, memoryview(message)))

    def handle_effect(self, effect: Reply | Notify | Disconnect) -> None:
        if effect.client != _TRACKER or not isinstance(effect, Notify):
            super().handle_effect(effect)
            return
        seen, host = quorum.decode_notification(memoryview(b"".join(effect.pieces))), self._node
        members = frozenset(seen.nodes)
        host.world.trace.emit(
            QuorumNotified(self.now, host.process, seen.quorate, seen.ring_seq, members)
        )


class Arbiter:
    """A model of the ffsplit algorithm in corosync-qdevice(8), with the device on every node.

    The vote goes to the largest ring with at least half of the nodes, and in a tie to the one with
    the lowest ID. A half must wait until the connected nodes agree on the rings. The losers are
    told first. Unlike the real arbiter, this one notices a lost connection immediately.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.unreachable: Collection[NodeId] = ()
        self._cluster = cluster
        self._views: dict[trace.Process, trace.Installed] = {}
        self._polls: dict[trace.Process, tuple[trace.Ring, bool, int]] = {}
        cluster.trace.listen(trace.Installed, self._on_installed)

    def _on_installed(self, record: trace.Installed) -> None:
        if record.regular:
            self._views[record.process] = record

    def poll(self) -> None:
        """Let each running device that has an answer pass it to its daemon."""
        hosts = self._cluster.nodes
        views = {
            node: self._views[host.process]
            for node, host in hosts.items()
            if host.running and not host.paused and host.process in self._views
        }
        connected = {node: view for node, view in views.items() if node not in self.unreachable}
        is_agreed = all(
            connected.get(member, view).ring == view.ring
            for view in connected.values()
            for member in view.members
        )
        rings = [view.members for view in connected.values() if 2 * len(view.members) >= len(hosts)]
        best = max(rings, key=lambda members: (len(members), -min(members)), default=())
        for node, view in sorted(views.items(), key=lambda item: item[1].members == best):
            if node not in connected or 2 * len(view.members) != len(hosts):
                self._cast(view, vote=node in connected and view.members in rings)
            elif is_agreed:
                self._cast(view, vote=view.members == best)
            elif (last := self._polls.get(view.process)) and last[0] == view.ring:
                self._cast(view, vote=last[1])

    def _cast(self, view: trace.Installed, *, vote: bool) -> None:
        state = view.ring, vote, self._cluster.now // SECOND
        if self._polls.get(view.process) != state:
            self._polls[view.process] = state
            poll = votequorum.Poll(
                _DEVICE_NAME, vote, RingId(view.ring.rep, RingSeq(view.ring.seq))
            )
            request = ClientRequest(_DEVICE, memoryview(encode_poll(poll)))
            self._cluster.nodes[view.process.node].post_notification(request)  # type: ignore[arg-type]  # The daemon reads it even during a sync.
