"""Valid and invalid traces for the process group and settings checkers."""

from collections.abc import Sequence

from unisono._base.ids import NodeId
from unisono.testing.simulator.checkers import Checker
from unisono.testing.simulator.checkers.groups import (
    Commits,
    GroupAgreement,
    GroupIntegrity,
    NoStaleMembers,
)
from unisono.testing.simulator.checkers.sync import CommonSettings
from unisono.testing.simulator.trace import (
    ClientEnded,
    ClientStarted,
    GroupCommitted,
    GroupDelivered,
    GroupSent,
    GroupViewed,
    Installed,
    Member,
    Process,
    Reconfigured,
    Record,
    Ring,
    Synced,
)

A, B, C = (Member(NodeId(node), 100 + node) for node in (1, 2, 3))
GROUP = b"red"
JOIN, LEAVE, NODEDOWN = 1, 2, 3


def host(member: Member) -> Process:
    return Process(member.node, 1)


def start(member: Member) -> ClientStarted:
    return ClientStarted(0, host(member), member, GROUP, True)


def end(member: Member, died: bool) -> ClientEnded:
    return ClientEnded(0, host(member), member, GROUP, died)


def send(member: Member, key: int) -> GroupSent:
    return GroupSent(0, host(member), member, GROUP, key, False)


def commit(member: Member, key: int, doubt: str = "") -> GroupCommitted:
    return GroupCommitted(0, host(member), member, GROUP, key, doubt)


def get(member: Member, key: int, sender: Member = A) -> GroupDelivered:
    return GroupDelivered(0, host(member), member, GROUP, sender, key)


def see(
    member: Member,
    members: Sequence[Member],
    joined: Sequence[Member] = (),
    left: Sequence[Member] = (),
    reason: int = 0,
) -> GroupViewed:
    return GroupViewed(
        0,
        host(member),
        member,
        GROUP,
        tuple(members),
        tuple((each, reason or JOIN) for each in joined),
        tuple((each, reason or LEAVE) for each in left),
    )


def ring(node: int, seq: int, members: Sequence[int]) -> list[Record]:
    process = Process(NodeId(node), 1)
    nodes = tuple(map(NodeId, members))
    regular = Installed(0, process, True, Ring(NodeId(1), seq, 0), nodes, (), ())
    return [regular, Synced(0, process, True)]


TOGETHER = [
    *ring(1, 4, (1, 2)),
    *ring(2, 4, (1, 2)),
    start(A),
    start(B),
    see(A, (A,), (A,)),
    see(A, (A, B), (B,)),
    see(B, (A, B), (B,)),
]


def take(node: int, what: str) -> Reconfigured:
    return Reconfigured(0, Process(NodeId(node), 1), what)


