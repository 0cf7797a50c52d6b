"""Checkers for ordering: a single token, unique sequence numbers, total and causal order.

See section 3 of the Totem paper, and specifications 5 and 6 of "Extended Virtual Synchrony".
"""

from dataclasses import replace
from typing import Final
from zlib import crc32

from unisono._base.errors import WireError
from unisono._base.ids import SEQ_MASK, NodeId, seq_less
from unisono.engine.totem import wire
from unisono.testing.simulator.checkers.checker import Checker
from unisono.testing.simulator.trace import (
    Delivered,
    McastSent,
    McastsReceived,
    Process,
    Ring,
    Sent,
    TokenPassed,
)

TOKENS_KEPT: Final = 1_024
"""The number of recent tokens per ring that are kept for comparison."""


class TokenUniqueness(Checker):
    """Detects two different tokens with the same token_seq on a ring, or a decreasing token_seq.

    A process that handles token n sends token n + 1, so a duplicate number means that the same
    token was handled twice. Retransmitting one's last token is legal, with or without its cargo.
    See section 3 of the Totem paper, and my_token_seq in Corosync's exec/totemsrp.c.
    """

    name = "token uniqueness"
    properties = (
        ("P17", "each token_seq identifies one token, which at most one process handles"),
    )

    def __init__(self) -> None:
        self._tokens: dict[Ring, dict[int, TokenPassed]] = {}
        self._last: dict[Process, tuple[TokenPassed, dict[int, TokenPassed]]] = {}

    def on_token_passed(self, fact: TokenPassed) -> None:
        """Compare the token with the sender's previous one and any other with its token_seq."""
        _, process, ring, number, *_ = fact
        before = self._last.get(process)
        if before is None or before[0].ring != ring:
            tokens = self._tokens.setdefault(ring, {})
        else:
            last, tokens = before
            if last.token_seq == number and _is_copy(fact.datagram, last.datagram):
                return
            if number < last.token_seq and seq_less(number, last.token_seq):
                raise self.fail(
                    fact.time,
                    f"{process} sent token {number} of {ring} after token {last.token_seq}",
                )
        self._last[process] = (fact, tokens)
        other = tokens.setdefault(number, fact)
        if other is not fact:
            raise self.fail(
                fact.time,
                f"token {number} of {ring} was sent by {other.process} at {other.time} ns as "
                f"{other.datagram.hex()}, and by {process} as {fact.datagram.hex()}",
            )
        if len(tokens) > TOKENS_KEPT:
            del tokens[next(iter(tokens))]


def _is_copy(datagram: bytes, original: bytes) -> bool:
    if datagram == original:
        return True
    try:
        token = wire.decode(original)
    except WireError:
        return False
    return isinstance(token, wire.Token) and datagram == wire.encode_token(replace(token, cargo=()))


class SequenceUniqueness(Checker):
    """Detects two different messages with the same sequence number on a ring.

    Original transmissions and retransmissions are compared by CRC-32. Only the token holder may
    assign sequence numbers; see section 3.2 of the Totem paper.
    """

    name = "sequence uniqueness"
    properties = (("P18", "each sequence number on a ring identifies one message"),)

    def __init__(self) -> None:
        self._rings: dict[Ring, dict[int, tuple[Process, int]]] = {}

    def on_mcast_sent(self, fact: McastSent) -> None:
        known = self._rings.get(fact.ring)
        if known is None:
            known = self._rings[fact.ring] = {}
        checksum = crc32(fact.datagram)
        first = known.setdefault(fact.seq, (fact.process, checksum))
        if first[1] != checksum:
            raise self.fail(
                fact.time,
                f"{fact.process} sent {len(fact.datagram)} bytes as message {fact.seq} of "
                f"{fact.ring}, but {first[0]} had sent different content with that sequence number",
            )


