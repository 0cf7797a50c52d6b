"""Checkers for message delivery: integrity, completeness and safe delivery.

They cover specifications 1, 3, 4, 6 and 7 of "Extended Virtual Synchrony". A crashed process has no
obligations, and processes that move to different views need not agree.
"""

from typing import TypeAlias

from unisono._base.ids import NodeId
from unisono.testing.simulator.checkers.checker import Checker, HistoryChecker, ViewChangeChecker
from unisono.testing.simulator.messages import size_of
from unisono.testing.simulator.trace import Crashed, Delivered, Installed, Process, Ring, Sent

Position: TypeAlias = tuple[Ring | None, int, int]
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
        self._positions: dict[tuple[NodeId, int], set[Position]] = {}
        self._origin: dict[tuple[Ring | None, int], NodeId] = {}
        self._last: dict[Process, tuple[tuple[Ring | None, int], dict[int, int]]] = {}

    def on_sent(self, record: Sent) -> None:
        message = (record.process.node, record.key)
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
        position = (record.ring, record.seq)
        if self._origin.setdefault(position, record.origin) != record.origin:
            raise self.fail(
                record.time,
                f"sequence {record.seq} of ring {record.ring} was already delivered with origin "
                f"{self._origin[position]}: {record}",
            )
        last = self._last.get(record.process)
        if last is None or last[0] != position:
            last = self._last[record.process] = (position, {})
        # Count earlier deliveries of the same content from the same packet at this process.
        repeats = last[1][record.key] = last[1].get(record.key, -1) + 1
        positions = self._positions.get(message)
        if positions is None:
            positions = self._positions[message] = set()
        positions.add((*position, repeats))
        if len(positions) > sends:
            raise self.fail(
                record.time,
                f"message was sent {sends} times but delivered at {len(positions)} positions: "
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
            self._ring[record.process] = record.ring

    def on_delivered(self, record: Delivered) -> None:
        ring = self._ring.get(record.process)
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
        self._pending: dict[Process, dict[int, list[Sent]]] = {}

    def on_sent(self, record: Sent) -> None:
        self._pending.setdefault(record.process, {}).setdefault(record.key, []).append(record)

    def on_delivered(self, record: Delivered) -> None:
        if record.origin != record.process.node:
            return
        pending = self._pending.get(record.process, {})
        sends = pending.get(record.key)
        if sends:
            sends.pop(0)
            if not sends:
                del pending[record.key]

    def on_installed(self, record: Installed) -> None:
        """Discard pending sync messages, which a view change makes obsolete."""
        pending = self._pending.get(record.process)
        if pending:
            for key in [key for key, sends in pending.items() if sends[0].during_sync]:
                del pending[key]

    def on_crashed(self, record: Crashed) -> None:
        self._pending.pop(record.process, None)

    @property
    def all_delivered(self) -> bool:
        """Whether every live sender has delivered all of its own messages."""
        return not any(self._pending.values())

    def conclude(self, time: int) -> None:
        for process, pending in self._pending.items():
            for key, sends in pending.items():
                raise self.fail(
                    time,
                    f"{process} never delivered its own {size_of(key)}-byte message, sent at "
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
        self._in_regular[record.process] = record.regular

    def on_delivered(self, record: Delivered) -> None:
        if record.ring is not None and self._in_regular.get(record.process):
            self._upto[record.process, record.ring] = record

    def conclude(self, time: int) -> None:
        """Compare each process's deliveries with all known deliveries on the same ring."""
        for last in self._upto.values():
            other = self._history.find_skipped(last)
            if other is not None:
                raise self.fail(
                    last.time,
                    f"{last.process} skipped a message ({other}) but delivered a later one: {last}",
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
        self._companions: dict[Process, frozenset[NodeId]] = {}
        self._beyond: dict[tuple[Process, Ring], Delivered] = {}

    def on_installed(self, record: Installed) -> None:
        """Track the members of the current transitional view, if any."""
        if record.regular:
            self._companions.pop(record.process, None)
        else:
            self._companions[record.process] = frozenset(record.members)

    def on_delivered(self, record: Delivered) -> None:
        """Remember the latest message from a sender outside the transitional view."""
        companions = self._companions.get(record.process)
        if companions is not None and record.ring is not None and record.origin not in companions:
            self._beyond[record.process, record.ring] = record

    def conclude(self, time: int) -> None:
        """Check that no gap precedes any of the remembered messages."""
        for last in self._beyond.values():
            other = self._history.find_skipped(last)
            if other is not None:
                raise self.fail(
                    last.time,
                    f"{last.process} skipped a message ({other}) but delivered a later one from "
                    f"departed node {last.origin}: {last}",
                )


Entry: TypeAlias = tuple[int, NodeId, int]
"""The sequence number, origin and key of a delivered message."""


class VirtualSynchrony(HistoryChecker, ViewChangeChecker[Entry]):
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
        self.log(record.process, (record.seq, record.origin, record.key))

    def compare_logs(
        self,
        time: int,
        view_change: tuple[Ring, Ring],
        first: tuple[Process, list[Entry]],
        second: tuple[Process, list[Entry]],
    ) -> None:
        """Compare two logs, ignoring messages that either process was allowed to miss."""
        (process, log), (other, other_log) = first, second
        own_events, others = set(log), set(other_log)
        may_miss = self._history.may_miss
        log = [e for e in log if e in others or not may_miss(other, view_change[0], *e)]
        other_log = [
            e for e in other_log if e in own_events or not may_miss(process, view_change[0], *e)
        ]
        if log == other_log:
            return
        only = [f"only {process} delivered {_text(entry)}" for entry in log if entry not in others]
        only += [
            f"only {other} delivered {_text(entry)}"
            for entry in other_log
            if entry not in own_events
        ]
        raise self.fail(
            time,
            f"{process} ({len(log)} messages) and {other} ({len(other_log)} messages) both moved "
            f"from {view_change[0]} to {view_change[1]}; "
            + ("; ".join(only[:4]) or "their delivery orders differ"),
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
        self._received: dict[tuple[Process, Ring], set[Message]] = {}
        self._safe_deliveries: dict[Ring, dict[Message, Delivered]] = {}
        self._exempt: set[tuple[Process, Ring]] = set()

    def on_sent(self, record: Sent) -> None:
        if record.safe:
            self._safe.add((record.process.node, record.key))

    def on_installed(self, record: Installed) -> None:
        process = record.process
        if record.regular:
            self._view[process] = (record.ring, True)
            self._installed.setdefault(record.ring, []).append(process)
        elif process in self._view:
            self._view[process] = (self._view[process][0], False)

    def on_crashed(self, record: Crashed) -> None:
        """Exempt the process from delivering the safe messages of its current view."""
        if record.process in self._view:
            self._exempt.add((record.process, self._view[record.process][0]))

    def on_delivered(self, record: Delivered) -> None:
        """Record the delivery. In a regular view, it obliges all other members to deliver too."""
        ring = record.ring
        if ring is None or (record.origin, record.key) not in self._safe:
            return
        message = (record.origin, record.key, record.seq)
        self._received.setdefault((record.process, ring), set()).add(message)
        if self._view.get(record.process) == (ring, True):
            self._safe_deliveries.setdefault(ring, {}).setdefault(message, record)

    def conclude(self, time: int) -> None:
        for ring, stable in self._safe_deliveries.items():
            for process in self._installed[ring]:
                if (process, ring) in self._exempt:
                    continue
                received = self._received.get((process, ring), set())
                for message, record in stable.items():
                    origin, key, seq = message
                    if message not in received and not self._history.may_miss(
                        process, ring, seq, origin, key
                    ):
                        raise self.fail(
                            record.time,
                            f"{process} installed {ring} and did not crash in it, but never "
                            f"delivered this safe message: {record}",
                        )
