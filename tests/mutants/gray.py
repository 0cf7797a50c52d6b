"""Mutants of failure detection and quarantine, each with the gray fault that exposes it."""

from typing import Final, NamedTuple

from tests.mutants.mutant import Mutant
from unisono._engine.net.health.exclusions import Exclusions
from unisono._engine.net.health.quarantine import Quarantine
from unisono._engine.totem.ring import Ring


class GrayCase(NamedTuple):
    """A mutant, the faults to inject three seconds apart, and the checker that must object."""

    mutant: Mutant
    faults: tuple[str, ...]
    checker: str
    failover_ms: int = 400


GRAY: Final = (
    GrayCase(
        Mutant(
            "silence-is-tolerated",
            "Fast failover leaves a silent member to Totem's timers.",
            Exclusions,
            "_failure_times",
            "min(alone_at + repair_ns, due)",
            "NEVER",
        ),
        ("cut 3",),
        "bounded outage",
    ),
    GrayCase(
        Mutant(
            "pause-is-not-tolerated",
            "With Corosync's timers, a member is excluded as soon as it is silent.",
            Exclusions,
            "_failure_times",
            "timing.repair_ns",
            "0",
        ),
        ("pause 3 1900",),
        "no false exclusion",
        failover_ms=0,
    ),
    GrayCase(
        Mutant(
            "no-quarantine",
            "A node that keeps failing returns immediately every time.",
            Quarantine,
            "is_active",
            "return self.period_ns > 0",
            "return False",
        ),
        ("flap 3 900 1800",),
        "back-off",
    ),
    GrayCase(
        Mutant(
            "endless-quarantine",
            "A quarantine never ends.",
            Quarantine,
            "try_end",
            "self.period_ns = 0",
            "self._healthy_since = now",
        ),
        ("pause 3 700", "pause 3 700"),
        "readmission",
    ),
    GrayCase(
        Mutant(
            "quarantine-costs-quorum",
            "A ring that loses its majority does not wait for a quarantined node.",
            Ring,
            "_needed_standby",
            "request.electorate.is_majority(present)",
            "True",
        ),
        ("pause 3 700", "pause 3 700", "pause 3 700", "stop 2"),
        "quorum kept",
    ),
)
