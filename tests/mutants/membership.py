"""Mutants of the membership protocol: joins, consensus and ring formation."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono.engine.totem.ring import Ring

MEMBERSHIP: Final = (
    Mutant(
        "ring-seq-not-learnt",
        "The highest ring sequence number seen in joins is not recorded.",
        Ring,
        "_raise_ring_seq",
        "self._token_ring_seq = max(",
        "self._token_ring_seq = min(",
    ),
    Mutant(
        "consensus-upside-down",
        "The consensus check is inverted.",
        Ring,
        "_has_consensus",
        "return all(",
        "return not all(",
    ),
    Mutant(
        "everybody-forms-the-ring",
        "Every node that reaches consensus sends a commit token.",
        Ring,
        "_try_commit",
        "elif self._candidates()[:1] != [self._me]:",
        "elif not self._candidates():",
    ),
    Mutant(
        "own-join-not-counted",
        "A node omits itself from the consensus set and so fails itself.",
        Ring,
        "_enter_gather",
        "self._consensus = {self._me}",
        "self._consensus = set()",
    ),
)

CONSENSUS_TIMEOUT = (
    Mutant(
        "no-consensus-timer",
        "The consensus timer is never started.",
        Ring,
        "_enter_gather",
        "self._deadlines[Timer.CONSENSUS] = now + self._context.settings.consensus_ns",
        "pass",
    ),
    Mutant(
        "silent-not-failed",
        "Nodes that miss the consensus timeout remain candidates.",
        Ring,
        "_fail_unresponsive",
        "if node not in self._consensus",
        "if node in self._failed",
    ),
)
"""Mutants that need a node to stay down, which random runs rarely check. A scenario does."""

JOIN_NOT_REPEATED = Mutant(
    "join-not-repeated",
    "Joins are not retransmitted during gather.",
    Ring,
    "_repeat_join",
    "self._deadlines[Timer.JOIN] = now + interval_ns",
    "pass",
)
"""A mutant that needs a long series of lost joins, which only a scenario provides reliably."""
