"""The protocol between two processes: one stream in each direction, over two paths.

Sessions: each end picks a nonce when it sees the other join, and announces it through the group,
which neither reorders nor replays. A packet is valid for one pair of nonces only. A new nonce means
that the peer has lost its state, so both streams start again.

Paths: a link starts out through the group, and uses datagrams once a probe has made the round trip.
If the stream then stalls, it probes through the group. A reply shows that the path has failed, and
the link falls back. Without a reply the peer is hung, and sending the data again would not help.
Offsets are common to both paths, so the order survives each switch.

Streams: `Outbound` keeps each byte until the peer has it, and `Inbound` orders the segments and
cuts them into messages. A segment is lost if a later datagram has arrived and it has not (RACK, RFC
8985). A timeout alone never causes a retransmission, so a slow or hung peer is sent nothing twice.

Acknowledgements: every packet carries one. The sender of a segment says how long it may be delayed,
as in QUIC's acknowledgement frequency extension, and sends a probe when it is overdue (RFC 9002).
On a reliable path, the reports that end an exchange ask for none, since the next exchange reveals
their loss (compare Birrell and Nelson, "Implementing Remote Procedure Calls").
"""

from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from operator import itemgetter
from typing import Final, TypeAlias

from unisono._base.errors import WireError
from unisono._base.limits import KIB, MIB
from unisono.replication.links.congestion import ACK_DELAY_US_MAX, WINDOW_BYTES_MIN, Congestion
from unisono.replication.links.wire import (
    ACK,
    BACKLOG_BYTES_MAX,
    DATA,
    HEADER,
    HEADER_BYTES,
    HELLO,
    LENGTH,
    LENGTH_BYTES,
    MESSAGE_BYTES_MAX,
    NO_ACK,
    PROBE,
    RANGE,
    RANGES_MAX,
    Data,
    decode_ranges,
)
from unisono.replication.protocol.configuration import ProcessId

FLIGHT_SEGMENTS_MAX: Final = 256
"""The limit for small datagrams, each of which takes about a kilobyte of a socket's buffer."""
RELAYED_SEGMENT_BYTES: Final = 128 * KIB
DETOUR_SEGMENTS_MAX: Final = 4
DETOUR_SEGMENT_BYTES: Final = 8 * KIB
"""The limits in the group for a link that has a direct path. That path may only be congested, and
its backlog would then hold up the ring for all members."""

Segment: TypeAlias = tuple[int, bytes, int, int]
"""The offset and the bytes of a segment, its stamp, and the delay allowed for acknowledging it."""
EARLY_SEGMENTS_MAX: Final = 2_048
NEVER: Final = 1 << 63
GAP_REPORT_US: Final = 1_000
"""How long a gap may last before it is reported, since datagrams are often slightly reordered."""
STALL_US: Final = 150_000
"""How long an acknowledgement may be overdue before the direct path is suspected."""
PROBE_INTERVAL_US_MAX: Final = 1_000_000
RETURN_INTERVAL_US_MIN: Final = 50_000
"""The first interval between the probes of a path that is not in use."""
GROUP_PROBE_US_MIN: Final = 1_000_000
GROUP_PROBE_US_MAX: Final = 16_000_000
RELAYED_BYTES_MAX: Final = MIB
"""The unacknowledged bytes in the group above which acknowledgements are not delayed."""


