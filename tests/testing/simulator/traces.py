"""Helpers for writing the traces with which the checkers are tested."""

from collections.abc import Sequence

from unisono._base.ids import NodeId
from unisono.testing.simulator.checkers import Checker
from unisono.testing.simulator.trace import (
    Booted,
    Crashed,
    Delivered,
    Fact,
    Installed,
    Process,
    Record,
    Ring,
    Sent,
    Trace,
)

R1, R2, R3 = (Ring(NodeId(1), seq, 0) for seq in (4, 8, 12))


def p(node: int, incarnation: int = 1) -> Process:
    return Process(NodeId(node), incarnation)


def boot(node: int, incarnation: int = 1, ring_seq: int = 1, kept: bool = True) -> Booted:
    return Booted(0, p(node, incarnation), ring_seq, kept)


def crash(node: int, incarnation: int = 1) -> Crashed:
    return Crashed(0, p(node, incarnation), False)


def sent(node: int, key: int, *, safe: bool = False, sync: bool = False, time: int = 0) -> Sent:
    return Sent(time, p(node), key, safe, sync)


def delivered(
    node: int, key: int, ring: Ring, seq: int, origin: int = 1, incarnation: int = 1
) -> Delivered:
    return Delivered(0, p(node, incarnation), NodeId(origin), key, ring, seq)


def view(
    node: int,
    ring: Ring,
    members: Sequence[int],
    trans: Sequence[int],
    old: Sequence[int] = (),
    incarnation: int = 1,
    time: int = 0,
) -> list[Record]:
    """Return a transitional view of `trans`, a subset of `old`, and the next regular view."""
    return [
        leaving(node, ring, trans, old, incarnation),
        entering(node, ring, members, trans, incarnation, time),
    ]


def leaving(
    node: int, ring: Ring, trans: Sequence[int], old: Sequence[int], incarnation: int = 1
) -> Installed:
    left = tuple(NodeId(n) for n in old if n not in trans)
    return Installed(0, p(node, incarnation), False, ring, tuple(map(NodeId, trans)), left, ())


def entering(
    node: int,
    ring: Ring,
    members: Sequence[int],
    trans: Sequence[int],
    incarnation: int = 1,
    time: int = 0,
) -> Installed:
    joined = tuple(NodeId(n) for n in members if n not in trans)
    return Installed(
        time, p(node, incarnation), True, ring, tuple(map(NodeId, members)), (), joined
    )


def run_checker(checker: Checker, records: Sequence[Record | Fact]) -> None:
    trace = Trace()
    checker.attach(trace)
    for record in records:
        if isinstance(record, tuple):
            trace.emit(record)
        else:
            trace.add(record)
    checker.conclude(0)


BOTH_IN_R1 = [*view(1, R1, (1, 2), ()), *view(2, R1, (1, 2), ())]
BOTH_TO_R2 = [*view(1, R2, (1, 2), (1, 2), (1, 2)), *view(2, R2, (1, 2), (1, 2), (1, 2))]
