"""History: who was with whom, who delivered what, and what a process may therefore miss.

Corosync:    exec/totempg.c: a message in packets goes on across a ring change.
Invariants:  kept once for all checkers of a trace; only the first application message of an origin
             in a ring can have begun before it.
"""

from typing import Generic, TypeVar

from unisono._base.ids import NodeId, seq_less
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.trace import (
    Crashed,
    Delivered,
    Installed,
    Process,
    Ring,
    Sent,
    Synced,
    Trace,
)

Entry = TypeVar("Entry")


class History:
    """Deliveries by ring, and which messages began before a process came to their origin.

    In a ring with Corosync members such a message reaches the old companions only; in a ring of
    Unisono members it is sent again, whole, so that nobody misses it.
    """

    def __init__(self) -> None:
        self._first_delivery: dict[Ring, dict[int, Delivered]] = {}
        """Of each sequence."""
        self._delivered: dict[tuple[Process, Ring], set[int]] = {}
        self._since: dict[Process, dict[NodeId, int]] = {}
        """Since when each process has been together with each node."""
        self._since_in: dict[tuple[Process, Ring], dict[NodeId, int]] = {}
        self._sent: dict[tuple[NodeId, int], Sent] = {}
        self._ring: dict[Process, Ring] = {}
        self._whole: set[Ring] = set()
        self._first_seq: dict[tuple[Ring, NodeId], int] = {}

    def attach(self, trace: Trace) -> None:
        """Listen to `trace`."""
        trace.listen(Sent, self.sent)
        trace.listen(Installed, self.installed)
        trace.listen(Synced, self.synced)
        trace.listen(Delivered, self.delivered)

    def sent(self, record: Sent) -> None:
        """Note when a message was accepted."""
        self._sent.setdefault((record.who.node, record.key), record)

    def installed(self, record: Installed) -> None:
        """Note who is new to whom."""
        if record.regular:
            self._ring[record.who] = record.ring
            since = dict(self._since.get(record.who, {}))
            since.update((node, record.time) for node in record.joined)
            self._since[record.who] = self._since_in[record.who, record.ring] = since

    def synced(self, record: Synced) -> None:
        """In a ring of Unisono members nothing goes on half: it is sent again, whole."""
        if record.all_unisono:
            self._whole.add(self._ring[record.who])

    def delivered(self, record: Delivered) -> None:
        """Note who got which sequence, and the first application message of each origin."""
        ring = record.ring
        if ring is None:
            return
        self._first_delivery.setdefault(ring, {}).setdefault(record.seq, record)
        self._delivered.setdefault((record.who, ring), set()).add(record.seq)
        sent = self._sent.get((record.origin, record.key))
        if sent is None or sent.during_sync:
            return
        at = (ring, record.origin)
        first = self._first_seq.get(at)
        if first is None or seq_less(record.seq, first):
            self._first_seq[at] = record.seq

    def may_miss(self, who: Process, ring: Ring, seq: int, origin: NodeId, key: int) -> bool:
        """Whether `who` may lack that message of `ring`."""
        sent = self._sent.get((origin, key))
        return (
            sent is not None
            and not sent.during_sync
            and ring not in self._whole
            and self._first_seq.get((ring, origin)) == seq
            and sent.time < self._since_in.get((who, ring), {}).get(origin, -1)
        )

    def passed_over(self, last: Delivered) -> Delivered | None:
        """What anybody delivered before `last` on its ring, and who delivered `last` did not.

        None if there is nothing that it may not miss.
        """
        who, ring = last.who, last.ring
        assert ring is not None, "only a delivery on a known ring has something before it"
        seqs = self._delivered[who, ring]
        for seq, other in self._first_delivery[ring].items():
            if seq in seqs or not seq_less(seq, last.seq):
                continue
            if not self.may_miss(who, ring, seq, other.origin, other.key):
                return other
        return None


class HistoryChecker(Checker):
    """A checker that asks the history."""

    _history: History

    def attach(self, trace: Trace) -> None:
        """Listen, behind the history that all share."""
        self._history = trace.observer(History)
        super().attach(trace)


class CompanionsChecker(Checker, Generic[Entry]):
    """Compares what processes logged on the same way from one regular view to the next.

    Nothing is asked of processes that part, or crash before the next view.
    """

    def __init__(self) -> None:
        self._ring: dict[Process, Ring] = {}
        self._log: dict[Process, list[Entry]] = {}
        self._moved: dict[tuple[Ring, Ring], tuple[Process, list[Entry]]] = {}

    def log(self, who: Process, entry: Entry) -> None:
        """Keep it until the next regular view."""
        self._log.setdefault(who, []).append(entry)

    def on_crashed(self, record: Crashed) -> None:
        """A crashed process owes nothing."""
        self._ring.pop(record.who, None)
        self._log.pop(record.who, None)

    def on_installed(self, record: Installed) -> None:
        """At the next regular view, compare with those who came the same way."""
        if not record.regular:
            return
        who, before = record.who, self._ring.get(record.who)
        log = self._log.pop(who, [])
        self._ring[who] = record.ring
        if before is not None:
            self._compare(record.time, who, (before, record.ring), log)

    def conclude(self, time: int) -> None:
        """Those who are together at the end have logged the same, too."""
        for who, ring in self._ring.items():
            self._compare(time, who, (ring, ring), self._log.get(who, []))

    def _compare(self, time: int, who: Process, way: tuple[Ring, Ring], log: list[Entry]) -> None:
        other, other_log = self._moved.setdefault(way, (who, log))
        if log != other_log:
            self.judge(time, way, (who, log), (other, other_log))

    def judge(
        self,
        time: int,
        way: tuple[Ring, Ring],
        one: tuple[Process, list[Entry]],
        two: tuple[Process, list[Entry]],
    ) -> None:
        """Raise Violation unless the difference of the two logs is legal."""
        raise NotImplementedError
