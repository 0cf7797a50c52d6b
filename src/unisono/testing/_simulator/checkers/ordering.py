"""Ordering: one token, one number for each message, and one order that respects causes.

See also:    Totem paper, section 3; "Extended Virtual Synchrony", specifications 5 and 6.
"""

from typing import Final
from zlib import crc32

from unisono._base.ids import SEQ_MASK, NodeId, seq_less
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.trace import (
    Delivered,
    Heard,
    Numbered,
    Process,
    Ring,
    Sent,
    TokenPassed,
)

REMEMBERED: Final = 1_024
"""Tokens of each ring that are compared."""


class TokenUniqueness(Checker):
    """Fires on two different tokens with one number in one ring, and on a number that falls.

    Whoever acts on the token numbered n sends number n + 1: two with one number mean that two
    processes, or one twice, acted on the same token. To repeat one's last is legal. See Totem
    paper, section 3 (token.token_seq); corosync exec/totemsrp.c, my_token_seq.
    """

    name = "token uniqueness"
    properties = (
        ("P17", "no two different tokens have one number; at most one process acts on a number"),
    )

    def __init__(self) -> None:
        self._tokens: dict[Ring, dict[int, TokenPassed]] = {}
        self._last: dict[Process, tuple[TokenPassed, dict[int, TokenPassed]]] = {}

    def on_token_passed(self, fact: TokenPassed) -> None:
        """Compare with the one of the same number, and with one's last."""
        _, who, ring, number, *_ = fact
        before = self._last.get(who)
        if before is None or before[0].ring != ring:
            tokens = self._tokens.setdefault(ring, {})
        else:
            last, tokens = before
            if last.token_seq == number and last.datagram == fact.datagram:
                return
            if number < last.token_seq and seq_less(number, last.token_seq):
                raise self.fail(
                    fact.time, f"{who} passed token {number} of {ring} on after {last.token_seq}"
                )
        self._last[who] = (fact, tokens)
        other = tokens.setdefault(number, fact)
        if other is not fact:
            raise self.fail(
                fact.time,
                f"token {number} of {ring} was passed on by {other.who} at {other.time} ns as"
                f" {other.datagram.hex()}, by {who} as {fact.datagram.hex()}",
            )
        if len(tokens) > REMEMBERED:
            del tokens[next(iter(tokens))]


class SequenceUniqueness(Checker):
    """Fires when two different messages travel under one number.

    Every copy counts, the first one and those that were asked for; bytes are compared by their
    CRC-32. See Totem paper, section 3.2 (only the token's holder numbers messages).
    """

    name = "sequence uniqueness"
    properties = (("P18", "one sequence number of a ring names one message"),)

    def __init__(self) -> None:
        self._rings: dict[Ring, dict[int, tuple[Process, int]]] = {}

    def on_numbered(self, fact: Numbered) -> None:
        """Compare with the first of that number."""
        known = self._rings.get(fact.ring)
        if known is None:
            known = self._rings[fact.ring] = {}
        checksum = crc32(fact.datagram)
        first = known.setdefault(fact.seq, (fact.who, checksum))
        if first[1] != checksum:
            raise self.fail(
                fact.time,
                f"{fact.who} sent {len(fact.datagram)} bytes as message {fact.seq} of {fact.ring},"
                f" {first[0]} had sent something else under that number",
            )


class _Holding:
    """What one process can have received of one ring; all up to `upto`, and those in `beyond`."""

    __slots__ = ("beyond", "circle", "last_taken", "ring", "token_seq", "upto", "who")

    def __init__(self, who: Process, ring: Ring) -> None:
        self.who = who
        self.ring = ring
        self.upto = 0
        self.beyond: set[int] = set()
        self.token_seq = -1
        self.last_taken: int | None = None
        self.circle: _Circle | None = None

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


class _Circle:
    """One ring: who has passed its token on, and what was known of all at least."""

    __slots__ = ("aru", "floor", "holdings", "token_seq")

    def __init__(self) -> None:
        self.holdings: list[_Holding] = []
        self.token_seq = -1
        self.aru = 0
        self.floor = 0


