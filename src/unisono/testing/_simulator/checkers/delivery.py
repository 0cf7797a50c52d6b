"""Checkers for message delivery: integrity, completeness and safe delivery.

They cover specifications 1, 3, 4, 6 and 7 of "Extended Virtual Synchrony". A crashed process has no
obligations, and processes that move to different views need not agree.
"""

from typing import TypeAlias

from unisono._base.ids import NodeId
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.checkers.history import CompanionsChecker, HistoryChecker
from unisono.testing._simulator.messages import size_of
from unisono.testing._simulator.trace import Crashed, Delivered, Installed, Process, Ring, Sent

Place: TypeAlias = tuple[Ring | None, int, int]
"""A position in the total order: ring, sequence number, and index among identical messages in the
same packet.
"""


class Integrity(Checker):
    """Detects messages that were fabricated, corrupted or duplicated.

    Messages with identical content are counted: they may not occupy more positions in the total
    order than there were sends. Each position must also have a single origin. See extended virtual
    synchrony, specification 1 (basic delivery).
    """

    name = "integrity"
    properties = (
        ("P1", "a message is delivered at most once, unchanged, and only if it was sent"),
        ("P18", "each position in the total order has exactly one origin"),
    )

    def __init__(self) -> None:
        self._sent: dict[tuple[NodeId, int], int] = {}
        self._places: dict[tuple[NodeId, int], set[Place]] = {}
        self._origin: dict[tuple[Ring | None, int], NodeId] = {}
        self._last: dict[Process, tuple[tuple[Ring | None, int], dict[int, int]]] = {}

    def on_sent(self, record: Sent) -> None:
        message = (record.who.node, record.key)
        self._sent[message] = self._sent.get(message, 0) + 1

    def on_delivered(self, record: Delivered) -> None:
        message = (record.origin, record.key)
        sends = self._sent.get(message, 0)
        if not sends:
            raise self.fail(
                record.time,
                f"node {record.origin} never sent this {size_of(record.key)}-byte message: "
                f"{record}",
            )
        spot = (record.ring, record.seq)
        if self._origin.setdefault(spot, record.origin) != record.origin:
            raise self.fail(
                record.time,
                f"sequence {record.seq} of ring {record.ring} was already delivered with origin "
                f"{self._origin[spot]}: {record}",
            )
        last = self._last.get(record.who)
        if last is None or last[0] != spot:
            last = self._last[record.who] = (spot, {})
        # Count earlier deliveries of the same content from the same packet at this process.
        repeats = last[1][record.key] = last[1].get(record.key, -1) + 1
        places = self._places.get(message)
        if places is None:
            places = self._places[message] = set()
        places.add((*spot, repeats))
        if len(places) > sends:
            raise self.fail(
                record.time,
                f"message was sent {sends} times but delivered at {len(places)} positions: "
                f"{record}",
            )


class DeliveryView(Checker):
    """Detects a message delivered before the first view or in another ring's view.

    See extended virtual synchrony, specification 1 (configuration of origin).
    """

    name = "delivery view"
    properties = (
        ("P2", "a message is delivered in the view of its ring, or the transitional view after it"),
    )

    def __init__(self) -> None:
        self._ring: dict[Process, Ring] = {}

    def on_installed(self, record: Installed) -> None:
        """Track the current ring, which remains the old one during a transitional view."""
        if record.regular:
            self._ring[record.who] = record.ring

    def on_delivered(self, record: Delivered) -> None:
        ring = self._ring.get(record.who)
        if ring is None:
            raise self.fail(record.time, f"message delivered before the first view: {record}")
        if record.ring != ring:
            raise self.fail(
                record.time, f"message from another ring delivered in ring {ring}: {record}"
            )


