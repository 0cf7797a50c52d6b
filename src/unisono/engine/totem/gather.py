"""The gather state, in which nodes exchange joins until they all propose the same ring.

A *round* is the attempt to agree on one proposal, and each change to the proposal starts another.
The proc and failed sets only grow from round to round, except where `ExcludedNodes` revokes an
exclusion, which guarantees termination. See memb_join_process and memb_state_gather_enter in
Corosync's exec/totemsrp.c.
"""

from typing import Final

from unisono._base.ids import Nanos, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.limits import extra_nodes, stretch
from unisono.engine.ring_interface import SendAll
from unisono.engine.totem.context import NEVER, Context, State, Timer
from unisono.engine.totem.excluded_nodes import ExcludedNodes
from unisono.engine.totem.joins import JoinBackoff
from unisono.engine.totem.leases import Leases
from unisono.engine.totem.membership import Gathering, Membership
from unisono.engine.totem.wire import Join, Lease, encode_join

JOINS_PER_CONSENSUS_MIN: Final = 8
"""How often a join is repeated within the consensus timeout, however large the ring is."""


class Gather:
    """Decides whom to propose, when to send joins and when to commit. `Ring` acts on the answers.

    `jitter` is the fraction (0 to 1) of send_join by which this node delays its joins.
    """

    __slots__ = (
        "_backoff", "_context", "_deadlines", "_excluded", "_failed_to_recv", "_jitter", "_leases",
        "_leaves", "_membership", "_next_join_at", "_next_relay_at", "_proposal",
    )  # fmt: skip

    def __init__(
        self,
        context: Context,
        membership: Membership,
        *,
        excluded: ExcludedNodes,
        backoff: JoinBackoff,
        leases: Leases,
        jitter: float,
    ) -> None:
        self._context = context
        self._deadlines = context.timers.deadlines
        self._membership = membership
        self._proposal = membership.proposal
        self._excluded = excluded
        self._backoff = backoff
        self._leases = leases
        self._jitter = jitter
        self._failed_to_recv = False
        """Whether this node has declared itself failed, and so is to form a ring of its own."""
        self._next_join_at = 0
        """The earliest time to send a changed proposal."""
        self._leaves: dict[NodeId, Join] = {}
        """The leaves that we have relayed since the last ring was agreed, by their senders."""
        self._next_relay_at = 0
        """The earliest time to relay them again."""

    @property
    def round(self) -> Gathering:
        """The current round. The node must be in the gather state."""
        phase = self._membership.phase
        assert isinstance(phase, Gathering), f"there is no round in state {phase.state.value}"
        return phase

    # -- rounds ------------------------------------------------------------------------------------

    def begin_round(self, now: Nanos) -> None:
        """Apply the exclusions to the proposal, and start the consensus timeout."""
        self._proposal.add(self._context.me)
        self._excluded.call_back_for_quorum()
        # Otherwise we would ignore the nodes that we wait for.
        self._backoff.end_delay(self._excluded.needed, now)
        self.fail_early(self._excluded.to_fail(self._proposal.proc), now)
        self._deadlines[Timer.CONSENSUS] = now + self._context.settings.consensus_ns

    def finish(self, members: tuple[NodeId, ...]) -> None:
        """Make the agreed `members` the start of the next gather, in case recovery fails.

        They would trust a stale failed set and respond in kind, indefinitely.
        """
        self._proposal.reset(members)
        self._leaves.clear()
        self._excluded.on_recovery()

    def awaited(self) -> list[NodeId]:
        """Return the candidates that have not yet agreed in this round."""
        consensus = self.round.consensus
        return [node for node in self._proposal.candidates() if node not in consensus]

    def has_consensus(self) -> bool:
        """Return True if every candidate has agreed in this round."""
        return not self.awaited()

    # -- our joins ---------------------------------------------------------------------------------

    def try_defer_join(self, now: Nanos) -> bool:
        """Schedule the round's first join, or return False if it is to be sent now.

        That staggers the joins, which would otherwise all arrive at once in a large cluster.
        """
        send_join_ns = self._context.settings.send_join_ns
        if not send_join_ns and now >= self._next_join_at:
            return False
        due = max(now + int(send_join_ns * self._jitter), self._next_join_at)
        self._deadlines[Timer.SEND_JOIN] = due
        self._deadlines[Timer.JOIN] = due + self._join_interval_ns(now)
        return True

    def send_join(self, now: Nanos) -> None:
        """Multicast the proposal, and schedule its repetition."""
        context = self._context
        context.counters["joins_sent"] += 1
        context.effects.append(SendAll([encode_join(self._proposal.as_join())]))
        interval_ns = self._join_interval_ns(now)
        self._deadlines[Timer.JOIN] = now + interval_ns
        # Each of n nodes may change its proposal n times. A large ring sends the changes together.
        if not self.round.is_announced:
            self.round.is_announced = True
            self._next_join_at = now + (interval_ns - context.settings.join_ns) // 2
        self._leases.recall(self._proposal.candidates(), now)

    def _join_interval_ns(self, now: Nanos) -> int:
        """Return the time until the next join. A large ring backs off while gathering lasts."""
        settings = self._context.settings
        audience = self._membership.audience
        limit_ns = max(settings.join_ns, settings.consensus_ns // JOINS_PER_CONSENSUS_MIN)
        first_ns = stretch(settings.join_ns, audience)
        backoff_ns = max(first_ns, (now - self._membership.interrupted_at) // 4)
        return min(backoff_ns, stretch(first_ns, audience), limit_ns)

    # -- other nodes' joins ------------------------------------------------------------------------

    def merge(self, join: Join) -> bool:
        """Merge a differing proposal into ours, and return True if ours has changed.

        A join may differ and yet change nothing, since a non-member cannot make us fail a member.
        Replying to it would start an endless exchange of joins.
        """
        proposal = self._proposal
        if proposal.includes(join) or join.system_from in proposal.failed:
            return False  # its sender will catch up from our join
        if self._context.me in join.failed and self._excluded.is_answering_exclusion(join):
            return False
        size_before = len(proposal.proc) + len(proposal.failed)
        for node in join.proc:
            proposal.add(node)
            if not self._membership.may_join(node):
                proposal.fail([node])
        proposal.fail(self._failures_to_adopt(join))
        return len(proposal.proc) + len(proposal.failed) != size_before

    def _failures_to_adopt(self, join: Join) -> list[NodeId]:
        """Return the nodes that `join` makes us declare failed."""
        sender = join.system_from
        members = self._membership.members
        if self._context.me in join.failed:
            return [sender]  # we cannot share a ring with a node that considers us failed
        if sender in members and sender not in self._excluded.request.distrusted:
            # Trust the failed set of a member of our previous ring, unless it is lossy or about to
            # be excluded. It then fails healthy nodes, which would split the majority.
            return join.failed
        if join.leave or (sender in join.failed and sender in members):
            return [sender]
        if {*join.failed}.isdisjoint(members):
            # Corosync distrusts every non-member, and waits for the consensus timeout even if none
            # of its own members is concerned. Those left out here can merge with the new ring.
            return join.failed
        return []

    def agrees_in_advance(self, join: Join) -> bool:
        """Return True if the join that has just changed our proposal also counts as agreement.

        Its sender will not answer until its join timer fires. That delay lets more nodes arrive
        while rings merge, but is useless when a ring shrinks. A large ring has waited already,
        since it sends its changes together.
        """
        is_shrinking = {*join.proc} <= {*self._membership.members}
        is_large = extra_nodes(self._membership.audience) > 0
        return (is_shrinking or is_large) and self._proposal.equals(join)

    # -- declaring nodes failed --------------------------------------------------------------------

    def fail_early(self, nodes: list[NodeId], now: Nanos) -> None:
        """Declare nodes failed that Totem's own timers would not, or not yet."""
        if self._leases.is_in_doubt(now):
            return  # the reason may be a message that is as old as the pause
        interrupted_at = self._membership.interrupted_at
        for node in nodes:
            if interrupted_at == now or node in self._backoff.proposers:
                self._leases.on_shortcut(node, interrupted_at, now)
        self._proposal.fail(nodes)

    def fail_unresponsive(self) -> None:
        """Declare the candidates failed that have not agreed in this round."""
        unresponsive = self.awaited()
        self._backoff.on_unresponsive(unresponsive)
        self._proposal.fail(unresponsive)

    def fail_after_timeout(self, now: Nanos) -> None:
        """Blame a consensus timeout on the health monitor's suspects, or else on the silent."""
        context = self._context
        context.effects.append(Log(LogEvent.CONSENSUS_TIMEOUT))
        context.counters["consensus_timeouts"] += 1
        context.counters["consensus_timeouts_in_a_row"] += 1
        suspects = self._excluded.pending_among(self._proposal.candidates())
        if suspects:
            self.fail_early(suspects, now)
        else:
            self.fail_unresponsive()

    def fail_after_missed_messages(self, now: Nanos) -> None:
        """Blame a failure to receive on the health monitor's suspects, or else on this node."""
        suspects = self._excluded.pending_among(self._membership.members)
        if suspects:
            self.fail_early(suspects, now)
        else:
            self._failed_to_recv = True
            self._proposal.failed.append(self._context.me)

    # -- consensus ---------------------------------------------------------------------------------

    def try_conclude(self, now: Nanos) -> bool:
        """Return True if this node is to create the commit token now.

        All candidates must agree, this node must have the lowest ID, and its gate must be open.
        """
        me = self._context.me
        self._postpone_overtime(now)
        if not self.has_consensus():
            return False
        if self._failed_to_recv:
            # This node would stall any ring that it joined, so it forms a ring of its own.
            self._failed_to_recv = False
            self._proposal.reset([me])
        elif self._proposal.candidates()[:1] != [me]:
            return False
        return self.pass_gate(now)

    def await_commit_token(self, now: Nanos) -> None:
        """Give the commit token one token timeout to arrive, since all candidates have agreed.

        They must agree again meanwhile, which shows who has failed if it does not come.
        """
        self.round.consensus = {self._context.me}
        self._deadlines[Timer.TOKEN] = now + self._context.settings.token_timeout_ns

    def _postpone_overtime(self, now: Nanos) -> None:
        """Keep the quorum of nodes that agree to drop a member, since a device grants no lease.

        They may have to wait for the gate, or for the consensus timeout to remove a second member.
        """
        candidates = {*self._proposal.candidates()}
        is_shrinking = not candidates.issuperset(self._membership.members)
        if not is_shrinking or not self._leases.may_be_quorate(candidates & self.round.consensus):
            return
        settings = self._context.settings
        limit_ns = settings.token_timeout_ns * 3 // 2 + settings.consensus_ns
        due = self._membership.interrupted_at + limit_ns
        if self.has_consensus():  # a half may yet lose the device's vote to the other half
            opens_at = self._leases.opens_at(candidates, now)
            if opens_at > now:
                due = min(due, opens_at + settings.token_timeout_ns // 2)
            else:
                due = now
        self._leases.postpone(due, now)

    # -- the gate ----------------------------------------------------------------------------------

    def pass_gate(self, now: Nanos) -> bool:
        """Return True if no node outside the next ring can still rely on us, or set a timer.

        Every ring passes this point on each of its members, whoever excluded a node and why.
        Otherwise the new ring and a node that it has dropped could both report quorum.
        """
        opens_at = self._leases.opens_at(self._proposal.candidates(), now)
        self._deadlines[Timer.GATE] = opens_at if opens_at > now else NEVER
        return opens_at <= now

    def review_gate(self, now: Nanos) -> None:
        """Move the timer of a closed gate, since a promise may have ended or been extended."""
        if self._deadlines[Timer.GATE] != NEVER:
            self._deadlines[Timer.GATE] = self._leases.opens_at(self._proposal.candidates(), now)

    def relay_leave(self, leave: Join, now: Nanos) -> None:
        """Pass on a member's leave, since a node that has missed it would wait a whole term."""
        self._leaves[leave.system_from] = leave
        self._next_relay_at = now + self._context.settings.join_ns
        self._context.effects.append(SendAll([encode_join(leave)]))

    def repeat_leaves(self, now: Nanos) -> None:
        """Relay the leaves again, if a join has come although the ring should have formed.

        Its sender may have been paused or cut off, and have missed the first relay as well.
        """
        if not self._leaves or now < self._next_relay_at or not self._is_ready_for_ring(now):
            return
        candidates = self._proposal.candidates()
        for node, leave in [*self._leaves.items()]:
            if node in self._membership.members and node not in candidates:
                self.relay_leave(leave, now)

    def _is_ready_for_ring(self, now: Nanos) -> bool:
        """Return True if all candidates agree and our gate is open, but there is no ring yet."""
        state = self._membership.state
        if state is not State.GATHER:
            return state is State.COMMIT
        opens_at = self._leases.opens_at(self._proposal.candidates(), now)
        return self.has_consensus() and opens_at <= now

    def on_lease(self, node: NodeId, message: Lease, now: Nanos) -> None:
        """Handle a lease message, in any state. The answer depends on the ring that we propose."""
        self._leases.receive(node, message, self._proposal.candidates(), now)
        self.review_gate(now)
