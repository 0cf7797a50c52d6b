"""Delivery: what was sent arrives once, unchanged, in its view, at all who owe it to each other.

See also:    "Extended Virtual Synchrony", specifications 1, 3, 4, 6 and 7.
Invariants:  who crashed owes nothing; nothing is asked of processes that part.
"""

from typing import TypeAlias

from unisono._base.ids import NodeId
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.checkers.history import CompanionsChecker, HistoryChecker
from unisono.testing._simulator.messages import size_of
from unisono.testing._simulator.trace import Crashed, Delivered, Installed, Process, Ring, Sent

Place: TypeAlias = tuple[Ring | None, int, int]
"""Ring, sequence, and how many equal messages the same packet completed before."""


class Integrity(Checker):
    """Fires on invented, changed, doubled messages, and on a place with two origins.

    Equal contents are counted: no more places in the order than there were sends. See extended
    virtual synchrony, specification 1 (basic delivery).
    """

    name = "integrity"
    properties = (
        ("P1", "a message is delivered at most once, unchanged, and only if it was sent"),
        ("P18", "one place in the order has one origin"),
    )

    def __init__(self) -> None:
        self._sent: dict[tuple[NodeId, int], int] = {}
        self._places: dict[tuple[NodeId, int], set[Place]] = {}
        self._origin: dict[tuple[Ring | None, int], NodeId] = {}
        self._last: dict[Process, tuple[tuple[Ring | None, int], dict[int, int]]] = {}

    def on_sent(self, record: Sent) -> None:
        """Count the content."""
        message = (record.who.node, record.key)
        self._sent[message] = self._sent.get(message, 0) + 1

    def on_delivered(self, record: Delivered) -> None:
        """Find the send that this delivery belongs to."""
        message = (record.origin, record.key)
        sends = self._sent.get(message, 0)
        if not sends:
            raise self.fail(
                record.time,
                f"node {record.origin} never sent these {size_of(record.key)} bytes: {record}",
            )
        spot = (record.ring, record.seq)
        if self._origin.setdefault(spot, record.origin) != record.origin:
            raise self.fail(
                record.time,
                f"sequence {record.seq} of ring {record.ring} came from node"
                f" {self._origin[spot]} elsewhere: {record}",
            )
        last = self._last.get(record.who)
        if last is None or last[0] != spot:
            last = self._last[record.who] = (spot, {})
        # How often this process has delivered the same content from the same packet before.
        repeats = last[1][record.key] = last[1].get(record.key, -1) + 1
        places = self._places.get(message)
        if places is None:
            places = self._places[message] = set()
        places.add((*spot, repeats))
        if len(places) > sends:
            raise self.fail(
                record.time,
                f"sent {sends} times, delivered at {len(places)} places of the order: {record}",
            )


class DeliveryView(Checker):
    """Fires when a message of another ring, or before the first view, is delivered.

    See extended virtual synchrony, specification 1 (configuration of origin).
    """

    name = "delivery view"
    properties = (
        ("P2", "a message is delivered in the view of its ring, or the transitional view after it"),
    )

    def __init__(self) -> None:
        self._ring: dict[Process, Ring] = {}

    def on_installed(self, record: Installed) -> None:
        """Between the transitional and the regular view the old ring still counts."""
        if record.regular:
            self._ring[record.who] = record.ring

    def on_delivered(self, record: Delivered) -> None:
        """The message's ring must be the one installed last."""
        ring = self._ring.get(record.who)
        if ring is None:
            raise self.fail(record.time, f"delivered before the first view: {record}")
        if record.ring != ring:
            raise self.fail(record.time, f"delivered while in ring {ring}: {record}")


