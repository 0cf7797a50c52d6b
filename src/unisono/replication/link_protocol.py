"""The protocol of a link between two processes: one stream in each direction, over two paths.

The paths are direct datagrams and the group's multicasts. This module does no I/O, and takes the
time in microseconds; `links` connects it to the event loop.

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
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from operator import itemgetter
from struct import Struct
from typing import Final, TypeAlias

from unisono._base.errors import WireError
from unisono._base.limits import KIB, MIB
from unisono.replication.interfaces import DIRECT_BYTES_MAX
from unisono.replication.protocol.configuration import ProcessId

# -- Packets ---------------------------------------------------------------------------------------
# Each direction of a link is a stream of length-prefixed messages. A packet is a header and a body:
#
#     kind       one of the constants below
#     session    derived from the nonces of both ends
#     offset     the position of the body in the stream
#     received   the length of the opposite stream that has arrived without a gap
#     stamp      the sender's clock, made strictly increasing, so that it also numbers the packets
#     echo       the highest stamp that the sender has seen in a datagram
#     held       the time since it saw that stamp
#     ack_delay  how long the acknowledgement may wait for other traffic
#
# A multicast has one body, and one header for each recipient.

MARKER: Final = 0xC1
"""The first byte of a multicast. MessagePack, which encodes all other messages, never uses it."""
MESSAGE_BYTES_MAX: Final = 4 * MIB
BACKLOG_BYTES_MAX: Final = 16 * MIB
"""The most that a sender keeps for one peer, and hence the most that can follow a gap."""
DATA: Final = 1
ACK: Final = 2
"""In a datagram, its body lists the ranges that have arrived after a gap (RFC 2018)."""
PROBE: Final = 3
"""Asks for an immediate ACK on the same path, which echoes its stamp."""
HELLO: Final = 4
"""Has the sender's nonce, the recipient's if known, and 1 if the sender has a direct channel."""
HEADER: Final = Struct("<BQQQQQQI")
NO_ACK: Final = 0xFFFF_FFFF
"""The delay of a segment that needs no acknowledgement of its own."""
HEADER_BYTES: Final = HEADER.size
LENGTH: Final = Struct("<I")
LENGTH_BYTES: Final = LENGTH.size
RANGE: Final = Struct("<QQ")
RANGES_MAX: Final = 64
_PREFIX: Final = Struct("<BH")
_RECIPIENT: Final = Struct(f"<II{HEADER_BYTES}s")
Data: TypeAlias = bytes | memoryview


def decode_ranges(body: Data) -> list[tuple[int, int]]:
    """Return the start and end of each range in an ACK. Raises WireError."""
    if len(body) % RANGE.size or len(body) > RANGES_MAX * RANGE.size:
        raise WireError(f"invalid length of a list of ranges: {len(body)} bytes")
    return list(RANGE.iter_unpack(body))


def encode_multicast(headers: Mapping[ProcessId, bytes], body: bytes) -> bytes:
    """Return the multicast that carries `body` to each process in `headers`."""
    recipients = [_RECIPIENT.pack(*process, header) for process, header in headers.items()]
    return b"".join((_PREFIX.pack(MARKER, len(headers)), *recipients, body))


def decode_multicast(message: Data, me: ProcessId) -> tuple[bytes, Data] | None:
    """Return the header and body for `me`, or None if it is not a recipient. Raises WireError."""
    end = _PREFIX.size + int.from_bytes(message[1 : _PREFIX.size], "little") * _RECIPIENT.size
    if len(message) < end:
        raise WireError(f"truncated multicast: {len(message)} bytes, expected at least {end}")
    for node, pid, header in _RECIPIENT.iter_unpack(message[_PREFIX.size : end]):
        if (node, pid) == me:
            return header, message[end:]
    return None


# -- The link and its two streams ------------------------------------------------------------------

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
            is_owed = offset < outbound.owed
            self._send(DATA, now, data, offset, delay if is_owed else NO_ACK)
            if is_owed:
                self.deadline = min(self.deadline, now + delay + outbound.congestion.timeout_us)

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
        if kind != DATA:
            if is_newest:
                self._on_control(kind, datagram[HEADER_BYTES:], echo, now)
            return ()
        messages = self._inbound.add(offset, datagram[HEADER_BYTES:])
        self._acks_by_group = False
        self._gap_at = min(self._gap_at, now + GAP_REPORT_US) if self._inbound.early else NEVER
        ack_at = NEVER if delay == NO_ACK else now + delay
        self._ack_at = min(self._ack_at, ack_at)
        self.deadline = min(self.deadline, ack_at, self._gap_at)
        return messages

    def _on_control(self, kind: int, body: Data, echo: int, now: int) -> None:
        if kind == PROBE:
            self._send_ack(now)
            self.outbound.demand(now)  # the acknowledgement that it misses may be in a lost report
        else:
            self.outbound.acknowledge_ranges(decode_ranges(body), echo)
        self.deadline = now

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
        if inbound.partial and inbound.received > received:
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


class Inbound:
    """The receiving half. Segments may overlap, because the sender splits lost ones."""

    __slots__ = ("_early_bytes", "_missing", "early", "partial", "received")

    def __init__(self) -> None:
        self.received = 0
        """The length of the stream up to the first gap."""
        self.early: list[tuple[int, Data]] = []
        """The segments after a gap, by offset. The sender relies on none being discarded."""
        self._early_bytes = 0
        self.partial: list[Data] = []
        """The start of the next message, with its length prefix."""
        self._missing = 0
        """The number of bytes that complete that message, or its prefix."""

    def add(self, offset: int, data: Data) -> list[Data]:
        """Add a segment and return the messages that it completes. Raises CorruptStream."""
        if offset != self.received or self.early:
            data = self._reorder(offset, data)
        self.received += len(data)
        if self.partial and data:
            self.partial.append(data)
            self._missing -= len(data)
            if self._missing > 0:
                return []
            data, self.partial = memoryview(b"".join(self.partial)), []
        messages: list[Data] = []
        start, size = 0, len(data)
        while start < size:
            end = start + LENGTH_BYTES
            if end <= size:
                end += LENGTH.unpack_from(data, start)[0]
            if end - start > LENGTH_BYTES + MESSAGE_BYTES_MAX:
                raise CorruptStream
            if end > size:
                self.partial, self._missing = [data[start:]], end - size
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


class CorruptStream(Exception):
    """The stream has an invalid length prefix, so the start of the next message is unknown."""


# -- The round-trip time and the congestion window of a direct path --------------------------------
# The token and the heartbeats wait in the same queues as these datagrams, so the window must not
# grow until a queue overflows. As in LEDBAT (RFC 6817), it shrinks once the queueing delay exceeds
# a target. Otherwise it follows RFC 9002, with the proportional increase of Kelly's Scalable TCP.
#
# The decrease is proportional to the delay, as in Swift (Kumar et al., SIGCOMM 2020). When a line
# slows down, a fixed factor would need many long round trips, during which a view change would
# stall.
#
# A busy event loop adds delay too, and a smaller window would only starve it. The two differ in
# that a bottleneck spreads the acknowledgements out, whereas a busy loop aggregates them (compare
# BBR).

SEGMENT_BYTES_MIN: Final = 1_100
"""The size of a segment that fits in one packet on nearly every path."""
SEGMENTS_PER_WINDOW: Final = 4
"""Large segments are cheap, but are lost with any of their fragments. They follow the window."""
WINDOW_BYTES_MIN: Final = SEGMENTS_PER_WINDOW * SEGMENT_BYTES_MIN
WINDOW_BYTES_INITIAL: Final = 44 * KIB
WINDOW_BYTES_MAX: Final = 2 * MIB
BUFFERED_BYTES_MAX: Final = 240 * KIB
"""The window without any distance. It leaves room for the token in Linux's default buffer limit."""
BYTES_PER_US_MAX: Final = 50
"""The rate for which the window may grow with the distance."""
QUEUEING_US_MAX: Final = 25_000
BASE_PERIOD_US: Final = 10_000_000
"""The base delay is the minimum over two such periods, so that it follows a change of route."""
GRANULARITY_US: Final = 2_000
ROUND_TRIP_US_MAX: Final = 2_000_000
ACK_DELAY_US_MIN: Final = 20_000
ACK_DELAY_US_MAX: Final = 400_000
ACK_DELAY_ROUND_TRIPS: Final = 4
"""A client's next request, which carries the acknowledgement, follows within this many."""
LOSSY_US: Final = 2_000_000
"""How long after a loss acknowledgements are prompt, so that the next loss is noticed sooner."""
RELIABLE_US: Final = 60_000_000
"""How long a path must have lost nothing before reports ask for no acknowledgement."""
SAMPLE_INTERVAL_US: Final = 10_000
"""The time between samples from piggybacked acknowledgements. All others are sampled."""


