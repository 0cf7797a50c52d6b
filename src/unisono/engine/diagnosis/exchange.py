"""Sharing of link measurements and incidents between nodes, over control messages.

A node pushes its own faults when they change, because it may be gone by the time an administrator
asks. Everything else is pulled while a client is reading the diagnosis, which also repairs lost
pushes. A healthy cluster that nobody is watching sends nothing.
`memories` describes the rest of an answer.

In the messages, all integers are big-endian. A message starts with its type and the sender's
incarnation, and messages of unknown types are ignored. Times are sent as ages, so the clocks need
not agree.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from enum import IntEnum
from typing import Final, NamedTuple

from unisono._base.errors import WireError
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.limits import LINKS_MAX, NODES_MAX
from unisono.engine.diagnosis import memories
from unisono.engine.diagnosis.history import (
    EARLIER_MAX,
    PRIVATE_DETAILS,
    History,
    Incident,
    Subject,
    choose_victim,
)
from unisono.engine.diagnosis.memories import Memory
from unisono.engine.incidents import SELF_OBSERVED_KINDS, Kind
from unisono.engine.net.links.events import CONTROL_BYTES_MAX, SendControl, Topic

ANSWER_INTERVAL_NS: Final = 200 * MS
"""The minimum time between two answers to the same peer."""
REQUEST_INTERVAL_NS: Final = 300 * MS
REQUEST_INTERVAL_PER_PEER_NS: Final = 50 * MS
"""Together, the minimum time between two rounds of requests."""
SHARED_INCIDENTS_MAX: Final = 48
"""The number of incidents that a node sends on request, and that it keeps of each peer."""
RINGS_MAX: Final = 32
"""The number of rings from before its own start that a node keeps of each peer."""
UNCONFIRMED_NS: Final = 60 * SECOND
"""An ongoing incident has ended if the peer's answers have not included it for this long."""
DETAIL_BYTES_MAX: Final = 255
_LOCAL_KINDS: Final = frozenset((Kind.RING, Kind.TOKEN_LOST))
"""The kinds that are not reported, because every member observes them itself."""
_U32_MAX: Final = 0xFFFF_FFFF
_ONGOING: Final = _U32_MAX
_NO_LINK: Final = 0xFF
_KIND: Final = re.compile(rb"[a-z_]{1,32}")
_HEADER: Final = struct.Struct("!BI")
_ROW: Final = struct.Struct("!BBqqIIIQ")
_REQUEST: Final = struct.Struct("!q")
_CELL: Final = struct.Struct("!IBBIBI")
_INCIDENT: Final = struct.Struct("!IIIBIIIIIBB")
_CELLS_PER_PART: Final = (CONTROL_BYTES_MAX - _HEADER.size - _ROW.size) // _CELL.size
_PARTS_MAX: Final = NODES_MAX * LINKS_MAX // _CELLS_PER_PART + 1


class Cell(NamedTuple):
    """A node's measurements of one of its links."""

    node: int
    link: int
    is_up: bool
    is_one_way: bool
    is_active: bool
    latency_us: int
    loss_percent: int
    mtu: int


class Summary(NamedTuple):
    """What a node reports about itself. The pauses are those of the last minute."""

    uptime_seconds: int
    paused_ms: int
    longest_pause_ms: int
    config_version: int


