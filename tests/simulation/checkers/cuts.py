"""Checkers for quorum under link cuts. See Corosync's exec/votequorum.c and votequorum(5)."""

from typing import Final

from unisono._base.ids import MS, NodeId
from unisono.testing.simulator.checkers.checker import Checker
from unisono.testing.simulator.trace import (
    Crashed,
    Faulted,
    Installed,
    Process,
    QuorumReported,
    Ring,
)

TIMEOUTS_NS: Final = 2_200 * MS
"""The sum of the token and consensus timeouts when the token timeout is one second."""


class SingleQuorum(Checker):
    """Detects two processes on different rings that both report quorum for too long.

    It uses the quorum state that daemons report to their clients. It applies only to runs with
    network faults alone, since a paused process cannot retract its report. In Corosync's
    exec/votequorum.c, by contrast, a node remains quorate while it has no ring.
    """

    name = "single quorum"
    properties = (
        (
            "single quorum",
            "two rings are never both quorate for longer than the token and consensus timeouts",
        ),
    )

    def __init__(self, limit_ns: int = TIMEOUTS_NS) -> None:
        self._limit_ns = limit_ns
        self._rings: dict[Process, Ring] = {}
        self._quorate: set[Process] = set()
        self._since: dict[frozenset[Process], int] = {}
        """For each pair of processes that are quorate on different rings, the time this began."""

    def on_installed(self, record: Installed) -> None:
        if record.regular:
            self._rings[record.process] = record.ring
            self._compare(record.time)

    def on_quorum_reported(self, fact: QuorumReported) -> None:
        if fact.quorate:
            self._quorate.add(fact.process)
        else:
            self._quorate.discard(fact.process)
        self._compare(fact.time)

    def on_crashed(self, record: Crashed) -> None:
        self._quorate.discard(record.process)
        self._compare(record.time)

    def conclude(self, time: int) -> None:
        self._compare(time)

    def _compare(self, time: int) -> None:
        before, self._since = self._since, {}
        for first in self._quorate:
            for other in self._quorate:
                if self._rings[first] == self._rings[other]:
                    continue
                pair = frozenset((first, other))
                self._since[pair] = before.get(pair, time)
        for pair, since in before.items():
            if time - since > self._limit_ns:
                rings = ", ".join(
                    f"{process} on {self._rings[process]}" for process in sorted(pair)
                )
                raise self.fail(
                    time,
                    f"two rings were quorate for {(time - since) / MS:g} ms (limit "
                    f"{self._limit_ns / MS:g} ms): {rings}",
                )


STABILISE_TIMEOUTS = 3
"""The time a majority has to form a stable ring, in multiples of token plus consensus timeout."""


class StableMajority(Checker):
    """Detects the lack of a quorate ring that formed soon after the last fault and stayed up.

    It applies to secure-transport runs in which link cuts are the only faults and a fully connected
    majority remains. Compare knet, which declares a node down if it gets no reply from it, and
    corosync issues 659 and 760.
    """

    name = "standing majority"
    properties = (("standing majority", "a fully connected majority forms a stable, quorate ring"),)

    def __init__(self, limit_ns: int = TIMEOUTS_NS) -> None:
        self._limit_ns = STABILISE_TIMEOUTS * limit_ns
        self._last_fault_ns = 0
        self._views: dict[Process, tuple[Ring, frozenset[NodeId]]] = {}
        self._quorate_since: dict[Process, int] = {}
        """For each quorate process, the time at which it became quorate on its current ring."""

    def on_faulted(self, record: Faulted) -> None:
        self._last_fault_ns = record.time

    def on_installed(self, record: Installed) -> None:
        self._quorate_since.pop(record.process, None)
        if record.regular:
            self._views[record.process] = record.ring, frozenset(record.members)

    def on_quorum_reported(self, fact: QuorumReported) -> None:
        if fact.quorate:
            self._quorate_since.setdefault(fact.process, fact.time)
        else:
            self._quorate_since.pop(fact.process, None)

    def conclude(self, time: int) -> None:
        if not any(map(self._is_stable, set(self._views.values()))):
            found = "; ".join(
                f"{process} {'quorate' if process in self._quorate_since else 'inquorate'} on "
                f"{ring} of {sorted(members)} since {self._quorate_since.get(process, 0) / MS:g} "
                "ms"
                for process, (ring, members) in sorted(self._views.items())
            )
            raise self.fail(
                time,
                f"no stable majority after the last fault at {self._last_fault_ns / MS:g} ms: "
                f"{found}",
            )

    def _is_stable(self, view: tuple[Ring, frozenset[NodeId]]) -> bool:
        """Return True if the view's members all became quorate in time."""
        members = view[1]
        view_state = {
            process.node
            for process, since in self._quorate_since.items()
            if self._views[process] == view and since <= self._last_fault_ns + self._limit_ns
        }
        return view_state == members