VALID: list[tuple[str, Checker, list[Record]]] = [
    (
        "settings diverge only after a partition",
        CommonSettings(),
        [
            *ring(1, 4, (1, 2)),
            *ring(2, 4, (1, 2)),
            take(1, "a"),
            take(2, "a"),
            *ring(1, 8, (1,)),
            take(1, "b"),
            *ring(2, 9, (2,)),
        ],
    ),
    ("delivered to all and to the sender", GroupIntegrity(), [send(A, 7), get(B, 7), get(A, 7)]),
    ("sender crashes with a pending message", GroupIntegrity(), [send(A, 7), end(A, True)]),
    (
        "delivered, exempt by crash, or unknown",
        Commits(),
        [
            *TOGETHER,
            commit(A, 7),
            get(A, 7),
            get(B, 7),
            commit(A, 8),
            get(A, 8),
            end(B, True),
            commit(A, 9, "unknown"),
        ],
    ),
    ("same events", GroupAgreement(), [*TOGETHER, get(A, 7), get(B, 7)]),
    (
        "message before the other joined",
        GroupAgreement(),
        [
            *ring(1, 4, (1, 2)),
            *ring(2, 4, (1, 2)),
            see(A, (A,), (A,)),
            get(A, 7),
            see(A, (A, B), (B,)),
            see(B, (A, B), (B,)),
        ],
    ),
    (
        "message after the other left",
        GroupAgreement(),
        [*TOGETHER, see(A, (A,), (), (B,)), see(B, (A,), (), (B,)), get(A, 7)],
    ),
    ("crashed client saw fewer events", GroupAgreement(), [*TOGETHER, get(A, 7), end(B, True)]),
    (
        "different rings",
        GroupAgreement(),
        [*TOGETHER, *ring(1, 8, (1,)), get(A, 7), *ring(2, 12, (2,))],
    ),
    (
        "leave during sync",
        GroupAgreement(),
        [
            *TOGETHER,
            *ring(1, 8, (1, 2))[:1],
            *ring(2, 8, (1, 2))[:1],
            see(A, (A,), (), (B,)),
            see(B, (A,), (), (B,)),
            end(B, False),
            *ring(1, 8, (1, 2))[1:],
            *ring(2, 8, (1, 2))[1:],
            get(A, 7),
            *ring(1, 12, (1, 2)),
            *ring(2, 12, (1, 2)),
        ],
    ),
    ("all members are live", NoStaleMembers(), TOGETHER),
    (
        "member leaves with its node",
        NoStaleMembers(),
        [*TOGETHER, end(B, True), see(A, (A,), (), (B,), NODEDOWN), *ring(1, 8, (1,))],
    ),
]

INVALID: list[tuple[str, Checker, list[Record]]] = [
    (
        "only one member applies the change",
        CommonSettings(),
        [*ring(1, 4, (1, 2)), *ring(2, 4, (1, 2)), take(1, "a")],
    ),
    (
        "changes in different orders",
        CommonSettings(),
        [
            *ring(1, 4, (1, 2)),
            *ring(2, 4, (1, 2)),
            take(1, "a"),
            take(1, "b"),
            take(2, "b"),
            take(2, "a"),
            *ring(1, 8, (1, 2)),
            *ring(2, 8, (1, 2)),
        ],
    ),
    ("surviving member misses a commit", Commits(), [*TOGETHER, commit(A, 7), get(A, 7)]),
    (
        "departed member misses a commit",
        Commits(),
        [*TOGETHER, commit(A, 7), get(A, 7), end(B, False)],
    ),
    ("never sent", GroupIntegrity(), [get(A, 7)]),
    ("wrong sender", GroupIntegrity(), [send(A, 7), get(A, 7, B)]),
    ("duplicate", GroupIntegrity(), [send(A, 7), get(A, 7), get(A, 7)]),
    ("reordered", GroupIntegrity(), [send(A, 7), send(A, 8), get(B, 8), get(B, 7)]),
    ("lost", GroupIntegrity(), [send(A, 7)]),
    ("leave before self delivery", GroupIntegrity(), [send(A, 7), end(A, False)]),
    ("one member misses a message", GroupAgreement(), [*TOGETHER, get(A, 7)]),
    (
        "missed message before a view change",
        GroupAgreement(),
        [*TOGETHER, get(A, 7), *ring(1, 8, (1, 2)), *ring(2, 8, (1, 2))],
    ),
    (
        "join and message in different orders",
        GroupAgreement(),
        [*TOGETHER, see(A, (A, B, C), (C,)), get(A, 7), get(B, 7), see(B, (A, B, C), (C,))],
    ),
    ("member on a node outside the ring", NoStaleMembers(), [*TOGETHER, see(A, (A, B, C), (C,))]),
    (
        "listed after its node has left",
        NoStaleMembers(),
        [*TOGETHER, end(B, True), *ring(1, 8, (1,))],
    ),
    (
        "wrong leave reason",
        NoStaleMembers(),
        [*TOGETHER, end(B, True), *ring(1, 8, (1,))[:1], see(A, (A,), (), (B,))],
    ),
    ("inconsistent view change", NoStaleMembers(), [*TOGETHER, see(A, (A, B), (B,))]),
    ("stale member at the end", NoStaleMembers(), [*TOGETHER, end(B, True)]),
]