class Exchange:
    """One node's end of the exchange."""

    __slots__ = (
        "_history", "_incarnation", "_outbox", "_read_row", "_request_at", "malformed", "peers",
        "answers", "former", "_me", "_started_at",
    )  # fmt: skip

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        history: History,
        read_row: Callable[[Nanos], tuple[Summary, list[Cell]]],
        now: Nanos,
    ) -> None:
        self._me = me
        self._started_at = now
        self._incarnation = incarnation
        self._history = history
        self._read_row = read_row
        self._request_at: int | None = None
        self._outbox: list[SendControl] = []
        self.peers: dict[NodeId, PeerReports] = {}
        self.former = PeerReports()
        """What this node's earlier processes have reported."""
        self.answers = 0
        """The number of requests that were answered."""
        self.malformed = 0
        """The number of invalid messages that were dropped."""

    def set_peers(self, nodes: Iterable[NodeId]) -> None:
        """Set the configured peers, and forget the reports of all others."""
        self.peers = {node: self.peers.get(node) or PeerReports() for node in nodes}

    def request(self, now: Nanos) -> None:
        """Ask all peers for their reports, unless that was done very recently."""
        if self._request_at is None or now >= self._request_at:
            interval = REQUEST_INTERVAL_NS + len(self.peers) * REQUEST_INTERVAL_PER_PEER_NS
            self._request_at = now + interval
            uptime = memories.encode_uptime(now - self._started_at)
            self._send(self.peers, [encode_request(self._incarnation, now) + uptime])

    def push(self, nodes: Iterable[NodeId], incidents: list[Incident], now: Nanos) -> None:
        """Send incidents to `nodes`."""
        while len(incidents) > SHARED_INCIDENTS_MAX:
            incidents.remove(choose_victim(incidents))
        public = map(_without_private_detail, incidents)
        self._send(nodes, list(encode_incidents(self._incarnation, public, now)))

    def receive(self, node: NodeId, message: bytes, now: Nanos, wall_ns: int) -> None:
        """Process a control message."""
        peer = self.peers.get(node)
        if peer is None:
            return
        try:
            incarnation, content = decode_message(message, now)
        except WireError:
            self.malformed += 1
            return
        if isinstance(content, Request):
            self._answer(node, incarnation, content, now, wall_ns)
        elif isinstance(content, RowPart):
            peer.on_row(incarnation, content, now, wall_ns)
        elif isinstance(content, Recollection):
            for memory in content.memories:
                self._recall(node, incarnation, memory, now)
        elif content is not None:
            shared = [item for item in content if _may_report(node, item.subject)]
            peer.on_incidents(incarnation, shared, now)

    def _recall(self, node: NodeId, incarnation: int, memory: Memory, now: Nanos) -> None:
        incident = memory.incident
        peer = self.peers[node]
        if memory.reporter == self._me:
            is_over = memory.incarnation != self._incarnation and incident.end is not None
            if is_over and _may_report(self._me, incident.subject):
                self.former.on_incidents(memory.incarnation, [incident], now)
        elif memory.reporter != node and _explains_departure(memory):
            if third := self.peers.get(NodeId(memory.reporter)):
                third.on_former(memory, now)
        elif (memory.reporter, memory.incarnation) != (node, incarnation):
            self.malformed += 1
        elif incident.ring is not None:
            peer.on_ring(incarnation, incident)
        elif _may_report(node, incident.subject):
            peer.on_incidents(incarnation, [incident], now)

    def find_earlier_rings(self) -> tuple[NodeId, list[Incident]]:
        """Return the peer that has the longest memory, and its rings from before this process."""
        known = [(node, peer.rings) for node, peer in self.peers.items() if peer.rings]
        witness, rings = min(known, key=lambda each: each[1][0].start, default=(self._me, []))
        return witness, [each for each in rings if each.start < self._started_at]

    def drain(self) -> list[SendControl]:
        """Remove and return the messages to send."""
        outbox, self._outbox = self._outbox, []
        return outbox

    def _answer(
        self, node: NodeId, incarnation: int, request: Request, now: Nanos, wall_ns: int
    ) -> None:
        peer = self.peers[node]
        if peer.answered_at is not None and now - peer.answered_at < ANSWER_INTERVAL_NS:
            return
        peer.answered_at = now
        self.answers += 1
        shared = [item for item in self._history if item.subject.kind not in _LOCAL_KINDS]
        self.push([node], shared, now)
        if request.uptime_ns is not None:
            header = _HEADER.pack(memories.MESSAGE_TYPE, self._incarnation)
            for part in self._list_memories(node, incarnation, now - request.uptime_ns):
                self._send([node], memories.encode_memories(header, part, now))
        row = encode_row(self._incarnation, request, wall_ns, *self._read_row(now))
        self._send([node], list(row))

    def _list_memories(
        self, node: NodeId, incarnation: int, started_at: int
    ) -> Iterator[list[Memory]]:
        """Yield what a peer lacks in three parts, so that a flapping link displaces no ring.

        Each has the newest first, so that a cut leaves no hole in the history.
        """
        rings = [each for each in self._history if each.ring and each.start < started_at]
        repeated = [x for x in self._history if x.earlier and x.subject.kind not in _LOCAL_KINDS]
        repeated.sort(key=lambda incident: incident.last)
        for own in rings[-RINGS_MAX:], [*map(_without_private_detail, repeated)]:
            yield [Memory(self._me, self._incarnation, each) for each in reversed(own)]
        former = [*self.peers[node].list_former(node, incarnation)]
        for other, peer in self.peers.items():
            if other != node:  # the peer has not met the processes that ended before its start
                departures = filter(_explains_departure, peer.list_former(other, peer.incarnation))
                former += [each for each in departures if each.incident.start < started_at]
        yield sorted(former, key=lambda x: (not _explains_departure(x), -x.incident.last))

    def _send(self, nodes: Iterable[NodeId], messages: list[bytes]) -> None:
        self._outbox += [
            SendControl(node, Topic.DIAGNOSIS, message) for node in nodes for message in messages
        ]


