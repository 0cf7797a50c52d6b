"""Mutants of the fencing logic, most of which would report a running VM as off."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._fencing.core import decision, heartbeats
from unisono._fencing.core.cluster import Cluster
from unisono._fencing.core.decision import HostState
from unisono._fencing.core.records import Records
from unisono._fencing.daemon.local_host import LocalHost

FENCING: Final = (
    Mutant(
        "lost-is-off",
        "A lost host counts as off without a fencing confirmation.",
        HostState,
        "is_clear",
        "self.is_guarded or self.presence is Presence.CONFIRMED",
        "self.is_guarded or self.presence in (Presence.CONFIRMED, Presence.LOST)",
    ),
    Mutant(
        "silence-is-no",
        "An unresponsive host is assumed not to run the VM.",
        HostState,
        "is_clear",
        "if self.power_state is PowerState.NONE:",
        "if self.presence is not Presence.MEMBER:",
    ),
    Mutant(
        "only-the-last-owner",
        "Only hosts last seen running the VM are considered.",
        HostState,
        "is_clear",
        "(self.is_guarded or self.presence is Presence.CONFIRMED)",
        "True",
    ),
    Mutant(
        "asked-once",
        "A VM is reported off after a single query round.",
        decision,
        "_require_evidence",
        "host.is_unchanged",
        "True",
    ),
    Mutant(
        "changes-are-ignored",
        "Two query rounds count as a snapshot although VMs moved in between.",
        LocalHost,
        "_on_change",
        "self._changes += 1",
        "pass",
    ),
    Mutant(
        "hook-clears-all",
        "A guarded host is assumed not to run even the VMs that it has announced.",
        HostState,
        "is_clear",
        "not self.was_on",
        "True",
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
        "first-definition-starts",
        "A VM is started on any host that has its definition.",
        decision,
        "_start",
        "_by_placement(situation, situation.hosts)",
        "situation.hosts",
    ),
    Mutant(
        "any-fencing-counts",
        "A fencing confirmation never expires.",
        Cluster,
        "find_losses",
        "now >= self._expiry.get(node, 0)",
        "False",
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
)
"""Mutants that the random runs detect rarely or never. `test_decision.py` and `test_cluster.py` in
`tests/fencing/core` kill them.
"""