class AruSafety(Checker):
    """Fires when an aru is above what its sender, or what any member, can have received.

    What a process read may be more than what it kept, never less: the check is lenient. See
    Totem paper, section 3.2 (token.aru, safe delivery); corosync exec/totemsrp.c,
    message_handler_orf_token.
    """

    name = "aru safety"
    properties = (
        ("P19", "a message up to the token's aru on two visits has been received by all members"),
    )

    def __init__(self) -> None:
        self._holdings: dict[Process, _Holding] = {}
        self._circles: dict[Ring, _Circle] = {}

    def on_heard(self, fact: Heard) -> None:
        """Messages arrived."""
        holding = self._holdings.get(fact.who)
        if holding is None or holding.ring is not fact.ring:
            holding = self._hold(fact.who, fact.ring)
        for seq in fact.seqs:
            holding.add(seq)

    def on_numbered(self, fact: Numbered) -> None:
        """What one sends, one has."""
        holding = self._holdings.get(fact.who)
        if holding is None or holding.ring is not fact.ring:
            holding = self._hold(fact.who, fact.ring)
        holding.add(fact.seq)

    def _hold(self, who: Process, ring: Ring) -> _Holding:
        holding = self._holdings.get(who)
        if holding is None or holding.ring != ring:
            holding = _Holding(who, ring)
            self._holdings[who] = holding
        return holding

    def on_token_passed(self, fact: TokenPassed) -> None:
        """Compare the aru with what its sender has; at each visit, with what all have."""
        _, who, ring, number, _, aru, *_ = fact
        holding = self._holdings.get(who)
        if holding is None or holding.ring is not ring:
            holding = self._hold(who, ring)
        if holding.token_seq == number:
            return
        if aru != holding.upto and seq_less(holding.upto, aru):
            raise self.fail(
                fact.time,
                f"{fact.who} passed on token {fact.token_seq} of {fact.ring} with aru {fact.aru},"
                f" it has received all up to {holding.upto}",
            )
        circle = holding.circle
        if circle is None:
            circle = holding.circle = self._circles.setdefault(ring, _Circle())
            circle.holdings.append(holding)
        if number == (circle.token_seq + 1) & SEQ_MASK and circle.token_seq >= 0:
            taken, last = circle.aru, holding.last_taken
            holding.last_taken = taken
            if last is not None and taken != circle.floor != last:
                self._compare(fact, circle, taken, last)
        holding.token_seq = circle.token_seq = number
        circle.aru = aru

    def _compare(self, fact: TokenPassed, circle: _Circle, taken: int, last: int) -> None:
        """Everybody must have what was on the token twice: here it counts as safe."""
        safe = taken if seq_less(taken, last) else last
        if not seq_less(circle.floor, safe):
            return
        for each in circle.holdings:
            if seq_less(each.upto, safe):
                raise self.fail(
                    fact.time,
                    f"{fact.who} had aru {last}, then {taken} on {fact.ring}, but {each.who} has"
                    f" received all up to {each.upto} only",
                )
        circle.floor = safe


class AgreedOrder(Checker):
    """Fires when a pair of processes disagrees, or one goes back in its ring's sequence.

    Judged twice: by content for every pair of processes, and by the sequence numbers. See
    extended virtual synchrony, specification 6 (totally ordered delivery).
    """

    name = "agreed order"
    properties = (("P8", "any two processes deliver their common messages in one order"),)

    def __init__(self) -> None:
        self._sends: dict[tuple[NodeId, int], int] = {}
        self._delivered: dict[Process, int] = {}
        self._where: dict[tuple[NodeId, int], list[tuple[Process, int]]] = {}
        self._highest: dict[tuple[Process, Process], int] = {}
        self._last: dict[Process, tuple[Ring | None, int]] = {}

    def on_sent(self, record: Sent) -> None:
        """Only contents that were sent once can be compared by content."""
        message = (record.who.node, record.key)
        self._sends[message] = self._sends.get(message, 0) + 1

    def on_delivered(self, record: Delivered) -> None:
        """Each new common message must be the latest common one on both sides."""
        who, ring, seq = record.who, record.ring, record.seq
        last = self._last.get(who)
        self._last[who] = (ring, seq)
        if last is not None and seq < last[1] and last[0] == ring and seq_less(seq, last[1]):
            raise self.fail(
                record.time, f"sequence {last[1]} of the same ring was delivered before: {record}"
            )
        message = (record.origin, record.key)
        if self._sends.get(message, 0) != 1:
            return
        place = self._delivered.get(who, 0)
        self._delivered[who] = place + 1
        where = self._where.setdefault(message, [])
        highest = self._highest
        for other, other_place in where:
            if other == who:
                continue
            pair = (other, who)
            if other_place < highest.get(pair, -1):
                raise self.fail(
                    record.time,
                    f"{other} delivered this earlier than a message that {who} has delivered"
                    f" before: {record}",
                )
            highest[pair] = other_place
            highest[who, other] = place
        where.append((who, place))


class CausalOrder(Checker):
    """Fires when a message is ordered before what its sender knew when sending it.

    Messages of a sync period have a send queue of their own; each queue keeps its order. See
    extended virtual synchrony, specification 5 (causal delivery).
    """

    name = "causal order"
    properties = (
        ("P10", "a message comes after all that its sender had delivered or sent before"),
    )

    def __init__(self) -> None:
        self._last: dict[Process, tuple[Ring | None, int]] = {}
        self._sends: dict[tuple[NodeId, int], list[tuple[Sent, int, tuple[Ring | None, int]]]] = {}
        self._ordinal: dict[Process, int] = {}
        self._passed: dict[tuple[Process, Process, bool], tuple[int, Delivered]] = {}

    def on_sent(self, record: Sent) -> None:
        """Note what the sender knows."""
        who = record.who
        ordinal = self._ordinal[who] = self._ordinal.get(who, 0) + 1
        known = self._last.get(who, (None, 0))
        self._sends.setdefault((who.node, record.key), []).append((record, ordinal, known))

    def on_delivered(self, record: Delivered) -> None:
        """The message's place must lie behind what its sender knew; senders keep their order."""
        ring = record.ring
        self._last[record.who] = (ring, record.seq)
        sends = self._sends.get((record.origin, record.key), ())
        if len(sends) != 1 or ring is None:
            return
        sent, ordinal, (known_ring, known_seq) = sends[0]
        if known_ring is not None and (
            ring.seq < known_ring.seq or (ring == known_ring and seq_less(record.seq, known_seq))
        ):
            raise self.fail(
                record.time,
                f"its sender had delivered {known_ring}/{known_seq} before sending: {record}",
            )
        stream = (record.who, sent.who, sent.during_sync)
        passed = self._passed.get(stream)
        if passed is not None and ordinal < passed[0]:
            raise self.fail(
                record.time, f"sent earlier than what came before it, {passed[1]}: {record}"
            )
        self._passed[stream] = (ordinal, record)
