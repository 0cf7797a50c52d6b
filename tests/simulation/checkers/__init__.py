"""The checkers that only the campaigns use, and the selection for each kind of run."""

from tests.simulation.checkers.availability import (
    BOUNDS,
    BoundedOutage,
    BoundedStalls,
    Bounds,
    ClientIsolation,
    DegradedService,
    NeedlessRemoval,
    NoFalseExclusion,
    QuorumKept,
    Readmission,
)
from tests.simulation.checkers.cuts import SingleQuorum, StableMajority
from tests.simulation.checkers.secure_transport import (
    Authenticity,
    CommonKey,
    NonceUniqueness,
    SingleAcceptance,
    ViewStability,
    WireSecrecy,
)
from tests.simulation.checkers.splits import (
    BriefFaults,
    EntitledQuorum,
    SteadyMajority,
    TwoQuorateSides,
)
from unisono.testing.simulator.checkers import Checker, Liveness, group_checkers, ring_checkers
from unisono.testing.simulator.checkers.resources import BoundedMemory, BoundedQueues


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
    kinds = (QuorumKept, NoFalseExclusion, BoundedOutage, BoundedStalls, Readmission)
    return [kind(bounds) for kind in (*kinds, NeedlessRemoval, DegradedService, ClientIsolation)]


def all_checkers() -> list[Checker]:
    """Return a new instance of every checker."""
    return [
        *ring_checkers(),
        *group_checkers(),
        *secure_checkers(),
        *attack_checkers(),
        *cut_checkers(),
        *availability_checkers(),
        TwoQuorateSides(),
        EntitledQuorum(),
        SteadyMajority(),
        BriefFaults(),
    ]


def robustness_checkers() -> list[Checker]:
    """Return new checkers for resource bounds and liveness, which survive Byzantine faults."""
    return [BoundedQueues(), BoundedMemory(), Liveness()]
