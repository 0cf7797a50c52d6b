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
from unisono.testing._simulator.checkers import Checker
from unisono.testing._simulator.checkers.delivery import (
    DeliveryView,
    GapFreedom,
    Integrity,
    SafeDelivery,
    SelfDelivery,
    VirtualSynchrony,
)
from unisono.testing._simulator.checkers.membership import Liveness, TransitionalViews, UniqueViews
from unisono.testing._simulator.checkers.ordering import AgreedOrder, CausalOrder
from unisono.testing._simulator.checkers.resources import BoundedQueues
from unisono.testing._simulator.trace import (
    FaultsCleared,
    Installed,
    Measured,
    Record,
    Ring,
    Synced,
)

VALID: list[tuple[str, Checker, list[Record]]] = [
    ("two agree", UniqueViews(), [boot(1), boot(2), *BOTH_IN_R1, *BOTH_TO_R2]),
    (
        "ids grow over a restart",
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
        "a lost store may repeat an id",
        UniqueViews(),
        [
            boot(1),
            *view(1, R1, (1, 2), ()),
            crash(1),
            boot(1, 2, 1, kept=False),
            *view(1, Ring(NodeId(1), 4, 1), (1,), (), incarnation=2),
        ],
    ),
    ("moving together", TransitionalViews(), [*BOTH_IN_R1, *BOTH_TO_R2]),
    (
        "parting and joining",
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
        "same place at two",
        Integrity(),
        [sent(1, 7), delivered(1, 7, R1, 1), delivered(2, 7, R1, 1)],
    ),
    (
        "two equal in one packet",
        Integrity(),
        [sent(1, 7), sent(1, 7), delivered(1, 7, R1, 1), delivered(1, 7, R1, 1)],
    ),
    (
        "one misses a message",
        AgreedOrder(),
        [
            *(sent(1, key) for key in (7, 8, 9)),
            *(delivered(1, key, R1, key) for key in (7, 8, 9)),
            *(delivered(2, key, R1, key) for key in (7, 9)),
        ],
    ),
    (
        "a gap in the transitional view",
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
        "a newcomer misses what began before it came",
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
        "two queues",
        CausalOrder(),
        [sent(1, 7), sent(1, 8, sync=True), delivered(2, 8, R1, 1), delivered(2, 7, R1, 2)],
    ),
    (
        "safe everywhere",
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
        "safe, but the other crashed",
        SafeDelivery(),
        [*BOTH_IN_R1, sent(1, 7, safe=True), delivered(1, 7, R1, 1), crash(2)],
    ),
    (
        "not known stable: in the transitional view",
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
        "a member that never installed the ring",
        SafeDelivery(),
        [*view(1, R1, (1, 2), ()), sent(1, 7, safe=True), delivered(1, 7, R1, 1)],
    ),
    (
        "those who part may differ",
        VirtualSynchrony(),
        [
            *BOTH_IN_R1,
            delivered(1, 7, R1, 1),
            *view(1, R2, (1,), (1,), (1, 2)),
            *view(2, Ring(NodeId(2), 8, 0), (2,), (2,), (1, 2)),
        ],
    ),
    (
        "one delivers later, in the transitional view",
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
    ("crashed with a message out", SelfDelivery(), [sent(1, 7), crash(1)]),
    ("a void exchange", SelfDelivery(), [sent(1, 7, sync=True), leaving(1, R2, (1,), (1,))]),
    ("at the bound", BoundedQueues(), [Measured(0, p(1), "queue", 5, 5)]),
    (
        "all together",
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
    ("no calm, nothing owed", Liveness(), [boot(1)]),
]

INVALID: list[tuple[str, Checker, list[Record]]] = [
    ("two member sets", UniqueViews(), [*view(1, R1, (1, 2), ()), *view(2, R1, (1, 2, 3), ())]),
    ("an id twice", UniqueViews(), [*view(1, R1, (1,), ()), *view(1, R1, (1,), (1,), (1,))]),
    (
        "an id that is not stored before use",
        UniqueViews(),
        [boot(1), *view(1, R2, (1,), ()), crash(1), boot(1, 2, 5)],
    ),
    ("no transitional view", TransitionalViews(), [entering(1, R1, (1,), ())]),
    (
        "two transitional views",
        TransitionalViews(),
        [leaving(1, R1, (), ()), leaving(1, R1, (), ())],
    ),
    (
        "a companion is forgotten",
        TransitionalViews(),
        [*BOTH_IN_R1, *view(1, R2, (1, 2), (1,), (1, 2)), *view(2, R2, (1, 2), (2,), (1, 2))],
    ),
    (
        "company from another ring",
        TransitionalViews(),
        [
            *BOTH_IN_R1,
            *view(2, Ring(NodeId(2), 8, 0), (2,), (2,), (1, 2)),
            *view(1, R3, (1, 2), (1, 2), (1, 2)),
            *view(2, R3, (1, 2), (2,), (2,)),
        ],
    ),
    (
        "left says nothing",
        TransitionalViews(),
        [*BOTH_IN_R1, Installed(0, p(1), False, R2, (NodeId(1),), (), ())],
    ),
    (
        "old ring after the regular view",
        DeliveryView(),
        [*view(1, R1, (1,), ()), *view(1, R2, (1,), (1,), (1,)), delivered(1, 7, R1, 1)],
    ),
    (
        "new ring in the transitional view",
        DeliveryView(),
        [*view(1, R1, (1,), ()), leaving(1, R2, (1,), (1,)), delivered(1, 7, R2, 1)],
    ),
    ("never sent", Integrity(), [delivered(1, 7, R1, 1)]),
    ("twice", Integrity(), [sent(1, 7), delivered(1, 7, R1, 1), delivered(1, 7, R1, 1)]),
    ("at two places", Integrity(), [sent(1, 7), delivered(1, 7, R1, 1), delivered(2, 7, R1, 2)]),
    (
        "one place, two origins",
        Integrity(),
        [sent(1, 7), sent(2, 8), delivered(1, 7, R1, 1), delivered(2, 8, R1, 1, origin=2)],
    ),
    (
        "two orders within a packet",
        AgreedOrder(),
        [
            sent(1, 7),
            sent(1, 8),
            *(delivered(1, key, R1, 1) for key in (7, 8)),
            *(delivered(2, key, R1, 1) for key in (8, 7)),
        ],
    ),
    (
        "back in the sequence",
        AgreedOrder(),
        [sent(1, 7), delivered(1, 7, R1, 2), sent(1, 8), delivered(1, 8, R1, 1)],
    ),
    (
        "a gap in the regular view",
        GapFreedom(),
        [*BOTH_IN_R1, delivered(1, 7, R1, 1), delivered(1, 8, R1, 2), delivered(2, 8, R1, 2)],
    ),
    (
        "a sender's order",
        CausalOrder(),
        [sent(1, 7), sent(1, 8), delivered(2, 8, R1, 1), delivered(2, 7, R1, 2)],
    ),
    (
        "before what its sender knew",
        CausalOrder(),
        [sent(2, 6), delivered(1, 6, R1, 5, origin=2), sent(1, 7), delivered(2, 7, R1, 4)],
    ),
    (
        "stable, and one goes on without it",
        SafeDelivery(),
        [
            *BOTH_IN_R1,
            sent(1, 7, safe=True),
            delivered(1, 7, R1, 1),
            *view(2, Ring(NodeId(2), 8, 0), (2,), (2,), (1, 2)),
        ],
    ),
    (
        "together, but not the same",
        VirtualSynchrony(),
        [*BOTH_IN_R1, delivered(1, 7, R1, 1), *BOTH_TO_R2],
    ),
    ("not the same at the end", VirtualSynchrony(), [*BOTH_IN_R1, delivered(1, 7, R1, 1)]),
    ("never back", SelfDelivery(), [sent(1, 7)]),
    ("beyond the bound", BoundedQueues(), [Measured(0, p(1), "queue", 6, 5)]),
    ("not synced", Liveness(), [boot(1), *view(1, R1, (1,), ()), FaultsCleared(0, 9)]),
    (
        "apart for ever",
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