def _may_report(peer: NodeId, subject: Subject) -> bool:
    if subject.kind in SELF_OBSERVED_KINDS:
        return subject.node == peer
    return subject.node != 0 and subject.kind not in _LOCAL_KINDS


def _explains_departure(memory: Memory) -> bool:
    """Return True for what a process has said of itself, such as its start or a pause."""
    subject = memory.incident.subject
    is_own = subject.kind in SELF_OBSERVED_KINDS and subject.node == memory.reporter
    return is_own and memory.incident.end is not None


def _without_private_detail(incident: Incident) -> Incident:
    detail = PRIVATE_DETAILS.get(incident.subject.kind)
    return incident if detail is None else replace(incident, detail=detail)


class PeerReports:
    """The latest reports of one peer. Its incidents are kept when it restarts."""

    __slots__ = (
        "_incidents", "_parts", "answered_at", "clock_ahead_ns", "incarnation", "rings", "summary",
    )  # fmt: skip

    def __init__(self) -> None:
        self.incarnation = 0
        """That of the peer's latest process."""
        self._incidents: dict[tuple[int, int], tuple[Incident, Nanos]] = {}
        """Each incident and when it was last received, by incarnation and number."""
        self._parts: dict[int, tuple[list[Cell], Nanos]] = {}
        self.rings: list[Incident] = []
        """Those of the peer's current process from before the local one, oldest first."""
        self.summary: Summary | None = None
        self.clock_ahead_ns = 0
        """The smallest offset of the peer's wall clock that network delay cannot explain."""
        self.answered_at: Nanos | None = None
        """When this node last answered a request of the peer."""

    @property
    def cells(self) -> list[Cell]:
        """The peer's row of the link matrix."""
        return [cell for part in sorted(self._parts) for cell in self._parts[part][0]]

    @property
    def received_at(self) -> Nanos:
        """When the oldest part of the row arrived. There must be a `summary`."""
        return min(at for _, at in self._parts.values())

    @property
    def incidents(self) -> list[Incident]:
        """The peer's incidents, with times on the local clock."""
        return [incident for incident, _ in self._incidents.values()]

    def list_former(self, node: NodeId, current: int) -> Iterator[Memory]:
        """Yield what the peer's processes before the incarnation `current` have reported."""
        for (incarnation, _), (incident, received_at) in self._incidents.items():
            if incarnation != current:
                end = received_at if incident.end is None else incident.end
                yield Memory(node, incarnation, replace(incident, end=end))

    def on_ring(self, incarnation: int, ring: Incident) -> None:
        """Store a ring. Its time is late by the delay of the answer, so the earliest is best."""
        self._on_incarnation(incarnation)
        rings = {each.number: each for each in self.rings}
        rings[ring.number] = min(rings.get(ring.number, ring), ring, key=lambda each: each.start)
        self.rings = [rings[number] for number in sorted(rings)[-RINGS_MAX:]]

    def on_row(self, incarnation: int, row: RowPart, now: Nanos, wall_ns: int) -> None:
        """Store a part of the row, which a peer sends after its incidents."""
        self._on_incarnation(incarnation)
        self._parts = {part: item for part, item in self._parts.items() if part < row.parts}
        self._parts[row.part] = row.cells, now
        self.summary = row.summary
        # Cristian's algorithm: the peer read its clock between our request and now.
        earliest = wall_ns - max(0, now - row.requested_at)
        self.clock_ahead_ns = row.wall_ns - min(max(row.wall_ns, earliest), wall_ns)
        for incident, received_at in self._incidents.values():
            if incident.end is None and now - received_at > UNCONFIRMED_NS:
                incident.end = received_at

    def on_incidents(self, incarnation: int, incidents: list[Incident], now: Nanos) -> None:
        """Store new and changed incidents."""
        self._on_incarnation(incarnation)
        self._store(incarnation, incidents, now)

    def on_former(self, memory: Memory, now: Nanos) -> None:
        """Store what a third node remembers of one of the peer's earlier processes."""
        if memory.incarnation != self.incarnation:
            self._store(memory.incarnation, [memory.incident], now)

    def _store(self, incarnation: int, incidents: list[Incident], now: Nanos) -> None:
        for incident in incidents:
            known = self._incidents.get((incarnation, incident.number))
            if known is not None and known[0].revision > incident.revision:
                continue  # reordered
            if known is not None:
                _complete(incident, known[0])
            self._incidents[incarnation, incident.number] = incident, now
        while len(self._incidents) > SHARED_INCIDENTS_MAX:
            victim = choose_victim(self.incidents)
            self._incidents = {
                key: item for key, item in self._incidents.items() if item[0] is not victim
            }

    def _on_incarnation(self, incarnation: int) -> None:
        """End the incidents of the peer's previous process, if it has restarted."""
        if incarnation != self.incarnation:
            self.incarnation = incarnation
            self.rings = []
            for incident, received_at in self._incidents.values():
                if incident.end is None:
                    incident.end = received_at


