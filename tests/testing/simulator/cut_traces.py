"""Valid and invalid traces for the checkers of quorum under link cuts."""

from collections.abc import Sequence

from tests.simulation.checkers.cuts import SingleQuorum, StableMajority
from tests.testing.simulator.traces import R1, R2, boot, crash, entering, p
from unisono._base.ids import SECOND
from unisono.testing.simulator.checkers import Checker
from unisono.testing.simulator.trace import Fact, Faulted, QuorumReported, Record


def reports(node: int, quorate: bool, second: float = 0) -> QuorumReported:
    return QuorumReported(int(second * SECOND), p(node), quorate)


def enters(node: int, second: float = 0) -> Record:
    ring, members = (R1, (1, 2, 3)) if second == 0 else (R2, (2, 3))
    return entering(node, ring, members, members, time=int(second * SECOND))


CONNECTED = [
    *(boot(node) for node in (1, 2, 3)),
    *(enters(node) for node in (1, 2, 3)),
    *(reports(node, True) for node in (1, 2, 3)),
]
PARTITIONED = [*CONNECTED, Faulted(SECOND, "cut"), enters(2, 3), reports(2, True, 3), enters(3, 3)]

VALID: list[tuple[str, Checker, Sequence[Record | Fact]]] = [
    ("all nodes on one ring", SingleQuorum(), CONNECTED),
    (
        "minority loses quorum in time",
        SingleQuorum(),
        [*PARTITIONED, reports(1, False, 5), reports(2, True, 9)],
    ),
    ("minority crashes in time", SingleQuorum(), [*PARTITIONED, crash(1), reports(2, True, 9)]),
    (
        "majority is quorate",
        StableMajority(),
        [*PARTITIONED, reports(3, True, 3), reports(1, False, 5)],
    ),
]
INVALID: list[tuple[str, Checker, Sequence[Record | Fact]]] = [
    ("minority stays quorate", SingleQuorum(), [*PARTITIONED, reports(2, True, 5.3)]),
    ("one member is not quorate", StableMajority(), PARTITIONED),
    ("quorum comes too late", StableMajority(), [*PARTITIONED, reports(3, True, 8)]),
    (
        "ring breaks again",
        StableMajority(),
        [*PARTITIONED, reports(3, True, 3), enters(2, 9), enters(3, 9)],
    ),
]