class _ReceivedSet:
    """The messages of one ring that a process may hold: all up to `upto`, plus `beyond`."""

    __slots__ = ("beyond", "token_state", "previous_aru", "ring", "token_seq", "upto", "process")

    def __init__(self, process: Process, ring: Ring) -> None:
        self.process = process
        self.ring = ring
        self.upto = 0
        self.beyond: set[int] = set()
        self.token_seq = -1
        self.previous_aru: int | None = None
        self.token_state: _TokenState | None = None

    def add(self, seq: int) -> None:
        if seq == (self.upto + 1) & SEQ_MASK:
            while True:
                self.upto = seq
                seq = (seq + 1) & SEQ_MASK
                if seq not in self.beyond:
                    return
                self.beyond.remove(seq)
        elif seq_less(self.upto, seq):
            self.beyond.add(seq)


class _TokenState:
    """The token state of one ring. `floor` is the highest aru verified for all members."""

    __slots__ = ("aru", "floor", "received_sets", "token_seq")

    def __init__(self) -> None:
        self.received_sets: list[_ReceivedSet] = []
        self.token_seq = -1
        self.aru = 0
        self.floor = 0


class AruSafety(Checker):
    """Detects an aru that is higher than its sender, or any member, can have received.

    The check is conservative: it counts every message that a process read, even if the process
    discarded it. See section 3.2 of the Totem paper, and message_handler_orf_token in Corosync's
    exec/totemsrp.c.
    """

    name = "aru safety"
    properties = (
        (
            "P19",
            "a message covered by the aru on two successive visits was received by all members",
        ),
    )

    def __init__(self) -> None:
        self._received_sets: dict[Process, _ReceivedSet] = {}
        self._token_states: dict[Ring, _TokenState] = {}

    def on_mcasts_received(self, fact: McastsReceived) -> None:
        received_set = self._received_sets.get(fact.process)
        if received_set is None or received_set.ring is not fact.ring:
            received_set = self._received_set_for(fact.process, fact.ring)
        for seq in fact.seqs:
            received_set.add(seq)

    def on_mcast_sent(self, fact: McastSent) -> None:
        """Count a message as received by its own sender."""
        received_set = self._received_sets.get(fact.process)
        if received_set is None or received_set.ring is not fact.ring:
            received_set = self._received_set_for(fact.process, fact.ring)
        received_set.add(fact.seq)

    def _received_set_for(self, process: Process, ring: Ring) -> _ReceivedSet:
        received_set = self._received_sets.get(process)
        if received_set is None or received_set.ring != ring:
            received_set = _ReceivedSet(process, ring)
            self._received_sets[process] = received_set
        return received_set

    def on_token_passed(self, fact: TokenPassed) -> None:
        """Check the aru against the sender's messages and, on each visit, against all members'."""
        _, process, ring, number, _, aru, *_ = fact
        received_set = self._received_sets.get(process)
        if received_set is None or received_set.ring is not ring:
            received_set = self._received_set_for(process, ring)
        if received_set.token_seq == number:
            return
        if aru != received_set.upto and seq_less(received_set.upto, aru):
            raise self.fail(
                fact.time,
                f"{fact.process} sent token {fact.token_seq} of {fact.ring} with aru {fact.aru}, "
                f"but has only received messages up to {received_set.upto}",
            )
        token_state = received_set.token_state
        if token_state is None:
            token_state = received_set.token_state = self._token_states.setdefault(
                ring, _TokenState()
            )
            token_state.received_sets.append(received_set)
        if number == (token_state.token_seq + 1) & SEQ_MASK and token_state.token_seq >= 0:
            current_aru, last = token_state.aru, received_set.previous_aru
            received_set.previous_aru = current_aru
            if last is not None and current_aru != token_state.floor != last:
                self._compare(fact, token_state, current_aru, last)
        received_set.token_seq = token_state.token_seq = number
        token_state.aru = aru

    def _compare(
        self, fact: TokenPassed, token_state: _TokenState, current_aru: int, last: int
    ) -> None:
        """Check that all members have every message that two successive arus declare safe."""
        safe = current_aru if seq_less(current_aru, last) else last
        if not seq_less(token_state.floor, safe):
            return
        for item in token_state.received_sets:
            if seq_less(item.upto, safe):
                raise self.fail(
                    fact.time,
                    f"{fact.process} saw aru {last} and then {current_aru} on {fact.ring}, but "
                    f"{item.process} has only received messages up to {item.upto}",
                )
        token_state.floor = safe


