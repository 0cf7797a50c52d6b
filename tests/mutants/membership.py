"""Mutants of the membership protocol: joins, consensus and ring formation."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.totem.ring import Ring

MEMBERSHIP: Final = (
    Mutant(
        "ring-seq-not-learnt",
        "The highest ring sequence heard of in joins is not remembered.",
        Ring,
        "_raise_ring_seq",
        "self._token_ring_seq = max(",
        "self._token_ring_seq = min(",
    ),
    Mutant(
        "consensus-upside-down",
        "A ring is formed while somebody has not agreed, and not when all have.",
        Ring,
        "_has_consensus",
        "return all(",
        "return not all(",
    ),
    Mutant(
        "everybody-forms-the-ring",
        "Whoever finds consensus sends a commit token, not only the lowest.",
        Ring,
        "_try_commit",
        "elif self._candidates()[:1] != [self._me]:",
        "elif not self._candidates():",
    ),
    Mutant(
        "own-join-not-counted",
        "A node does not agree with itself, and fails itself for its silence.",
        Ring,
        "_enter_gather",
        "self._consensus = {self._me}",
        "self._consensus = set()",
    ),
    Mutant(
        "join-not-repeated",
        "A join is sent once and not repeated while gathering.",
        Ring,
        "_repeat_join",
        "self._deadlines[Timer.JOIN] = now + self._context.settings.join_ns",
        "pass",
    ),
    Mutant(
        "no-consensus-timer",
        "Nobody is failed for his silence: the timer is not started.",
        Ring,
        "_enter_gather",
        "self._deadlines[Timer.CONSENSUS] = now + self._context.settings.consensus_ns",
        "pass",
    ),
    Mutant(
        "silent-not-failed",
        "Who has not agreed in time stays a candidate.",
        Ring,
        "_fail_unresponsive",
        "if node not in self._consensus",
        "if node in self._failed",
    ),
)
