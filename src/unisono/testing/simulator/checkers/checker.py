"""The base classes of the checkers, and the exception that they raise.

A checker subscribes to a type of record or fact by defining a method named after it:
`on_token_passed` receives every `TokenPassed`. The checkers of one trace that need to know what was
delivered earlier share a single `History`.
"""

import re
from typing import Final, Generic, TypeVar, get_args

from unisono._base.ids import MS, NodeId, seq_less
from unisono.testing.simulator.trace import (
    Crashed,
    Delivered,
    Fact,
    Installed,
    Process,
    Record,
    Ring,
    Sent,
    Synced,
    Trace,
)

_METHOD_NAMES: Final = {
    kind: "on_" + re.sub(r"(?<!^)([A-Z])", r"_\1", kind.__name__).lower()
    for kind in (*get_args(Record), *get_args(Fact))
}
Entry = TypeVar("Entry")


class Violation(Exception):
    """A violated property. `name` identifies it, and `time` is in virtual nanoseconds."""

    def __init__(self, name: str, time: int, text: str) -> None:
        super().__init__(f"{name}: at {time / MS:.6f} ms: {text}")
        self.name = name
        self.time = time
        self.text = text


class Checker:
    """The base class of checkers. `on_<record>` methods run live, and `conclude` at the end."""

    name = ""
    properties: tuple[tuple[str, str], ...] = ()
    """The identifier and a short description of each property that this checker verifies."""

    def attach(self, trace: Trace) -> None:
        """Subscribe this checker's `on_<record>` methods to `trace`."""
        for kind, method in _METHOD_NAMES.items():
            listener = getattr(self, method, None)
            if listener is not None:
                trace.listen(kind, listener)

    def conclude(self, time: int) -> None:
        """Run the checks that need the complete trace. Raises Violation if one fails."""

    def fail(self, time: int, text: str) -> Violation:
        """Return a `Violation` of this checker's property for the caller to raise."""
        return Violation(self.name, time, text)


class History:
    """The deliveries on each ring, and the messages that a new member is allowed to miss.

    On a ring with Corosync members, a message that was partly sent before a process joined reaches
    only the older members. Corosync (exec/totempg.c) continues a fragmented message across a ring
    change, so only an origin's first application message on a ring can have started before that
    ring. On an all-Unisono ring it is resent in full, so no member may miss it.
    """

    def __init__(self) -> None:
        self._first_delivery: dict[Ring, dict[int, Delivered]] = {}
        """The first delivery of each sequence number, by ring."""
        self._delivered: dict[tuple[Process, Ring], set[int]] = {}
        self._since: dict[Process, dict[NodeId, int]] = {}
        """For each process, the time since which it has shared a ring with each node."""
        self._since_in: dict[tuple[Process, Ring], dict[NodeId, int]] = {}
        self._sent: dict[tuple[NodeId, int], Sent] = {}
        self._ring: dict[Process, Ring] = {}
        self._all_unisono_rings: set[Ring] = set()
        self._first_seq: dict[tuple[Ring, NodeId], int] = {}

    def attach(self, trace: Trace) -> None:
        trace.listen(Sent, self.sent)
        trace.listen(Installed, self.installed)
        trace.listen(Synced, self.synced)
        trace.listen(Delivered, self.delivered)

    def sent(self, record: Sent) -> None:
        self._sent.setdefault((record.process.node, record.key), record)

    def installed(self, record: Installed) -> None:
        """Record when each newly joined node entered this process's view."""
        if record.regular:
            self._ring[record.process] = record.ring
            since = dict(self._since.get(record.process, {}))
            since.update((node, record.time) for node in record.joined)
            self._since[record.process] = self._since_in[record.process, record.ring] = since

    def synced(self, record: Synced) -> None:
        """Record all-Unisono rings, on which partly sent messages are resent in full."""
        if record.all_unisono:
            self._all_unisono_rings.add(self._ring[record.process])

    def delivered(self, record: Delivered) -> None:
        """Record the delivery, and track each origin's first application message on the ring."""
        ring = record.ring
        if ring is None:
            return
        self._first_delivery.setdefault(ring, {}).setdefault(record.seq, record)
        self._delivered.setdefault((record.process, ring), set()).add(record.seq)
        sent = self._sent.get((record.origin, record.key))
        if sent is None or sent.during_sync:
            return
        at = (ring, record.origin)
        first = self._first_seq.get(at)
        if first is None or seq_less(record.seq, first):
            self._first_seq[at] = record.seq

    def may_miss(self, process: Process, ring: Ring, seq: int, origin: NodeId, key: int) -> bool:
        """Return True if `process` is allowed to miss the given message of `ring`."""
        sent = self._sent.get((origin, key))
        return (
            sent is not None
            and not sent.during_sync
            and ring not in self._all_unisono_rings
            and self._first_seq.get((ring, origin)) == seq
            and sent.time < self._since_in.get((process, ring), {}).get(origin, -1)
        )

    def find_skipped(self, last: Delivered) -> Delivered | None:
        """Return an earlier delivery on the ring that the process of `last` illegally skipped.

        Return None if there is no such delivery.
        """
        process, ring = last.process, last.ring
        assert ring is not None, f"delivery has no known ring: {last}"
        seqs = self._delivered[process, ring]
        for seq, other in self._first_delivery[ring].items():
            if seq in seqs or not seq_less(seq, last.seq):
                continue
            if not self.may_miss(process, ring, seq, other.origin, other.key):
                return other
        return None


class HistoryChecker(Checker):
    """A checker with access to the shared `History`."""

    _history: History

    def attach(self, trace: Trace) -> None:
        """Subscribe to `trace` after the shared history, so that the history is updated first."""
        self._history = trace.observer(History)
        super().attach(trace)


class ViewChangeChecker(Checker, Generic[Entry]):
    """A checker that compares the logs of processes that made the same view change.

    Processes that move to different views, or crash before the next view, are not compared.
    """

    def __init__(self) -> None:
        self._ring: dict[Process, Ring] = {}
        self._log: dict[Process, list[Entry]] = {}
        self._moved: dict[tuple[Ring, Ring], tuple[Process, list[Entry]]] = {}

    def log(self, process: Process, entry: Entry) -> None:
        """Append an entry to the process's log for its current ring."""
        self._log.setdefault(process, []).append(entry)

    def on_crashed(self, record: Crashed) -> None:
        self._ring.pop(record.process, None)
        self._log.pop(record.process, None)

    def on_installed(self, record: Installed) -> None:
        """On a regular view, compare logs with the processes that made the same view change."""
        if not record.regular:
            return
        process, before = record.process, self._ring.get(record.process)
        log = self._log.pop(process, [])
        self._ring[process] = record.ring
        if before is not None:
            self._compare(record.time, process, (before, record.ring), log)

    def conclude(self, time: int) -> None:
        """Compare the logs of processes that end the run on the same ring."""
        for process, ring in self._ring.items():
            self._compare(time, process, (ring, ring), self._log.get(process, []))

    def _compare(
        self, time: int, process: Process, view_change: tuple[Ring, Ring], log: list[Entry]
    ) -> None:
        other, other_log = self._moved.setdefault(view_change, (process, log))
        if log != other_log:
            self.compare_logs(time, view_change, (process, log), (other, other_log))

    def compare_logs(
        self,
        time: int,
        view_change: tuple[Ring, Ring],
        first: tuple[Process, list[Entry]],
        second: tuple[Process, list[Entry]],
    ) -> None:
        """Raise Violation unless the difference between the two logs is legal."""
        raise NotImplementedError