class Outbound:
    """The sending half. Each unacknowledged byte is in `queue`, `flight`, `lost` and `relayed`."""

    __slots__ = (
        "_busy_at", "_flight_bytes", "acknowledged", "congestion", "flight", "length", "lost",
        "overtaken_at", "progress_at", "queue", "relayed", "sent", "owed",
    )  # fmt: skip

    def __init__(self, now: int) -> None:
        self.congestion = Congestion()
        self.queue: deque[Data] = deque()
        """The messages that have not been sent, with their length prefixes."""
        self.flight: deque[Segment] = deque()
        """The segments on the direct path, by stamp."""
        self.lost: list[tuple[int, bytes]] = []
        """A heap of the segments to send again."""
        self.relayed: deque[Segment] = deque()
        """The segments that were sent through the group, by stamp."""
        self.acknowledged = self.sent = self.length = 0
        """Offsets in the stream, in ascending order."""
        self.owed = 0
        """The offset up to which the peer must acknowledge. Only reports follow it."""
        self.progress_at = now
        """When the wait for the byte at `acknowledged` began."""
        self.overtaken_at = 0
        """The stamp up to which the segments in `flight` are known not to have arrived."""
        self._flight_bytes = 0
        self._busy_at = 0
        """When half of the window was last in use. An unused window must not grow (RFC 7661)."""

    def demand(self, now: int) -> None:
        """Expect an acknowledgement for everything that has been queued."""
        if self.acknowledged >= self.owed:
            self.progress_at = now
        self.owed = self.length

    def take_direct(self, stamp: int) -> Segment | None:
        """Return the next segment, which must exist, or None if the window is full."""
        congestion, flight = self.congestion, self.flight
        size = congestion.segment_bytes
        if self._flight_bytes + size > congestion.window or len(flight) >= FLIGHT_SEGMENTS_MAX:
            self.demand(stamp)
            return None
        offset, data = self._take_lost(size) if self.lost else self._take_new(size, stamp)
        self._flight_bytes += len(data)
        delay = congestion.ack_delay_us
        if 2 * self._flight_bytes >= congestion.window:
            self._busy_at, delay = stamp, 0
        elif 2 * len(flight) >= FLIGHT_SEGMENTS_MAX:
            delay = 0
        if not delay or stamp < congestion.reliable_at:
            self.demand(stamp)
        flight.append(segment := (offset, data, stamp, delay))
        return segment

    def take_relayed(self, stamp: int, size: int) -> tuple[int, bytes]:
        """Return the next offset and bytes for the group, which has its own flow control."""
        offset, data = self._take_lost(size) if self.lost else self._take_new(size, stamp)
        self.demand(stamp)
        self.relayed.append((offset, data, stamp, 0))
        return offset, data

    def _take_new(self, size: int, now: int) -> tuple[int, bytes]:
        offset, queue = self.sent, self.queue
        if offset == self.acknowledged:
            self.progress_at = now
        parts: list[Data] = []
        while queue and size:
            part = queue.popleft()
            if len(part) > size:
                queue.appendleft(memoryview(part)[size:])
                part = memoryview(part)[:size]
            parts.append(part)
            size -= len(part)
        data = b"".join(parts)
        self.sent += len(data)
        return offset, data

    def _take_lost(self, size: int) -> tuple[int, bytes]:
        offset, data = heappop(self.lost)
        if len(data) > size:
            heappush(self.lost, (offset + size, data[size:]))
        return offset, data[:size]

    def acknowledge(self, received: int, now: int) -> None:
        """Release the stream up to `received`, which must exceed `acknowledged`."""
        self.acknowledged, self.progress_at = received, now
        flight, relayed, lost = self.flight, self.relayed, self.lost
        size = urgent_size = sent_at = 0
        while flight and flight[0][0] + len(flight[0][1]) <= received:
            _, data, stamp, delay = flight.popleft()
            self._flight_bytes -= len(data)
            if stamp <= self._busy_at:
                size, sent_at = size + len(data), sent_at or stamp
                urgent_size += 0 if delay else len(data)
        if size:
            self.congestion.on_delivered(size, urgent_size, sent_at, now)
        while relayed and relayed[0][0] + len(relayed[0][1]) <= received:
            relayed.popleft()
        while lost and lost[0][0] + len(lost[0][1]) <= received:
            heappop(lost)

    def acknowledge_ranges(self, ranges: list[tuple[int, int]], echo: int) -> None:
        """Release `ranges`, which is all that the peer had after a gap once it had seen `echo`."""
        self.overtaken_at = echo
        ranges = [(0, self.acknowledged), *ranges]
        missing: list[Segment] = []
        while self.flight and self.flight[0][2] <= echo:
            offset, data, _, _ = segment = self.flight.popleft()
            if any(start <= offset <= end - len(data) for start, end in ranges):
                self._flight_bytes -= len(data)
            else:
                missing.append(segment)
        self.flight.extendleft(reversed(missing))

    def detect_losses(self, now: int) -> int:
        """Give up on the segments that were overtaken long enough ago, and return their number."""
        limit, before = min(self.overtaken_at, now - self.congestion.reordering_us), len(self.lost)
        while self.flight and self.flight[0][2] <= limit:
            segment = self.flight.popleft()
            self._flight_bytes -= len(segment[1])
            if self._requeue(segment):
                self.congestion.on_lost(segment[2], now)
        return len(self.lost) - before

    def abandon_flight(self) -> None:
        """Give up on all segments on the direct path."""
        self._flight_bytes = 0
        while self.flight:
            self._requeue(self.flight.popleft())

    def abandon_relayed(self, stamp: int) -> None:
        """Give up on the segments that were sent through the group before `stamp`."""
        while self.relayed and self.relayed[0][2] < stamp:
            self._requeue(self.relayed.popleft())

    def _requeue(self, segment: Segment) -> bool:
        offset, data, _, _ = segment
        if is_needed := offset + len(data) > self.acknowledged:
            heappush(self.lost, (offset, data))
        return is_needed


