"""Valid and invalid traces for the checkers of splits. The token timeout is one second."""

from tests.simulation.checkers.splits import (
    BriefFaults,
    Conditions,
    EntitledQuorum,
    PauseChanged,
    QuorumNotified,
    SteadyMajority,
    TwoQuorateSides,
)
from unisono._base.ids import MS
from unisono.testing.simulator.trace import Crashed, Process, Ring, TokenPassed


def told(ms: int, node: int, *members: int, quorate: bool = True) -> QuorumNotified:
    return QuorumNotified(ms * MS, Process(node, 1), quorate, ms, frozenset(members))


def token(ms: int, seq: int) -> TokenPassed:
    return TokenPassed(ms * MS, Process(1, 1), Ring(1, 0, 0), seq, 0, 0, 0, b"")


WHOLE = [told(0, node, 1, 2, 3) for node in (1, 2, 3)]
STALL = [token(0, 1), token(1_100, 1), token(2_200, 2)]
MOVED = told(2_200, 1, 1, 2)
PAUSE, RESUME = PauseChanged(0, 3, True), PauseChanged(9_000 * MS, 3, False)
RESTARTS = [Crashed(1, Process(node, 1), False) for node in (1, 2)]
DEADLINES = [
    ("early exclusion", [MOVED], 2_200),
    ("clean split", [Conditions(0, is_clean_split=True), *STALL, MOVED], 2_438),
    ("several faults", [*STALL, MOVED], 3_438),
    ("newcomers", [*RESTARTS, MOVED], 4_638),
    ("early exclusion in a pause", [PAUSE, MOVED, RESUME], 9_500),
    ("the same with leases", [Conditions(0, is_fast=True), PAUSE, MOVED, RESUME], 9_000),
    ("paused rival", [MOVED, PauseChanged(2_200 * MS, 1, True), RESUME._replace(node=1)], 9_000),
    ("pause", [PAUSE, *STALL, MOVED, RESUME], 11_438),
    ("stopped clock", [PAUSE._replace(stops_clock=True), MOVED, RESUME], 11_438),
]
"""Ways to drop node 3, each with the time by which it must give up quorum."""


def splits(late_ms: int) -> list[tuple[str, TwoQuorateSides, list[object]]]:
    return [
        (name, TwoQuorateSides(), [*WHOLE, *records, told(ms + late_ms, 3, 3, quorate=False)])
        for name, records, ms in DEADLINES
    ]


LATER = Conditions(60_000 * MS)
ENTITLED, BRIEF = Conditions(0, entitled=frozenset((1, 2))), Conditions(0, is_brief=True)
LAPSE, BACK = told(3_000, 3, 1, 2, 3, quorate=False), told(4_000, 3, 1, 2, 3)
VALID = [
    *splits(0),
    ("others move on", SteadyMajority(), [*WHOLE, MOVED, told(2_200, 2, 1, 2), LAPSE, BACK]),
    ("leases lapse", SteadyMajority(), [Conditions(0, is_fast=True), *WHOLE, LAPSE, BACK]),
    (
        "two_node",
        TwoQuorateSides(),
        [Conditions(0, is_two_node=True), told(1, 1, 1), told(1, 2, 2), LATER],
    ),
    ("a node joins", TwoQuorateSides(), [MOVED, told(3_000, 3, 1, 2, 3), LATER]),
    ("minority", EntitledQuorum(), [ENTITLED, told(1, 3, 3, quorate=False)]),
    ("same members", BriefFaults(), [*WHOLE, BRIEF, told(1, 1, 1, 2, 3)]),
]
INVALID = [
    *splits(10),
    ("all stay together", SteadyMajority(), [*WHOLE, LAPSE, BACK]),
    ("disjoint rings", TwoQuorateSides(), [MOVED, told(3_000, 3, 3)._replace(ring_seq=1), LATER]),
    (
        "quorum returns on the old ring",
        TwoQuorateSides(),
        [MOVED, told(3_000, 3, 1, 2, 3)._replace(ring_seq=0), LATER],
    ),
    ("majority", EntitledQuorum(), [ENTITLED, told(1, 2, 2, quorate=False)]),
    ("node removed", BriefFaults(), [*WHOLE, BRIEF, MOVED]),
]
