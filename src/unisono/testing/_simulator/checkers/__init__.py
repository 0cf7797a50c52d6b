"""Checkers that verify Unisono's guarantees, with one class per property.

A checker consumes the merged trace and raises `Violation` if its property does not hold. It never
inspects a node, a state machine or the network. Checkers must be sound: legal behaviour never
triggers one, and a crashed process has no obligations.

See Moser, Amir et al., "Extended Virtual Synchrony", ICDCS 1994, and TigerBeetle's
`testing/cluster/*_checker.zig`.
"""

from unisono._base.config.settings import QuorumSettings
from unisono.testing._simulator.checkers.availability import (
    BOUNDS,
    BackOff,
    BoundedOutage,
    Bounds,
    ClientIsolation,
    DegradedService,
    NoFalseExclusion,
    QuorumKept,
    Readmission,
)
from unisono.testing._simulator.checkers.checker import Checker, Violation
from unisono.testing._simulator.checkers.delivery import (
    DeliveryView,
    GapFreedom,
    Integrity,
    ObligationSet,
    SafeDelivery,
    SelfDelivery,
    VirtualSynchrony,
)
from unisono.testing._simulator.checkers.groups import (
    Commits,
    GroupAgreement,
    GroupIntegrity,
    NoStaleMembers,
)
from unisono.testing._simulator.checkers.membership import (
    ConfigurationConsistency,
    Liveness,
    SelfInclusion,
    TransitionalAgreement,
    TransitionalViews,
    UniqueViews,
)
from unisono.testing._simulator.checkers.ordering import (
    AgreedOrder,
    AruSafety,
    CausalOrder,
    SequenceUniqueness,
    TokenUniqueness,
)
from unisono.testing._simulator.checkers.quorum import (
    CommonSettings,
    SingleQuorum,
    StableMajority,
    SyncBarrier,
)
from unisono.testing._simulator.checkers.resources import BoundedMemory, BoundedQueues, Quiescence
from unisono.testing._simulator.checkers.secure_transport import (
    Authenticity,
    CommonKey,
    NonceUniqueness,
    SingleAcceptance,
    ViewStability,
    WireSecrecy,
)
from unisono.testing._simulator.checkers.votes import PLAIN, Quorum, QuorumAgreement, QuorumOverlap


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


def secure_checkers() -> list[Checker]:
    """Return new checkers for the secure transport's guarantees, which hold under any fault."""
    return [WireSecrecy(), NonceUniqueness(), SingleAcceptance(), Authenticity(), CommonKey()]


def attack_checkers() -> list[Checker]:
    """Return new checkers for runs in which an attacker is the only source of faults."""
    return [ViewStability()]


def knet_checkers(*, is_fault_free: bool, has_clear: bool) -> list[Checker]:
    """Return new checkers for the knet transport's guarantees.

    Args:
        is_fault_free: Whether the run is free of network faults and daemon failures.
        has_clear: Whether any packets are sent without an HMAC.
    """
    checkers: list[Checker] = [] if has_clear else [Authenticity()]
    return checkers + ([ViewStability(), SingleAcceptance()] if is_fault_free else [])


def cut_checkers() -> list[Checker]:
    """Return new checkers for runs in which link cuts are the only faults."""
    return [SingleQuorum(), StableMajority()]


def availability_checkers(bounds: Bounds = BOUNDS) -> list[Checker]:
    """Return new checkers for the service of a healthy majority under gray faults."""
    kinds = (QuorumKept, NoFalseExclusion, BoundedOutage, BackOff, Readmission, DegradedService)
    return [kind(bounds) for kind in (*kinds, ClientIsolation)]


def all_checkers() -> list[Checker]:
    """Return a new instance of every checker."""
    return [
        *ring_checkers(),
        *group_checkers(),
        *secure_checkers(),
        *attack_checkers(),
        *cut_checkers(),
        *availability_checkers(),
    ]


def robustness_checkers() -> list[Checker]:
    """Return new checkers for resource bounds and liveness, which survive Byzantine faults."""
    return [BoundedQueues(), BoundedMemory(), Liveness()]


__all__ = [
    "Checker",
    "GroupIntegrity",
    "Liveness",
    "SelfDelivery",
    "Violation",
    "all_checkers",
    "attack_checkers",
    "availability_checkers",
    "group_checkers",
    "knet_checkers",
    "ring_checkers",
    "robustness_checkers",
    "secure_checkers",
]
