"""Mutants of the fencing logic, most of which would report a running VM as off."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._fencing.core import decision, heartbeats
from unisono._fencing.core.cluster import Cluster
from unisono._fencing.core.decision import HostState
from unisono._fencing.core.records import Records

FENCING: Final = (
    Mutant(
        "lost-is-off",
        "A lost host counts as off without a fencing confirmation.",
        HostState,
        "is_clear",
        "self.left_empty or self.fenced > self.lost_at",
        "True",
    ),
    Mutant(
        "any-fencing-counts",
        "A fencing still counts after the host has rejoined and been lost again.",
        HostState,
        "is_clear",
        "self.fenced > self.lost_at",
        "self.fenced > 0",
    ),
    Mutant(
        "silence-is-no",
        "An unresponsive host is assumed not to run the VM.",
        HostState,
        "is_clear",
        "(PowerState.OFF, PowerState.ABSENT)",
        "(PowerState.OFF, PowerState.ABSENT, PowerState.NONE)",
    ),
    Mutant(
        "only-the-last-owner",
        "Only hosts last seen running the VM are considered.",
        decision,
        "_wait_for_unknown_host",
        "host.was_running or not situation.was_stopped",
        "host.was_running",
    ),
    Mutant(
        "asked-once",
        "A VM is reported off after a single query round.",
        decision,
        "decide",
        "if not (situation.was_stopped_everywhere or situation.was_stopped):",
        "if False:",
    ),
    Mutant(
        "old-fencing-confirms",
        "A fencing counts even if it predates the last heartbeat.",
        heartbeats,
        "is_after_heartbeat",
        "fenced_seconds * SECOND > heartbeat",
        "True",
    ),
    Mutant(
        "orders-never-expire",
        "A host executes a power command that a partition has delayed.",
        Cluster,
        "apply",
        "received_at is not None and now - received_at <= COMMAND_AGE_NS_MAX",
        "True",
    ),
    Mutant(
        "back-without-daemon",
        "A fenced host still counts as off after it has rejoined the ring.",
        Cluster,
        "find_losses",
        "(is_change or has_rejoined)",
        "is_change",
    ),
    Mutant(
        "two-hosts-answer",
        "Every host that receives a request responds to it.",
        Records,
        "is_coordinator",
        "self._coordinator_of(key) == node",
        "True",
    ),
)
RULES: Final = (
    Mutant(
        "quorum-is-not-needed",
        "A partition without quorum makes decisions.",
        decision,
        "decide",
        "not situation.is_quorate",
        "False",
    ),
    Mutant(
        "ended-once-is-enough",
        "After one host has stopped the VM, other hosts that ran it are ignored.",
        decision,
        "_wait_for_unknown_host",
        "host.was_running or not situation.was_stopped",
        "not situation.was_stopped",
    ),
)
"""Mutants that the simulated runs cannot detect, because nothing commits without quorum and no run
starts a VM twice. The exhaustive test in `tests/fencing/core/test_decision.py` kills them.
"""