class SelfDelivery(Checker):
    """Detects a live sender that has not delivered its own message by the end of the run.

    Sync messages are exempt if another view change interrupts the sync. See extended virtual
    synchrony, specification 3 (self delivery).
    """

    name = "self delivery"
    properties = (("P7", "a process delivers its own messages unless it crashes"),)

    def __init__(self) -> None:
        self._owed: dict[Process, dict[int, list[Sent]]] = {}

    def on_sent(self, record: Sent) -> None:
        self._owed.setdefault(record.who, {}).setdefault(record.key, []).append(record)

    def on_delivered(self, record: Delivered) -> None:
        if record.origin != record.who.node:
            return
        owed = self._owed.get(record.who, {})
        sends = owed.get(record.key)
        if sends:
            sends.pop(0)
            if not sends:
                del owed[record.key]

    def on_installed(self, record: Installed) -> None:
        """Discard pending sync messages, which a view change makes obsolete."""
        owed = self._owed.get(record.who)
        if owed:
            for key in [key for key, sends in owed.items() if sends[0].during_sync]:
                del owed[key]

    def on_crashed(self, record: Crashed) -> None:
        self._owed.pop(record.who, None)

    @property
    def paid(self) -> bool:
        """Whether every live sender has delivered all of its own messages."""
        return not any(self._owed.values())

    def conclude(self, time: int) -> None:
        for who, owed in self._owed.items():
            for key, sends in owed.items():
                raise self.fail(
                    time,
                    f"{who} never delivered its own {size_of(key)}-byte message, sent at "
                    f"{sends[0].time} ns: {sends[0]}",
                )


class GapFreedom(HistoryChecker):
    """Detects a process that skipped a message which another process delivered.

    Gaps are legal in a transitional view, where messages from departed members may be missing. See
    extended virtual synchrony, specification 6.3, and agreed delivery in the Totem paper.
    """

    name = "gap freedom"
    properties = (
        ("P9", "in a regular view, a message is delivered after all earlier messages of its ring"),
    )

    def __init__(self) -> None:
        self._in_regular: dict[Process, bool] = {}
        self._upto: dict[tuple[Process, Ring], Delivered] = {}

    def on_installed(self, record: Installed) -> None:
        self._in_regular[record.who] = record.regular

    def on_delivered(self, record: Delivered) -> None:
        if record.ring is not None and self._in_regular.get(record.who):
            self._upto[record.who, record.ring] = record

    def conclude(self, time: int) -> None:
        """Compare each process's deliveries with all known deliveries on the same ring."""
        for last in self._upto.values():
            other = self._history.passed_over(last)
            if other is not None:
                raise self.fail(
                    last.time,
                    f"{last.who} skipped a message ({other}) but delivered a later one: {last}",
                )


class ObligationSet(HistoryChecker):
    """Detects delivery of a departed member's message after a gap in the sequence.

    A gap is a sequence number that another process delivered and this one did not. A message after
    a gap may depend causally on the missing one, so it may be delivered only if its sender is in
    the transitional view. See extended virtual synchrony, specification 6.3, and step 6 of recovery
    in the Totem paper.
    """

    name = "obligation set"
    properties = (
        (
            "P13",
            "after a gap, messages from members outside the transitional view are not delivered",
        ),
    )

    def __init__(self) -> None:
        self._together: dict[Process, frozenset[NodeId]] = {}
        self._beyond: dict[tuple[Process, Ring], Delivered] = {}

    def on_installed(self, record: Installed) -> None:
        """Track the members of the current transitional view, if any."""
        if record.regular:
            self._together.pop(record.who, None)
        else:
            self._together[record.who] = frozenset(record.members)

    def on_delivered(self, record: Delivered) -> None:
        """Remember the latest message from a sender outside the transitional view."""
        together = self._together.get(record.who)
        if together is not None and record.ring is not None and record.origin not in together:
            self._beyond[record.who, record.ring] = record

    def conclude(self, time: int) -> None:
        """Check that no gap precedes any of the remembered messages."""
        for last in self._beyond.values():
            other = self._history.passed_over(last)
            if other is not None:
                raise self.fail(
                    last.time,
                    f"{last.who} skipped a message ({other}) but delivered a later one from "
                    f"departed node {last.origin}: {last}",
                )


