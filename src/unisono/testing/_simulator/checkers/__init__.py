"""Checkers: one class for each property, one file for each topic; they judge the merged trace only.

Interface:   records in; `Violation` out, with the property, the moment and what happened.
See also:    TigerBeetle testing/cluster/*_checker.zig; Moser, Amir et al.,
             "Extended Virtual Synchrony", ICDCS 1994.
Invariants:  sound: legal behaviour never fires; a process that crashed owes nothing.
Must not:    looks into a machine, a network or a node.
"""

from unisono._base.config.settings import QuorumSettings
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
    StandingMajority,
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
from unisono.testing._simulator.checkers.votes import PLAIN, OneQuorum, OneVerdict, Quorum


def ring_checkers() -> list[Checker]:
    """Fresh checkers of everything that the ring promises, in the order in which they conclude."""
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
    """Fresh checkers of what the services promise: groups, the quorum, and their settings.

    `quorum` has the options that all nodes have.
    """
    return [
        GroupIntegrity(),
        GroupAgreement(),
        Commits(),
        NoStaleMembers(),
        Quorum(quorum),
        OneVerdict(),
        OneQuorum(quorum),
        CommonSettings(),
    ]


def secure_checkers() -> list[Checker]:
    """Fresh checkers of what the secure transport promises, whatever the faults."""
    return [WireSecrecy(), NonceUniqueness(), SingleAcceptance(), Authenticity(), CommonKey()]


def attack_checkers() -> list[Checker]:
    """Fresh checkers of what it promises where nothing is wrong but an attacker at work."""
    return [ViewStability()]


def knet_checkers(*, is_calm: bool, has_clear: bool) -> list[Checker]:
    """Fresh checkers of what transport knet promises.

    `is_calm`: nothing goes wrong in the network, and no daemon ends; `has_clear`: some packets have
    no seal.
    """
    checkers: list[Checker] = [] if has_clear else [Authenticity()]
    return checkers + ([ViewStability(), SingleAcceptance()] if is_calm else [])


def cut_checkers() -> list[Checker]:
    """Fresh checkers of what holds while nothing is wrong but that some nodes are not heard."""
    return [SingleQuorum(), StandingMajority()]


def all_checkers() -> list[Checker]:
    """One fresh checker of each kind."""
    return [
        *ring_checkers(),
        *group_checkers(),
        *secure_checkers(),
        *attack_checkers(),
        *cut_checkers(),
    ]


def robustness_checkers() -> list[Checker]:
    """Fresh checkers of what holds even when peers lie: no bound is broken, all find together."""
    return [BoundedQueues(), BoundedMemory(), Liveness()]


__all__ = [
    "Checker",
    "GroupIntegrity",
    "Liveness",
    "SelfDelivery",
    "Violation",
    "all_checkers",
    "attack_checkers",
    "group_checkers",
    "knet_checkers",
    "ring_checkers",
    "robustness_checkers",
    "secure_checkers",
]
