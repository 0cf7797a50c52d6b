"""One node's view of the votes in the cluster.

For each new ring, call `install`, then `record_votes` for each member's nodeinfo, then `evaluate`.
Administrative changes and timeouts can be applied at any time after that.

All members evaluate the same messages and so reach the same result. A node claims to have been
quorate only if its surviving peers could have stayed quorate without the newcomers. A quorum of
less than a majority of all votes is never extended to other nodes. See Corosync's
exec/votequorum.c.
"""

from typing import Final

from unisono._base.config.directive import U32_MAX
from unisono._base.config.settings import Settings
from unisono._base.event import event
from unisono._base.ids import Nanos, NodeId
from unisono._base.limits import NODES_MAX
from unisono._base.wire.ipc.votequorum import NodeState
from unisono._base.wire.service.votequorum import NodeFlag, NodeInfo
from unisono._engine.services.votequorum.calculation import Count, Verdict, majority, wins_tie
from unisono._engine.services.votequorum.device import CASTS_VOTE, MASTER_WINS, QuorumDevice

_QUORATE: Final = int(NodeFlag.QUORATE)
_LEAVING: Final = int(NodeFlag.LEAVING)
_WAITS: Final = int(NodeFlag.WAIT_FOR_ALL_STATUS)
_FIRST: Final = int(NodeFlag.FIRST)
_DEVICE_DECIDES: Final = CASTS_VOTE | MASTER_WINS
_TWO_NODES: Final = 2


@event
class Voter:
    """A node that has announced its votes at least once."""

    votes: int
    expected_votes: int
    flags: int
    state: NodeState
    has_told: bool = False
    """Whether the node has announced its votes in the current ring."""

    @property
    def was_quorate(self) -> bool:
        """Whether the node reported that it is quorate and not waiting for all nodes."""
        return bool(self.flags & _QUORATE) and not self.flags & _WAITS


