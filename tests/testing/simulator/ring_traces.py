"""Valid and invalid traces for the ring's membership, ordering and delivery checkers."""

from tests.testing.simulator.traces import (
    BOTH_IN_R1,
    BOTH_TO_R2,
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
from unisono._base.ids import NodeId
from unisono.testing.simulator.checkers import Checker
from unisono.testing.simulator.checkers.delivery import (
    DeliveryView,
    GapFreedom,
    Integrity,
    SafeDelivery,
    SelfDelivery,
    VirtualSynchrony,
)
from unisono.testing.simulator.checkers.membership import Liveness, TransitionalViews, UniqueViews
from unisono.testing.simulator.checkers.ordering import AgreedOrder, CausalOrder
from unisono.testing.simulator.checkers.resources import BoundedQueues
from unisono.testing.simulator.trace import FaultsCleared, Installed, Measured, Record, Ring, Synced

VALID: list[tuple[str, Checker, list[Record]]] = [
    ("matching views", UniqueViews(), [boot(1), boot(2), *BOTH_IN_R1, *BOTH_TO_R2]),
    (
        "IDs increase across a restart",
        UniqueViews(),
        [
            boot(1),
            *view(1, R1, (1,), ()),
            crash(1),
            boot(1, 2, 5),
            *view(1, R2, (1,), (), incarnation=2),
        ],
    ),
    (
        "ID reused after storage loss",
        UniqueViews(),
        [
            boot(1),
            *view(1, R1, (1, 2), ()),
            crash(1),
            boot(1, 2, 1, kept=False),
            *view(1, Ring(NodeId(1), 4, 1), (1,), (), incarnation=2),
        ],
    ),
    ("members move together", TransitionalViews(), [*BOTH_IN_R1, *BOTH_TO_R2]),
    (
        "partition and merge",
        TransitionalViews(),
        [
            *BOTH_IN_R1,
            *view(1, R2, (1,), (1,), (1, 2)),
            *view(2, Ring(NodeId(2), 8, 0), (2,), (2,), (1, 2)),
            *view(1, R3, (1, 2), (1,), (1,)),
            *view(2, R3, (1, 2), (2,), (2,)),
        ],
    ),
    (
        "old ring's messages in the transitional view",
        DeliveryView(),
        [
            *view(1, R1, (1,), ()),
            delivered(1, 7, R1, 1),
            leaving(1, R2, (1,), (1,)),
            delivered(1, 8, R1, 2),
        ],
    ),
    (
        "sent twice, delivered twice",
        Integrity(),
        [sent(1, 7), sent(1, 7), delivered(1, 7, R1, 1), delivered(1, 7, R1, 2)],
    ),
    (
        "same position at two processes",
        Integrity(),
        [sent(1, 7), delivered(1, 7, R1, 1), delivered(2, 7, R1, 1)],
    ),
    (
        "identical messages in one packet",
        Integrity(),
        [sent(1, 7), sent(1, 7), delivered(1, 7, R1, 1), delivered(1, 7, R1, 1)],
    ),
    (
        "one process misses a message",
        AgreedOrder(),
        [
            *(sent(1, key) for key in (7, 8, 9)),
            *(delivered(1, key, R1, key) for key in (7, 8, 9)),
            *(delivered(2, key, R1, key) for key in (7, 9)),
        ],
    ),
    (
        "gap in the transitional view",
        GapFreedom(),
        [
            *BOTH_IN_R1,
            delivered(1, 7, R1, 1),
            delivered(1, 8, R1, 2),
            leaving(2, R2, (2,), (1, 2)),
            delivered(2, 8, R1, 2),
        ],
    ),
    (
        "new member misses a partly sent message",
        GapFreedom(),
        [
            sent(1, 7),
            *view(1, R1, (1, 2), (1,), time=5),
            *view(2, R1, (1, 2), (2,), time=5),
            sent(1, 8, time=9),
            delivered(1, 7, R1, 1),
            delivered(1, 8, R1, 2),
            delivered(2, 8, R1, 2),
        ],
    ),
    (
        "separate send queues",
        CausalOrder(),
        [sent(1, 7), sent(1, 8, sync=True), delivered(2, 8, R1, 1), delivered(2, 7, R1, 2)],
    ),
    (
        "delivered everywhere",
        SafeDelivery(),
        [
            *BOTH_IN_R1,
            sent(1, 7, safe=True),
            delivered(1, 7, R1, 1),
            delivered(2, 7, R1, 1),
            *BOTH_TO_R2,
        ],
    ),
    (
        "other member crashed",
        SafeDelivery(),
        [*BOTH_IN_R1, sent(1, 7, safe=True), delivered(1, 7, R1, 1), crash(2)],
    ),
    (
        "delivered only in the transitional view",
        SafeDelivery(),
        [
            *BOTH_IN_R1,
            sent(1, 7, safe=True),
            leaving(1, R2, (1,), (1, 2)),
            delivered(1, 7, R1, 1),
            *view(2, R2, (2,), (2,), (1, 2)),
        ],
    ),
    (
        "member never installed the ring",
        SafeDelivery(),
        [*view(1, R1, (1, 2), ()), sent(1, 7, safe=True), delivered(1, 7, R1, 1)],
    ),
    (
        "partitioned processes may differ",
        VirtualSynchrony(),
        [
            *BOTH_IN_R1,
            delivered(1, 7, R1, 1),
            *view(1, R2, (1,), (1,), (1, 2)),
            *view(2, Ring(NodeId(2), 8, 0), (2,), (2,), (1, 2)),
        ],
    ),
    (
        "late delivery in the transitional view",
        VirtualSynchrony(),
        [
            *BOTH_IN_R1,
            delivered(1, 7, R1, 1),
            *view(1, R2, (1, 2), (1, 2), (1, 2)),
            leaving(2, R2, (1, 2), (1, 2)),
            delivered(2, 7, R1, 1),
            entering(2, R2, (1, 2), (1, 2)),
        ],
    ),
    ("crash with a pending message", SelfDelivery(), [sent(1, 7), crash(1)]),
    ("interrupted sync", SelfDelivery(), [sent(1, 7, sync=True), leaving(1, R2, (1,), (1,))]),
    ("at the limit", BoundedQueues(), [Measured(0, p(1), "queue", 5, 5)]),
    (
        "converged",
        Liveness(),
        [
            boot(1),
            boot(2),
            *BOTH_IN_R1,
            FaultsCleared(0, 9),
            Synced(0, p(1), False),
            Synced(0, p(2), False),
        ],
    ),
    ("faults never cleared", Liveness(), [boot(1)]),
]

INVALID: list[tuple[str, Checker, list[Record]]] = [
    (
        "two memberships for one ID",
        UniqueViews(),
        [*view(1, R1, (1, 2), ()), *view(2, R1, (1, 2, 3), ())],
    ),
    ("ID reused", UniqueViews(), [*view(1, R1, (1,), ()), *view(1, R1, (1,), (1,), (1,))]),
    (
        "ID not stored before use",
        UniqueViews(),
        [boot(1), *view(1, R2, (1,), ()), crash(1), boot(1, 2, 5)],
    ),
    ("missing transitional view", TransitionalViews(), [entering(1, R1, (1,), ())]),
    (
        "two transitional views",
        TransitionalViews(),
        [leaving(1, R1, (), ()), leaving(1, R1, (), ())],
    ),
    (
        "transitional member omitted",
        TransitionalViews(),
        [*BOTH_IN_R1, *view(1, R2, (1, 2), (1,), (1, 2)), *view(2, R2, (1, 2), (2,), (1, 2))],
    ),
    (
        "transitional member from another ring",
        TransitionalViews(),
        [
            *BOTH_IN_R1,
            *view(2, Ring(NodeId(2), 8, 0), (2,), (2,), (1, 2)),
            *view(1, R3, (1, 2), (1, 2), (1, 2)),
            *view(2, R3, (1, 2), (2,), (2,)),
        ],
    ),
    (
        "wrong left list",
        TransitionalViews(),
        [*BOTH_IN_R1, Installed(0, p(1), False, R2, (NodeId(1),), (), ())],
    ),
    (
        "old ring's message after the regular view",
        DeliveryView(),
        [*view(1, R1, (1,), ()), *view(1, R2, (1,), (1,), (1,)), delivered(1, 7, R1, 1)],
    ),
    (
        "new ring's message in the transitional view",
        DeliveryView(),
        [*view(1, R1, (1,), ()), leaving(1, R2, (1,), (1,)), delivered(1, 7, R2, 1)],
    ),
    ("never sent", Integrity(), [delivered(1, 7, R1, 1)]),
    ("duplicate", Integrity(), [sent(1, 7), delivered(1, 7, R1, 1), delivered(1, 7, R1, 1)]),
    ("two positions", Integrity(), [sent(1, 7), delivered(1, 7, R1, 1), delivered(2, 7, R1, 2)]),
    (
        "one position with two origins",
        Integrity(),
        [sent(1, 7), sent(2, 8), delivered(1, 7, R1, 1), delivered(2, 8, R1, 1, origin=2)],
    ),
    (
        "different orders within a packet",
        AgreedOrder(),
        [
            sent(1, 7),
            sent(1, 8),
            *(delivered(1, key, R1, 1) for key in (7, 8)),
            *(delivered(2, key, R1, 1) for key in (8, 7)),
        ],
    ),
    (
        "decreasing sequence",
        AgreedOrder(),
        [sent(1, 7), delivered(1, 7, R1, 2), sent(1, 8), delivered(1, 8, R1, 1)],
    ),
    (
        "gap in the regular view",
        GapFreedom(),
        [*BOTH_IN_R1, delivered(1, 7, R1, 1), delivered(1, 8, R1, 2), delivered(2, 8, R1, 2)],
    ),
    (
        "FIFO violation",
        CausalOrder(),
        [sent(1, 7), sent(1, 8), delivered(2, 8, R1, 1), delivered(2, 7, R1, 2)],
    ),
    (
        "ordered before its cause",
        CausalOrder(),
        [sent(2, 6), delivered(1, 6, R1, 5, origin=2), sent(1, 7), delivered(2, 7, R1, 4)],
    ),
    (
        "member misses a safe message",
        SafeDelivery(),
        [
            *BOTH_IN_R1,
            sent(1, 7, safe=True),
            delivered(1, 7, R1, 1),
            *view(2, Ring(NodeId(2), 8, 0), (2,), (2,), (1, 2)),
        ],
    ),
    (
        "different messages before a view change",
        VirtualSynchrony(),
        [*BOTH_IN_R1, delivered(1, 7, R1, 1), *BOTH_TO_R2],
    ),
    ("different messages at the end", VirtualSynchrony(), [*BOTH_IN_R1, delivered(1, 7, R1, 1)]),
    ("never delivered", SelfDelivery(), [sent(1, 7)]),
    ("above the limit", BoundedQueues(), [Measured(0, p(1), "queue", 6, 5)]),
    ("not synced", Liveness(), [boot(1), *view(1, R1, (1,), ()), FaultsCleared(0, 9)]),
    (
        "never merged",
        Liveness(),
        [
            boot(1),
            boot(2),
            *view(1, R1, (1,), ()),
            *view(2, Ring(NodeId(2), 4, 0), (2,), ()),
            Synced(0, p(1), False),
            Synced(0, p(2), False),
            FaultsCleared(0, 9),
        ],
    ),
]
