"""Valid and invalid traces for the membership, token, sync, resource and quorum checkers."""

from collections.abc import Sequence

from tests.testing.simulator.traces import (
    BOTH_IN_R1,
    R1,
    R2,
    R3,
    boot,
    crash,
    delivered,
    entering,
    leaving,
    p,
    sent,
    view,
)
from unisono._base.ids import MS, NodeId
from unisono.engine.config.settings import QuorumSettings
from unisono.testing.simulator.checkers import Checker
from unisono.testing.simulator.checkers.delivery import ObligationSet
from unisono.testing.simulator.checkers.membership import (
    ConfigurationConsistency,
    SelfInclusion,
    TransitionalAgreement,
)
from unisono.testing.simulator.checkers.ordering import (
    AruSafety,
    SequenceUniqueness,
    TokenUniqueness,
)
from unisono.testing.simulator.checkers.resources import BoundedMemory, Quiescence
from unisono.testing.simulator.checkers.sync import SyncBarrier
from unisono.testing.simulator.checkers.votes import Quorum, QuorumAgreement, QuorumOverlap
from unisono.testing.simulator.trace import (
    Fact,
    IdleMeasured,
    McastSent,
    McastsReceived,
    MemoryMeasured,
    QuorumEvaluated,
    Record,
    Ring,
    RoundDelivered,
    RoundSent,
    Synced,
    TokenPassed,
    VotesDelivered,
)

ELSEWHERE = Ring(NodeId(2), 8, 0)
THREE_IN_R1 = [step for node in (1, 2, 3) for step in view(node, R1, (1, 2, 3), ())]


def token(
    node: int, number: int, *, seq: int = 0, aru: int = 0, rtr: int = 0, ring: Ring = R1
) -> TokenPassed:
    datagram = b"%d %d %d %d %d" % (node, number, seq, aru, rtr)
    return TokenPassed(0, p(node), ring, number, seq, aru, rtr, datagram)


def mcast_sent(node: int, seq: int, datagram: bytes = b"x", ring: Ring = R1) -> McastSent:
    return McastSent(0, p(node), ring, seq, datagram)


def received(node: int, *seqs: int) -> McastsReceived:
    return McastsReceived(p(node), R1, list(seqs))


def round_sent(node: int) -> RoundSent:
    return RoundSent(0, p(node), R1)


def round_delivered(node: int, origin: int) -> RoundDelivered:
    return RoundDelivered(0, p(node), R1, NodeId(origin))


def synced(node: int, *, all_unisono: bool = True) -> Synced:
    return Synced(0, p(node), all_unisono)


def votes(
    node: int, *origins: int, expected: int = 3, waits_for_all: bool = False
) -> list[VotesDelivered]:
    return [
        VotesDelivered(0, p(node), NodeId(each), 1, expected, False, waits_for_all)
        for each in origins
    ]


def verdict(
    node: int, quorate: bool, total: int, expected: int = 3, quorum: int = 2
) -> QuorumEvaluated:
    return QuorumEvaluated(0, p(node), quorate, total, expected, quorum)


def with_device(node: int) -> QuorumEvaluated:
    return verdict(node, True, 3, expected=5, quorum=3)._replace(device_votes=1)


def idled(datagrams: int, log_events: int = 0) -> IdleMeasured:
    return IdleMeasured(1_010 * MS, 10 * MS, 2, datagrams, log_events, 100 * MS, 50 * MS, 200 * MS)


def measured(part: str, objects: int, payload: int = 0) -> MemoryMeasured:
    return MemoryMeasured(0, p(1), part, objects, payload, nodes=2, groups=0, clients=0)


TIE = QuorumSettings(auto_tie_breaker=True)
SPLIT = [
    *(*view(1, R2, (1,), ()), *view(2, ELSEWHERE, (2,), ())),
    verdict(1, True, 1),
]
"""A split after which node 1 is quorate on its own."""

