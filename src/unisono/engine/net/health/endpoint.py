"""What the ust and knet state machines share: their health monitor, timers and recipients.

A subclass adds the packet formats, the keys and the state of each peer.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import Generic, Protocol, TypeVar

from unisono._base.ids import Buffer, Nanos, NodeId, earliest
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono._base.log_events import Log, LogEvent
from unisono.engine.net.health.monitor import HealthMonitor, PingPeer
from unisono.engine.net.health.timing import NEVER
from unisono.engine.net.links.events import (
    ALL_NODES,
    CONTROL_BYTES_MAX,
    CommonEffect,
    ControlReceived,
    FramesReceived,
    RingNotification,
    SendControl,
    Topic,
    Transmit,
    Unreachable,
)
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.net.links.links import Links
from unisono.engine.ring_interface import LeaseReceived, SendAll, SendTo
from unisono.engine.totem.wire import is_leave


class Remote(Protocol):
    """A transport's state for one other node."""

    node: NodeId
    links: Links

    @property
    def deadline(self) -> Nanos | None:
        """When `expire` must be called next, or None."""

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due."""


P = TypeVar("P", bound=Remote)


class Recipients(Generic[P]):
    """The peers that receive the same packets.

    Attributes:
        peers: Each peer with the numbers of its chosen links.
        max_payload: The largest UDP payload that all paths carry.
    """

    __slots__ = ("max_payload", "paths", "peers")

    def __init__(self, peers: Iterable[P]) -> None:
        self.peers = [(peer, peer.links.chosen()) for peer in peers]
        self.paths = tuple([(peer.node, link) for peer, links in self.peers for link in links])
        payloads = [peer.links.max_payload(links) for peer, links in self.peers]
        self.max_payload = min([UDP_PAYLOAD_BYTES_MAX, *payloads])


R = TypeVar("R", bound=Recipients)  # type: ignore[type-arg]  # a bound cannot depend on P
Request = TypeVar("Request")
Effect = TypeVar("Effect")


class Endpoint(ABC, Generic[P, R, Request, Effect]):
    """One node's endpoint of a transport that monitors its links."""

    __slots__ = (
        "_deadline", "_effects", "_health", "_is_round_robin", "_is_stale", "_is_started",
        "_limits", "_peers", "_recipients",
    )  # fmt: skip

    def __init__(self, me: NodeId, now: Nanos, is_unisono: Callable[[NodeId], bool]) -> None:
        self._peers: dict[NodeId, P] = {}
        self._limits: dict[int, int] = {}
        """The largest UDP payload that each link's interface accepts."""
        self._health = HealthMonitor(me, now, is_unisono)
        self._effects: list[Effect | CommonEffect] = []
        self._is_started = False
        self._is_round_robin = False
        """Whether the link is chosen separately for each frame."""
        self._deadline: Nanos | None = None
        self._is_stale = True
        """Whether `_deadline` must be recomputed."""
        self._recipients: dict[NodeId, R] = {}
        """Cached recipients by target, cleared by any event other than a frame."""

    # -- driver interface --------------------------------------------------------------------------

    def submit(self, request: Request, now: Nanos) -> None:
        """Process a request. Datagrams that cannot be sent are dropped, as the network might do."""
        match request:
            case SendAll():
                self._send(request.datagrams, ALL_NODES, now)
            case SendTo():
                self._send([request.datagram], request.target, now)
            case SendControl():
                self._send_control(request.node, request.topic, request.payload)
            case _:
                if isinstance(request, Unreachable) and self.is_silent(request.node):
                    self._effects.append(Log(LogEvent.PEER_GONE, request.node))
                self._on_request(request, now)
                self._invalidate_caches()

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due."""
        self._invalidate_caches()
        if self._is_started:
            self._run_timers(now)
            if self._health.deadline <= now:
                self._run_health(now)

    def deadline(self) -> Nanos | None:
        """Return when `expire` must be called next, or None."""
        if self._is_stale:
            self._is_stale = False
            due = earliest(self._health.deadline, *self._deadlines())
            self._deadline = due if self._is_started and due != NEVER else None
        return self._deadline

    def drain(self) -> list[Effect | CommonEffect]:
        """Remove and return the pending effects, in order."""
        effects, self._effects = self._effects, []
        return effects

    # -- what a transport adds ---------------------------------------------------------------------

    @abstractmethod
    def is_silent(self, node: NodeId) -> bool:
        """Return True if all links to `node` are down, so that its daemon may have exited."""

    @abstractmethod
    def _on_request(self, request: Request, now: Nanos) -> None:
        """Process a request that sends no datagram."""

    @abstractmethod
    def _send(self, frames: Sequence[bytes], target: NodeId, now: Nanos) -> None:
        """Seal and transmit the ring's datagrams."""

    @abstractmethod
    def _send_control_to(self, peer: P, topic: Topic, payload: bytes) -> None:
        """Seal and transmit a control message."""

    @abstractmethod
    def _choose_recipients(self, peers: list[P]) -> R:
        """Return those of `peers` that may be sent frames now."""

    @abstractmethod
    def _update_peer(self, peer: P, now: Nanos) -> None:
        """Send the peer's queued probes, and report the changes of its links."""

    # -- timers and health -------------------------------------------------------------------------

    def _deadlines(self) -> list[Nanos | None]:
        return [peer.deadline for peer in self._peers.values()]

    def _run_timers(self, now: Nanos) -> None:
        for peer in self._peers.values():
            due = peer.deadline
            if due is not None and due <= now:
                peer.expire(now)
                self._update_peer(peer, now)

    def _run_health(self, now: Nanos) -> None:
        for effect in self._health.expire(now):
            match effect:
                case PingPeer():
                    peer = self._peers[effect.node]
                    peer.links.ping_all(now)
                    self._update_peer(peer, now)
                case SendControl():
                    self._send_control(effect.node, effect.topic, effect.payload)
                case _:
                    self._effects.append(effect)

    def _notify_health(self, notification: RingNotification, now: Nanos) -> None:
        for message in self._health.submit(notification, now):
            self._send_control(message.node, message.topic, message.payload)

    def _adopt(self, config: LinkConfig, now: Nanos) -> None:
        """Apply the rest of `config`, once `_peers` matches it."""
        self._is_round_robin = config.link_mode == "rr"
        links = {node: peer.links for node, peer in self._peers.items()}
        self._health.reconfigure(config, links, now)

    def _apply_limits(self, links: Links, now: Nanos) -> None:
        for link, payload in self._limits.items():
            links.limit(link, payload, now)

    def _invalidate_caches(self) -> None:
        """Invalidate the cached recipients and deadline."""
        self._is_stale = True
        self._recipients.clear()

    # -- sending -----------------------------------------------------------------------------------

    def _find_recipients(self, target: NodeId) -> R:
        """Return the reachable peers among `target`. If there are none, it has no paths."""
        if (known := self._recipients.get(target)) is not None:
            return known
        nodes = self._peers.keys() if target == ALL_NODES else self._peers.keys() & {target}
        peers = [self._peers[node] for node in nodes if node not in self._health.excluded]
        recipients = self._choose_recipients(peers if self._is_started else [])
        if recipients.paths and not self._is_round_robin:
            self._recipients[target] = recipients
        return recipients

    def _transmit(
        self, to: R, frames: Iterable[Sequence[bytes]], now: Nanos, *, is_token: bool
    ) -> None:
        """Emit the packets of sealed frames: those of each large one, or of several small ones."""
        small: list[bytes] = []
        for packets in frames:
            if is_token:
                to.peers[0][0].links.last_unicast = now, packets
            if len(packets) == 1:
                small += packets
                continue
            if small:
                self._effects.append(Transmit(to.paths, small))
                small = []
            self._effects.append(Transmit(to.paths, packets))
        if small:
            self._effects.append(Transmit(to.paths, small))

    def _send_control(self, node: NodeId, topic: Topic, payload: bytes) -> None:
        assert len(payload) <= CONTROL_BYTES_MAX
        if self._is_started and (peer := self._peers.get(node)) is not None:
            self._send_control_to(peer, topic, payload)

    # -- receiving ---------------------------------------------------------------------------------

    def _emit_received(self, node: NodeId, frames: list[Buffer]) -> None:
        """Emit received frames, merging consecutive ones from the same node into one effect."""
        # A leave passes: if a report had overtaken it, the ring would wait a whole term.
        if node in self._health.excluded and not (frames := [*filter(is_leave, frames)]):
            return
        last = self._effects[-1] if self._effects else None
        if isinstance(last, FramesReceived) and last.node == node:
            last.frames += frames
        else:
            self._effects.append(FramesReceived(node, frames))

    def _on_control_message(self, node: NodeId, topic: Topic, payload: bytes, now: Nanos) -> None:
        if topic is Topic.HEALTH:
            self._health.on_report(node, payload, now)
        elif topic is Topic.LEASE:
            self._effects.append(LeaseReceived(node, payload))
        else:
            self._effects.append(ControlReceived(node, topic, payload))
