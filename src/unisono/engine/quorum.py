"""The rules that decide whether a partition is quorate.

`Tally.evaluate` is the only function that makes this decision. The votequorum service applies it to
the current ring, and `Electorate` applies it to rings that have not formed yet.

By simple majority alone, two disjoint partitions are never both quorate. See votequorum(5), and
calculate_quorum and are_we_quorate in Corosync's exec/votequorum.c.
"""

from collections.abc import Collection, Mapping
from dataclasses import field
from typing import NamedTuple

from unisono._base.event import event
from unisono._base.ids import NodeId


def majority(votes: int) -> int:
    """Return the smallest number of votes that is more than half of `votes`."""
    return votes // 2 + 1


class Verdict(NamedTuple):
    """The result of a quorum calculation: the outcome, the votes required and an explanation."""

    quorate: bool
    quorum: int
    reason: str


@event
class Tally:
    """The inputs to the quorum calculation for one partition."""

    total: int
    """The votes present in the partition."""
    expected: int
    """The votes of the whole cluster, never less than `total`."""
    is_two_node: bool = False
    """Whether one of two nodes is enough (two_node)."""
    must_wait: bool = False
    """Whether all votes must be present because no member was quorate before (wait_for_all)."""
    has_tie_breaker: bool = False
    """Whether exactly half of the votes is enough (auto_tie_breaker)."""
    has_master: bool = False
    """Whether a member with the quorum device's vote makes the partition quorate (master_wins)."""

    def evaluate(self) -> Verdict:
        """Decide whether the partition is quorate."""
        total, expected = self.total, self.expected
        quorum = 1 if self.is_two_node else majority(expected)
        votes = f"{total} of {expected} votes present"
        if self.must_wait and total < expected:
            reason = f"waiting for all nodes to join (wait_for_all); {votes}"
            return Verdict(False, quorum, reason)
        if total >= quorum:
            two_node_note = "; one of two nodes is enough (two_node)" if self.is_two_node else ""
            return Verdict(True, quorum, votes + two_node_note)
        if self.has_tie_breaker and total == expected // 2 > 0:
            return Verdict(True, quorum, f"{votes}, and the tie breaker (auto_tie_breaker)")
        if self.has_master:
            return Verdict(True, quorum, f"{votes}, and the quorum device decides (master_wins)")
        return Verdict(False, quorum, f"{votes}, {quorum} needed")


@event
class Electorate:
    """The votes and options in force on one node, for predicting whether a ring would be quorate.

    The votequorum service emits it as an effect for the transport whenever it changes.
    """

    votes: Mapping[NodeId, int]
    expected: int
    """The votes of the whole cluster, after any change by last_man_standing or an administrator."""
    device_votes: int = 0
    has_device_vote: bool = False
    """Whether the quorum device votes for the current ring. It decides again for each new one."""
    master_wins: bool = False
    is_two_node: bool = False
    wait_for_all: bool = False
    tie_breaker: str | tuple[NodeId, ...] = ()
    """The value of auto_tie_breaker_node, or empty without auto_tie_breaker."""
    incumbents: Mapping[NodeId, int] = field(default_factory=dict)
    """The votes of this node's quorate partition, if wait_for_all or the tie breaker needs them."""

    def is_majority(self, nodes: Collection[NodeId]) -> bool:
        """Return True if `nodes` have enough votes without a quorum device or any option."""
        return Tally(self._count(nodes), self.expected).evaluate().quorate

    def is_quorate(self, nodes: Collection[NodeId], *, with_device: bool = False) -> bool:
        """Return True if a ring of `nodes` would be quorate, with or without the device's vote.

        Nodes outside this node's quorate partition are assumed not to be quorate at present.
        """
        survivors = self.incumbents.keys() & nodes
        tally = Tally(
            self._count(nodes) + self.device_votes * with_device,
            self.expected,
            is_two_node=self.is_two_node,
            must_wait=self.wait_for_all and not survivors,
            has_tie_breaker=wins_tie(self.incumbents, survivors, self.expected, self.tie_breaker),
            has_master=self.master_wins and with_device,
        )
        return tally.evaluate().quorate

    def _count(self, nodes: Collection[NodeId]) -> int:
        return sum(self.votes.get(node, 0) for node in nodes)


def wins_tie(
    previous: Mapping[NodeId, int],
    survivors: Collection[NodeId],
    expected: int,
    tie_breaker: str | tuple[NodeId, ...],
) -> bool:
    """Return True if `survivors` have half of the votes and the tie-breaker node.

    `previous` maps the members of the last quorate partition to their votes. The other side must
    not have a majority, which is possible if the number of votes is odd.
    """
    present = sum(previous[node] for node in survivors)
    others = sum(previous.values()) - present
    return (
        present == expected // 2 > 0
        and others < majority(expected)
        and (_includes_tie_breaker(previous, survivors, tie_breaker))
    )


def _includes_tie_breaker(
    previous: Collection[NodeId],
    survivors: Collection[NodeId],
    tie_breaker: str | tuple[NodeId, ...],
) -> bool:
    if tie_breaker == "lowest":
        return min(previous) in survivors
    if tie_breaker == "highest":
        return max(previous) in survivors
    # The first listed node that was a member decides; any other node is on neither side.
    return next((node in survivors for node in tie_breaker if node in previous), False)
