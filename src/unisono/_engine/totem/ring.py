"""The ring: who is on it, who may say what when, and the way from one ring to the next.

Interface:   `step` and the `take_*` functions, one for each kind of message; `TABLE`.
Corosync:    corosync exec/totemsrp.c (memb_join_process, message_handler_memb_*, memb_state_*); the
             paper's membership protocol.
Invariants:  `step` is the only way to another state; proc and failed only grow while gathering, so
             that gathering ends.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Final, TypeAlias

from unisono._base.ids import MS, NO_NODE, NO_RING, Nanos, NodeId, RingId, RingSeq, seq_less
from unisono._base.limits import NODES_MAX
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import (
    ConfigurationKind,
    Left,
    Log,
    RingLost,
    SendAll,
    SendTo,
    StoreRingSeq,
)
from unisono._engine.limits import RING_SEQ_STEP_MAX, RING_SEQ_TRUSTED_MAX
from unisono._engine.totem.context import Context
from unisono._engine.totem.delivery import Delivery
from unisono._engine.totem.doubts import Doubts
from unisono._engine.totem.pause import PauseDetector
from unisono._engine.totem.recovery import Recovery
from unisono._engine.totem.sort_queue import SortQueue
from unisono._engine.totem.states import Input, State
from unisono._engine.totem.timers import NEVER, Timer
from unisono._engine.totem.token_visit import TokenVisit
from unisono._engine.totem.wire.srp import (
    CommitEntry,
    CommitToken,
    Join,
    MergeDetect,
    Token,
    encode_commit,
    encode_join,
    encode_merge_detect,
)

LEAVE_COPIES: Final = 2
"""A leave is never acknowledged; a duplicate is harmless, a lost one costs a token time-out."""
LEAVE_WITHIN_NS: Final = 500 * MS
"""How long a clean leave waits for its last messages to be received by all."""
DELAYS_PER_TOKEN: Final = 20
"""The slowest datagram that a ring is made for takes this part of the token time-out (ours)."""


class Ring:
    """The ring that this node is on, or tries to form."""

    __slots__ = (
        "_alone_ns", "_consensus", "_context", "_counters", "_deadlines", "_delivery", "_differing",
        "_effects", "_failed", "_failed_to_recv", "_jitter", "_me", "_new_members", "_ordering",
        "_proc", "_regular", "_token_ring_seq", "_visit", "doubts", "id", "known", "members",
        "pause", "state",
    )  # fmt: skip

    def __init__(
        self,
        context: Context,
        visit: TokenVisit,
        delivery: Delivery,
        store: SortQueue,
        *,
        known: frozenset[NodeId] | None,
        jitter: float,
    ) -> None:
        self._context = context
        self._counters = context.counters
        self._effects = context.effects
        self._deadlines = context.timers.row
        self._me = context.me
        self._visit = visit
        self._ordering = visit.ordering
        self._delivery = delivery
        self.pause = PauseDetector(context)
        self.state = State.STARTING
        self.id = store.ring
        self.members: tuple[NodeId, ...] = ()
        """Of the last regular configuration."""
        self._regular = store
        """The messages of that configuration's ring."""
        # gathering
        self.known = known
        self._jitter = jitter
        self._token_ring_seq: int = store.ring.seq
        """The highest ring sequence that was heard of, within reason."""
        self._proc: list[NodeId] = [context.me]
        self._failed: list[NodeId] = []
        self._consensus: set[NodeId] = set()
        self._failed_to_recv = False
        self.doubts = Doubts()
        self._differing: set[NodeId] = set()
        """Nodes that our nodelist has not and those of others have, as was said in the log."""
        self._alone_ns = 0
        """How long this node may be without a ring before it says so; 0 when it has."""
        # forming
        self._new_members: tuple[NodeId, ...] = ()

    def step(self, what: Input, now: Nanos, subject: object = None) -> None:
        """Look (state, `what`) up in the table and act; a pair that is absent is ignored."""
        entry = TABLE.get((self.state, what))
        if entry is None:
            return
        state, action = entry
        if what is Input.TOKEN_LOST:
            self._counters[f"{self.state.value}_token_lost"] += 1
        if state is not self.state:
            self._counters[f"{state.value}_entered"] += 1
            self._log(
                LogEvent.STATE_ENTERED, list(State).index(state), 0, f"{state.value}: {what.value}"
            )
            if self.state is State.OPERATIONAL:
                self._deadlines[Timer.NO_RING] = now + self._alone_ns
            elif state is State.OPERATIONAL:
                self._count_time_without_ring(now)
        self.state = state
        action(self, now, subject)

    def _count_time_without_ring(self, now: Nanos) -> None:
        """A ring that breaks before the services agree on it gives no new time to find another."""
        due = self._deadlines[Timer.NO_RING]
        self._alone_ns = max(0, due - now) if due != NEVER else self._alone_ns
        self._deadlines[Timer.NO_RING] = NEVER

    def sync_finished(self) -> None:
        """The services agree on this ring."""
        self._deadlines[Timer.SYNC] = NEVER
        settings = self._context.settings
        allowed = settings.token_timeout_ns + settings.consensus_ns
        # Others had their new ring before the datagram came that ended this one here.
        self._alone_ns = allowed - settings.token_timeout_ns // DELAYS_PER_TOKEN

    def report_ring_lost(self) -> None:
        """There was no ring for as long as it may take to form one."""
        self._alone_ns = 0
        self._effects.append(RingLost())

    def _log(self, event: LogEvent, a: int = 0, b: int = 0, text: str = "") -> None:
        self._effects.append(Log(event, a, b, text))

    # -- who is heard -----------------------------------------------------------------------------

    def take_token(self, token: Token, now: Nanos) -> None:
        """A token of whatever ring."""
        if self.state is not State.OPERATIONAL and self.state is not State.RECOVERY:
            self._log(LogEvent.TOKEN_DISCARDED, token.sender, token.token_seq)
        elif token.ring != self.id:
            self._log(LogEvent.TOKEN_FOREIGN_RING, token.sender, token.ring.seq)
        elif not self._ordering.is_next(token):
            self._visit.on_duplicate_token(token, now)
        elif not self._visit.try_delay(token, now):
            self._plan_merge(token, now)
            outcome = self._visit.on_token(token, now)
            if outcome is not None:
                self.step(outcome, now)

    def _plan_merge(self, token: Token, now: Nanos) -> None:
        """Rings do not hear each other while nobody speaks: an idle one calls now and then."""
        if token.seq != self._ordering.last_seq:
            self._deadlines[Timer.MERGE] = NEVER
        elif self.id.rep == self._me and self._deadlines[Timer.MERGE] == NEVER:
            settings = self._context.settings
            # Corosync's members give their ring up for each call.
            silence = self.doubts.silence_ns(settings.consensus_ns)
            self._deadlines[Timer.MERGE] = now + max(settings.merge_ns, silence)

    def send_merge_detect(self) -> None:
        """Tell other rings that this one exists: who hears it proposes a common one."""
        if self.state is State.OPERATIONAL and self.id.rep == self._me:
            call = MergeDetect(self._me, self.id, self._me)
            self._counters["merge_detects_sent"] += 1
            self._effects.append(SendAll([encode_merge_detect(call)]))

    def hear_foreign(self, node: NodeId, ring_seq: int, now: Nanos) -> None:
        """Somebody speaks on another ring: newcomer, other partition, or an echo of the past."""
        if node == self._me or not self._may_join(node):
            self._log(LogEvent.NODE_UNKNOWN, node)
        elif self._is_doubted(node, (), now):
            self._log(LogEvent.JOIN_IGNORED, node, ring_seq)
        elif self.state is State.OPERATIONAL:
            if node in self.members and ring_seq < self.id.seq:
                # A member cannot be on an older ring: this was sent before the present one formed.
                self._log(LogEvent.FOREIGN_MESSAGE, node, ring_seq)
                return
            self._join_proc(node)
            self.step(Input.FOREIGN_MESSAGE, now)
        elif self.state is State.GATHER and node not in self._proc:
            self._join_proc(node)
            self.step(Input.FOREIGN_MESSAGE, now)

    def _may_join(self, node: NodeId) -> bool:
        return node != NO_NODE and (self.known is None or node in self.known)

    @property
    def awaited(self) -> list[NodeId]:
        """Who has not agreed yet, while a ring forms."""
        if self.state is not State.GATHER:
            return []
        return [node for node in self._candidates() if node not in self._consensus]

    def _candidates(self) -> list[NodeId]:
        """proc - failed, ascending: those who may form the next ring."""
        failed = self._failed
        return sorted(node for node in self._proc if node not in failed)

    def _join_proc(self, node: NodeId) -> None:
        if node not in self._proc:
            self._proc.append(node)

    # -- joins ------------------------------------------------------------------------------------

    def take_join(self, join: Join, now: Nanos) -> None:
        """Somebody proposes a ring."""
        if self.pause.was_paused(now):
            self.pause.flush_stale_input(now)
            return
        if not self._is_known_sender(join):
            return
        self._raise_ring_seq(join)
        if join.system_from not in self.members:
            self.doubts.note(join.system_from, join.proc)
        if self._is_doubted(join.system_from, join.proc, now):
            self._log(LogEvent.JOIN_IGNORED, join.system_from, join.ring_seq)
        elif self._is_current(join):
            self._log(LogEvent.JOIN_HEARD, join.system_from, join.ring_seq)
            self.doubts.heard.add(join.system_from)
            if join.system_from in self.members:
                self.doubts.vouch(join.proc, now)
            self.step(Input.JOIN_HEARD, now, join)
        else:
            self._log(LogEvent.JOIN_IGNORED, join.system_from, join.ring_seq)

    def _is_known_sender(self, join: Join) -> bool:
        if join.system_from == self._me:
            self._log(LogEvent.NODE_ID_DUPLICATE, self._me)
            return False
        sender = join.system_from
        if not self._may_join(sender):
            self._log(LogEvent.NODE_UNKNOWN, sender)
            return False
        for node in join.proc:
            # One that has failed will not be on the ring.
            if not self._may_join(node) and node not in join.failed:
                self.doubts.refuse(sender)
                self._say_lists_differ(node, sender)
                return False
        return True

    def _say_lists_differ(self, node: NodeId, sender: NodeId) -> None:
        """Once: a join comes each 50 ms."""
        if node not in self._differing and len(self._differing) < NODES_MAX:
            self._differing.add(node)
            self._log(LogEvent.NODELIST_DIFFERS, node, sender)

    def _is_doubted(self, node: NodeId, proposed: Collection[NodeId], now: Nanos) -> bool:
        """Whether the ring would break for nothing if this node were listened to.

        It is asked now and then, alone, whether it agrees to this ring by now: its answer is a join
        that names all members.
        """
        doubts, members = self.doubts, self.members
        agrees = set(members) <= set(proposed)
        if node in members or not doubts.holds(node, agrees=agrees, now=now):
            return False
        if agrees or self.state is not State.OPERATIONAL:
            return True
        if proposed and doubts.has_refused(node, 2 * self._context.settings.join_ns, now):
            missing = set(members).difference(doubts.named.get(node, ()))
            self._log(
                LogEvent.NODE_REFUSES, node, min(missing or set(members).difference(proposed))
            )
        if doubts.may_ask(node, self._context.settings.consensus_ns, now):
            proc = sorted({*members, *filter(self._may_join, proposed), node})
            join = Join(self._me, proc, [], RingSeq(self._token_ring_seq))
            self._counters["joins_sent"] += 1
            self._effects.append(SendTo(node, encode_join(join)))
        return True

    def _raise_ring_seq(self, join: Join) -> None:
        """The next ring is above all that were heard of, but a lie must not use up the numbers.

        Refusing an absurd number would part us for ever from a member that believed it. So we
        follow in steps: repeated joins of somebody who is really there get us to the same number.
        """
        limit = self._ring_seq_limit()
        if join.ring_seq > limit:
            self._log(LogEvent.RING_SEQ_CLAMPED, join.system_from, join.ring_seq)
        self._token_ring_seq = max(self._token_ring_seq, min(join.ring_seq, limit))

    def _ring_seq_limit(self) -> int:
        return max(RING_SEQ_TRUSTED_MAX, self._token_ring_seq + RING_SEQ_STEP_MAX)

    def _is_current(self, join: Join) -> bool:
        """Stale joins must not break a ring that has formed since they were sent."""
        sender = join.system_from
        match self.state:
            case State.GATHER:
                return True
            case State.OPERATIONAL:
                if join.leave:  # a second copy comes when the first has done its work
                    return sender in self.members
                stale = sender in self.members and join.ring_seq < self.id.seq
                return self._me not in join.failed and not stale
            case State.COMMIT | State.RECOVERY:
                return sender in self._new_members and join.ring_seq >= self.id.seq
            case _:
                return False

    def _gather_on_join(self, now: Nanos, join: object) -> None:
        """A valid join ends whatever this node was doing."""
        assert isinstance(join, Join)
        self._consensus = set()
        if not self._propose_with(join, now):
            self._enter_gather(now, None)

    def _merge_join(self, now: Nanos, join: object) -> None:
        assert isinstance(join, Join)
        self._propose_with(join, now)

    def _propose_with(self, join: Join, now: Nanos) -> bool:
        """Merge the sender's proposal with ours; True when that led to a new state or new joins."""
        sender = join.system_from
        proc, failed = set(join.proc), set(join.failed)
        mine, gone = set(self._proc), set(self._failed)
        if proc == mine and failed == gone:
            # Only this is agreement: the ring will have exactly these members.
            if join.leave:
                return False
            self._consensus.add(sender)
            return self._conclude(now)
        if (proc <= mine and failed <= gone) or sender in gone:
            return False  # it learns from our joins; we learn nothing from this one
        known = len(self._proc) + len(self._failed)
        for node in join.proc:
            self._join_proc(node)
            if not self._may_join(node):
                self._add_failed([node])
        if self._me in failed:
            # Who has given this node up will not be on a ring with it: say the same of him.
            self._add_failed([sender])
        elif sender in self.members:
            # He was on our ring: whom he does not hear cannot be on the next one either.
            self._add_failed(join.failed)
        elif join.leave:
            self._add_failed([sender])
        if len(self._proc) + len(self._failed) == known:
            # A stranger's failed list is not ours to believe; answering it without having learned
            # anything would be answered in turn, without end.
            return False
        self.step(Input.MEMBERSHIP_DIFFERS, now)
        return True

    def _add_failed(self, nodes: list[NodeId]) -> None:
        for node in nodes:
            if node not in self._failed:
                self._failed.append(node)

    def _is_agreed(self) -> bool:
        return all(node in self._consensus for node in self._candidates())

    def _conclude(self, now: Nanos) -> bool:
        """If all candidates propose the same, the lowest of them forms the ring."""
        if not self._is_agreed():
            return False
        if self._failed_to_recv:
            # Whoever it was that agreed: this node holds each ring up that it is on.
            self._failed_to_recv = False
            self._proc = [self._me]
            self._failed = []
        elif self._candidates()[:1] != [self._me]:
            return False
        self.step(Input.CONSENSUS_REACHED, now, self._new_commit_token())
        return True

    def member_silent(self, node: NodeId, now: Nanos) -> None:
        """The transport knows what a time-out would tell later."""
        if node != self._me and node in self._current_members() and node not in self._failed:
            self._log(LogEvent.MEMBER_SILENT, node)
            self.step(Input.MEMBER_SILENT, now, node)

    def _current_members(self) -> Sequence[NodeId]:
        """Those with whom this node has a ring, or forms one."""
        match self.state:
            case State.OPERATIONAL:
                return self.members
            case State.COMMIT | State.RECOVERY:
                return self._new_members
            case _:
                return self._proc

    def _gather_without(self, now: Nanos, node: object) -> None:
        assert isinstance(node, int)
        self._add_failed([NodeId(node)])
        self._enter_gather(now, None)

    # -- GATHER -----------------------------------------------------------------------------------

    def _enter_gather(self, now: Nanos, _subject: object) -> None:
        """Begin anew: only who agrees from now on counts."""
        self._visit.end()
        self._deadlines[Timer.MERGE] = NEVER
        self._deadlines[Timer.SYNC] = NEVER
        self._join_proc(self._me)
        self._consensus = {self._me}
        self._deadlines[Timer.CONSENSUS] = now + self._context.settings.consensus_ns
        if self._context.settings.send_join_ns:
            # In a large cluster the joins of all would come at once.
            delay = int(self._context.settings.send_join_ns * self._jitter)
            self._deadlines[Timer.SEND_JOIN] = now + delay
            self._deadlines[Timer.JOIN] = now + delay + self._context.settings.join_ns
        else:
            self._repeat_join(now, None)

    def _repeat_join(self, now: Nanos, _subject: object) -> None:
        self._counters["joins_sent"] += 1
        self._effects.append(SendAll([encode_join(self._own_join())]))
        self._deadlines[Timer.JOIN] = now + self._context.settings.join_ns
        self._conclude(now)

    def _own_join(self) -> Join:
        return Join(self._me, list(self._proc), list(self._failed), RingSeq(self._token_ring_seq))

    def _judge_consensus(self, now: Nanos, _subject: object) -> None:
        """Who has not agreed by now is failed; if all have, the lowest owes us a commit token."""
        if self._is_agreed():
            self._consensus = {self._me}
            self._deadlines[Timer.TOKEN] = now + self._context.settings.token_timeout_ns
            return
        self._log(LogEvent.CONSENSUS_TIMEOUT)
        self._counters["consensus_timeouts"] += 1
        self._counters["consensus_timeouts_in_a_row"] += 1
        self._fail_unresponsive()
        self._enter_gather(now, None)

    def _retry_consensus(self, now: Nanos, _subject: object) -> None:
        self._fail_unresponsive()
        self._enter_gather(now, None)

    def _fail_unresponsive(self) -> None:
        self._add_failed([node for node in self._candidates() if node not in self._consensus])

    # -- COMMIT -----------------------------------------------------------------------------------

    def take_commit_token(self, commit: CommitToken, now: Nanos) -> None:
        """In its first round all fill in what they have, in the second all read it."""
        if self.state is State.GATHER and self._is_offer(commit):
            self.step(Input.COMMIT_OFFERED, now, commit)
        elif self.state is State.COMMIT and self._is_complete(commit):
            self.step(Input.COMMIT_COMPLETE, now, commit)
        elif (
            self.state is State.RECOVERY
            and self._is_complete(commit)
            and commit.ring.rep == self._me
        ):
            self.step(Input.COMMIT_RETURNED, now, commit)
        else:
            self._log(LogEvent.COMMIT_TOKEN_IGNORED, commit.sender, commit.ring.seq)
            if self.state is State.GATHER and self._me in commit.addr:
                # Those who committed wait for this node, and take its joins for older than their
                # ring until these bear its number: they would wait for the token time-out.
                seq = min(commit.ring.seq, self._ring_seq_limit())
                self._token_ring_seq = max(self._token_ring_seq, seq)

    def _is_offer(self, commit: CommitToken) -> bool:
        # It is this node's turn; the ring is what it proposed itself, and newer than its own: so a
        # commit token that comes late cannot bring a ring back that some have left.
        index = commit.memb_index
        return (
            index < len(commit.addr)
            and commit.addr[index] == self._me
            and commit.addr == self._candidates()
            and commit.ring.seq > self.id.seq
            and commit.ring.seq <= self._ring_seq_limit()
        )

    def _is_complete(self, commit: CommitToken) -> bool:
        return (
            commit.ring == self.id
            and commit.memb_index == len(commit.addr)
            and tuple(commit.addr) == self._new_members
        )

    def _new_commit_token(self) -> CommitToken:
        """The commit token of this node as the lowest of the candidates."""
        members = self._candidates()
        ring = RingId(self._me, RingSeq(self._token_ring_seq + 4))
        blank = [CommitEntry(NO_RING, 0, 0, 0) for _ in members]
        return CommitToken(self._me, 0, ring, 0, 0, members, blank)

    def _enter_commit(self, now: Nanos, commit: object) -> None:
        """From here on this node speaks for the new ring: nothing else is welcome."""
        assert isinstance(commit, CommitToken)
        self._fill_entry(commit)
        for timer in (Timer.JOIN, Timer.CONSENSUS, Timer.SEND_JOIN):
            self._deadlines[timer] = NEVER
        self.id = commit.ring
        self._token_ring_seq = commit.ring.seq
        self._new_members = tuple(commit.addr)
        self._ordering.store = None
        # The sequence must be on disk before anybody can form a ring with it: a node that starts
        # again must not take it for another one.
        self._effects.append(StoreRingSeq(commit.ring.seq))
        self._send_commit(commit, now)

    def _fill_entry(self, commit: CommitToken) -> None:
        """Say what this node has of its old ring; whoever has less than the best needs recovery."""
        old = self._regular
        index = commit.memb_index
        commit.entries[index] = CommitEntry(
            old.ring, old.aru, old.delivered, 1 if old.aru == old.high else 0
        )
        kin = [entry for entry in commit.entries[: index + 1] if entry.ring == old.ring]
        best = kin[0].aru
        for entry in kin:
            if seq_less(best, entry.aru):
                best = entry.aru
        for entry in kin:
            if seq_less(entry.aru, best):
                entry.received_flg = 0
        commit.memb_index = index + 1

    def _send_commit(self, commit: CommitToken, now: Nanos) -> None:
        self._counters["commit_tokens_sent"] += 1
        commit.token_seq += 1
        commit.sender = self._me
        target = commit.target = self._visit.sender.successor(tuple(commit.addr))
        self._visit.sender.restart_timers(now)
        if target == self._me:
            self._context.to_self.append(commit)
        else:
            self._visit.sender.send(target, encode_commit(commit))

    # -- RECOVERY ---------------------------------------------------------------------------------

    def _enter_recovery(self, now: Nanos, commit: object) -> None:
        """All have filled in what they have: each knows now which messages somebody lacks."""
        assert isinstance(commit, CommitToken)
        self._log(LogEvent.RECOVERY_STARTED, commit.ring.rep, commit.ring.seq)
        self._send_commit(commit, now)
        # Should this attempt fail, the next begins with those who agreed on this one: a failed list
        # of the past would be believed by them and answered in kind, without end.
        self._proc = list(commit.addr)
        self._failed = []
        recovery = Recovery(self._context, commit, self._regular, self.members, now)
        self._visit.begin(self._new_members, recovery, now)

    def _originate_token(self, now: Nanos, commit: object) -> None:
        """The commit token has been round twice: the representative starts the regular one."""
        assert isinstance(commit, CommitToken)
        recovery = self._ordering.recovery
        assert recovery is not None
        token = recovery.first_token(commit)
        if token is not None:
            self._counters["tokens_originated"] += 1
            self._visit.sender.forward(token, now)
            self._visit.sender.restart_timers(now)

    # -- OPERATIONAL ------------------------------------------------------------------------------

    def _enter_operational(self, now: Nanos, _subject: object) -> None:
        """What can be delivered in the old configuration, the transitional one, what is left of the
        old ring, the new one: at each member that comes from the old ring the same (extended
        virtual synchrony).
        """
        recovery, old, delivery = self._ordering.recovery, self._regular, self._delivery
        assert recovery is not None
        ring, trans = recovery.store.ring, recovery.trans
        recovery.unwrap()
        delivery.deliver(old)
        before, members = self.members, self._new_members
        left = tuple(node for node in before if node not in trans)
        joined = tuple(node for node in members if node not in trans)
        delivery.configuration(ConfigurationKind.TRANSITIONAL, ring, trans, left=left)
        delivery.deliver_rest(old, trans)
        delivery.configuration(ConfigurationKind.REGULAR, ring, members, joined=joined)
        settings = self._context.settings
        patience = settings.token_timeout_ns + settings.consensus_ns
        self.doubts.settle(before, members, patience, now)
        self.members = members
        self._proc = list(members)
        self._failed = []
        self._consensus = set()
        self._counters["consensus_timeouts_in_a_row"] = 0
        self._regular = recovery.store
        # A message that never comes must not keep the services waiting for ever.
        self._deadlines[Timer.SYNC] = now + 2 * patience + settings.device_sync_timeout_ns
        self._ordering.begin_sync()
        delivery.deliver(self._regular)

    def _gather_deaf(self, now: Nanos, _subject: object) -> None:
        """This node does not hear what the others send: it goes on alone, and they without it."""
        self._failed_to_recv = True
        self._failed.append(self._me)
        self._enter_gather(now, None)

    # -- leaving ----------------------------------------------------------------------------------

    def leave(self, now: Nanos) -> None:
        """Say the last words first: what is queued leaves before this node does, within a bound."""
        ordering, hold = self._ordering, self._visit.hold
        ordering.is_leaving = True
        waits = ordering.keeps_token_when_leaving and hold.token is None
        if self.state is not State.OPERATIONAL or (ordering.is_flushed() and not waits):
            self.step(Input.LEAVE_DUE, now)
            return
        self._deadlines[Timer.LEAVE] = now + LEAVE_WITHIN_NS
        if hold.token is not None:
            hold.send_queued(now)
            hold.release(now)
        else:
            self._visit.request_token(now)

    def _enter_left(self, now: Nanos, _subject: object) -> None:
        proc = [node for node in self._proc if node != self._me]
        failed = [node for node in self._failed if node != self._me]
        leave = encode_join(
            Join(self._me, proc, [*failed, self._me], RingSeq(self._token_ring_seq), leave=True)
        )
        self._counters["joins_sent"] += LEAVE_COPIES
        for _ in range(LEAVE_COPIES):
            self._effects.append(SendAll([leave]))
        self._visit.end()
        for timer in Timer:
            self._deadlines[timer] = NEVER
        self._effects.append(Left())


