"""The relay of unordered, unreliable datagrams between the replicas in a process group.

They share the ring's transport but bypass the ring and the node core. The sender's daemon supplies
its PID and group, and the transport its node.

Nothing is queued for the network. Credit-based flow control (Kung, Blackwell and Chapman, 1994)
limits what can be ahead of the token in another daemon's socket, and the excess is dropped.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from unisono._base.errors import WireError
from unisono._base.ids import MS, ClientId, NodeId, Pid
from unisono._base.limits import MIB
from unisono.engine.services.cpg import Cpg
from unisono.engine.services.service import ServiceContext
from unisono.engine.services.stream.client import StreamClient
from unisono.engine.wire.relay import CREDIT, DATA, DATAGRAM, FRAME, PACKET, PAYLOAD_BYTES_MAX, POLL

WINDOW_BYTES: Final = MIB
"""The cost of the datagrams that may be in flight to one node."""
OVERHEAD_BYTES: Final = 2048
"""What a datagram costs in addition to its size."""
POLL_BYTES: Final = WINDOW_BYTES // 4
POLL_INTERVAL_NS: Final = 10 * MS
"""The least time between two polls while the window is full."""
UNREAD_BYTES_MAX: Final = 2 * MIB
"""The backlog at which a client's datagrams are dropped, long before its group would wait."""
_OFFSET_MASK: Final = 0xFFFF_FFFF


@dataclass(slots=True)
class _Window:
    offset: int = 0
    in_flight: int = 0
    next_poll_ns: int = 0


class Relay:
    """One daemon's relay."""

    def __init__(
        self,
        context: ServiceContext,
        transmit: Callable[[NodeId, bytes], None],
        deliver: Callable[[ClientId, bytes], None],
        clock: Callable[[], int],
    ) -> None:
        """Offer the relay to the replicas that connect from now on.

        Args:
            context: The state of the daemon's services.
            transmit: Sends a packet to another node's relay.
            deliver: Sends a frame to a client, unless it has `UNREAD_BYTES_MAX` unread.
            clock: Returns the monotonic time in nanoseconds.
        """
        self._context = context
        self._cpg = context.find(Cpg)
        self._transmit = transmit
        self._deliver = deliver
        self._clock = clock
        self._windows: defaultdict[NodeId, _Window] = defaultdict(_Window)
        self._counts = context.relayed = {"sent": 0, "received": 0, "dropped": 0, "malformed": 0}

    def on_frame(self, client: ClientId, frame: memoryview) -> None:
        """Forward or drop a client's DATAGRAM frame. Raises WireError if it is invalid."""
        sender, payload = self._cpg.members.get(client), frame[FRAME.size :]
        if sender is None:  # a daemon that is stopping has dismissed this replica
            self._counts["dropped"] += 1
            return
        if type(sender) is not StreamClient or not sender.uses_relay:
            raise WireError("unexpected DATAGRAM frame: the client has not asked for the relay")
        if not 0 < (size := len(payload)) <= PAYLOAD_BYTES_MAX:
            raise WireError(
                f"invalid datagram size {size}: expected 1 to {PAYLOAD_BYTES_MAX} bytes"
            )
        _, _, node, pid = FRAME.unpack_from(frame)
        context, group = self._context, sender.group
        if group is None or node not in group.nodes:
            self._counts["dropped"] += 1
        elif node == context.node_id:
            self._pass_to_client(group.name, pid, node, sender.pid, payload)
        elif context.is_synced and context.all_unisono:
            self._send(sender, node, pid, payload)
        else:
            self._counts["dropped"] += 1

    def _send(self, sender: StreamClient, node: NodeId, pid: Pid, payload: memoryview) -> None:
        window, cost = self._windows[node], len(payload) + OVERHEAD_BYTES
        if window.in_flight + cost <= WINDOW_BYTES:
            window.in_flight += cost
            window.offset = window.offset + cost & _OFFSET_MASK
            head = PACKET.pack(DATA, len(sender.name), window.offset, sender.pid, pid)
            self._transmit(node, head + sender.name + payload)
            self._counts["sent"] += 1
            must_poll = window.offset % POLL_BYTES < cost
        else:
            self._counts["dropped"] += 1
            must_poll = self._clock() >= window.next_poll_ns
        if must_poll:
            window.next_poll_ns = self._clock() + POLL_INTERVAL_NS
            self._transmit(node, PACKET.pack(POLL, 0, window.offset, 0, 0))

    def on_packet(self, packet: memoryview, node: NodeId) -> None:
        """Process a packet from another node's relay."""
        if len(packet) < PACKET.size:
            self._counts["malformed"] += 1
            return
        kind, name_bytes, offset, sender, target = PACKET.unpack_from(packet)
        start = PACKET.size + name_bytes
        if kind == DATA and start < len(packet):
            name = bytes(packet[PACKET.size : start])
            self._pass_to_client(name, target, node, sender, packet[start:])
        elif kind == POLL:
            self._transmit(node, PACKET.pack(CREDIT, 0, offset, 0, 0))
        elif kind == CREDIT and (window := self._windows.get(node)):
            window.in_flight = min(window.in_flight, window.offset - offset & _OFFSET_MASK)
        else:
            self._counts["malformed"] += 1

    def _pass_to_client(
        self, name: bytes, pid: Pid, node: NodeId, sender: Pid, payload: memoryview
    ) -> None:
        target = self._cpg.local(name, pid)
        group = target.group if type(target) is StreamClient and target.uses_relay else None
        if target is None or group is None or node not in group.nodes:
            self._counts["dropped"] += 1
            return
        self._counts["received"] += 1
        head = FRAME.pack(FRAME.size + len(payload), DATAGRAM, node, sender)
        self._deliver(target.client, head + payload)
