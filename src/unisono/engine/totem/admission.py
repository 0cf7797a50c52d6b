"""Which news about other nodes may change the membership.

Joins, messages of other rings and the health monitor's reports all pass through here. They become
an `Input` for `Ring`, unless they are stale, come from outside the nodelist, come from a node in
back-off, or come from a non-member while the ring is installing (`Membership.is_installing`).

A join that `Ring` never sees may still raise our ring sequence number and inform the leases.
"""

from collections.abc import Collection

from unisono._base.ids import Nanos, NodeId, RingSeq
from unisono._base.limits import NODES_MAX
from unisono._base.log_events import Log, LogEvent
from unisono.engine.ring_interface import Exclude, NodeDown, SendTo
from unisono.engine.totem.context import NEVER, Context, Input, State, Timer
from unisono.engine.totem.excluded_nodes import ExcludedNodes
from unisono.engine.totem.gather import Gather
from unisono.engine.totem.joins import JoinBackoff, Refusal, make_refusal, make_relay, parse_refusal
from unisono.engine.totem.leases import Leases
from unisono.engine.totem.membership import Membership
from unisono.engine.totem.merge_detect import MergeDetector
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.ring import Ring
from unisono.engine.totem.wire import Join, encode_join


class Admission:
    """Turns joins, foreign messages and reports of failures into inputs for `Ring`."""

    __slots__ = (
        "_backoff", "_context", "_excluded", "_gather", "_leases", "_logged_mismatches", "_me",
        "_membership", "_merges", "_ordering", "_ring",
    )  # fmt: skip

    def __init__(
        self,
        context: Context,
        membership: Membership,
        ring: Ring,
        *,
        gather: Gather,
        excluded: ExcludedNodes,
        backoff: JoinBackoff,
        merges: MergeDetector,
        leases: Leases,
        ordering: Ordering,
    ) -> None:
        self._context = context
        self._me = context.me
        self._membership = membership
        self._ring = ring
        self._gather = gather
        self._excluded = excluded
        self._backoff = backoff
        self._merges = merges
        self._leases = leases
        self._ordering = ordering
        self._logged_mismatches: set[NodeId] = set()
        """Nodes already logged as being in another node's nodelist but not in ours."""

    def _log(self, event: LogEvent, a: int = 0, b: int = 0, text: str = "") -> None:
        self._context.effects.append(Log(event, a, b, text))

    def _send_join(self, node: NodeId, join: Join) -> None:
        self._context.counters["joins_sent"] += 1
        self._context.effects.append(SendTo(node, encode_join(join)))

    # -- foreign messages --------------------------------------------------------------------------

    def on_foreign_message(self, node: NodeId, ring_seq: int, now: Nanos) -> None:
        """Handle a message from another ring: a new node, another partition or a stale datagram."""
        membership = self._membership
        if node == self._me or not membership.may_join(node):
            self._log(LogEvent.NODE_UNKNOWN, node)
        elif self._is_backed_off(node, (), now):
            self._log(LogEvent.JOIN_IGNORED, node, ring_seq)
        elif membership.is_operational:
            if node in membership.members and ring_seq < membership.ring.seq:
                # A member cannot be on an older ring, so this predates the current one.
                self._log(LogEvent.FOREIGN_MESSAGE, node, ring_seq)
            elif node in membership.members or not membership.is_installing:
                self._invite(node, now)
        elif membership.state is State.GATHER and node not in membership.proposal.proc:
            self._invite(node, now)

    def _invite(self, node: NodeId, now: Nanos) -> None:
        self._backoff.announcers.add(node)
        self._membership.proposal.add(node)
        self._ring.step(Input.FOREIGN_MESSAGE, now)

    # -- joins -------------------------------------------------------------------------------------

    def on_join(self, join: Join, now: Nanos) -> None:
        """Handle another node's join, which is a proposal, a leave or a refusal."""
        if not self._check_sender(join):
            return
        if join.leave:
            self._on_leave(join, now)  # it is also a proposal, in which its sender has failed
        refusal = parse_refusal(join, self._me)
        if refusal is not None:
            self._on_refusal(refusal, now)
            return
        # A failed node will not be a member, so it need not be in our nodelist.
        may_join = self._membership.may_join
        unknown = [node for node in join.proc if not may_join(node) and node not in join.failed]
        if unknown:
            self._refuse(join, unknown, now)
        else:
            self._on_proposal(join, now)
        if not join.leave:  # or relays would answer one another
            self._gather.repeat_leaves(now)

    def _check_sender(self, join: Join) -> bool:
        """Return True if the sender is another node of our nodelist, or else log why not."""
        if join.system_from == self._me:
            if not join.leave:  # a relay may outlive the incarnation that left
                self._log(LogEvent.NODE_ID_DUPLICATE, self._me)
            return False
        if not self._membership.may_join(join.system_from):
            self._log(LogEvent.NODE_UNKNOWN, join.system_from)
            return False
        return True

    def _on_proposal(self, join: Join, now: Nanos) -> None:
        sender = join.system_from
        proposal = self._membership.proposal
        is_member = sender in self._membership.members
        if join.ring_seq > proposal.ring_seq_max:
            self._log(LogEvent.RING_SEQ_CLAMPED, sender, join.ring_seq)
        proposal.raise_ring_seq(join.ring_seq)
        self._leases.on_join(join, now)
        if not is_member:
            self._backoff.on_proposal(sender, join.proc)
            if self._excluded.is_offered_quorum(join):
                self._backoff.end_delay(join.proc, now)
        if self._is_backed_off(sender, join.proc, now) or not self._should_heed(join):
            self._log(LogEvent.JOIN_IGNORED, sender, join.ring_seq)
            return
        self._log(LogEvent.JOIN_HEARD, sender, join.ring_seq)
        self._backoff.proposers.add(sender)
        if is_member:
            self._backoff.end_delay(join.proc, now)
        self._ring.step(Input.JOIN_HEARD, now, join)

    def _should_heed(self, join: Join) -> bool:
        """Return whether `join` may change the membership in the current state.

        A stale join must not break a ring that has formed since it was sent. A fresh one is ignored
        too if it comes from outside a ring that is forming or installing, or if it declares us
        failed while our ring works.
        """
        membership = self._membership
        ring = membership.ring
        if join.leave and membership.state is not State.RECOVERY:
            # A leave is not repeated, and its sender may have missed the ring that we have
            # committed to. One that predates the installed ring is from before the sender rejoined.
            ring = membership.installed_store.ring
        is_stale = join.ring_seq < ring.seq
        is_member = join.system_from in membership.members
        match membership.state:
            case State.GATHER:
                return not (join.leave and is_stale and is_member)
            case State.OPERATIONAL if membership.is_installing and not is_member:
                return False  # its sender is heard again once every member has installed the ring
            case State.OPERATIONAL if not join.leave:
                return self._me not in join.failed and not (is_stale and is_member)
            case _:  # any join in COMMIT or RECOVERY, and a leave in OPERATIONAL
                return join.system_from in membership.current_members() and not is_stale

    def _on_leave(self, leave: Join, now: Nanos) -> None:
        """End our promise to a node that has stopped, and pass the news on."""
        node = leave.system_from
        is_member = node in self._membership.members
        is_heeded = self._should_heed(leave)
        # A peer's join may have overtaken the leave. The node has stopped cleanly all the same.
        ends_membership = is_member and leave.ring_seq >= self._membership.installed_store.ring.seq
        if ends_membership or is_heeded:
            self._log(LogEvent.NODE_LEAVING, node)
        has_ended_promise = self._leases.gate.release(node, leave.ring_seq)
        # Corosync might take a copy for a new event, or for a misconfigured address.
        if has_ended_promise and is_member and self._ordering.all_unisono:
            self._gather.relay_leave(leave, now)
        self._gather.review_gate(now)
        if is_heeded:  # or a later ring would wait for the node's vote
            self._context.effects.append(NodeDown(node))

    # -- back-off ----------------------------------------------------------------------------------

    def _is_backed_off(self, node: NodeId, proposed: Collection[NodeId], now: Nanos) -> bool:
        """Return True if `node` is in back-off and must not disturb the ring. It may be probed."""
        members = self._membership.members
        agrees = set(members) <= set(proposed)
        if node in members or not self._backoff.should_ignore(node, agrees=agrees, now=now):
            return False
        if self._membership.is_operational and not agrees:
            self._probe(node, proposed, now)
        return True

    def _probe(self, node: NodeId, proposed: Collection[NodeId], now: Nanos) -> None:
        """Send a node in back-off a join from time to time, and log it if it still disagrees.

        If it now agrees, it replies with a join that includes all members.
        """
        backoff = self._backoff
        membership = self._membership
        settings = self._context.settings
        members = set(membership.members)
        if proposed and backoff.should_log_refusal(node, 2 * settings.join_ns, now):
            never_proposed = members.difference(backoff.proposals.get(node, ()))
            missing = never_proposed or members.difference(proposed)
            self._log(LogEvent.NODE_REFUSES, node, min(missing))
        if backoff.try_probe(node, settings.consensus_ns, now):
            proc = sorted({*members, *filter(membership.may_join, proposed), node})
            self._send_join(node, Join(self._me, proc, [], RingSeq(membership.proposal.ring_seq)))

    # -- nodelists that differ ---------------------------------------------------------------------

    def set_nodelist(self, known: frozenset[NodeId] | None) -> None:
        """Replace the nodes that may join, and retry the peers whose nodelists differed."""
        if known != self._membership.known:
            self._membership.known = known
            self._backoff.on_nodelist_changed()
            self._logged_mismatches.clear()
            # The next idle rotation schedules it again, without the back-off delay.
            self._context.timers.deadlines[Timer.MERGE] = NEVER

    def _refuse(self, join: Join, unknown: list[NodeId], now: Nanos) -> None:
        """Reject a proposal that includes nodes which are not in our nodelist.

        Telling the sender spares it and its ring the wait for the consensus timeout.
        """
        sender = join.system_from
        ring_seq = self._membership.ring.seq
        self._log_nodelist_mismatch(unknown[0], sender)
        self._backoff.on_rejected_proposal(sender, now)
        if not join.leave:
            self._send_join(sender, make_refusal(Refusal(self._me, unknown), sender, ring_seq))
        # Wait until the sender has given up on us. Its peers would otherwise trust our failed set
        # and exclude the sender instead.
        has_given_up = (join.leave or self._me in join.failed) and join.ring_seq >= ring_seq
        if has_given_up and self._membership.counts_on(sender):
            self._ring.step(Input.MEMBER_SILENT, now, sender)

    def _on_refusal(self, refusal: Refusal, now: Nanos) -> None:
        """Go on without a node whose nodelist lacks some of the nodes that we have proposed."""
        membership = self._membership
        refuser = refusal.node
        if not membership.may_join(refuser) or refuser == self._me:
            return
        if self._backoff.on_refusal(refuser, now):
            first = refusal.unknown[0]
            text = f"its nodelist does not contain node {first}; compare the nodelists"
            self._log(LogEvent.NODE_MISCONFIGURED, refuser, first, text)
        if membership.state is not State.GATHER:
            return
        affected = [node for node in membership.proposal.candidates() if node in refusal.unknown]
        for node in affected:
            if node != self._me:
                self._send_join(node, make_relay(self._me, refuser, node, membership.ring.seq))
        if affected and membership.counts_on(refuser):
            self._ring.step(Input.MEMBER_SILENT, now, refuser)

    def _log_nodelist_mismatch(self, node: NodeId, sender: NodeId) -> None:
        """Log a nodelist mismatch once per node, since joins are repeated every 50 ms."""
        if node not in self._logged_mismatches and len(self._logged_mismatches) < NODES_MAX:
            self._logged_mismatches.add(node)
            self._log(LogEvent.NODELIST_DIFFERS, node, sender)

    # -- reports from the transport ----------------------------------------------------------------

    def on_member_down(self, node: NodeId, now: Nanos) -> None:
        """Handle the transport's report that `node` is down, without waiting for a timeout."""
        if node != self._me and self._membership.counts_on(node):
            self._log(LogEvent.MEMBER_SILENT, node)
            self._ring.step(Input.MEMBER_SILENT, now, node)

    def exclude(self, request: Exclude, now: Nanos) -> None:
        """Apply the health monitor's decision on which nodes to keep out."""
        readmitted = self._excluded.update(request)
        self._leases.offer(request.failover_ns, now)
        self._backoff.end_delay(readmitted, now)
        unwanted = self._excluded.to_fail(self._membership.current_members())
        if unwanted:
            self._ring.step(Input.MEMBER_SILENT, now, unwanted[0])  # the gather fails the others
        elif readmitted:
            self._merges.send()
