"""Calculation: how many votes a partition needs, and when fewer are enough.

Interface:   `majority`; `Count.judge` to `Verdict`, with the reason in words; `wins_tie`.
Corosync:    corosync exec/votequorum.c, calculate_quorum and are_we_quorate; votequorum(5).
Invariants:  two partitions without a common node are never both quorate by the votes alone.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from unisono._base.event import event
from unisono._base.ids import NodeId


def majority(votes: int) -> int:
    """The smallest number that is more than half of `votes`."""
    return votes // 2 + 1


class Verdict(NamedTuple):
    """Whether a partition is quorate, with how many votes it would be, and why."""

    quorate: bool
    quorum: int
    reason: str


@event
class Count:
    """One partition as a member sees it."""

    total: int
    """Votes that are present."""
    expected: int
    """Votes of the whole cluster; never less than `total`."""
    is_pair: bool = False
    """One node of two is enough (two_node)."""
    waits: bool = False
    """Nobody here was quorate before, and all votes have to be present (wait_for_all)."""
    has_tie_breaker: bool = False
    """Half of the votes is enough (auto_tie_breaker)."""
    has_master: bool = False
    """A member with the vote of the quorum device decides for all (master_wins)."""

    def judge(self) -> Verdict:
        """The verdict."""
        total, expected = self.total, self.expected
        quorum = 1 if self.is_pair else majority(expected)
        votes = f"{total} of {expected} votes present"
        if self.waits and total < expected:
            reason = f"waits until all nodes were seen once (wait_for_all); {votes}"
            return Verdict(False, quorum, reason)
        if total >= quorum:
            one_of_two = "; one of two nodes is enough (two_node)" if self.is_pair else ""
            return Verdict(True, quorum, votes + one_of_two)
        if self.has_tie_breaker and total == expected // 2 > 0:
            return Verdict(True, quorum, f"{votes}, and the tie breaker (auto_tie_breaker)")
        if self.has_master:
            return Verdict(True, quorum, f"{votes}, and the quorum device decides (master_wins)")
        return Verdict(False, quorum, f"{votes}, {quorum} needed")


def wins_tie(
    before: Mapping[NodeId, int],
    left: Collection[NodeId],
    expected: int,
    breaker: str | tuple[NodeId, ...],
) -> bool:
    """Whether `left`, who stayed together of the quorate partition `before`, win with half.

    `before` has the votes of its members. The others must not have the majority, as they could
    with an odd number of votes.
    """
    present = sum(before[node] for node in left)
    others = sum(before.values()) - present
    return (
        present == expected // 2 > 0
        and others < majority(expected)
        and (_has_breaker(before, left, breaker))
    )


def _has_breaker(
    before: Collection[NodeId], left: Collection[NodeId], breaker: str | tuple[NodeId, ...]
) -> bool:
    if breaker == "lowest":
        return min(before) in left
    if breaker == "highest":
        return max(before) in left
    # Of a list the first that was there decides: one that was not can be on no side.
    return next((node in left for node in breaker if node in before), False)