class CorruptStream(Exception):
    """The stream has an invalid length prefix, so the start of the next message is unknown."""


class Inbound:
    """The receiving half. Segments may overlap, because the sender splits lost ones."""

    __slots__ = ("_early_bytes", "_missing", "_partial", "early", "received")

    def __init__(self) -> None:
        self.received = 0
        """The length of the stream up to the first gap."""
        self.early: list[tuple[int, Data]] = []
        """The segments after a gap, by offset. The sender relies on none being discarded."""
        self._early_bytes = 0
        self._partial: list[Data] = []
        """The start of the next message, with its length prefix."""
        self._missing = 0
        """The number of bytes that complete that message, or its prefix."""

    @property
    def is_within_message(self) -> bool:
        """Whether only the start of a message has arrived."""
        return bool(self._partial)

    def add(self, offset: int, data: Data) -> list[Data]:
        """Add a segment and return the messages that it completes. Raises CorruptStream."""
        if offset != self.received or self.early:
            data = self._reorder(offset, data)
        self.received += len(data)
        if self._partial and data:
            self._partial.append(data)
            self._missing -= len(data)
            if self._missing > 0:
                return []
            data, self._partial = memoryview(b"".join(self._partial)), []
        messages: list[Data] = []
        start, size = 0, len(data)
        while start < size:
            end = start + LENGTH_BYTES
            if end <= size:
                end += LENGTH.unpack_from(data, start)[0]
            if end - start > LENGTH_BYTES + MESSAGE_BYTES_MAX:
                raise CorruptStream
            if end > size:
                self._partial, self._missing = [data[start:]], end - size
                break
            messages.append(data[start + LENGTH_BYTES : end])
            start = end
        return messages

    def encode_ranges(self) -> bytes:
        """Return the body of an ACK."""
        ranges: list[list[int]] = []
        for offset, data in self.early:
            if ranges and offset <= ranges[-1][1]:
                ranges[-1][1] = max(ranges[-1][1], offset + len(data))
            else:
                ranges.append([offset, offset + len(data)])
        return b"".join(RANGE.pack(*each) for each in ranges[:RANGES_MAX])

    def _reorder(self, offset: int, data: Data) -> Data:
        """Return the bytes by which a segment extends the stream, and keep it if it is early."""
        if offset > self.received:
            self._keep(offset, data)
            return b""
        parts = [data[self.received - offset :]]
        end = self.received + len(parts[0])
        for start, segment in self.early:
            if start > end:
                break
            parts.append(segment[end - start :])
            end += len(parts[-1])
            self._early_bytes -= len(segment)
        del self.early[: len(parts) - 1]
        return memoryview(b"".join(parts))

    def _keep(self, offset: int, data: Data) -> None:
        early, end = self.early, offset + len(data)
        index = bisect_right(early, offset, key=itemgetter(0))
        if index and early[index - 1][0] + len(early[index - 1][1]) >= end:
            return
        needed = max(end - self.received, self._early_bytes + len(data))
        if needed <= BACKLOG_BYTES_MAX and len(early) < EARLY_SEGMENTS_MAX:
            early.insert(index, (offset, data))
            self._early_bytes += len(data)