def _complete(incident: Incident, known: Incident) -> None:
    """Add what an earlier copy of an incident says, and the new one leaves out."""
    incident.start = min(incident.start, known.start)  # a time is late by the network delay
    if incident.revision == known.revision:  # a memory has only the beginning of the detail
        incident.detail = max(incident.detail, known.detail, key=len)
    if incident.earlier:
        return
    if incident.count == known.count:
        incident.earlier = known.earlier
    elif incident.count == known.count + 1 and known.end is not None:
        incident.earlier = (*known.earlier, (known.last, known.end))[-EARLIER_MAX:]


# -- Messages --------------------------------------------------------------------------------------


class _Type(IntEnum):
    REQUEST = 1
    ROW = 2
    INCIDENTS = 3


class Request(NamedTuple):
    """A request for the recipient's row and incidents."""

    sent_at: int
    """The time on the sender's monotonic clock, which the row echoes."""
    uptime_ns: int | None = None
    """That of the sender, if it asks for memories."""


class Recollection(NamedTuple):
    """A message with memories."""

    memories: list[Memory]


class RowPart(NamedTuple):
    """Part `part` of the `parts` into which a row of the link matrix is split."""

    part: int
    parts: int
    requested_at: int
    wall_ns: int
    """The time on the sender's wall clock."""
    summary: Summary
    cells: list[Cell]


def encode_request(incarnation: int, now: Nanos) -> bytes:
    """Encode a `Request`."""
    return _HEADER.pack(_Type.REQUEST, incarnation) + _REQUEST.pack(now)


def encode_row(
    incarnation: int, request: Request, wall_ns: int, summary: Summary, cells: Sequence[Cell]
) -> Iterator[bytes]:
    """Yield the messages that carry a row."""
    starts = range(0, len(cells) or 1, _CELLS_PER_PART)
    for part, start in enumerate(starts):
        head = _HEADER.pack(_Type.ROW, incarnation) + _ROW.pack(
            part, len(starts), request.sent_at, wall_ns, *summary
        )
        yield head + b"".join(map(_encode_cell, cells[start : start + _CELLS_PER_PART]))


def encode_incidents(
    incarnation: int, incidents: Iterable[Incident], now: Nanos
) -> Iterator[bytes]:
    """Yield the messages that carry `incidents`."""
    message = header = _HEADER.pack(_Type.INCIDENTS, incarnation)
    for incident in incidents:
        record = _encode_incident(incident, now)
        if len(message) + len(record) > CONTROL_BYTES_MAX:
            yield message
            message = header
        message += record
    if message != header:
        yield message