class SelfDelivery(Checker):
    """Fires at the end, for a live sender whose message never came back.

    What belongs to an exchange after a view change is void when the view changes again. See
    extended virtual synchrony, specification 3 (self delivery).
    """

    name = "self delivery"
    properties = (("P7", "a process delivers what it sent, unless it crashes"),)

    def __init__(self) -> None:
        self._owed: dict[Process, dict[int, list[Sent]]] = {}

    def on_sent(self, record: Sent) -> None:
        """From now on it is owed."""
        self._owed.setdefault(record.who, {}).setdefault(record.key, []).append(record)

    def on_delivered(self, record: Delivered) -> None:
        """Paid."""
        if record.origin != record.who.node:
            return
        owed = self._owed.get(record.who, {})
        sends = owed.get(record.key)
        if sends:
            sends.pop(0)
            if not sends:
                del owed[record.key]

    def on_installed(self, record: Installed) -> None:
        """Another view: the exchange about the last one need not be finished."""
        owed = self._owed.get(record.who)
        if owed:
            for key in [key for key, sends in owed.items() if sends[0].during_sync]:
                del owed[key]

    def on_crashed(self, record: Crashed) -> None:
        """Who crashed cannot deliver."""
        self._owed.pop(record.who, None)

    @property
    def paid(self) -> bool:
        """Whether nobody owes anything."""
        return not any(self._owed.values())

    def conclude(self, time: int) -> None:
        """Nothing may be owed any more."""
        for who, owed in self._owed.items():
            for key, sends in owed.items():
                raise self.fail(
                    time,
                    f"{who} never delivered its own {size_of(key)} bytes, sent at"
                    f" {sends[0].time} ns: {sends[0]}",
                )


class GapFreedom(HistoryChecker):
    """Fires when a process passed over a sequence at which anybody delivered something.

    In a transitional view gaps are legal (messages of members that did not come along). See
    extended virtual synchrony, specification 6.3; Totem paper, agreed delivery.
    """

    name = "gap freedom"
    properties = (("P9", "in a regular view a message comes after all earlier ones of its ring"),)

    def __init__(self) -> None:
        self._in_regular: dict[Process, bool] = {}
        self._upto: dict[tuple[Process, Ring], Delivered] = {}

    def on_installed(self, record: Installed) -> None:
        """Gaps are judged for what was delivered in a regular view."""
        self._in_regular[record.who] = record.regular

    def on_delivered(self, record: Delivered) -> None:
        """Note the last."""
        if record.ring is not None and self._in_regular.get(record.who):
            self._upto[record.who, record.ring] = record

    def conclude(self, time: int) -> None:
        """Compare each process's sequences with all that are known of its ring."""
        for last in self._upto.values():
            other = self._history.passed_over(last)
            if other is not None:
                raise self.fail(
                    last.time, f"{last.who} never delivered what came before: {other}; but: {last}"
                )


class ObligationSet(HistoryChecker):
    """Fires when a message of one who stayed behind is delivered although one before is missing.

    A gap is a sequence that somebody has delivered something at, and this process has not. See
    extended virtual synchrony, specification 6.3; Totem paper, step 6 of recovery: a message
    behind a missing one may have been caused by it, unless its sender is here.
    """

    name = "obligation set"
    properties = (
        ("P13", "messages beyond a gap of members that do not come along are not delivered"),
    )

    def __init__(self) -> None:
        self._together: dict[Process, frozenset[NodeId]] = {}
        self._beyond: dict[tuple[Process, Ring], Delivered] = {}

    def on_installed(self, record: Installed) -> None:
        """Only in a transitional view are gaps legal."""
        if record.regular:
            self._together.pop(record.who, None)
        else:
            self._together[record.who] = frozenset(record.members)

    def on_delivered(self, record: Delivered) -> None:
        """Note the last of those that need all before."""
        together = self._together.get(record.who)
        if together is not None and record.ring is not None and record.origin not in together:
            self._beyond[record.who, record.ring] = record

    def conclude(self, time: int) -> None:
        """Whatever anybody delivered before such a message must be there."""
        for last in self._beyond.values():
            other = self._history.passed_over(last)
            if other is not None:
                raise self.fail(
                    last.time,
                    f"{last.who} lacks {other}; node {last.origin} did not come along; but: {last}",
                )


Entry: TypeAlias = tuple[int, NodeId, int]
"""Sequence, origin and key of a delivery."""