class Congestion:
    """The estimates for one direction of a link."""

    __slots__ = (
        "base_us", "_is_slow_start", "_latest_us", "_lost_at", "_next_base_us", "_period_end",
        "_reduced_at", "_smoothed_us", "_variation_us", "ack_delay_us", "segment_bytes",
        "timeout_us", "window", "reliable_at", "sample_at",
        "_aggregated_until", "_train_at", "_train_bytes",
    )  # fmt: skip

    def __init__(self) -> None:
        self.window = WINDOW_BYTES_INITIAL
        self.segment_bytes = WINDOW_BYTES_INITIAL // SEGMENTS_PER_WINDOW
        self.timeout_us = GRANULARITY_US
        """The time after which an immediate acknowledgement is overdue."""
        self.ack_delay_us = ACK_DELAY_US_MIN
        """How long the peer may delay an acknowledgement while the window has room."""
        self.reliable_at = 0
        """The time from which the path counts as reliable."""
        self._smoothed_us = self._variation_us = self._latest_us = 0
        self.base_us = self._next_base_us = ROUND_TRIP_US_MAX
        self._period_end = self._reduced_at = self.sample_at = 0
        self._lost_at = -LOSSY_US
        self._aggregated_until = self._train_at = self._train_bytes = 0
        self._is_slow_start = True

    @property
    def reordering_us(self) -> int:
        """The age at which an overtaken segment counts as lost (RFC 9002, 6.1.2)."""
        return max(self._smoothed_us, self._latest_us) * 9 // 8 + GRANULARITY_US // 2

    def measure(self, sample_us: int, now: int) -> None:
        """Add a round-trip time, as in RFC 6298."""
        if not 0 < sample_us <= ROUND_TRIP_US_MAX:
            return
        self._latest_us, self.sample_at = sample_us, now + SAMPLE_INTERVAL_US
        smoothed = self._smoothed_us or sample_us
        self._variation_us += (abs(sample_us - smoothed) - self._variation_us) >> 2
        self._smoothed_us = smoothed = smoothed + ((sample_us - smoothed) >> 3)
        self.timeout_us = smoothed + 4 * self._variation_us + GRANULARITY_US
        if now >= self._lost_at + LOSSY_US:
            delay = ACK_DELAY_US_MIN + ACK_DELAY_ROUND_TRIPS * smoothed
            self.ack_delay_us = min(delay, ACK_DELAY_US_MAX)
        if now >= self._period_end:
            self._period_end = now + BASE_PERIOD_US
            self.base_us, self._next_base_us = self._next_base_us, ROUND_TRIP_US_MAX
        if sample_us < self._next_base_us:
            self.base_us, self._next_base_us = min(self.base_us, sample_us), sample_us

    def on_delivered(self, size: int, urgent_size: int, sent_at: int, now: int) -> None:
        """Adapt to an acknowledgement for `size` bytes that were sent while the window was in use.

        The peer was asked to acknowledge `urgent_size` of them without delay.
        """
        if sent_at <= self._reduced_at:
            return
        if now - self._train_at > GRANULARITY_US:
            self._train_at, self._train_bytes = now, 0
        self._train_bytes += urgent_size
        if 3 * self._train_bytes > self.window:
            self._aggregated_until = now + 2 * (self._latest_us + QUEUEING_US_MAX)
        if self._is_queue_standing(now):
            self._reduce(now)
        elif self._queueing_us(now) <= QUEUEING_US_MAX // 2:
            growth = max(size // 16, size * SEGMENT_BYTES_MIN // self.window)
            self._resize(self.window + (size if self._is_slow_start else growth))

    def on_lost(self, sent_at: int, now: int) -> None:
        """Shrink the window, at most once per round trip."""
        self._lost_at, self.ack_delay_us, self.reliable_at = now, GRANULARITY_US, now + RELIABLE_US
        if sent_at > self._reduced_at:
            self._reduce(now)

    def _queueing_us(self, now: int) -> int:
        return 0 if now < self._aggregated_until else self._latest_us - self.base_us

    def _is_queue_standing(self, now: int) -> bool:
        return min(self._queueing_us(now), self._smoothed_us - self.base_us) > QUEUEING_US_MAX

    def _reduce(self, now: int) -> None:
        self._reduced_at, self._is_slow_start = now, False
        window = self.window * 2 // 3
        if self._is_queue_standing(now):
            window = min(window, self.window * (self.base_us + QUEUEING_US_MAX) // self._latest_us)
        self._resize(window)

    def _resize(self, window: int) -> None:
        limit = min(BUFFERED_BYTES_MAX + self.base_us * BYTES_PER_US_MAX, WINDOW_BYTES_MAX)
        self.window = window = max(WINDOW_BYTES_MIN, min(window, limit))
        self.segment_bytes = min(window // SEGMENTS_PER_WINDOW, DIRECT_BYTES_MAX - HEADER_BYTES)