Entry: TypeAlias = tuple[int, NodeId, int]
"""The sequence number, origin and key of a delivered message."""


class VirtualSynchrony(HistoryChecker, CompanionsChecker[Entry]):
    """Detects processes that made the same view change but delivered different messages.

    Processes that move to different views (P14) or crash before the next view are not compared. See
    extended virtual synchrony, specification 4 (failure atomicity).
    """

    name = "virtual synchrony"
    properties = (
        ("P12", "processes that move together deliver the same messages in the same order"),
        ("P13", "processes that move together have the same obligation set"),
        ("P14", "processes that move to different views may deliver different messages"),
    )

    def on_delivered(self, record: Delivered) -> None:
        self.log(record.who, (record.seq, record.origin, record.key))

    def judge(
        self,
        time: int,
        way: tuple[Ring, Ring],
        one: tuple[Process, list[Entry]],
        two: tuple[Process, list[Entry]],
    ) -> None:
        """Compare two logs, ignoring messages that either process was allowed to miss."""
        (who, log), (other, other_log) = one, two
        mine, others = set(log), set(other_log)
        may_miss = self._history.may_miss
        log = [e for e in log if e in others or not may_miss(other, way[0], *e)]
        other_log = [e for e in other_log if e in mine or not may_miss(who, way[0], *e)]
        if log == other_log:
            return
        only = [f"only {who} delivered {_text(entry)}" for entry in log if entry not in others]
        only += [
            f"only {other} delivered {_text(entry)}" for entry in other_log if entry not in mine
        ]
        raise self.fail(
            time,
            f"{who} ({len(log)} messages) and {other} ({len(other_log)} messages) both moved from "
            f"{way[0]} to {way[1]}; " + ("; ".join(only[:4]) or "their delivery orders differ"),
        )


def _text(entry: Entry) -> str:
    return f"{entry[2]:x} from {entry[1]} at {entry[0]}"


Message: TypeAlias = tuple[NodeId, int, int]
"""The origin, key and sequence number of a message."""


class SafeDelivery(HistoryChecker):
    """Detects a safe message that one member delivered in a regular view and another missed.

    A member is exempt if it never installed the view or crashed before its next one. See extended
    virtual synchrony, specification 7 (safe delivery).
    """

    name = "safe delivery"
    properties = (
        ("P11", "a safe message delivered in a regular view is delivered by all of its members"),
    )

    def __init__(self) -> None:
        self._safe: set[tuple[NodeId, int]] = set()
        self._view: dict[Process, tuple[Ring, bool]] = {}
        self._installed: dict[Ring, list[Process]] = {}
        self._got: dict[tuple[Process, Ring], set[Message]] = {}
        self._stable: dict[Ring, dict[Message, Delivered]] = {}
        self._excused: set[tuple[Process, Ring]] = set()

    def on_sent(self, record: Sent) -> None:
        if record.safe:
            self._safe.add((record.who.node, record.key))

    def on_installed(self, record: Installed) -> None:
        who = record.who
        if record.regular:
            self._view[who] = (record.ring, True)
            self._installed.setdefault(record.ring, []).append(who)
        elif who in self._view:
            self._view[who] = (self._view[who][0], False)

    def on_crashed(self, record: Crashed) -> None:
        """Exempt the process from delivering the safe messages of its current view."""
        if record.who in self._view:
            self._excused.add((record.who, self._view[record.who][0]))

    def on_delivered(self, record: Delivered) -> None:
        """Record the delivery. In a regular view, it obliges all other members to deliver too."""
        ring = record.ring
        if ring is None or (record.origin, record.key) not in self._safe:
            return
        message = (record.origin, record.key, record.seq)
        self._got.setdefault((record.who, ring), set()).add(message)
        if self._view.get(record.who) == (ring, True):
            self._stable.setdefault(ring, {}).setdefault(message, record)

    def conclude(self, time: int) -> None:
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
                            f"{who} installed {ring} and did not crash in it, but never delivered "
                            f"this safe message: {record}",
                        )
