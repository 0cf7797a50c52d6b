"""Mutants of the quorum rules: majorities, ties, wait_for_all and expected votes."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.services.votequorum.calculation import Count
from unisono._engine.services.votequorum.state import QuorumState

VOTEQUORUM: Final = (
    Mutant(
        "half-is-a-majority",
        "Half of the votes makes a quorum.",
        Count,
        "judge",
        "majority(expected)",
        "max(expected // 2, 1)",
    ),
    Mutant(
        "does-not-wait",
        "With wait_for_all, a majority is enough for the first quorum.",
        QuorumState,
        "judge",
        "self.options.wait_for_all and not quorate",
        "False",
    ),
    Mutant(
        "waits-for-those-who-are-there",
        "With wait_for_all, nodes that were quorate before wait again at each change.",
        QuorumState,
        "judge",
        "self.options.wait_for_all and not quorate",
        "self.options.wait_for_all",
    ),
    Mutant(
        "quorate-as-before",
        "A node that lost its companions tells others that it is quorate, as Corosync's does.",
        QuorumState,
        "own_info",
        "is_quorate and (self._counts_all or self._could_go_on())",
        "is_quorate",
    ),
    Mutant(
        "all-are-companions",
        "Nodes that come from elsewhere count as having been there all the time.",
        QuorumState,
        "install",
        "self._left &= survivors | {self.node_id}",
        "self._left = frozenset(self._before)",
    ),
    Mutant(
        "tie-without-breaker",
        "With auto_tie_breaker, either half goes on.",
        QuorumState,
        "_wins_tie",
        "options.auto_tie_breaker and wins_tie(",
        "options.auto_tie_breaker or wins_tie(",
    ),
    Mutant(
        "votes-of-the-dead",
        "Votes of nodes that are gone count until they are told again.",
        QuorumState,
        "install",
        "voter.state = NodeState.DEAD",
        "pass",
    ),
    Mutant(
        "expects-what-it-knows",
        "Each member expects the votes that it knows of, not those that others have told.",
        QuorumState,
        "judge",
        "max(expected, default=self.all_votes)",
        "self.expected_votes",
    ),
)
