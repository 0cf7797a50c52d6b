"""The connection to one peer: its sessions, its links and its incoming frames.

Only a packet that authenticates counts as evidence that the peer is alive.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from unisono._base.ids import MS, Buffer, Nanos, NodeId, earliest
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import LinkSettings
from unisono.engine.net.links.events import TOPICS, DatagramBatch, PeerGone, Topic, Transmit
from unisono.engine.net.links.links import Links, Probe
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.events import Effect, KeyReceived, PeersReceived, SessionEstablished
from unisono.engine.net.ust.frames import FrameOpener
from unisono.engine.net.ust.peer import LinkScope, Peer
from unisono.engine.net.ust.session import Session
from unisono.engine.net.ust.wire import (
    HEADER_BYTES,
    TAG_BYTES,
    Bye,
    Control,
    Corrupted,
    NeedKey,
    Pad,
    Peers,
    Ping,
    Pong,
    Record,
    Rotate,
    encode_records,
)

if TYPE_CHECKING:
    from unisono.engine.status import PeerStatus

_PROBE_BYTES_MIN: Final = HEADER_BYTES + len(encode_records([Ping(0, 0), Pad(0)])) + TAG_BYTES
CORRUPTION_REPORT_NS: Final = 20 * MS
"""The minimum interval between reports of corrupted frames."""
NEED_KEY_NS: Final = 20 * MS
"""The minimum interval between requests for a sender key."""


class Channel:
    """All transport state for one peer."""

    def __init__(self, context: Context, node: NodeId, links: Links, now: Nanos) -> None:
        self.node = node
        self.peer = Peer(context, node, now)
        self._context = context
        self.links = links
        links.uses_down_links = True  # the default ping timeout is too short for a satellite hop
        self.opener = FrameOpener(self.peer.keys)
        self.is_gone = False
        """Whether the peer's daemon has announced its exit."""
        self.corrupted = 0
        """The number of our frames that the peer reported as corrupted; reset by the transport."""
        self.is_stale = True
        """Whether the cached deadline must be recomputed."""
        self.controls: list[tuple[Topic, bytes]] = []
        """The control messages received; drained by the transport."""
        self._due: Nanos | None = None
        self._forged = 0
        self._effects: list[Effect] = []
        self._corruption_reported_at = Nanos(-CORRUPTION_REPORT_NS)
        self._key_requested_at = Nanos(-NEED_KEY_NS)

    def reconfigure(self, links: Sequence[LinkSettings], mode: str, now: Nanos) -> None:
        """Apply new link settings without interrupting the session."""
        self.links.reconfigure(links, mode)
        if self.peer.current is not None and not self.is_gone:
            self.links.resume(now)
        self.is_stale = True

    # -- sending -----------------------------------------------------------------------------------

    def has_key(self, generation: int) -> bool:
        """Return True if the peer is alive and has our sender key of this generation."""
        return not self.is_gone and self.peer.has_key(generation)

    def send_record(self, record: Record) -> None:
        """Send a record over the best links. Do nothing if there is no session."""
        packet = self.peer.seal_current([record])
        if packet is not None:
            self._transmit(self.links.chosen(), packet)

    def send_control(self, topic: Topic, payload: bytes) -> None:
        """Send a control message. The session's replay window drops the duplicates."""
        packet = None if self.is_gone else self.peer.seal_current([Control(topic, payload)])
        if packet is not None:
            self._transmit(self.links.for_control(), packet)

    def announce_shutdown(self) -> None:
        """Notify the peer that this daemon is shutting down."""
        self.send_record(Bye())

    def take_effects(self) -> list[Effect]:
        """Remove and return the pending effects, in order."""
        effects, self._effects = self._effects, []
        return effects

    # -- receiving ---------------------------------------------------------------------------------

    def on_frames(
        self, batch: Sequence[Buffer], offset: int, frames: list[Buffer], link: int, now: Nanos
    ) -> int:
        """Decrypt consecutive GROUP packets from `offset`, appending their frames to `frames`.

        Returns:
            The index of the first packet that was not consumed.
        """
        end = self.opener.open_consecutive(batch, offset, frames, now)
        if frames:
            self._on_authenticated(link, now)
        unknown = self.opener.take_unknown()
        if unknown is not None and now - self._key_requested_at >= NEED_KEY_NS:
            self._key_requested_at = now
            self.send_record(NeedKey(unknown))
        return end

    def try_single_packet(self, packet: bytes, link: int, now: Nanos) -> bytes | None:
        """Decrypt an unfragmented GROUP packet, or return None without side effects."""
        if self.is_gone or self._effects or self.opener.unreported:
            return None
        frame = self.peer.keys.open_plain(packet)
        if frame is not None:
            self.opener.delivered += 1
            self.peer.on_received(now)
            self.links.on_received(link, now)
        return frame

    def try_whole_frame(self, batch: DatagramBatch, link: int, now: Nanos) -> bytes | None:
        """Decrypt a batch that holds exactly one frame, or return None without side effects."""
        frame = self.opener.open_whole(batch, now)
        if frame is not None:
            self._on_authenticated(link, now)
        return frame

    def take_forged(self) -> bool:
        """Return True if any frame has failed authentication since the last call."""
        counters = self.opener.counters
        before, self._forged = self._forged, counters["forged"] + counters["spoiled"]
        return self._forged > before

    def on_records(self, session: Session, records: list[Record], link: int, now: Nanos) -> None:
        """Handle the records that were decrypted in one of the peer's sessions."""
        others = self.peer.on_pair(session, records, now)
        if others is None:
            return
        for record in others:
            self._on_record(session, record, link, now)
        if not self.is_gone or any(not isinstance(record, Bye) for record in records):
            self._on_authenticated(link, now)

    def _on_record(self, session: Session, record: Record, link: int, now: Nanos) -> None:
        match record:
            case Ping():
                answer: list[Record] = [Pong(record.link, record.time_ns)]
                if session is self.peer.current and (ping := self.links.piggyback_ping(link, now)):
                    answer += probe_records(ping)
                self._transmit((link,), self.peer.seal(session, answer))
            case Pong():
                self.links.on_pong(link, record.time_ns, now)
            case NeedKey():
                self.peer.need_key(record.generation)
            case Corrupted():
                self.corrupted += record.frames
            case Control() if session.peer.boot == self.peer.boot and record.topic in TOPICS:
                self.controls.append((TOPICS[record.topic], record.payload))
            case Rotate() if session is self.peer.current:
                self._effects.append(KeyReceived(self.node, record))
            case Peers() if session is self.peer.current and self._context.accepts_unlisted:
                self._effects.append(PeersReceived(self.node, record))
            case Bye() if session is self.peer.current:
                self._mark_gone(now)
            case _:
                pass

    def _on_authenticated(self, link: int, now: Nanos) -> None:
        self.peer.on_received(now)
        self.links.on_received(link, now)
        if self.is_gone:
            self.is_gone = False
            self.is_stale = True
            self.links.resume(now)

    def _mark_gone(self, now: Nanos) -> None:
        """Mark the peer as gone and send a HELLO, in case it is still or again running."""
        self.is_gone = True
        self.links.stop(now)
        self.peer.on_peer_exit(now)
        self._effects.append(PeerGone(self.node))

    def has_pending_work(self, now: Nanos) -> bool:
        """Return True if receiving frames has left effects or state changes to process."""
        return (
            self.is_stale
            or bool(self._effects)
            or (
                self.opener.unreported > 0
                and now - self._corruption_reported_at >= CORRUPTION_REPORT_NS
            )
        )

    # -- timers ------------------------------------------------------------------------------------

    @property
    def deadline(self) -> Nanos | None:
        """When `expire` must be called next; possibly early, since the value is cached."""
        if self.is_stale:
            self.is_stale = False
            self._due = earliest(self.peer.deadline, self.links.deadline)
        return earliest(self._due, self.opener.deadline)

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due."""
        self.opener.expire(now)
        self.links.expire(now)
        self.peer.expire(now)
        self.collect_effects(None, now)

    def collect_effects(self, link: int | None, now: Nanos) -> None:
        """Collect the effects of a timer, a request or a control packet that arrived on `link`."""
        self.is_stale = True
        if link is not None:
            for peer_event in self.peer.events:
                if isinstance(peer_event, SessionEstablished):
                    self.links.on_session(link, now)
                    self.is_gone = False
        self._effects += self.peer.events
        self.peer.events.clear()
        for scope, packet in self.peer.packets:
            self._transmit(self._select_links(scope, link), packet)
        self.peer.packets.clear()
        if now - self._corruption_reported_at >= CORRUPTION_REPORT_NS and (
            corrupted := self.opener.take_corrupted()
        ):
            self._corruption_reported_at = now
            self.send_record(Corrupted(corrupted))
        for request in self.links.take_probes():
            probe = self.peer.seal_current(probe_records(request))
            if probe is not None:
                self._transmit((request.link,), probe)
        for number, is_up in self.links.take_changes():
            event = LogEvent.LINK_UP if is_up else LogEvent.LINK_DOWN
            self._effects.append(Log(event, self.node, number))
        self._effects += self.links.take_effects(self.node)

    def _select_links(self, scope: LinkScope, link: int | None) -> tuple[int, ...]:
        match scope:
            case LinkScope.EVERY:
                return self.links.numbers
            case LinkScope.BACK if link is not None:
                return (link,)
            case _:
                return self.links.chosen()

    def _transmit(self, links: Sequence[int], packet: bytes) -> None:
        paths = tuple([(self.node, link) for link in links])
        self._effects.append(Transmit(paths, [packet]))

    def status(self) -> "PeerStatus":
        """Return the session, link and frame statistics for this peer."""
        session = self.peer.current
        return {
            "node": self.node,
            "session": session.name if session is not None else "",
            "key": session.kid.hex() if session is not None else "",
            "gone": self.is_gone,
            "clock_ahead_ms": session.clock_ahead_ms if session is not None else None,
            "links": self.links.status(),
            "frames": dict(self.opener.counters),
        }


def probe_records(probe: Probe) -> list[Record]:
    """Return the records for a ping, padded to the probe's size if it has one."""
    ping = Ping(probe.link, probe.time_ns)
    return [ping, Pad(probe_padding(probe.size))] if probe.size else [ping]


def probe_padding(size: int) -> int:
    """Return the padding that makes a ping packet `size` bytes long; the minimum size is 57."""
    return max(0, size - _PROBE_BYTES_MIN)