class AgreedOrder(Checker):
    """Detects deliveries that violate the total order.

    Every pair of processes is compared by message content, and each process's sequence numbers must
    not decrease within a ring. See extended virtual synchrony, specification 6 (totally ordered
    delivery).
    """

    name = "agreed order"
    properties = (("P8", "any two processes deliver their common messages in the same order"),)

    def __init__(self) -> None:
        self._sends: dict[tuple[NodeId, int], int] = {}
        self._delivered: dict[Process, int] = {}
        self._deliveries_of: dict[tuple[NodeId, int], list[tuple[Process, int]]] = {}
        self._highest: dict[tuple[Process, Process], int] = {}
        self._last: dict[Process, tuple[Ring | None, int]] = {}

    def on_sent(self, record: Sent) -> None:
        """Count sends per content, since only unique messages can be compared by content."""
        message = (record.process.node, record.key)
        self._sends[message] = self._sends.get(message, 0) + 1

    def on_delivered(self, record: Delivered) -> None:
        """Check that the message follows all earlier common messages at both processes."""
        process, ring, seq = record.process, record.ring, record.seq
        last = self._last.get(process)
        self._last[process] = (ring, seq)
        if last is not None and seq < last[1] and last[0] == ring and seq_less(seq, last[1]):
            raise self.fail(
                record.time, f"delivered after sequence {last[1]} of the same ring: {record}"
            )
        message = (record.origin, record.key)
        if self._sends.get(message, 0) != 1:
            return
        index = self._delivered.get(process, 0)
        self._delivered[process] = index + 1
        deliveries = self._deliveries_of.setdefault(message, [])
        highest = self._highest
        for other, other_index in deliveries:
            if other == process:
                continue
            pair = (other, process)
            if other_index < highest.get(pair, -1):
                raise self.fail(
                    record.time,
                    f"{other} and {process} delivered this message and an earlier one in opposite "
                    f"orders: {record}",
                )
            highest[pair] = other_index
            highest[process, other] = index
        deliveries.append((process, index))


class CausalOrder(Checker):
    """Detects a message that is ordered before one that causally precedes it.

    Messages sent during sync use a separate send queue, so FIFO order is checked per queue. See
    extended virtual synchrony, specification 5 (causal delivery).
    """

    name = "causal order"
    properties = (
        ("P10", "a message follows everything that its sender had previously delivered or sent"),
    )

    def __init__(self) -> None:
        self._last: dict[Process, tuple[Ring | None, int]] = {}
        self._sends: dict[tuple[NodeId, int], list[tuple[Sent, int, tuple[Ring | None, int]]]] = {}
        self._ordinal: dict[Process, int] = {}
        self._last_delivered: dict[tuple[Process, Process, bool], tuple[int, Delivered]] = {}

    def on_sent(self, record: Sent) -> None:
        """Record the sender's latest delivery at the time of sending."""
        process = record.process
        ordinal = self._ordinal[process] = self._ordinal.get(process, 0) + 1
        known = self._last.get(process, (None, 0))
        self._sends.setdefault((process.node, record.key), []).append((record, ordinal, known))

    def on_delivered(self, record: Delivered) -> None:
        """Check that the message follows its sender's earlier deliveries and sends."""
        ring = record.ring
        self._last[record.process] = (ring, record.seq)
        sends = self._sends.get((record.origin, record.key), ())
        if len(sends) != 1 or ring is None:
            return
        sent, ordinal, (known_ring, known_seq) = sends[0]
        if known_ring is not None and (
            ring.seq < known_ring.seq or (ring == known_ring and seq_less(record.seq, known_seq))
        ):
            raise self.fail(
                record.time,
                f"ordered before {known_ring}/{known_seq}, which its sender had already "
                f"delivered: {record}",
            )
        stream = (record.process, sent.process, sent.during_sync)
        passed = self._last_delivered.get(stream)
        if passed is not None and ordinal < passed[0]:
            raise self.fail(
                record.time,
                f"delivered after a later message from the same sender ({passed[1]}): {record}",
            )
        self._last_delivered[stream] = (ordinal, record)
