"""Valid and invalid traces for the checkers of quorum under link cuts."""

from collections.abc import Sequence

from tests.testing.simulator.traces import R1, R2, boot, crash, entering, p
from unisono._base.ids import SECOND, NodeId
from unisono.testing._simulator.checkers import Checker, SingleQuorum, StandingMajority
from unisono.testing._simulator.trace import Claimed, Fact, Faulted, Record


def says(node: int, quorate: bool, second: float = 0) -> Claimed:
    return Claimed(int(second * SECOND), p(node), quorate)


def enters(node: int, second: float = 0) -> Record:
    ring, members = (R1, (1, 2, 3)) if second == 0 else (R2, (2, 3))
    return entering(node, ring, members, members, time=int(second * SECOND))


WHOLE = [
    *(boot(node) for node in (1, 2, 3)),
    *(enters(node) for node in (1, 2, 3)),
    *(says(node, True) for node in (1, 2, 3)),
]
PARTED = [*WHOLE, Faulted(SECOND, "cut"), enters(2, 3), says(2, True, 3), enters(3, 3)]
CUT = [(NodeId(1), NodeId(2))]

LEGAL: list[tuple[str, Checker, Sequence[Record | Fact]]] = [
    ("all on one ring", SingleQuorum(), WHOLE),
    ("one finds out in time", SingleQuorum(), [*PARTED, says(1, False, 5), says(2, True, 9)]),
    ("one dies in time", SingleQuorum(), [*PARTED, crash(1), says(2, True, 9)]),
    ("two serve", StandingMajority(cut=CUT), [*PARTED, says(3, True, 3), says(1, False, 5)]),
]
BROKEN: list[tuple[str, Checker, Sequence[Record | Fact]]] = [
    ("one never finds out", SingleQuorum(), [*PARTED, says(2, True, 5.3)]),
    ("one of two is not ready", StandingMajority(cut=CUT), PARTED),
    ("too late", StandingMajority(cut=CUT), [*PARTED, says(3, True, 8)]),
    ("a pair on the ring is cut", StandingMajority(cut=CUT), [*WHOLE, Faulted(SECOND, "cut")]),
    (
        "it breaks again",
        StandingMajority(cut=CUT),
        [*PARTED, says(3, True, 3), enters(2, 9), enters(3, 9)],
    ),
]
