"""The secure transport's state machine, which converts between ring datagrams and packets.

It fills the role that libknet has between Corosync's totemknet.c and the sockets. Only
authenticated data becomes a frame, every dropped packet is counted by reason, and a failed
handshake never affects a working session.
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from unisono._base.ids import Buffer, Nanos, NodeId, earliest
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono._base.log_events import Log, LogEvent
from unisono.engine.net.health.monitor import HealthMonitor, PingPeer
from unisono.engine.net.links.events import (
    ALL_NODES,
    CONTROL_BYTES_MAX,
    DIRECT_PREFIX,
    Begin,
    ControlReceived,
    DatagramBatch,
    FramesReceived,
    Path,
    PathLimit,
    Paused,
    PeerGone,
    Reconfigure,
    RingNotification,
    SendControl,
    Shutdown,
    Topic,
    Transmit,
    Unreachable,
)
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.net.links.links import FRAME_UNIT_BYTES, Links
from unisono.engine.net.links.rejected_packets import Reason
from unisono.engine.net.ust.channel import Channel
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.events import (
    Effect,
    KeysChanged,
    Request,
    SendRecord,
    SessionEstablished,
)
from unisono.engine.net.ust.frames import SEAL_BYTES, FrameSealer
from unisono.engine.net.ust.packet_input import Origin, PacketInput
from unisono.engine.net.ust.sender_keys import KeyEpochs, OwnKey
from unisono.engine.net.ust.wire import is_group
from unisono.engine.ring_interface import LeaseReceived, LinkStates, SendAll, SendTo
from unisono.engine.totem.wire import is_leave

if TYPE_CHECKING:
    from unisono.engine.status import TransportStatus


class Recipients(NamedTuple):
    """The paths over which a frame is sent, and the largest UDP payload that all of them carry."""

    paths: tuple[Path, ...]
    max_payload: int
    links: tuple[Links, ...]


class SecureTransport:
    """One node's endpoint of the secure transport."""

    __slots__ = (
        "_channels", "_context", "_deadline", "_effects", "_health", "_is_round_robin", "_is_stale",
        "_is_started", "_keys", "_limits", "_no_recipients", "_packet_input", "_recipients",
        "_sealer", "_idle_recipients",
    )  # fmt: skip

    def __init__(self, config: LinkConfig, context: Context, now: Nanos) -> None:
        self._context = context
        context.node_count = config.node_count
        self._limits: dict[int, int] = {}
        """The largest UDP payload that each link's interface accepts."""
        self._channels = {node: self._open_channel(node, config, now) for node in config.links}
        self._health = HealthMonitor(context.me, now, is_unisono=lambda _node: True)
        self._reconfigure_health(config, now)
        self._keys = KeyEpochs(context.cipher, context.me, context.entropy, now)
        self._sealer = FrameSealer(context.entropy)
        self._packet_input = PacketInput(context, self._channels, self._keys)
        self._effects: list[Effect] = []
        self._is_started = False
        self._is_round_robin = config.link_mode == "rr"
        """Whether the link is chosen separately for each frame."""
        self._deadline: Nanos | None = None
        self._is_stale = True
        """Whether `_deadline` must be recomputed."""
        self._recipients: dict[NodeId, Recipients] = {}
        """Cached recipients by target, cleared by any event other than a frame."""
        self._idle_recipients: dict[NodeId, Recipients] = {}
        """The same for the tokens of an idle ring, which do not count as traffic."""
        self._no_recipients = 0
        """The number of frames dropped because no peer had our key."""
        for channel in self._channels.values():
            channel.peer.share(self._keys.shared, now)

    # -- driver interface --------------------------------------------------------------------------

    def submit(self, request: Request, now: Nanos) -> None:
        """Process a request. Datagrams that cannot be sent are dropped, as the network might do."""
        match request:
            case SendAll():
                self._send(request.datagrams, ALL_NODES, now)
                return
            case SendTo():
                self._send([request.datagram], request.target, now)
                return
            case SendControl():
                self._send_control(request.node, request.topic, request.payload, now)
                return
            case Begin():
                self._is_started = True
            case Shutdown():
                self._announce_shutdown()
            case Unreachable():
                if self.is_silent(request.node):
                    self._effects.append(Log(LogEvent.PEER_GONE, request.node))
            case PathLimit():
                self._limits[request.link] = request.bytes
                for channel in self._channels.values():
                    channel.links.limit(request.link, request.bytes, now)
                    channel.is_stale = True
            case Paused():
                self._keys.invalidate(now)
                self._share_keys(now)
                for channel in self._channels.values():
                    channel.peer.renew(now)
                    channel.is_stale = True
            case SendRecord():
                if request.node in self._channels:
                    channel = self._channels[request.node]
                    channel.send_record(request.record)
                    self._effects += channel.take_effects()
            case Reconfigure():
                self._reconfigure(request.config, now)
            case _ if isinstance(request, RingNotification):
                for message in self._health.submit(request, now):
                    self._send_control(message.node, message.topic, message.payload, now)
            case KeysChanged():
                self._renew_retired_sessions(now)
        self._invalidate_caches()

    def receive(
        self, batch: Sequence[Buffer], source: str, node: NodeId | None, link: int, now: Nanos
    ) -> None:
        """Process the packets of one read, which must not be modified afterwards.

        `source` is the sender's address and port, and `node` the node configured for it, if any.
        Invalid packets are counted and dropped.
        """
        if not self._is_started:
            return
        origin = Origin(source, node, link)
        if isinstance(batch, DatagramBatch) and self._try_whole_frame(batch, origin, now):
            return
        batch = self._packet_input.screen(batch, origin, now)
        self._collect_input_effects()
        count = len(batch)
        offset = 0
        while offset < count:
            if is_group(batch[offset]):
                offset = self._on_group(batch, offset, origin, now)
            else:
                self._on_control(batch[offset], origin, now)
                offset += 1

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due."""
        self._invalidate_caches()
        if not self._is_started:
            return
        if self._keys.is_due(now):
            self._renew_keys(now)
        for channel in self._channels.values():
            due = channel.deadline
            if due is not None and due <= now:
                channel.expire(now)
                self._update_channel(channel, None, now)
        self._try_switch_key(now)
        if self._health.deadline <= now:
            self._run_health(now)

    def deadline(self) -> Nanos | None:
        """Return when `expire` must be called next, or None."""
        if not self._is_started:
            return None
        if self._is_stale:
            self._is_stale = False
            channels = [channel.deadline for channel in self._channels.values()]
            self._deadline = earliest(self._health.deadline, self._keys.deadline, *channels)
        return self._deadline

    def drain(self) -> list[Effect]:
        """Remove and return the pending effects, in order."""
        effects, self._effects = self._effects, []
        return effects

    def status(self, now: Nanos) -> "TransportStatus":
        """Return the transport's status, which contains no secrets."""
        ring = self._context.keyring
        return {
            "key": ring.active.fingerprint,
            "key_next": ring.next.fingerprint if ring.next is not None else "",
            "key_previous": ring.previous.fingerprint if ring.previous is not None else "",
            "generation": self._keys.current.generation,
            "seals_each_piece": self._sealer.per_fragment_until > now,
            **self._health.status(),
            "peers": [channel.status() for channel in self._channels.values()],
            "dropped": {
                **self._packet_input.counters,
                "no_peer": self._no_recipients,
                "bad_report": self._health.malformed,
            },
            "complaints": self._packet_input.status(now),
        }

    def link_states(self) -> LinkStates:
        """Return the state of each link."""
        return {
            node: channel.links.states(lambda payload: payload - SEAL_BYTES)
            for node, channel in self._channels.items()
        }

    def is_silent(self, node: NodeId) -> bool:
        """Return True if all links to `node` are down, although it has not announced its exit."""
        channel = self._channels.get(node)
        return channel is not None and not (channel.links.any_up or channel.is_gone)

    # -- fast paths --------------------------------------------------------------------------------

    def try_fast_send(
        self, datagram: bytes, now: Nanos, target: NodeId = ALL_NODES
    ) -> Transmit | None:
        """Encrypt one small datagram directly, or return None if the caller must use `submit`."""
        recipients, count = self._recipients.get(target), 1 + len(datagram) // FRAME_UNIT_BYTES
        if recipients is None and count == 1 and datagram[:2] != DIRECT_PREFIX:
            idle = self._idle_recipients.get(target)
            if idle is not None and idle.links[0].is_idle_token(now):
                recipients, count = idle, 0
        if recipients is None or self._effects:
            return None
        paths, max_payload, used = recipients
        if len(datagram) + SEAL_BYTES > max_payload:
            return None
        packets = self._sealer.seal(self._keys.current, datagram, max_payload, now, target or None)
        for links in used:
            links.frames_sent += count
        if target and datagram[:2] != DIRECT_PREFIX:
            used[0].last_unicast = now, packets
        return Transmit(paths, packets)

    def try_fast_receive(self, packet: bytes, node: NodeId, link: int, now: Nanos) -> bytes | None:
        """Decrypt one unfragmented packet, or return None if the caller must use `receive`."""
        channel = self._channels.get(node)
        if (
            channel is None
            or not self._is_started
            or self._effects
            or node in self._health.excluded
        ):
            return None
        return channel.try_single_packet(packet, link, now)

    # -- peers -------------------------------------------------------------------------------------

    def _open_channel(self, node: NodeId, config: LinkConfig, now: Nanos) -> Channel:
        links = Links(
            config.links_to(node),
            config.link_mode,
            mtu_bytes=config.mtu_bytes,
            mtu_interval_ns=config.mtu_interval_ns,
            now=now,
            pings_second=self._context.me > node,
        )
        self._apply_limits(links, now)
        return Channel(self._context, node, links, now)

    def _apply_limits(self, links: Links, now: Nanos) -> None:
        links.set_node_count(self._context.node_count)
        for link, payload in self._limits.items():
            links.limit(link, payload, now)

    def _reconfigure(self, config: LinkConfig, now: Nanos) -> None:
        self._context.node_count = config.node_count
        self._is_round_robin = config.link_mode == "rr"
        for node, channel in list(self._channels.items()):
            if node in config.links:
                channel.reconfigure(config.links_to(node), config.link_mode, now)
                channel.links.set_mtu(config.mtu_bytes, config.mtu_interval_ns, now)
                self._apply_limits(channel.links, now)
                self._update_channel(channel, None, now)
            else:
                self._close_channel(channel)
        for node in config.links:
            if node not in self._channels:
                channel = self._channels[node] = self._open_channel(node, config, now)
                channel.peer.share(self._keys.shared, now)
        self._packet_input.reconfigure()
        self._reconfigure_health(config, now)

    def _close_channel(self, channel: Channel) -> None:
        """Send BYE to a node that was removed from the configuration, and discard its sessions."""
        channel.announce_shutdown()
        self._effects += channel.take_effects()
        del self._channels[channel.node]
        sessions = self._context.sessions
        for index in [index for index, (node, _) in sessions.items() if node == channel.node]:
            del sessions[index]

    def _invalidate_caches(self) -> None:
        """Invalidate the cached recipients and deadline."""
        self._is_stale = True
        self._recipients.clear()
        self._idle_recipients.clear()

    # -- health ------------------------------------------------------------------------------------

    def _reconfigure_health(self, config: LinkConfig, now: Nanos) -> None:
        links = {node: channel.links for node, channel in self._channels.items()}
        self._health.reconfigure(config, links, now)

    def _run_health(self, now: Nanos) -> None:
        for effect in self._health.expire(now):
            match effect:
                case PingPeer():
                    channel = self._channels[effect.node]
                    channel.links.ping_all(now)
                    self._update_channel(channel, None, now)
                case SendControl():
                    self._send_control(effect.node, effect.topic, effect.payload, now)
                case _:
                    self._effects.append(effect)

    # -- sending -----------------------------------------------------------------------------------

    def _find_recipients(self, target: NodeId) -> Recipients | None:
        """Return the reachable targets that have our current key, or None if there are none."""
        known = self._recipients.get(target)
        if known is not None or not self._is_started:
            return known
        channels = self._channels.values() if target == ALL_NODES else [self._channels.get(target)]
        generation = self._keys.current.generation
        paths: list[Path] = []
        used: list[Links] = []
        max_payload = UDP_PAYLOAD_BYTES_MAX
        excluded = self._health.excluded
        for channel in channels:
            if channel is not None and channel.has_key(generation) and channel.node not in excluded:
                links = channel.links.chosen()
                max_payload = min(max_payload, channel.links.max_payload(links))
                paths += [(channel.node, link) for link in links]
                used.append(channel.links)
        if not paths:
            return None
        recipients = Recipients(tuple(paths), max_payload, tuple(used))
        if not self._is_round_robin:
            self._recipients[target] = recipients
        return recipients

    def _send(self, frames: Sequence[bytes], target: NodeId, now: Nanos) -> None:
        recipients = self._find_recipients(target)
        if recipients is None:
            self._no_recipients += len(frames) if self._is_started else 0
            return
        own, (paths, max_payload, used) = self._keys.current, recipients
        count = len(frames) + max(map(len, frames), default=0) // FRAME_UNIT_BYTES
        is_token = target != ALL_NODES and frames[0][:2] != DIRECT_PREFIX
        if is_token and count == 1 and used[0].is_idle_token(now):
            if self._recipients.pop(target, None):  # the fast path would not start the heartbeats
                self._idle_recipients[target] = recipients
        else:
            for links in used:
                links.frames_sent += count
            self._is_stale |= self._health.on_frames_sent(now)
        for packets in self._batches(own, frames, max_payload, target or None, now):
            self._effects.append(Transmit(paths, packets))
            if is_token:
                used[0].last_unicast = now, packets
        if own.is_exhausted:
            self._invalidate_caches()

    def _batches(
        self, own: OwnKey, frames: Sequence[bytes], max_payload: int, to: NodeId | None, now: Nanos
    ) -> Iterator[Sequence[bytes]]:
        """Yield batches of packets: the fragments of one large frame, or several small frames."""
        small: list[bytes] = []
        for frame in frames:
            packets = self._sealer.seal(own, frame, max_payload, now, to)
            if len(packets) == 1:
                small += packets
                continue
            if small:
                yield small
                small = []
            yield packets
        if small:
            yield small

    def _send_control(self, node: NodeId, topic: Topic, payload: bytes, now: Nanos) -> None:
        assert len(payload) <= CONTROL_BYTES_MAX
        channel = self._channels.get(node)
        if channel is not None and self._is_started:
            channel.send_control(topic, payload)
            self._effects += channel.take_effects()

    def _announce_shutdown(self) -> None:
        for channel in self._channels.values():
            channel.announce_shutdown()
            self._effects += channel.take_effects()
        self._is_started = False

    def _renew_retired_sessions(self, now: Nanos) -> None:
        """Replace the sessions that were established with a key that has been removed."""
        for channel in self._channels.values():
            if (session := channel.peer.current) and session.kid in self._context.keyring.retired:
                channel.peer.renew(now)
                channel.is_stale = True

    def _renew_keys(self, now: Nanos) -> None:
        if self._keys.renew(now):
            self._share_keys(now)

    def _share_keys(self, now: Nanos) -> None:
        for channel in self._channels.values():
            channel.peer.share(self._keys.shared, now)
            self._update_channel(channel, None, now)

    def _try_switch_key(self, now: Nanos) -> None:
        """Switch to the pending sender key once all live peers have it."""

        def all_acknowledged(generation: int) -> bool:
            present = [c for c in self._channels.values() if c.links.any_up and not c.is_gone]
            return all(channel.has_key(generation) for channel in present)

        if self._keys.try_switch(now, all_acknowledged):
            self._effects.append(Log(LogEvent.SENDER_KEY_RENEWED, self._keys.current.generation))
            self._share_keys(now)

    def _update_channel(self, channel: Channel, link: int | None, now: Nanos) -> None:
        channel.collect_effects(link, now)
        self._collect_effects(channel, now)

    def _collect_effects(self, channel: Channel, now: Nanos) -> None:
        for effect in channel.take_effects():
            self._effects.append(effect)
            if isinstance(effect, PeerGone):
                self._health.on_exit(channel.node, now)
            elif isinstance(effect, SessionEstablished) and effect.is_new_incarnation:
                self._health.on_restart(channel.node, now)
        if channel.corrupted:
            channel.corrupted = 0
            if self._sealer.on_corrupted(now):
                self._effects.append(Log(LogEvent.FRAMES_SPOILED, channel.node))

    # -- receiving ---------------------------------------------------------------------------------

    def _channel_for(self, packet: Buffer, origin: Origin) -> Channel | None:
        """Return the channel for the source address, or else for the sender named in the header."""
        node = origin.node
        if node is None:
            node = NodeId(int.from_bytes(packet[8:12], "big"))
        return self._channels.get(node)

    def _try_whole_frame(self, batch: DatagramBatch, origin: Origin, now: Nanos) -> bool:
        """Process a batch that holds exactly one frame, or return False without side effects."""
        if not is_group(batch.data):
            return False
        channel = self._channel_for(batch.data, origin)
        frame = None if channel is None else channel.try_whole_frame(batch, origin.link, now)
        if channel is None or frame is None:
            return False
        self._emit_received(channel.node, [frame])
        self._after_frames(channel, origin.link, now)
        return True

    def _on_group(self, batch: Sequence[Buffer], offset: int, origin: Origin, now: Nanos) -> int:
        """Process consecutive GROUP packets from `offset`, and return the next index."""
        channel = self._channel_for(batch[offset], origin)
        if channel is None:
            self._packet_input.counters["stranger"] += 1
            return offset + 1
        frames: list[Buffer] = []
        end = channel.on_frames(batch, offset, frames, origin.link, now)
        if frames:
            self._emit_received(channel.node, frames)
        elif channel.take_forged():
            self._packet_input.log_rejection(Reason.CORRUPT_OR_FORGED, origin, now)
            self._collect_input_effects()
        self._after_frames(channel, origin.link, now)
        return end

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

    def _after_frames(self, channel: Channel, link: int, now: Nanos) -> None:
        """Collect the effects of receiving frames, and update the deadline."""
        if channel.has_pending_work(now):
            self._invalidate_caches()
            self._update_channel(channel, link, now)
        self._deadline = earliest(self._deadline, channel.opener.deadline)  # no other has changed

    def _on_control(self, packet: Buffer, origin: Origin, now: Nanos) -> None:
        channel = self._packet_input.receive(packet, origin, now)
        self._collect_input_effects()
        if channel is not None:
            self._invalidate_caches()
            self._collect_effects(channel, now)
            self._try_switch_key(now)
            while channel.controls:
                self._on_control_message(channel.node, *channel.controls.pop(0), now)

    def _on_control_message(self, node: NodeId, topic: Topic, payload: bytes, now: Nanos) -> None:
        if topic is Topic.HEALTH:
            self._health.on_report(node, payload, now)
        elif topic is Topic.LEASE:
            self._effects.append(LeaseReceived(node, payload))
        else:
            self._effects.append(ControlReceived(node, topic, payload))

    def _collect_input_effects(self) -> None:
        self._effects += self._packet_input.effects
        self._packet_input.effects.clear()
