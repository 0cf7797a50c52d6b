"""Observation of a node's traffic, reported to the trace's listeners as facts.

The observer sees only the bytes that the node sends and receives. A ring keeps the epoch that it
had when the node first sent on it. With no listeners, each call costs only a check for an empty
list.
"""

from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono._base.ids import NO_RING, Buffer, NodeId, RingId, RingSeq
from unisono.engine.services import ServiceManager
from unisono.engine.totem import wire
from unisono.engine.wire.service import votequorum
from unisono.engine.wire.service.header import GROUP_SERVICES, GROUP_SYNC, ID
from unisono.testing.simulator import trace
from unisono.testing.simulator.scheduler import Scheduler

_TOKEN_FACTS: Final = Struct("<13xIII4xIQ12xi")
"""Extracts seq, token_seq, aru, the ring ID and the number of retransmit requests."""
_MCAST_FACTS: Final = Struct("<17xI4xIQ8x")
"""Extracts seq and the ring ID."""
_COMMIT_FACTS: Final = Struct("<17xIQ12x")
assert _TOKEN_FACTS.size == wire.TOKEN_LAYOUT.size
assert _MCAST_FACTS.size == wire.MCAST_LAYOUT.size
assert _COMMIT_FACTS.size == wire.COMMIT_LAYOUT.size
_MCAST: Final = bytes((wire.TYPE_MCAST,))
_SLICE: Final = bytes((wire.TYPE_SLICE,))
UNREPORTED_MAX: Final = 1_024
_new: Final = tuple.__new__
"""Constructs the most frequent facts in half the time of the NamedTuple constructor."""
_KIND: Final = 3
"""The offset of the message type in the header."""
HELLO: Final = b"hello"
"""The group in which stub services, for a test of the ring alone, perform their sync."""
_HELLO_FACTS: Final = Struct("<IQ4x")
_SYNC_FACTS: Final = Struct("<16xIQ")
"""Extracts the ring ID, which has the same offset in both messages of the "sync" group."""
_ROUND_GROUPS: Final = frozenset((GROUP_SYNC, HELLO))
TAPPED_GROUPS: Final = _ROUND_GROUPS | {GROUP_SERVICES}
"""The groups whose messages are passed to the observer."""