def decode_message(
    message: bytes, now: Nanos
) -> tuple[int, Request | RowPart | Recollection | list[Incident] | None]:
    """Return the sender's incarnation and the content, which is None if its type is unknown.

    Raises:
        WireError: If the message is malformed.
    """
    try:
        message_type, incarnation = _HEADER.unpack_from(message)
        body = message[_HEADER.size :]
        if message_type == _Type.REQUEST:
            (sent_at,) = _REQUEST.unpack_from(body)
            return incarnation, Request(sent_at, memories.decode_uptime(body[_REQUEST.size :]))
        if message_type == memories.MESSAGE_TYPE:
            return incarnation, Recollection([*memories.decode_memories(body, now)])
        if message_type == _Type.ROW:
            return incarnation, _decode_row(body)
        if message_type == _Type.INCIDENTS:
            return incarnation, list(_decode_incidents(body, now))
    except struct.error as error:
        raise WireError(f"truncated diagnosis message: {error}") from None
    return incarnation, None


def _u32(value: int) -> int:
    return max(0, min(value, _U32_MAX - 1))


def _encode_cell(cell: Cell) -> bytes:
    flags = cell.is_up | cell.is_one_way << 1 | cell.is_active << 2
    return _CELL.pack(
        cell.node, cell.link, flags, _u32(cell.latency_us), cell.loss_percent, _u32(cell.mtu)
    )


def _decode_row(body: bytes) -> RowPart:
    part, parts, requested_at, wall_ns, *summary = _ROW.unpack_from(body)
    if not part < parts <= _PARTS_MAX:
        raise WireError(f"invalid row part {part} of {parts} (maximum {_PARTS_MAX})")
    cells = [
        Cell(node, link, bool(flags & 1), bool(flags & 2), bool(flags & 4), latency, loss, mtu)
        for node, link, flags, latency, loss, mtu in _CELL.iter_unpack(body[_ROW.size :])
    ]
    if any(cell.link >= LINKS_MAX or cell.loss_percent > 100 for cell in cells):
        raise WireError("invalid link number or loss in a row")
    return RowPart(part, parts, requested_at, wall_ns, Summary(*summary), cells)


def _encode_incident(incident: Incident, now: Nanos) -> bytes:
    kind, node, link = incident.subject
    detail = incident.detail.encode(errors="replace")[:DETAIL_BYTES_MAX]
    head = _INCIDENT.pack(
        incident.number & _U32_MAX,
        incident.revision & _U32_MAX,
        node & _U32_MAX,
        _NO_LINK if link is None else link,
        _u32((now - incident.start) // MS),
        _u32((now - incident.last) // MS),
        _ONGOING if incident.end is None else _u32((now - incident.end) // MS),
        _u32(incident.count),
        _u32(incident.value),
        len(kind),
        len(detail),
    )
    return head + kind.encode() + detail


def _decode_incidents(body: bytes, now: Nanos) -> Iterator[Incident]:
    while body:
        number, revision, node, link, start, last, end, count, value, kind_bytes, detail_bytes = (
            _INCIDENT.unpack_from(body)
        )
        kind, detail = struct.unpack_from(f"{kind_bytes}s{detail_bytes}s", body, _INCIDENT.size)
        body = body[_INCIDENT.size + kind_bytes + detail_bytes :]
        is_ordered = start >= last and (end == _ONGOING or last >= end)
        if not (_KIND.fullmatch(kind) and is_ordered and count):
            raise WireError(f"invalid kind, times or count in incident {number}")
        if LINKS_MAX <= link != _NO_LINK:
            raise WireError(f"invalid link number {link} (maximum {LINKS_MAX - 1})")
        yield Incident(
            number,
            Subject(kind.decode(), node, None if link == _NO_LINK else link),
            now - start * MS,
            now - last * MS,
            None if end == _ONGOING else now - end * MS,
            count,
            value,
            "".join(filter(str.isprintable, detail.decode(errors="ignore"))),
            revision,
        )