class QuorumState:
    """The votes of all known nodes, and the resulting quorum state."""

    def __init__(self, node_id: NodeId, settings: Settings, highest_expected: int = 0) -> None:
        """Initialise the state, with `highest_expected` as stored by a previous run."""
        self.node_id = node_id
        self.settings = settings
        self.options = settings.quorum
        self.device = QuorumDevice(settings.quorum)
        self.highest_expected = highest_expected if self.options.expected_votes_tracking else 0
        """The highest expected votes so far, or 0 without expected_votes_tracking."""
        self.all_votes = 0
        """The votes of the whole cluster, even while a quorate partition expects fewer."""
        self.expected_votes = 0
        self.voters = {node_id: Voter(self._own_votes(), 0, 0, NodeState.MEMBER)}
        self.members: frozenset[NodeId] = frozenset((node_id,))
        self.shrinks_at: Nanos | None = None
        """The time at which last_man_standing lowers the expected votes, or None."""
        self._is_first = True
        self.is_changing = False
        """Whether the votes of a new ring are still being collected."""
        self.is_leaving = False
        """Whether this daemon is shutting down cleanly."""
        self._had_third = len(settings.nodes) > _TWO_NODES
        self._before: dict[NodeId, int] = {}
        """The votes of each member of this node's last quorate partition."""
        self._left: frozenset[NodeId] = frozenset()
        """The members of that partition that have stayed with this node ever since."""
        self._has_tie_breaker = False
        self._is_cancelled = False
        """Whether wait_for_all was cancelled while votes were being collected."""
        self._expect(max(self.configured_votes, self.highest_expected))
        self.verdict = self._count(waits=self.options.wait_for_all).judge()._replace(quorate=False)

    # -- derived values ----------------------------------------------------------------------------

    @property
    def configured_votes(self) -> int:
        """The votes of the whole cluster according to the configuration."""
        return self.options.expected_votes or sum(node.votes for node in self.settings.nodes)

    @property
    def total_votes(self) -> int:
        """The votes present in this partition, including the quorum device's."""
        votes = sum(one.votes for one in self.voters.values() if one.state is NodeState.MEMBER)
        return min(votes + self.device.votes_cast, U32_MAX)

    @property
    def waits_for_all(self) -> bool:
        """Whether wait_for_all currently requires all votes rather than a majority."""
        return self.options.wait_for_all and not self.verdict.quorate

    @property
    def is_pair(self) -> bool:
        """Whether two_node is in effect: it is configured and no third node has been seen."""
        return self.options.two_node and not self._had_third

    @property
    def shrinks(self) -> bool:
        """Whether last_man_standing is in effect: it is configured and no node has several votes."""
        has_heavy = any(voter.votes > 1 for voter in self.voters.values())
        return self.options.last_man_standing and not has_heavy

    @property
    def _counts_all(self) -> bool:
        """Whether quorum always needs a majority of all votes, which makes history irrelevant."""
        options = self.options
        is_plain = not (
            options.last_man_standing or options.auto_tie_breaker or options.allow_downscale
        )
        return is_plain and self.expected_votes >= self.configured_votes

    def own_info(self) -> NodeInfo:
        """Return the nodeinfo that this node announces."""
        is_quorate = self.verdict.quorate
        if self.is_changing:
            goes_on = is_quorate and (self._counts_all or self._could_go_on())
            is_quorate = goes_on or self._count_anew().judge().quorate
        flags = self.device.flags | _FIRST * self._is_first | _LEAVING * self.is_leaving
        if is_quorate:
            flags |= _QUORATE
        elif self.options.wait_for_all:
            flags |= _WAITS
        expected = self.expected_votes if is_quorate else self.all_votes
        return NodeInfo(self.node_id, self.voters[self.node_id].votes, expected, flags)

    def _could_go_on(self) -> bool:
        """Return True if the survivors would be quorate on their own."""
        votes = sum(self._before[node] for node in self._left)
        quorum = 1 if self.is_pair else majority(self.expected_votes)
        return votes >= quorum or self._wins_tie()

    def _wins_tie(self) -> bool:
        options = self.options
        return options.auto_tie_breaker and wins_tie(
            self._before, self._left, self.expected_votes, options.auto_tie_breaker_node
        )

    # -- a new ring --------------------------------------------------------------------------------

    def install(self, survivors: frozenset[NodeId], members: frozenset[NodeId]) -> None:
        """Start collecting votes for a new ring. `survivors` were also in the previous ring."""
        self.is_changing = True
        self._is_cancelled = False
        self.members = members
        self._left &= survivors | {self.node_id}
        self._had_third = self._had_third or len(members) > _TWO_NODES
        for node, voter in self.voters.items():
            voter.has_told = False
            if node != self.node_id and node not in survivors:
                voter.state = NodeState.DEAD

    def hear(self, origin: NodeId, info: NodeInfo) -> bool:
        """Record a node's announced votes. Return False if the node table is full."""
        voter = self.voters.get(origin)
        if voter is None:
            if len(self.voters) >= NODES_MAX and not self._forget_one():
                return False
            voter = self.voters[origin] = Voter(0, self.expected_votes, 0, NodeState.MEMBER)
        voter.votes, voter.flags = info.votes, info.flags
        # Ignore a claim that this node is leaving: it is forged or from a duplicate node id.
        is_leaving = bool(info.flags & _LEAVING) and origin != self.node_id
        voter.state = NodeState.LEAVING if is_leaving else NodeState.MEMBER
        if self.is_changing:
            voter.has_told = True
            voter.expected_votes = info.expected_votes
            return True
        if is_leaving and self.options.allow_downscale and self.verdict.quorate:
            self._expect(max(self.configured_votes, self.expected_votes - info.votes))
        self._recount()
        return True

    def judge(self, now: Nanos) -> None:
        """Calculate the quorum state once all members have announced their votes."""
        told = [self.voters[node] for node in self.members if self._has_told(node)]
        quorate = [voter for voter in told if voter.was_quorate]
        expected = [voter.expected_votes for voter in quorate or told]
        self._expect(max(expected, default=self.all_votes))
        # Survivors resolve a tie as this node does; for newcomers, rely on their quorate flag.
        goes_on = any(
            self.voters[node].was_quorate
            for node in self.members - self._left
            if self._has_told(node)
        )
        is_tie_broken = self.options.auto_tie_breaker and (goes_on or self._wins_tie())
        self._has_tie_breaker = is_tie_broken and bool(quorate)
        self.is_changing = self._is_first = False
        waits = self.options.wait_for_all and not quorate and not self._is_cancelled
        self._take(self._count(waits=waits).judge())
        is_short = len(self.members) < self.expected_votes
        stands = self.verdict.quorate and bool(quorate) and is_short and self.shrinks
        window = self.options.last_man_standing_window_ns
        self.shrinks_at = Nanos(now + window) if stands else None

    def _has_told(self, node: NodeId) -> bool:
        return node in self.voters and self.voters[node].has_told

    # -- commands and timers -----------------------------------------------------------------------

    def set_expected(self, votes: int) -> None:
        """Set the expected votes of the whole cluster."""
        self._expect(max(votes, self.highest_expected), for_all=True)
        self._recount()

    def set_votes(self, node: NodeId, votes: int) -> bool:
        """Set the votes of a node, or of the quorum device (0). Return False for an unknown node."""
        if node == 0:
            self.device.votes = votes
        elif node in self.voters:
            self.voters[node].votes = votes
        else:
            return False
        self._recount()
        return True

    def cancel_waiting(self) -> None:
        """Stop waiting for absent nodes (wait_for_all)."""
        self._is_cancelled = self.is_changing  # if so, `evaluate` applies the cancellation
        self._recount(waits=False)

    def deadline(self) -> Nanos | None:
        """Return the end of the last_man_standing window, or None while votes are collected."""
        return None if self.is_changing else self.shrinks_at

    def expire(self) -> None:
        """Stop expecting absent nodes at the end of the last_man_standing window."""
        self.shrinks_at = None
        if self.verdict.quorate and self.shrinks:
            least = self.configured_votes if self.options.allow_downscale else 0
            self._expect(min(self.expected_votes, max(least, len(self.members))))
            self._recount()

    def reconfigure(self, settings: Settings) -> None:
        """Apply new settings, keeping administrators' overrides of values that have not changed."""
        old_votes = {node.node_id: node.votes for node in self.settings.nodes}
        old_expected = self.configured_votes
        self.settings, self.options = settings, settings.quorum
        self.device.reconfigure(settings.quorum)
        for node in settings.nodes:
            if node.node_id in self.voters and node.votes != old_votes.get(node.node_id):
                self.voters[node.node_id].votes = node.votes
        if self.configured_votes != old_expected:
            self._expect(max(self.configured_votes, self.highest_expected), for_all=True)
        nodes = {node.node_id for node in settings.nodes} | self.members
        self._had_third = len(nodes) > _TWO_NODES
        self._recount()

    def _recount(self, *, waits: bool | None = None) -> None:
        """Recalculate quorum, unless the current ring has yet to be evaluated."""
        if self.is_changing or self._is_first:
            return
        self._expect(self.expected_votes)
        self._take(self._count(waits=self.waits_for_all if waits is None else waits).judge())

    # -- arithmetic --------------------------------------------------------------------------------

    def _own_votes(self) -> int:
        votes = {node.node_id: node.votes for node in self.settings.nodes}
        return votes.get(self.node_id, self.options.votes)

    def _expect(self, votes: int, *, for_all: bool = False) -> None:
        """Set the expected votes, to no less than the votes present."""
        if for_all:
            self.all_votes = 0
        self.expected_votes = max(votes, self.total_votes)
        self.all_votes = max(self.all_votes, self.expected_votes)
        if self.options.expected_votes_tracking:
            self.highest_expected = max(self.highest_expected, self.expected_votes)
        for voter in self.voters.values():
            if voter.state is NodeState.MEMBER:
                voter.expected_votes = self.expected_votes

    def _count(self, *, waits: bool) -> Count:
        decides = any(
            voter.flags & _DEVICE_DECIDES == _DEVICE_DECIDES
            for voter in self.voters.values()
            if voter.state is NodeState.MEMBER
        )
        return Count(
            total=self.total_votes,
            expected=self.expected_votes,
            is_pair=self.is_pair,
            waits=waits,
            has_tie_breaker=self._has_tie_breaker,
            has_master=decides and bool(self.device.flags & MASTER_WINS),
        )

    def _count_anew(self) -> Count:
        """Return the tally that applies if no member has been quorate before."""
        waits, expected = self.options.wait_for_all, max(self.all_votes, self.total_votes)
        return Count(self.total_votes, expected, is_pair=self.is_pair, waits=waits)

    def _take(self, verdict: Verdict) -> None:
        self.verdict = verdict
        if not verdict.quorate:
            self._has_tie_breaker = False
            self._before, self._left = {}, frozenset()
            return
        members = {node: one for node, one in self.voters.items() if node in self.members}
        self._before = {node: one.votes for node, one in members.items()}
        self._left = frozenset(members)

    def _forget_one(self) -> bool:
        """Evict one node that is neither configured nor a member. Return False if there is none."""
        listed = {node.node_id for node in self.settings.nodes}
        for node, voter in self.voters.items():
            if voter.state is not NodeState.MEMBER and node not in listed:
                del self.voters[node]
                return True
        return False