VALID: list[tuple[str, Checker, Sequence[Record | Fact]]] = [
    ("first transitional view is a singleton", SelfInclusion(), [*view(1, R1, (1, 2), (1,))]),
    ("first transitional view is empty", SelfInclusion(), [*view(1, R1, (1, 2), ())]),
    (
        "merge of two rings",
        TransitionalAgreement(),
        [
            *THREE_IN_R1,
            *view(3, Ring(NodeId(3), 8, 0), (3,), (3,), (1, 2, 3)),
            *(step for node in (1, 2) for step in view(node, R3, (1, 2, 3), (1, 2), (1, 2, 3))),
            *view(3, R3, (1, 2, 3), (3,), (3,)),
        ],
    ),
    (
        "member never installs the transitional view",
        TransitionalAgreement(),
        [
            *BOTH_IN_R1,
            *view(1, R2, (1, 2), (1, 2), (1, 2)),
            *view(2, R3, (2,), (2,), (1, 2)),
        ],
    ),
    (
        "installed by all members",
        ConfigurationConsistency(),
        [*BOTH_IN_R1, synced(1), *view(1, R2, (1, 2), (1, 2), (1, 2))],
    ),
    (
        "member never installs the view",
        ConfigurationConsistency(),
        [*view(1, R1, (1, 2), ()), crash(2), *view(1, R2, (1,), (1,), (1, 2))],
    ),
    (
        "gap before a transitional member's message",
        ObligationSet(),
        [
            *THREE_IN_R1,
            delivered(3, 7, R1, 1, origin=3),
            leaving(1, R2, (1, 2), (1, 2, 3)),
            delivered(1, 8, R1, 2, origin=2),
        ],
    ),
    (
        "no gap before a departed member's message",
        ObligationSet(),
        [
            *THREE_IN_R1,
            delivered(3, 7, R1, 1, origin=3),
            delivered(1, 7, R1, 1, origin=3),
            leaving(1, R2, (1, 2), (1, 2, 3)),
            delivered(1, 8, R1, 2, origin=3),
        ],
    ),
    ("retransmitted token", TokenUniqueness(), [token(1, 0), token(2, 1), token(2, 1)]),
    ("different ring", TokenUniqueness(), [token(1, 0), token(1, 0, seq=5, ring=R2)]),
    ("token_seq wraps around", TokenUniqueness(), [token(1, 0xFFFF_FFFF), token(1, 1)]),
    (
        "retransmitted message",
        SequenceUniqueness(),
        [mcast_sent(1, 1), mcast_sent(2, 1), mcast_sent(1, 2, b"y")],
    ),
    (
        "same sequence on another ring",
        SequenceUniqueness(),
        [mcast_sent(1, 1), mcast_sent(1, 1, b"y", R2)],
    ),
    (
        "received by all",
        AruSafety(),
        [
            *(mcast_sent(1, 1), token(1, 0, seq=1), received(2, 1), token(2, 1, seq=1, aru=1)),
            *(token(1, 2, seq=1, aru=1), token(2, 3, seq=1, aru=1), token(1, 4, seq=1, aru=1)),
        ],
    ),
    (
        "late message fills the gap",
        AruSafety(),
        [received(2, 2, 3), token(2, 1, seq=3), received(2, 1), token(2, 3, seq=3, aru=3)],
    ),
    (
        "rounds in order",
        SyncBarrier(),
        [
            *BOTH_IN_R1,
            *(
                round_sent(1),
                round_delivered(1, 1),
                round_delivered(1, 2),
                round_sent(1),
                round_delivered(1, 2),
                round_delivered(1, 1),
            ),
            *(synced(1), round_sent(2), round_delivered(2, 1), round_delivered(2, 2), synced(2)),
        ],
    ),
    ("retransmit requests at the limit", BoundedMemory(), [token(1, 0, seq=16_384, rtr=30)]),
    ("first token of a ring", BoundedMemory(), [token(1, 0, aru=0xFFFF_FFFF)]),
    (
        "within the memory budget",
        BoundedMemory(),
        [measured("ring", 120, 100), measured("services", 300, 2_000)],
    ),
    (
        "one rotation per hold period",
        Quiescence(),
        [boot(1), synced(1, all_unisono=False), idled(2 * 10 + 5)],
    ),
    (
        "one rotation per all-Unisono hold period",
        Quiescence(),
        [boot(1), synced(1), idled(2 * 20 + 5)],
    ),
    (
        "not idle",
        Quiescence(),
        [boot(1), synced(1), sent(1, 7, time=20 * MS), idled(5_000)],
    ),
    (
        "majority and minority",
        Quorum(),
        [
            *(*view(1, R1, (1, 2), ()), *votes(1, 1, 2), verdict(1, True, 2)),
            *(*view(3, ELSEWHERE, (3,), ()), *votes(3, 3), verdict(3, False, 1)),
        ],
    ),
    (
        "successive majorities",
        Quorum(),
        [
            *(*view(1, R1, (1, 2), ()), *votes(1, 1, 2), verdict(1, True, 2)),
            *(*view(3, ELSEWHERE, (2, 3), ()), *votes(3, 2, 3), verdict(3, True, 2)),
        ],
    ),
    (
        "wait_for_all",
        Quorum(),
        [*view(1, R1, (1, 2), ()), *votes(1, 1, 2, waits_for_all=True), verdict(1, False, 2)],
    ),
    (
        "half of the votes with a tie breaker",
        Quorum(TIE),
        [*view(1, R1, (1,), ()), *votes(1, 1, expected=2), verdict(1, True, 1, 2)],
    ),
    (
        "one decision per ring",
        QuorumAgreement(),
        [*BOTH_IN_R1, verdict(1, True, 2), verdict(2, True, 2), *SPLIT],
    ),
    (
        "exempt node lacks the device's vote",
        QuorumAgreement(may_lack_device=[NodeId(2)]),
        [*BOTH_IN_R1, with_device(1), verdict(2, False, 2, expected=5, quorum=3)],
    ),
    ("overlapping quorums", QuorumOverlap(TIE), [*BOTH_IN_R1, verdict(1, True, 2), *SPLIT]),
    (
        "two_node relies on fencing",
        QuorumOverlap(QuorumSettings(two_node=True)),
        [*SPLIT, verdict(2, True, 1)],
    ),
]