class VirtualSynchrony(HistoryChecker, CompanionsChecker[Entry]):
    """Fires when two processes that stayed together delivered different sequences of messages.

    Nothing is asked of processes that part (P14), or crash before the next view. See extended
    virtual synchrony, specification 4 (failure atomicity).
    """

    name = "virtual synchrony"
    properties = (
        ("P12", "processes that move together deliver the same messages in the same order"),
        ("P13", "the obligation set is the same for all who move together"),
        ("P14", "nothing is asked of processes that part"),
    )

    def on_delivered(self, record: Delivered) -> None:
        """Keep the sequence of the current ring."""
        self.log(record.who, (record.seq, record.origin, record.key))

    def judge(
        self,
        time: int,
        way: tuple[Ring, Ring],
        one: tuple[Process, list[Entry]],
        two: tuple[Process, list[Entry]],
    ) -> None:
        """What one of them may miss does not count."""
        (who, log), (other, other_log) = one, two
        mine, others = set(log), set(other_log)
        may_miss = self._history.may_miss
        log = [e for e in log if e in others or not may_miss(other, way[0], *e)]
        other_log = [e for e in other_log if e in mine or not may_miss(who, way[0], *e)]
        if log == other_log:
            return
        only = [f"{who} alone: {_text(entry)}" for entry in log if entry not in others]
        only += [f"{other} alone: {_text(entry)}" for entry in other_log if entry not in mine]
        raise self.fail(
            time,
            f"{who} ({len(log)} messages) and {other} ({len(other_log)}) went together from"
            f" {way[0]} to {way[1]}; " + ("; ".join(only[:4]) or "the orders differ"),
        )


def _text(entry: Entry) -> str:
    return f"{entry[2]:x} from {entry[1]} at {entry[0]}"


Message: TypeAlias = tuple[NodeId, int, int]
"""Origin, key, sequence."""


class SafeDelivery(HistoryChecker):
    """Fires when a safe message was delivered as stable and a member went on without it.

    Who crashed before its next view, or never installed the view, owes nothing. See extended
    virtual synchrony, specification 7 (safe delivery).
    """

    name = "safe delivery"
    properties = (
        ("P11", "what is delivered as safe in a regular view is delivered by all its members"),
    )

    def __init__(self) -> None:
        self._safe: set[tuple[NodeId, int]] = set()
        self._view: dict[Process, tuple[Ring, bool]] = {}
        self._installed: dict[Ring, list[Process]] = {}
        self._got: dict[tuple[Process, Ring], set[Message]] = {}
        self._stable: dict[Ring, dict[Message, Delivered]] = {}
        self._excused: set[tuple[Process, Ring]] = set()

    def on_sent(self, record: Sent) -> None:
        """Note what was asked for as safe."""
        if record.safe:
            self._safe.add((record.who.node, record.key))

    def on_installed(self, record: Installed) -> None:
        """Follow each process's regular view."""
        who = record.who
        if record.regular:
            self._view[who] = (record.ring, True)
            self._installed.setdefault(record.ring, []).append(who)
        elif who in self._view:
            self._view[who] = (self._view[who][0], False)

    def on_crashed(self, record: Crashed) -> None:
        """Whoever crashes in a view is excused in that view."""
        if record.who in self._view:
            self._excused.add((record.who, self._view[record.who][0]))

    def on_delivered(self, record: Delivered) -> None:
        """A safe message delivered in a regular view is owed by all who installed it."""
        ring = record.ring
        if ring is None or (record.origin, record.key) not in self._safe:
            return
        message = (record.origin, record.key, record.seq)
        self._got.setdefault((record.who, ring), set()).add(message)
        if self._view.get(record.who) == (ring, True):
            self._stable.setdefault(ring, {}).setdefault(message, record)

    def conclude(self, time: int) -> None:
        """Collect what is owed."""
        for ring, stable in self._stable.items():
            for who in self._installed[ring]:
                if (who, ring) in self._excused:
                    continue
                got = self._got.get((who, ring), set())
                for message, record in stable.items():
                    origin, key, seq = message
                    if message not in got and not self._history.may_miss(
                        who, ring, seq, origin, key
                    ):
                        raise self.fail(
                            record.time,
                            f"{who} installed {ring}, did not crash in it, and never delivered"
                            f" what was stable: {record}",
                        )