Action: TypeAlias = Callable[[Ring, Nanos, object], None]
"""What a node does when it enters a state: the time, and what the input is about."""

TABLE: Final[dict[tuple[State, Input], tuple[State, Action]]] = {
    (State.STARTING, Input.INTERFACE_UP): (State.GATHER, Ring._enter_gather),
    (State.STARTING, Input.LEAVE_DUE): (State.LEFT, Ring._enter_left),
    (State.OPERATIONAL, Input.TOKEN_LOST): (State.GATHER, Ring._enter_gather),
    (State.OPERATIONAL, Input.SYNC_OVERDUE): (State.GATHER, Ring._enter_gather),
    (State.OPERATIONAL, Input.FOREIGN_MESSAGE): (State.GATHER, Ring._enter_gather),
    (State.OPERATIONAL, Input.GATHER_ORDERED): (State.GATHER, Ring._enter_gather),
    (State.OPERATIONAL, Input.JOIN_HEARD): (State.GATHER, Ring._gather_on_join),
    (State.OPERATIONAL, Input.RECEIVE_FAILED): (State.GATHER, Ring._gather_deaf),
    (State.OPERATIONAL, Input.MEMBER_SILENT): (State.GATHER, Ring._gather_without),
    (State.OPERATIONAL, Input.LEAVE_DUE): (State.LEFT, Ring._enter_left),
    (State.GATHER, Input.TOKEN_LOST): (State.GATHER, Ring._retry_consensus),
    (State.GATHER, Input.FOREIGN_MESSAGE): (State.GATHER, Ring._enter_gather),
    (State.GATHER, Input.JOIN_HEARD): (State.GATHER, Ring._merge_join),
    (State.GATHER, Input.MEMBERSHIP_DIFFERS): (State.GATHER, Ring._enter_gather),
    (State.GATHER, Input.CONSENSUS_REACHED): (State.COMMIT, Ring._enter_commit),
    (State.GATHER, Input.CONSENSUS_TIMEOUT): (State.GATHER, Ring._judge_consensus),
    (State.GATHER, Input.JOIN_TIMER): (State.GATHER, Ring._repeat_join),
    (State.GATHER, Input.COMMIT_OFFERED): (State.COMMIT, Ring._enter_commit),
    (State.GATHER, Input.MEMBER_SILENT): (State.GATHER, Ring._gather_without),
    (State.GATHER, Input.LEAVE_DUE): (State.LEFT, Ring._enter_left),
    (State.COMMIT, Input.TOKEN_LOST): (State.GATHER, Ring._enter_gather),
    (State.COMMIT, Input.JOIN_HEARD): (State.GATHER, Ring._gather_on_join),
    (State.COMMIT, Input.COMMIT_COMPLETE): (State.RECOVERY, Ring._enter_recovery),
    (State.COMMIT, Input.MEMBER_SILENT): (State.GATHER, Ring._gather_without),
    (State.COMMIT, Input.LEAVE_DUE): (State.LEFT, Ring._enter_left),
    (State.RECOVERY, Input.TOKEN_LOST): (State.GATHER, Ring._enter_gather),
    (State.RECOVERY, Input.RECOVERY_STUCK): (State.GATHER, Ring._enter_gather),
    (State.RECOVERY, Input.JOIN_HEARD): (State.GATHER, Ring._gather_on_join),
    (State.RECOVERY, Input.COMMIT_RETURNED): (State.RECOVERY, Ring._originate_token),
    (State.RECOVERY, Input.RECOVERED): (State.OPERATIONAL, Ring._enter_operational),
    (State.RECOVERY, Input.MEMBER_SILENT): (State.GATHER, Ring._gather_without),
    (State.RECOVERY, Input.LEAVE_DUE): (State.LEFT, Ring._enter_left),
}
"""The membership protocol. A pair that is absent is ignored on purpose."""