INVALID: list[tuple[str, Checker, Sequence[Record | Fact]]] = [
    ("regular view without self", SelfInclusion(), [*view(2, R1, (1,), ())]),
    (
        "transitional view without self",
        SelfInclusion(),
        [*BOTH_IN_R1, leaving(1, R2, (2,), (1, 2))],
    ),
    ("other nodes in the first transitional view", SelfInclusion(), [leaving(1, R1, (1, 2), ())]),
    (
        "different transitional members",
        TransitionalAgreement(),
        [*BOTH_IN_R1, leaving(1, R2, (1, 2), (1, 2)), leaving(2, R2, (2,), (1, 2))],
    ),
    (
        "member from the same ring omitted",
        TransitionalAgreement(),
        [*BOTH_IN_R1, leaving(1, R2, (2,), (1, 2)), leaving(2, R2, (2,), (1, 2))],
    ),
    (
        "member from another view",
        TransitionalAgreement(),
        [
            *BOTH_IN_R1,
            *view(2, ELSEWHERE, (2,), (2,), (1, 2)),
            leaving(1, R3, (1, 2), (1, 2)),
            leaving(2, R3, (2,), (2,)),
        ],
    ),
    (
        "transitional member never installed the view",
        ConfigurationConsistency(),
        [*view(1, R1, (1, 2), ()), leaving(1, R2, (1, 2), (1, 2))],
    ),
    (
        "synced member never installed the view",
        ConfigurationConsistency(),
        [*view(1, R1, (1, 2), ()), synced(1)],
    ),
    (
        "gap before a departed member's message",
        ObligationSet(),
        [
            *THREE_IN_R1,
            leaving(1, R2, (1, 2), (1, 2, 3)),
            delivered(1, 8, R1, 2, origin=3),
            entering(1, R2, (1, 2), (1, 2)),
            delivered(3, 7, R1, 1, origin=3),
        ],
    ),
    ("token handled twice", TokenUniqueness(), [token(1, 0), token(2, 1), token(3, 1)]),
    ("duplicate token_seq", TokenUniqueness(), [token(1, 1), token(2, 2), token(1, 2)]),
    ("two versions of one token", TokenUniqueness(), [token(1, 1), token(1, 1, seq=5)]),
    ("decreasing token_seq", TokenUniqueness(), [token(1, 5), token(1, 3)]),
    (
        "two messages with one sequence",
        SequenceUniqueness(),
        [mcast_sent(1, 1), mcast_sent(2, 1, b"y")],
    ),
    ("aru above the sender's", AruSafety(), [received(2, 1, 3), token(2, 1, seq=3, aru=3)]),
    (
        "aru above a member's",
        AruSafety(),
        [
            *(mcast_sent(1, 1), token(1, 0, seq=1), token(2, 1, seq=1), received(3, 1)),
            *(token(3, 2, seq=1, aru=1), token(1, 3, seq=1, aru=1), token(2, 4, seq=1)),
            *(token(3, 5, seq=1, aru=1), token(1, 6, seq=1, aru=1)),
        ],
    ),
    (
        "second round starts early",
        SyncBarrier(),
        [*BOTH_IN_R1, round_sent(1), round_delivered(1, 1), round_sent(1)],
    ),
    (
        "sync ends early",
        SyncBarrier(),
        [*BOTH_IN_R1, round_sent(1), round_delivered(1, 1), round_delivered(1, 1), synced(1)],
    ),
    (
        "sync ends at different positions",
        SyncBarrier(),
        [
            *(*BOTH_IN_R1, delivered(1, 7, R1, 1), delivered(2, 7, R1, 1), synced(1)),
            *(delivered(2, 8, R1, 2), synced(2)),
        ],
    ),
    (
        "sync ends outside a view",
        SyncBarrier(),
        [*BOTH_IN_R1, leaving(1, R2, (1,), (1, 2)), synced(1)],
    ),
    ("too many retransmit requests", BoundedMemory(), [token(1, 0, rtr=31)]),
    ("too many stored messages", BoundedMemory(), [token(1, 0, seq=16_385)]),
    ("leaked objects", BoundedMemory(), [measured("ring", 1_000)]),
    ("leaked routes", BoundedMemory(), [measured("cache of routes", 1_500, 100_000)]),
    ("leaked bytes", BoundedMemory(), [measured("services", 300, 100_000)]),
    (
        "token not held",
        Quiescence(),
        [boot(1), synced(1, all_unisono=False), idled(2 * 12 + 8)],
    ),
    ("excessive logging", Quiescence(), [boot(1), synced(1), idled(20, 5_000)]),
    (
        "both halves quorate",
        Quorum(),
        [
            *(*view(1, R1, (1, 2), ()), *votes(1, 1, 2, expected=2), verdict(1, True, 2, 2)),
            *(*view(3, ELSEWHERE, (3, 4), ()), *votes(3, 3, 4, expected=2)),
            verdict(3, True, 2, 2),
        ],
    ),
    (
        "quorate minority",
        Quorum(),
        [*view(3, R1, (3,), ()), *votes(3, 3), verdict(3, True, 1)],
    ),
    (
        "inquorate majority",
        Quorum(),
        [*view(1, R1, (1, 2), ()), *votes(1, 1, 2), verdict(1, False, 2)],
    ),
    (
        "missing votes",
        Quorum(),
        [*view(1, R1, (1, 2), ()), *votes(1, 1), verdict(1, True, 2)],
    ),
    (
        "miscounted votes",
        Quorum(),
        [*view(1, R1, (1, 2), ()), *votes(1, 1, 2), verdict(1, True, 3)],
    ),
    (
        "quorum below a majority",
        Quorum(),
        [*view(1, R1, (1, 2), ()), *votes(1, 1, 2, expected=4), verdict(1, True, 2, 4)],
    ),
    (
        "wait_for_all ignored",
        Quorum(),
        [*view(1, R1, (1, 2), ()), *votes(1, 1, 2, waits_for_all=True), verdict(1, True, 2)],
    ),
    (
        "different decisions on one ring",
        QuorumAgreement(),
        [*BOTH_IN_R1, verdict(1, True, 2), verdict(2, False, 2)],
    ),
    (
        "different expected votes on one ring",
        QuorumAgreement(),
        [*BOTH_IN_R1, verdict(1, True, 2), verdict(2, True, 2, expected=2)],
    ),
    (
        "another node lacks the device's vote",
        QuorumAgreement(may_lack_device=[NodeId(1)]),
        [*BOTH_IN_R1, with_device(1), verdict(2, False, 2, expected=5, quorum=3)],
    ),
    (
        "exempt node lacks a member's vote",
        QuorumAgreement(may_lack_device=[NodeId(2)]),
        [*BOTH_IN_R1, with_device(1), verdict(2, False, 1, expected=5, quorum=3)],
    ),
    (
        "exempt node is quorate without the deciding vote",
        QuorumAgreement(may_lack_device=[NodeId(2)]),
        [*BOTH_IN_R1, with_device(1), verdict(2, True, 2, expected=5, quorum=3)],
    ),
    ("both halves quorate with a tie breaker", QuorumOverlap(TIE), [*SPLIT, verdict(2, True, 1)]),
]
