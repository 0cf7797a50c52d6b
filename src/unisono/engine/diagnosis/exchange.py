"""Sharing of link measurements and incidents between nodes, over control messages.

A node pushes its own faults when they change, because it may be gone by the time an administrator
asks. Everything else is pulled while a client is reading the diagnosis, which also repairs lost
pushes. A healthy cluster that nobody is watching sends nothing.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from unisono._base.errors import WireError
from unisono._base.ids import MS, Nanos, NodeId
from unisono.engine.diagnosis import wire
from unisono.engine.diagnosis.history import History, Incident, Subject, choose_victim
from unisono.engine.diagnosis.log_rules import PRIVATE_DETAILS
from unisono.engine.diagnosis.peer_reports import SHARED_INCIDENTS_MAX, PeerReports
from unisono.engine.incidents import SELF_OBSERVED_KINDS, Kind
from unisono.engine.net.links.events import SendControl, Topic

ANSWER_INTERVAL_NS: Final = 200 * MS
"""The minimum time between two answers to the same peer."""
REQUEST_INTERVAL_NS: Final = 300 * MS
REQUEST_INTERVAL_PER_PEER_NS: Final = 50 * MS
"""Together, the minimum time between two rounds of requests."""
_LOCAL_KINDS: Final = frozenset((Kind.RING, Kind.TOKEN_LOST))
"""The kinds that are not shared, because every member observes them itself."""


class Exchange:
    """One node's end of the exchange."""

    __slots__ = (
        "_history", "_incarnation", "_outbox", "_read_row", "_request_at", "malformed", "peers",
        "answers",
    )  # fmt: skip

    def __init__(
        self,
        incarnation: int,
        history: History,
        read_row: Callable[[Nanos], tuple[wire.Summary, list[wire.Cell]]],
    ) -> None:
        self._incarnation = incarnation
        self._history = history
        self._read_row = read_row
        self._request_at: int | None = None
        self._outbox: list[SendControl] = []
        self.peers: dict[NodeId, PeerReports] = {}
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
            self._send(self.peers, [wire.encode_request(self._incarnation, now)])

    def push(self, nodes: Iterable[NodeId], incidents: list[Incident], now: Nanos) -> None:
        """Send incidents to `nodes`."""
        while len(incidents) > SHARED_INCIDENTS_MAX:
            incidents.remove(choose_victim(incidents))
        public = map(_without_private_detail, incidents)
        self._send(nodes, list(wire.encode_incidents(self._incarnation, public, now)))

    def receive(self, node: NodeId, message: bytes, now: Nanos, wall_ns: int) -> None:
        """Process a control message."""
        peer = self.peers.get(node)
        if peer is None:
            return
        try:
            incarnation, content = wire.decode(message, now)
        except WireError:
            self.malformed += 1
            return
        if isinstance(content, wire.Request):
            self._answer(node, content, now, wall_ns)
        elif isinstance(content, wire.RowPart):
            peer.on_row(incarnation, content, now, wall_ns)
        elif content is not None:
            shared = [item for item in content if _may_report(node, item.subject)]
            peer.on_incidents(incarnation, shared, now)

    def drain(self) -> list[SendControl]:
        """Remove and return the messages to send."""
        outbox, self._outbox = self._outbox, []
        return outbox

    def _answer(self, node: NodeId, request: wire.Request, now: Nanos, wall_ns: int) -> None:
        peer = self.peers[node]
        if peer.answered_at is not None and now - peer.answered_at < ANSWER_INTERVAL_NS:
            return
        peer.answered_at = now
        self.answers += 1
        shared = [item for item in self._history if item.subject.kind not in _LOCAL_KINDS]
        self.push([node], shared, now)
        row = wire.encode_row(self._incarnation, request, wall_ns, *self._read_row(now))
        self._send([node], list(row))

    def _send(self, nodes: Iterable[NodeId], messages: list[bytes]) -> None:
        self._outbox += [
            SendControl(node, Topic.DIAGNOSIS, message) for node in nodes for message in messages
        ]


def _may_report(peer: NodeId, subject: Subject) -> bool:
    if subject.kind in SELF_OBSERVED_KINDS:
        return subject.node == peer
    return subject.node != 0 and subject.kind not in _LOCAL_KINDS


def _without_private_detail(incident: Incident) -> Incident:
    detail = PRIVATE_DETAILS.get(incident.subject.kind)
    return incident if detail is None else replace(incident, detail=detail)
