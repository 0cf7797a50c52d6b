"""Checkers that verify Unisono's guarantees, with one class per property.

A checker consumes the merged trace and raises `Violation` if its property does not hold. It never
inspects a node, a state machine or the network. Checkers must be sound: legal behaviour never
triggers one, and a crashed process has no obligations.

See Moser, Amir et al., "Extended Virtual Synchrony", ICDCS 1994, and TigerBeetle's
`testing/cluster/*_checker.zig`.
"""

from unisono.engine.config.settings import QuorumSettings
from unisono.testing.simulator.checkers.checker import Checker, Violation
from unisono.testing.simulator.checkers.delivery import (
    DeliveryView,
    GapFreedom,
    Integrity,
    ObligationSet,
    SafeDelivery,
    SelfDelivery,
    VirtualSynchrony,
)
from unisono.testing.simulator.checkers.groups import (
    Commits,
    GroupAgreement,
    GroupIntegrity,
    NoStaleMembers,
)
from unisono.testing.simulator.checkers.membership import (
    ConfigurationConsistency,
    Liveness,
    SelfInclusion,
    TransitionalAgreement,
    TransitionalViews,
    UniqueViews,
)
from unisono.testing.simulator.checkers.ordering import (
    AgreedOrder,
    AruSafety,
    CausalOrder,
    SequenceUniqueness,
    TokenUniqueness,
)
from unisono.testing.simulator.checkers.resources import BoundedMemory, BoundedQueues, Quiescence
from unisono.testing.simulator.checkers.sync import CommonSettings, SyncBarrier
from unisono.testing.simulator.checkers.votes import PLAIN, Quorum, QuorumAgreement, QuorumOverlap


def ring_checkers() -> list[Checker]:
    """Return new checkers for the ring's guarantees, in the order of their final checks."""
    return [
        UniqueViews(),
        SelfInclusion(),
        TransitionalViews(),
        TransitionalAgreement(),
        ConfigurationConsistency(),
        DeliveryView(),
        Integrity(),
        TokenUniqueness(),
        SequenceUniqueness(),
        AruSafety(),
        AgreedOrder(),
        CausalOrder(),
        SyncBarrier(),
        BoundedQueues(),
        BoundedMemory(),
        Liveness(),
        Quiescence(),
        SelfDelivery(),
        GapFreedom(),
        ObligationSet(),
        VirtualSynchrony(),
        SafeDelivery(),
    ]


def group_checkers(quorum: QuorumSettings = PLAIN) -> list[Checker]:
    """Return new checkers for process groups, quorum and configuration reloads.

    `quorum` holds the votequorum options that all nodes share.
    """
    return [
        GroupIntegrity(),
        GroupAgreement(),
        Commits(),
        NoStaleMembers(),
        Quorum(quorum),
        QuorumAgreement(),
        QuorumOverlap(quorum),
        CommonSettings(),
    ]


__all__ = [
    "Checker",
    "GroupIntegrity",
    "Liveness",
    "SelfDelivery",
    "Violation",
    "group_checkers",
    "ring_checkers",
]