@dataclass(slots=True)
class Outputs:
    """Where the links of a process put their packets."""

    relay: Callable[[ProcessId, bytes, bytes], None]
    counters: Counter[str]
    send: Callable[[ProcessId, bytes], None] | None = None


class Link:
    """This process's end of a link. Append messages to `outbound`, then call `flush`."""

    __slots__ = (
        "_ack_at", "_acks_by_group", "_echo", "_echo_at", "_echoed", "_fell_back_at", "_gap_at",
        "_group_probed_at", "_inbound", "_is_reachable", "_nonce", "_outputs", "_peer_nonce",
        "_peer_session", "_probe_at", "_probe_interval_us", "_session", "_stamp", "deadline",
        "is_direct", "outbound", "peer", "_polled",
    )  # fmt: skip

    def __init__(self, peer: ProcessId, nonce: int, outputs: Outputs, now: int) -> None:
        self.peer = peer
        self.outbound = Outbound(now)
        self.deadline = NEVER
        """When `expire` must be called. It may be early."""
        self._nonce = nonce
        self._outputs = outputs
        self._stamp = 0
        self._start_session(0)

    # -- sessions ----------------------------------------------------------------------------------

    def _start_session(self, peer_nonce: int) -> None:
        self.is_direct = False
        self._peer_nonce = peer_nonce
        self._session = (3 * self._nonce + peer_nonce) % (1 << 64)
        self._peer_session = (3 * peer_nonce + self._nonce) % (1 << 64) if peer_nonce else -1
        self._inbound = Inbound()
        self._polled = 0, 0
        self._is_reachable = False
        """Whether both ends know the session and have a direct channel."""
        self._acks_by_group = False
        self._ack_at = self._gap_at = NEVER
        self._echo = self._echo_at = 0
        self._echoed = self._fell_back_at = 0
        """The highest stamp that the peer has echoed, and the last before the path failed."""
        self._probe_at = 0
        """The earliest time for the next probe of the direct path."""
        self._probe_interval_us = self._group_probed_at = 0

    def announce(self, now: int) -> None:
        """Repeat the handshake and ask what has arrived, since the group may have lost messages."""
        self._send_hello()
        if self.outbound.sent > self.outbound.acknowledged:
            self._stamp = max(now, self._stamp + 1)
            self._relay(PROBE)
        self._group_probed_at = now

    def _send_hello(self) -> None:
        has_channel = self._outputs.send is not None
        header = HEADER.pack(HELLO, self._nonce, self._peer_nonce, has_channel, 0, 0, 0, 0)
        self._outputs.relay(self.peer, header, b"")

    def _on_hello(self, nonce: int, own_nonce: int, has_channel: int, now: int) -> None:
        is_new = nonce != self._peer_nonce
        if is_new:
            if self._peer_nonce:
                self.outbound = Outbound(now)
            self._start_session(nonce)
        if is_new or own_nonce != self._nonce:
            self._send_hello()
        if own_nonce == self._nonce and has_channel and self._outputs.send:
            self._is_reachable = True
            self._try_direct(now)

    # -- sending -----------------------------------------------------------------------------------

    def flush(self, now: int) -> None:
        """Send as much of the stream as the current path accepts."""
        outbound = self.outbound
        if not self.is_direct:
            self._flush_to_group(now)
            return
        while outbound.queue or outbound.lost:
            segment = outbound.take_direct(now if now > self._stamp else self._stamp + 1)
            if segment is None:
                self.deadline = min(self.deadline, self._flight_due())
                return
            offset, data, self._stamp, delay = segment
            if offset >= outbound.owed:
                self._send(DATA, now, data, offset, NO_ACK)
                continue
            self._send(DATA, now, data, offset, delay)
            if (due := now + delay + outbound.congestion.timeout_us) < self.deadline:
                self.deadline = due

    def _flush_to_group(self, now: int) -> None:
        outbound = self.outbound
        size = DETOUR_SEGMENT_BYTES if self._is_reachable else RELAYED_SEGMENT_BYTES
        while self._peer_nonce and (outbound.queue or outbound.lost):
            self._try_direct(now)
            if self._is_reachable and len(outbound.relayed) >= DETOUR_SEGMENTS_MAX:
                break
            self._stamp = max(now, self._stamp + 1)
            offset, data = outbound.take_relayed(self._stamp, size)
            is_bulk = outbound.sent - outbound.acknowledged > RELAYED_BYTES_MAX
            is_bulk |= self._is_reachable and 2 * len(outbound.relayed) >= DETOUR_SEGMENTS_MAX
            self._relay(DATA, data, offset, 0 if is_bulk else ACK_DELAY_US_MAX)
        self.deadline = min(self.deadline, self._group_probe_due())

    def _send(self, kind: int, now: int, body: bytes, offset: int = 0, delay: int = 0) -> None:
        received, held = self._inbound.received, now - self._echo_at
        header = HEADER.pack(
            kind, self._session, offset, received, self._stamp, self._echo, held, delay
        )
        if self.is_direct or not self._acks_by_group:
            self._ack_at = NEVER
        assert self._outputs.send is not None
        self._outputs.send(self.peer, header + body)

    def _relay(
        self, kind: int, body: bytes = b"", offset: int = 0, delay: int = 0, echo: int = 0
    ) -> None:
        received = self._inbound.received
        header = HEADER.pack(kind, self._session, offset, received, self._stamp, echo, 0, delay)
        self._ack_at = NEVER
        self._outputs.relay(self.peer, header, body)

    def _send_ack(self, now: int) -> None:
        self._stamp, self._gap_at = max(now, self._stamp + 1), NEVER
        self._send(ACK, now, self._inbound.encode_ranges())

    def _send_probe(self, now: int, interval_us: int) -> None:
        interval_us = max(interval_us, min(2 * self._probe_interval_us, PROBE_INTERVAL_US_MAX))
        self._probe_interval_us, self._probe_at = interval_us, now + interval_us
        self._stamp = max(now, self._stamp + 1)
        self._send(PROBE, now, b"")

    def _try_direct(self, now: int) -> None:
        if self._is_reachable and not self.is_direct and now >= self._probe_at:
            self._send_probe(now, RETURN_INTERVAL_US_MIN)

    # -- receiving ---------------------------------------------------------------------------------

    def receive(self, datagram: Data, now: int) -> Sequence[Data]:
        """Return the messages that a datagram completes. Raises WireError or CorruptStream."""
        if len(datagram) < HEADER_BYTES:
            raise WireError(f"truncated datagram: {len(datagram)} bytes")
        kind, session, offset, received, stamp, echo, held, delay = HEADER.unpack_from(datagram)
        outbound = self.outbound
        if session != self._peer_session:
            self._outputs.counters["stale_datagrams"] += 1
            return ()
        if not DATA <= kind <= PROBE or received > outbound.sent or echo > self._stamp:
            raise WireError(f"invalid datagram of kind {kind}")
        if is_newest := stamp > self._echo:
            self._echo, self._echo_at = stamp, now
        if echo > self._echoed:
            self._echoed, self._probe_at, self._probe_interval_us = echo, 0, 0
            if kind != DATA or now >= outbound.congestion.sample_at:
                outbound.congestion.measure(now - echo - held, now)
            self.is_direct = echo > self._fell_back_at
        if received > outbound.acknowledged:
            outbound.acknowledge(received, now)
            if outbound.queue or outbound.lost:
                self.deadline = now
        if kind == DATA:
            ack_at = NEVER if delay == NO_ACK else now + delay
            return self._on_data(offset, datagram[HEADER_BYTES:], ack_at, now)
        if is_newest:
            self._on_control(kind, datagram[HEADER_BYTES:], echo, now)
        return ()

    def _on_control(self, kind: int, body: Data, echo: int, now: int) -> None:
        if kind == PROBE:
            self._send_ack(now)
            self.outbound.demand(
                now
            )  # the acknowledgement that it misses may have been in a report
        else:
            self.outbound.acknowledge_ranges(decode_ranges(body), echo)
        self.deadline = now

    def _on_data(self, offset: int, data: Data, ack_at: int, now: int) -> Sequence[Data]:
        messages = self._inbound.add(offset, data)
        self._acks_by_group = False
        self._gap_at = min(self._gap_at, now + GAP_REPORT_US) if self._inbound.early else NEVER
        self._ack_at = min(self._ack_at, ack_at)
        if ack_at < self.deadline or self._inbound.early:
            self.deadline = min(self.deadline, ack_at, self._gap_at)
        return messages

    def receive_relayed(self, header: bytes, body: Data, now: int) -> Sequence[Data]:
        """Return the messages that a multicast completes. Raises WireError or CorruptStream."""
        kind, session, offset, received, stamp, echo, _, delay = HEADER.unpack(header)
        outbound, self.deadline = self.outbound, now
        if kind == HELLO and session:
            self._on_hello(session, offset, received, now)
            return ()
        if session != self._peer_session:
            return ()
        if not DATA <= kind <= PROBE or received > outbound.sent or echo > self._stamp:
            raise WireError(f"invalid multicast of kind {kind}")
        if outbound.flight and echo >= outbound.progress_at + STALL_US:
            self._fall_back()
        if received > outbound.acknowledged:
            outbound.acknowledge(received, now)
        if kind == DATA:
            self._acks_by_group, self._ack_at = True, min(self._ack_at, now + delay)
            return self._inbound.add(offset, body)
        if kind == PROBE:
            self._relay(ACK, echo=stamp)
        else:
            outbound.abandon_relayed(echo)
        return ()

    def _fall_back(self) -> None:
        self._outputs.counters["link_fallbacks"] += 1
        self.is_direct, self._fell_back_at = False, self._stamp
        self.outbound.abandon_flight()

    # -- timers ------------------------------------------------------------------------------------

    def poll_transfer(self) -> bool:
        """Return True if a large message is under way, and has advanced since the last call."""
        inbound, outbound, (received, acknowledged) = self._inbound, self.outbound, self._polled
        self._polled = inbound.received, outbound.acknowledged
        if inbound.is_within_message and inbound.received > received:
            return True
        return acknowledged < outbound.acknowledged < outbound.length - WINDOW_BYTES_MIN

    def expire(self, now: int) -> None:
        """Send whatever is due, and move `deadline` into the future."""
        outbound = self.outbound
        if outbound.flight and (lost := outbound.detect_losses(now)):
            self._outputs.counters["lost_datagrams"] += lost
        self.flush(now)
        if self._ack_at <= now and self._acks_by_group:
            self._relay(ACK)
        if self._ack_at <= now or self._gap_at <= now:
            self._send_ack(now)
        if self._flight_due() <= now:
            self._send_probe(now, outbound.congestion.timeout_us)
        if self._group_probe_due() <= now:
            self.announce(now)
        self.deadline = min(self._ack_at, self._gap_at, self._flight_due(), self._group_probe_due())

    def _flight_due(self) -> int:
        """Return when the oldest datagram is lost if it was overtaken, or else needs a probe."""
        outbound = self.outbound
        if not outbound.flight:
            return NEVER
        first, last = outbound.flight[0], outbound.flight[-1]
        if first[2] <= outbound.overtaken_at:
            return first[2] + outbound.congestion.reordering_us
        if outbound.acknowledged >= outbound.owed:
            return NEVER
        acknowledged_at = min(max(first[2], outbound.progress_at) + first[3], last[2] + last[3])
        return max(acknowledged_at + outbound.congestion.timeout_us, self._probe_at)

    def _group_probe_due(self) -> int:
        """Return when to probe through the group. The interval doubles while the stall lasts."""
        outbound = self.outbound
        if outbound.acknowledged >= outbound.owed:
            return NEVER
        wait_us = GROUP_PROBE_US_MIN
        if outbound.flight:
            wait_us = STALL_US + outbound.flight[0][3] + outbound.congestion.timeout_us
        waited_us = self._group_probed_at - outbound.progress_at
        if waited_us < STALL_US:
            return outbound.progress_at + wait_us
        return self._group_probed_at + min(waited_us, GROUP_PROBE_US_MAX)
