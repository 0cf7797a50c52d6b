"""Mutants of the quorum rules: majorities, ties, wait_for_all and expected votes."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono.engine.quorum import Tally
from unisono.engine.services.votes import QuorumState

VOTEQUORUM: Final = (
    Mutant(
        "half-is-a-majority",
        "Exactly half of the votes is a quorum.",
        Tally,
        "evaluate",
        "majority(expected)",
        "max(expected // 2, 1)",
    ),
    Mutant(
        "does-not-wait",
        "wait_for_all accepts a majority for the first quorum.",
        QuorumState,
        "evaluate",
        "self.options.wait_for_all and not quorate",
        "False",
    ),
    Mutant(
        "waits-for-those-who-are-there",
        "wait_for_all makes previously quorate nodes wait again after every change.",
        QuorumState,
        "evaluate",
        "self.options.wait_for_all and not quorate",
        "self.options.wait_for_all",
    ),
    Mutant(
        "quorate-as-before",
        "A node that has lost its majority still claims quorum, as in Corosync.",
        QuorumState,
        "own_info",
        "self._needs_full_majority or self._survivors_are_quorate()",
        "True",
    ),
    Mutant(
        "all-are-companions",
        "Nodes that arrive from another ring count as survivors.",
        QuorumState,
        "install",
        "self._survivors &= survivors | {self.node_id}",
        "self._survivors = frozenset(self._last_quorate_votes)",
    ),
    Mutant(
        "tie-without-breaker",
        "auto_tie_breaker makes both halves quorate.",
        QuorumState,
        "_wins_tie",
        "self._uses_tie_breaker and wins_tie(",
        "self._uses_tie_breaker or wins_tie(",
    ),
    Mutant(
        "votes-of-the-dead",
        "Votes of departed nodes keep counting.",
        QuorumState,
        "install",
        "voter.state = NodeState.DEAD",
        "pass",
    ),
    Mutant(
        "expects-what-it-knows",
        "Each member keeps its own expected votes and ignores those that peers announce.",
        QuorumState,
        "evaluate",
        "max(expected, default=self.all_votes)",
        "self.expected_votes",
    ),
)