class PacketObserver:
    """The observer of one node. `process` is the node's current incarnation."""

    __slots__ = (
        "_report_listeners",
        "_epochs",
        "_mcast_received_listeners",
        "_quorum_listeners",
        "_mcast_sent_listeners",
        "_ring",
        "_round_delivered_listeners",
        "_round_sent_listeners",
        "_scheduler",
        "_token_listeners",
        "_unreported",
        "_vote_listeners",
        "process",
    )

    def __init__(
        self,
        process: trace.Process,
        event_trace: trace.Trace,
        scheduler: Scheduler,
        epochs: dict[NodeId, int],
    ) -> None:
        self.process = process
        self._scheduler = scheduler
        self._epochs = epochs
        self._ring = trace.Ring(NO_RING.rep, NO_RING.seq, 0)
        self._unreported: list[bytes] = []
        """Multicasts that have been read but not yet reported."""
        self._token_listeners = event_trace.subscribers(trace.TokenPassed)
        self._mcast_sent_listeners = event_trace.subscribers(trace.McastSent)
        self._mcast_received_listeners = event_trace.subscribers(trace.McastsReceived)
        self._round_sent_listeners = event_trace.subscribers(trace.RoundSent)
        self._round_delivered_listeners = event_trace.subscribers(trace.RoundDelivered)
        self._vote_listeners = event_trace.subscribers(trace.VotesDelivered)
        self._quorum_listeners = event_trace.subscribers(trace.QuorumEvaluated)
        self._report_listeners = event_trace.subscribers(trace.QuorumReported)

    def begin(self, process: trace.Process) -> None:
        """Reset the observer for a new incarnation."""
        self.process = process
        self._enter(*NO_RING)

    def identify(self, ring: RingId) -> trace.Ring:
        """Return the trace's identifier for a ring that this node is installing."""
        if self._ring.seq != ring.seq or self._ring.rep != ring.rep:
            self._enter(ring.rep, ring.seq)
        return self._ring

    def _enter(self, rep: NodeId, seq: int) -> None:
        self._unreported.clear()
        self._ring = trace.Ring(rep, RingSeq(seq), self._epochs.get(rep, 0))

    # -- datagrams --------------------------------------------------------------------------------

    def token_sent(self, datagram: bytes) -> None:
        """Observe a token or commit token that the node sends to its successor."""
        if not self._token_listeners:
            return
        if datagram[_KIND] == wire.TYPE_TOKEN:
            seq, token_seq, aru, rep, ring_seq, rtr = _TOKEN_FACTS.unpack_from(datagram)
            ring = self._ring
            if ring.seq != ring_seq or ring.rep != rep:
                self._enter(rep, ring_seq)
            if cargo := _cargo_of(datagram):
                self.sent(cargo)
            if self._unreported:
                self._report_received()
            now, process = self._scheduler.now, self.process
            fact = _new(
                trace.TokenPassed,
                (now, process, self._ring, token_seq, seq, aru, rtr, datagram),
            )
            for listener in self._token_listeners:
                listener(fact)
        elif datagram[_KIND] == wire.TYPE_COMMIT:
            self.identify(RingId(*_COMMIT_FACTS.unpack_from(datagram)))

    def sent(self, datagrams: list[bytes]) -> None:
        """Observe datagrams that the node multicasts."""
        if not self._mcast_sent_listeners or datagrams[0][_KIND] != wire.TYPE_MCAST:
            return
        now, process = self._scheduler.now, self.process
        for datagram in datagrams:
            seq, rep, ring_seq = _MCAST_FACTS.unpack_from(datagram)
            ring = self._ring
            if ring.seq != ring_seq or ring.rep != rep:
                self._enter(rep, ring_seq)
            fact = _new(trace.McastSent, (now, process, self._ring, seq, datagram))
            for listener in self._mcast_sent_listeners:
                listener(fact)

    def read(self, datagram: bytes) -> None:
        """Observe a datagram that the node reads. Only messages are of interest."""
        if not self._mcast_received_listeners:
            return
        kind = datagram[_KIND : _KIND + 1]
        if kind == _MCAST:
            self._unreported.append(datagram)
            if len(self._unreported) >= UNREPORTED_MAX:
                self._report_received()
        elif kind == _SLICE and _is_first_slice(datagram):
            self.read(datagram[wire.SLICE_LAYOUT.size :])  # the node may come to have all of it
        else:
            for carried in _cargo_of(datagram):
                self.read(carried)

    def _report_received(self) -> None:
        """Report the current ring's multicasts that were read since the last report."""
        ring = self._ring
        unpack = _MCAST_FACTS.unpack_from
        seqs = []
        for datagram in self._unreported:
            if len(datagram) >= wire.MCAST_HEADER_BYTES:
                seq, rep, ring_seq = unpack(datagram)
                if ring_seq == ring.seq and rep == ring.rep:
                    seqs.append(seq)
        self._unreported.clear()
        if seqs:
            fact = trace.McastsReceived(self.process, ring, seqs)
            for listener in self._mcast_received_listeners:
                listener(fact)

    # -- messages ---------------------------------------------------------------------------------

    def submitted(self, group: bytes, payload: Buffer, current: trace.Ring | None) -> None:
        """Observe a message that the node submits while ring `current` is installed."""
        if group in _ROUND_GROUPS and self._round_sent_listeners and current is not None:
            if _round_of(group, payload) == (current.rep, current.seq):
                fact = trace.RoundSent(self._scheduler.now, self.process, current)
                for listener in self._round_sent_listeners:
                    listener(fact)

    def delivered(
        self, origin: NodeId, group: bytes, payload: Buffer, current: trace.Ring | None
    ) -> None:
        """Observe a message that the node delivers while ring `current` is installed."""
        if group == GROUP_SERVICES:
            if self._vote_listeners and ID.unpack_from(payload)[0] == votequorum.NODEINFO:
                self._vote(origin, payload)
        elif group in _ROUND_GROUPS and self._round_delivered_listeners and current is not None:
            if _round_of(group, payload) == (current.rep, current.seq):
                fact = trace.RoundDelivered(self._scheduler.now, self.process, current, origin)
                for listener in self._round_delivered_listeners:
                    listener(fact)

    def quorum_reported(self, group: object) -> None:
        """Report the quorum state that the services currently show their clients."""
        if not (self._report_listeners and isinstance(group, ServiceManager)):
            return
        if not group.is_quorum_in_doubt:
            fact = trace.QuorumReported(self._scheduler.now, self.process, group.quorate)
            for listener in self._report_listeners:
                listener(fact)

    def quorum_evaluated(self, group: object) -> None:
        """Report the vote count at the end of a sync, if votequorum is enabled."""
        if not self._quorum_listeners or not isinstance(group, ServiceManager):
            return
        status = group.status()
        votes = status.get("votes")
        # The services may be further on in the same read, past a member's announcement to leave.
        if votes is not None and not _has_leaving_member(group):
            total, expected, quorum = votes["total"], votes["expected"], votes["quorum"]
            now, quorate = self._scheduler.now, group.quorate or group.is_quorum_withheld
            cast = group.votequorum.state.device.votes_cast
            fact = trace.QuorumEvaluated(now, self.process, quorate, total, expected, quorum, cast)
            for listener in self._quorum_listeners:
                listener(fact)

    def _vote(self, origin: NodeId, payload: Buffer) -> None:
        info = votequorum.decode_nodeinfo(memoryview(payload))
        if info.node_id != origin:
            return
        flags = votequorum.NodeFlag
        fact = trace.VotesDelivered(
            self._scheduler.now,
            self.process,
            origin,
            info.votes,
            info.expected_votes,
            bool(info.flags & flags.QUORATE),
            bool(info.flags & flags.WAIT_FOR_ALL_STATUS),
        )
        for listener in self._vote_listeners:
            listener(fact)


def _is_first_slice(datagram: bytes) -> bool:
    return (
        len(datagram) > wire.SLICE_LAYOUT.size and not wire.SLICE_LAYOUT.unpack_from(datagram)[-2]
    )


def _cargo_of(datagram: bytes) -> list[bytes]:
    """Return the messages in a datagram if it is a well-formed token."""
    if not wire.is_loaded_token(datagram):
        return []
    try:
        token = wire.decode(datagram)
    except WireError:
        return []
    assert isinstance(token, wire.Token)
    return [bytes(message.datagram) for message in token.cargo]


def _has_leaving_member(services: ServiceManager) -> bool:
    state = services.votequorum.state
    members = state.members & state.voters.keys()
    return any(state.voters[node].flags & votequorum.NodeFlag.LEAVING for node in members)


def _round_of(group: bytes, payload: Buffer) -> tuple[int, int] | None:
    """Return the ring ID in a sync message, or None if the message is too short to have one."""
    layout = _HELLO_FACTS if group == HELLO else _SYNC_FACTS
    if len(payload) < layout.size:
        return None
    rep, seq = layout.unpack_from(payload)
    return rep, seq
