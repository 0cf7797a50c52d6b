"""The token's visit: messages get their numbers, the token goes on, or stays for a while.

Corosync:    corosync exec/totemsrp.c (message_handler_orf_token, message_handler_mcast,
             token_hold_cancel_send, token_retransmit); the paper's total ordering protocol.
             Hold mode is Corosync's, the resting token and the receipts are ours.
Invariants:  nothing is sent, requested or counted for a token that is not the next one of this
             ring; a token that stays is used by its keeper at once, and never stays so long that
             the node that passed it on would send it again.
Must not:    change the state of the node: a visit answers what has happened, and `ring` acts.
"""

from typing import Final

from unisono._base.ids import (
    MS,
    NO_NODE,
    SEQ_BEFORE_FIRST,
    SEQ_MASK,
    Nanos,
    NodeId,
    Seq,
    seq_add,
    seq_distance,
    seq_less,
    seq_min,
)
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Buffer, Delivered, Log, SendAll, SendTo
from unisono._engine.limits import PACE_LEVELS, STORED_MESSAGES_MAX
from unisono._engine.totem.context import Context
from unisono._engine.totem.delivery import Delivery
from unisono._engine.totem.flow_control import FlowControl
from unisono._engine.totem.recovery import Recovery
from unisono._engine.totem.retransmission import Retransmission
from unisono._engine.totem.sort_queue import SortQueue
from unisono._engine.totem.states import Input
from unisono._engine.totem.timers import NEVER, Timer
from unisono._engine.totem.totempg_send import SendQueue, packet_capacity
from unisono._engine.totem.wire.single import (
    MCAST_START,
    ONE_PART,
    PART_START,
    PREFIX_BYTES,
    SINGLE_HEADER_BYTES,
    SINGLE_LAYOUT,
)
from unisono._engine.totem.wire.srp import (
    ASKS_RECEIPTS,
    HoldCancel,
    Mcast,
    Receipt,
    Token,
    encode_hold_cancel,
    encode_mcast_header,
    encode_receipt,
    encode_token,
)

FLOW_SETTLED_VISITS: Final = 3
"""Visits without anything new after which every share of flow control must be this node's own."""
REST_FIRST_NS: Final = 50 * MS
"""How long the token waits at the last sender for more; doubled at each idle turn."""
ASK_AFTER_NS: Final = 2 * MS
"""A token that has not come for this long is resting somewhere: ask for it."""
REPEAT_NEEDED_NS: Final = 20 * MS
"""A token that somebody needs, and that has not come for this long, may be lost: it is sent again,
and once more after twice as long, up to token_retransmit, after which it is when nobody needs it.
Where a rotation takes long, as over slow links and on large rings, the first pause is longer: a
copy of a token that is only slow is of no use, and follows it all around the ring.
"""
GATHER_NS: Final = 10 * MS
"""Where several nodes send much, the token waits up to this from visit to visit for more to send:
the same in fewer datagrams takes less of the processors, which are what is short then."""
LULL_NS: Final = 700_000
"""It waits no longer than this for the next message: who waits for an answer sends no more."""
GATHER_BYTES: Final = 16_384
"""What a node must send from visit to visit, and all others together, to count as much: a node that
sends much waits for nobody who only answers."""
RECEIPTS_WITHIN_NS: Final = 5 * MS
"""How long the token waits for receipts before it goes round to find out."""
RECEIPTS_MEMBERS_MAX: Final = 5
"""On larger rings the token needs fewer datagrams, as each member tells all others."""
PACE_NS_MAX: Final = 100 * MS
"""How long each visit lasts while a local reader is as far behind as it may be."""


class TokenVisit:
    """The token of the present ring, here or away, and what waits for it."""

    __slots__ = (
        "_asked", "_awaits_receipts", "_began", "_context", "_deadlines", "_delivery", "_effects",
        "_gathered", "_gathers", "_is_kept", "_last_aru", "_last_origin", "_last_visit", "_members",
        "_must_return", "_needed_by", "_own_high", "_pace", "_patience", "_received", "_repeats",
        "_rest_idle", "_rest_sent", "_rest_since", "_retransmission", "_saved_token", "_sent_bytes",
        "_seq_unchanged", "_silent_since", "_this_seqno", "_token_seq", "_wanted_by", "_was_unsafe",
        "all_unisono", "early", "flow", "is_leaving", "is_operational", "last_seq", "queue",
        "recovery", "rest", "store", "sync_queue", "syncing",
    )  # fmt: skip

    def __init__(self, context: Context, delivery: Delivery, store: SortQueue) -> None:
        self._context = context
        self._effects = context.effects
        self._deadlines = context.timers.row
        self._delivery = delivery
        # the ring that the token belongs to
        self.store: SortQueue | None = store
        """Where the messages of the ring go that this node is on, or forms; None: not welcome."""
        self.recovery: Recovery | None = None
        self._members: tuple[NodeId, ...] = ()
        self.is_operational = False
        self.is_leaving = False
        self.all_unisono = False
        # what waits for the token
        capacity = packet_capacity(context.settings.net_mtu_bytes)
        self.queue = SendQueue(capacity)
        self.sync_queue = SendQueue(capacity)
        """What the services say to agree on a new ring; until they do, only this is sent."""
        self.syncing = True
        self._pace = 0
        """How far local readers are behind (`Throttle`)."""
        # the last visit
        self.flow = FlowControl(context.settings, context.effects)
        self._retransmission = Retransmission(context)
        self._token_seq: int = SEQ_BEFORE_FIRST
        self._last_aru = 0
        self._was_unsafe = False
        """Whether safe messages waited when the token came."""
        self.last_seq = 0
        self._seq_unchanged = 0
        """Visits since somebody sent something."""
        self._last_visit = 0
        self._began = 0, 0
        """When the token of this ring was expected, and how many visits there had been."""
        self._gathers = False
        """Whether this node sends much, and others do as well."""
        self._sent_bytes = 0
        """Since that visit began."""
        self._gathered = 0
        """Bytes that waited here when the token began to wait, or went on to."""
        self._last_origin: NodeId = NO_NODE
        """Who sent the highest message."""
        self._own_high = 0
        self._this_seqno = 0
        # the token between two visits
        self.early: Token | None = None
        """The token, while it waits for more to take along."""
        self._saved_token: tuple[NodeId, bytes] | None = None
        self.rest: Token | None = None
        """The token, while it stays here."""
        self._rest_since = 0
        self._rest_sent = 0
        self._rest_idle = 0
        """Idle turns in a row, each of which doubles the next rest."""
        self._needed_by: set[NodeId] = set()
        """Who had asked for the token when it went on, and was not heard since."""
        self._must_return = False
        """Whether its aru is this node's: it rests nowhere before it has been here again."""
        self._patience = REPEAT_NEEDED_NS
        """How long it may stay away when somebody needs it: two rotations, at least."""
        self._silent_since = 0
        """When a token was here or sent last, or it began to be needed."""
        self._repeats = 0
        """How often it was sent again since the last visit."""
        self._asked = False
        self._wanted_by: set[NodeId] = set()
        """Who asked for the token while it was not here, and was not heard since."""
        self._received: dict[NodeId, int] = {}
        """Up to where others have said that they have all messages, where that is not known yet."""
        self._is_kept = False
        """Whether somebody has asked for receipts since the last visit: who does, keeps it."""
        self._awaits_receipts = False
        """Whether they were asked to, in this visit."""

    # -- from ring to ring ------------------------------------------------------------------------

    def begin(self, members: tuple[NodeId, ...], recovery: Recovery, now: Nanos) -> None:
        """The token of a new ring is about to come; it brings the messages of the old one first."""
        self._members = members
        self._began = now, self._context.counters["token_visits"]
        self.recovery = recovery
        self.store = recovery.store
        self._token_seq = SEQ_BEFORE_FIRST
        self._last_aru = 0
        self.last_seq = 0
        self._last_origin = NO_NODE
        self._own_high = 0
        self._seq_unchanged = self._rest_idle = 0
        self._gathers = False
        self._patience = self._context.settings.token_retransmit_ns  # no rotation is known yet
        self._received = {}
        self._retransmission.begin(now)
        self.flow.my_trc = self.flow.my_pbl = 0
        self._set_all_unisono(all_unisono=False)

    def begin_sync(self) -> None:
        """All old messages are here: the services' turn on the new ring."""
        self.recovery = None
        self.is_operational = self.syncing = True
        self.sync_queue.repeat_partial()

    def sync_finished(self, now: Nanos, *, all_unisono: bool) -> None:
        """The services agree: what programs sent meanwhile may go on."""
        self.syncing = False
        # What was submitted during synchronisation, but is no part of it, comes behind what waited
        # before.
        self.queue.take_over(self.sync_queue)
        self._set_all_unisono(all_unisono=all_unisono)
        if all_unisono:
            # Members that joined did not hear the beginning: everybody gets the message whole.
            # With Corosync members the rest follows, as they expect, and joiners drop it.
            self.queue.restart_partial()
        if self.queue:
            self.ask(now)

    def _set_all_unisono(self, *, all_unisono: bool) -> None:
        self.all_unisono = self.queue.is_dense = all_unisono
        self.flow.set_window(self._context.settings, all_unisono=all_unisono)

    def end(self) -> None:
        """The ring is given up, and its token with it."""
        self.is_operational = False
        self.rest = self.early = None
        self._saved_token = None
        if self.recovery is not None:
            # Somebody may have ended it already, and delivered what all had by then.
            self.recovery.unwrap()
            self.recovery = self.store = None
        for timer in (Timer.TOKEN, Timer.RETRANSMIT, Timer.REST, Timer.ASK, Timer.GATHER):
            self._deadlines[timer] = NEVER

    # -- multicasts -------------------------------------------------------------------------------

    def take_mcast(self, message: Mcast, now: Nanos) -> None:
        """Keep a message of this ring, and deliver what is in order now."""
        store = self.store
        if store is None:
            self._context.counters["messages_unexpected"] += 1
            return
        high = store.high
        if not store.add(message):
            if not store.fits(message.seq) and seq_less(store.high, message.seq):
                self._effects.append(
                    Log(LogEvent.MESSAGE_OUT_OF_WINDOW, message.system_from, message.seq)
                )
            return
        self._context.counters["messages_received"] += 1
        if store.high != high:
            self._last_origin = message.system_from
            self._wanted_by.discard(message.system_from)
            self._needed_by.discard(message.system_from)
        if self.is_operational:
            if message.guarantee == ASKS_RECEIPTS and not seq_less(store.aru, message.seq):
                self._give_receipt(message, store)
            self._delivery.deliver(store)
            if store.aru != store.high and self._is_fast() and not self._asked:
                # One before it was lost, or is late: only the token brings it again.
                self._deadlines[Timer.ASK] = min(self._deadlines[Timer.ASK], now + ASK_AFTER_NS)

    # -- a visit ----------------------------------------------------------------------------------

    def is_next(self, token: Token) -> bool:
        """Whether this is the token that is due, and not a copy or a lie.

        udp and udpu authenticate nobody, so a token may claim anything. What members that keep to
        the window cannot have made is dropped; its sender's copy or a new ring takes its place.
        """
        if not seq_less(self._token_seq_floor(), token.token_seq):
            self._effects.append(Log(LogEvent.TOKEN_DUPLICATE, token.sender, token.token_seq))
            return False
        store = self.store
        if store is None or not self._is_possible(token, store):
            self._effects.append(
                Log(LogEvent.DATAGRAM_MALFORMED, token.sender, token.seq, "token sequence")
            )
            return False
        return True

    def _token_seq_floor(self) -> int:
        """The next token is above this: every visit counts one, so a rotation as many as members.

        Less is a copy, or a second token that somebody made up, which would live as long as the
        first.
        """
        if self._token_seq == SEQ_BEFORE_FIRST:
            return self._token_seq
        return seq_add(self._token_seq, len(self._members) - 1)

    def _is_possible(self, token: Token, store: SortQueue) -> bool:
        """Whether members that keep to the window can have made this token."""
        lacking = seq_distance(store.aru, token.seq) if seq_less(store.aru, token.seq) else 0
        return (
            seq_distance(store.released, token.seq) <= 2 * STORED_MESSAGES_MAX
            and seq_distance(token.aru, token.seq) <= STORED_MESSAGES_MAX  # so aru is not above seq
            and lacking <= STORED_MESSAGES_MAX
            and not seq_less(token.seq, store.delivered)  # one of the two is a lie: form a new ring
        )

    def gathers(self, token: Token, now: Nanos) -> bool:
        """Whether the token, which is the next one, waits for more to take along."""
        if not self._gathers or self._wanted_by:
            return False
        waiting = self.queue_in_use().bytes_waiting
        due = min(now + LULL_NS, self._last_visit + GATHER_NS)
        if due <= now or (self.early is not None and waiting == self._gathered):
            return False
        self.early, self._gathered = token, waiting
        self._deadlines[Timer.GATHER] = due
        self._deadlines[Timer.RETRANSMIT] = NEVER
        return True

    def take(self, token: Token, now: Nanos) -> Input | None:
        """One visit, in the order of the paper; the answer is what has become clear by it."""
        store, recovery, flow = self.store, self.recovery, self.flow
        assert store is not None, "a token was let in while its messages are not"
        self.early = None
        self._context.counters["token_visits"] += 1
        self._learn_patience(now)
        self._last_visit = now
        self._repeats = 0
        self._asked = False
        self._is_kept = self._awaits_receipts = False
        self._deadlines[Timer.ASK] = NEVER
        heard = self.last_seq, token.seq
        sent_before, self._sent_bytes = self._sent_bytes, 0
        self._note_unchanged(token)
        if seq_less(token.seq, store.high):
            store.forget_above(token.seq)  # own messages must find their numbers free
        # A member that the token has yet to reach may still lower its aru. What it showed at two
        # visits in a row, every member has: that is safe, and nobody will ask for it again.
        last, self._last_aru = self._last_aru, token.aru
        self._was_unsafe = self._is_unsafe(token, store)
        store.safe_point = seq_min(token.aru, last)
        if self._received:  # some may have come before the token, and the others come behind it
            point = store.safe_point
            self._received = {n: seq for n, seq in self._received.items() if seq_less(point, seq)}
        if recovery is None:
            store.release(seq_min(store.safe_point, store.delivered))
        # Answers go first: who lacks a message holds the delivery of safe ones up for all. Both
        # together stay within the allowance.
        allowed = flow.allowance(token, self._backlog())
        is_silent = self._seq_unchanged > self._context.settings.seqno_unchanged_const
        resent = self._retransmission.answer(token, store, allowed, is_silent=is_silent)
        self._retransmission.request(token, store, now)
        allowed = flow.fitting(token, store, allowed - resent)
        if recovery is None:
            datagrams = self._originate(token, store, allowed)
        else:
            datagrams = self._originate_old(token, recovery, allowed)
        self._gathers = (
            self.all_unisono
            and sent_before + self._sent_bytes >= GATHER_BYTES
            and _count_bytes(store, *heard) >= GATHER_BYTES
        )
        self._effects.append(Log(LogEvent.TOKEN_VISITED, token.seq, len(datagrams)))
        flow.count(token, resent + len(datagrams), self._backlog(), self.held_back())
        self._lower_aru(token, store)
        if recovery is None:
            self._delivery.deliver(store)  # own clients first: sending takes longer
        if datagrams:
            self._effects.append(SendAll(datagrams))
        self._token_seq = token.token_seq
        token.token_seq = seq_add(token.token_seq, 1)
        self.restart_timers(now)
        # Last, as all of these end this visit or the ring.
        answer = None
        if recovery is None:
            is_alone = len(self._members) == 1
            if self._retransmission.has_failed(token, last, now, is_alone=is_alone):
                return Input.RECEIVE_FAILED
        elif recovery.is_stuck(token, now):
            return Input.RECOVERY_STUCK
        elif recovery.take_token(token):
            answer = Input.RECOVERED
        self._pass_on(token, store, now, resent)
        return answer

    def _note_unchanged(self, token: Token) -> None:
        flow = self.flow
        is_silent = not token.rtr or token.fcc > flow.window
        if is_silent and self._seq_unchanged >= FLOW_SETTLED_VISITS:
            # Nobody has sent for rotations: what the token still counts is a lie or a leftover.
            token.fcc = flow.my_trc
            if self.all_unisono:  # Corosync's members would subtract their shares below zero
                token.backlog = flow.my_pbl
        if token.seq == self.last_seq:
            self._seq_unchanged += 1
        else:
            self.last_seq = token.seq
            self._seq_unchanged = 0

    def _backlog(self) -> int:
        """Packets that wait here: what this node adds to the token's backlog."""
        if self.recovery is not None:
            return len(self.recovery.old_messages)
        return self.queue_in_use().packets

    def _originate(self, token: Token, store: SortQueue, allowed: int) -> list[bytes]:
        """Number and keep up to `allowed` waiting packets; returns their datagrams."""
        datagrams: list[bytes] = []
        queue = self.queue_in_use()
        ring = store.ring
        me = self._context.me
        while len(datagrams) < allowed and (packet := queue.next_packet()) is not None:
            token.seq = seq = seq_add(token.seq, 1)
            self._this_seqno = number = seq_add(self._this_seqno, 1)
            guarantee = 1 if packet.safe else 0
            if guarantee and not queue and self._may_ask_receipts(token, store):
                guarantee, self._awaits_receipts = ASKS_RECEIPTS, True
            own = Mcast(me, me, seq, number, ring, guarantee, False, b"", packet.complete)
            own.datagram = datagram = b"".join((encode_mcast_header(own), *packet.pieces))
            if store.add(own):
                datagrams.append(datagram)
            self._own_high = seq
        if datagrams:
            self._last_origin = me
            self.last_seq = token.seq
            self._seq_unchanged = 0
            self._sent_bytes += sum(map(len, datagrams))
            self._context.counters["messages_sent"] += len(datagrams)
        return datagrams

    def _originate_old(self, token: Token, recovery: Recovery, allowed: int) -> list[bytes]:
        """The same with messages of the old ring, each whole in a message of the new one."""
        datagrams: list[bytes] = []
        store, waiting = recovery.store, recovery.old_messages
        me = self._context.me
        while waiting and len(datagrams) < allowed:
            token.seq = seq = seq_add(token.seq, 1)
            self._this_seqno = number = seq_add(self._this_seqno, 1)
            own = Mcast(me, me, seq, number, store.ring, 0, True, b"")
            own.datagram = datagram = encode_mcast_header(own) + waiting.popleft()
            store.add(own)
            datagrams.append(datagram)
            self._last_origin = me
            self._own_high = seq
        self._context.counters["messages_sent"] += len(datagrams)
        return datagrams

    def _lower_aru(self, token: Token, store: SortQueue) -> None:
        """The token's aru: the lowest of all members', raised only by the one that lowered it."""
        lowered_by = token.aru_addr
        if (
            seq_less(store.aru, token.aru)
            or lowered_by == 0
            or lowered_by == self._context.me
            or lowered_by not in self._members  # nobody who could raise it again
        ):
            # Only a lie can have filled the store beyond what the token has numbered.
            token.aru = seq_min(store.aru, token.seq)
            token.aru_addr = NO_NODE if token.aru == token.seq else self._context.me

    # -- the token goes on ------------------------------------------------------------------------

    def _pass_on(self, token: Token, store: SortQueue, now: Nanos, resent: int) -> None:
        """Give the token to the next member, now or later; `resent`: messages sent again now."""
        if self.is_leaving and self.keeps_token_when_leaving and self.has_said_all():
            return
        keep = self._keep_for(token, store, resent) if self.is_operational else 0
        if self._wanted_by and not self.held_back():
            keep = 0
        if keep:
            self.rest = token
            self._rest_since = now
            self._rest_sent = 0
            self._deadlines[Timer.REST] = now + keep
            self._deadlines[Timer.RETRANSMIT] = NEVER
        else:
            self.forward(token, now)

    def forward(self, token: Token, now: Nanos) -> None:
        """Pass the token on, now."""
        token.sender = self._context.me
        self.rest = None
        self._needed_by, self._wanted_by = self._wanted_by, self._needed_by
        self._wanted_by.clear()
        store = self.store
        self._must_return = token.aru_addr == self._context.me or (
            store is not None and self._is_unsafe(token, store)
        )
        self._deadlines[Timer.REST] = NEVER
        target = token.target = self.successor(self._members)  # by which knet of Corosync routes
        if target == self._context.me:
            self._context.to_self.append(token)
        else:
            self._await_token(now)
            self.send(target, encode_token(token))

    def successor(self, members: tuple[NodeId, ...]) -> NodeId:
        """Who comes after this node on a ring of `members`."""
        return members[(members.index(self._context.me) + 1) % len(members)]

    def send(self, target: NodeId, datagram: bytes) -> None:
        """Send a token (or a commit token), and keep it until the ring is heard again."""
        self._saved_token = (target, datagram)
        self._effects.append(SendTo(target, datagram))

    def repeat(self, now: Nanos) -> None:
        """Nobody was heard since the token left: it may be lost, so send it again."""
        if now < (due := self._silent_since + self._repeat_after_ns()):
            self._deadlines[Timer.RETRANSMIT] = due  # who needed it was heard since
        else:
            self._repeats += 1
            self._send_again(now)

    def take_repeated(self, token: Token, now: Nanos) -> None:
        """The token that was here last has come again: who sent it waits for it, and the next one
        or somebody behind it has lost it, or keeps it in ignorance of that.
        """
        is_silent = now - self._silent_since >= REPEAT_NEEDED_NS // 2
        if token.token_seq != self._token_seq or not is_silent or not self._is_fast():
            return
        if self.early is not None:
            return  # the next one is here, and goes on soon
        if self.rest is None:
            self._send_again(now)
        elif not self.held_back():
            self.release_rest(now)

    def _send_again(self, now: Nanos) -> None:
        if self._saved_token is not None:
            target, datagram = self._saved_token
            self._effects.append(Log(LogEvent.TOKEN_RETRANSMITTED, target))
            self._effects.append(SendTo(target, datagram))
            self._await_token(now)

    def _await_token(self, now: Nanos) -> None:
        self._silent_since = now
        self._deadlines[Timer.RETRANSMIT] = now + self._repeat_after_ns()

    def _repeat_after_ns(self) -> int:
        """How long the ring may be silent before the token is sent again.

        A token that nobody needs may rest somewhere. While a ring forms everybody waits for each
        token, and nobody keeps one until the services have said all that they can.
        """
        settings = self._context.settings
        if self._is_needed():
            return min(self._patience << self._repeats, settings.token_retransmit_ns)
        is_forming = not self.is_operational or (
            self.syncing and self._seq_unchanged < settings.seqno_unchanged_const
        )
        return (is_forming and settings.forming_retransmit_ns) or settings.token_retransmit_ns

    def _is_needed(self) -> bool:
        """Whether the token is away, and does not rest before it has been where it is needed."""
        return self._is_fast() and bool(
            self._asked or self._wanted_by or self._needed_by or self._must_return
        )

    def _learn_patience(self, now: Nanos) -> None:
        """The token is here again. It may have rested on its way, so a rotation takes no longer
        than this one did; if it was sent again, that may have been too early.
        """
        patience = self._patience * 3 // 2 if self._repeats else self._patience
        self._patience = max(REPEAT_NEEDED_NS, min(patience, 2 * (now - self._last_visit)))

    def restart_timers(self, now: Nanos) -> None:
        """The ring lives: a token was here."""
        self._deadlines[Timer.TOKEN] = now + self._context.settings.token_timeout_ns
        self._await_token(now)

    # -- the token stays --------------------------------------------------------------------------

    def _keep_for(self, token: Token, store: SortQueue, resent: int) -> int:
        """Nanoseconds that the token stays here after this visit; 0 passes it on at once.

        A ring of Unisono members lets the token rest with its last sender, who is likely to be the
        next one; a ring with Corosync members holds it at the representative, as they expect, once
        nothing was sent for seqno_unchanged_const rotations.
        """
        settings = self._context.settings
        if self.is_leaving:
            # Alone and with nothing to say yet, the token would only run in circles.
            is_alone = len(self._members) == 1 and not self.queue_in_use()
            return REST_FIRST_NS if is_alone else 0
        if level := self.held_back():
            # Short at first: what readers have not read yet keeps them busy meanwhile.
            return min(PACE_NS_MAX, self._rest_max()) * level**2 // PACE_LEVELS**2
        is_repairing = bool(token.rtr or resent)
        if is_repairing and (self._is_fast() or settings.cancel_token_hold_on_retransmit):
            return 0
        if self._is_fast():
            return self._rest_for(token, store)
        is_held = self._is_rep(store) and self._seq_unchanged > settings.seqno_unchanged_const
        return settings.hold_ns if is_held else 0

    def _is_fast(self) -> bool:
        return self.all_unisono or len(self._members) == 1

    def _is_rep(self, store: SortQueue) -> bool:
        return store.ring.rep == self._context.me

    def _rest_for(self, token: Token, store: SortQueue) -> int:
        """It comes to rest only where its aru has reached its seq: who lacks a message has asked
        for it by then, and nobody has to wait for a token that rests elsewhere. What was safe here
        a rotation ago, all others know to be safe as well.
        """
        quiet = (
            not self._gathers
            and not self.queue_in_use()
            and token.aru == token.seq
            and not seq_less(store.aru, token.seq)
            and token.backlog <= self.flow.my_pbl
            and (self._awaits_receipts or not (self._was_unsafe or self._is_unsafe(token, store)))
        )
        last = self._last_origin
        keeper = last if last in self._members else store.ring.rep
        if not quiet or keeper != self._context.me:
            self._rest_idle = 0
            return 0
        if self._is_unsafe(token, store):
            return RECEIPTS_WITHIN_NS
        linger = min(REST_FIRST_NS << self._rest_idle, self._rest_max())
        if linger < self._rest_max():
            self._rest_idle += 1
        return linger

    def _rest_max(self) -> int:
        """Others resend a token that stays away for token_retransmit: be well below that."""
        return self._context.settings.token_retransmit_ns // 2

    def _is_unsafe(self, token: Token, store: SortQueue) -> bool:
        """Whether safe messages wait for confirmation; a number above the token's is a lie."""
        return seq_less(store.safe_point, seq_min(store.safe_high, token.seq))

    def use_rest(self, now: Nanos) -> None:
        """New messages while the token is here leave at once; then it may go on resting."""
        token, store = self.rest, self.store
        if token is None or store is None or self.held_back() or not self.queue_in_use():
            return
        flow = self.flow
        was_unsafe = self._is_unsafe(token, store)
        budget = flow.left_while_resting(token, self._rest_sent)
        datagrams = self._originate(token, store, flow.fitting(token, store, budget))
        if not datagrams:
            self.release_rest(now)
            return
        self._effects.append(Log(LogEvent.TOKEN_USED, token.seq, len(datagrams)))
        self._rest_sent += len(datagrams)
        self._rest_idle = 0
        flow.count(token, flow.my_trc + len(datagrams), self._backlog(), 0)
        self._lower_aru(token, store)
        self._delivery.deliver(store)
        self._effects.append(SendAll(datagrams))
        is_spent = self._rest_sent >= flow.window
        is_unsafe = self._is_unsafe(token, store)
        if (
            is_spent
            or not self._is_fast()
            or self.queue_in_use()
            or (is_unsafe and not self._awaits_receipts)
        ):
            self.release_rest(now)
        elif not (was_unsafe and is_unsafe):  # else one receipt may be lost: wait no longer for it
            self._rest_on(store, now)

    def _rest_on(self, store: SortQueue, now: Nanos) -> None:
        """The token stays for more messages, or for receipts."""
        pause = RECEIPTS_WITHIN_NS if seq_less(store.safe_point, store.safe_high) else REST_FIRST_NS
        end = self._rest_since + self._rest_max()
        self._deadlines[Timer.REST] = min(now + pause, end)

    def release_rest(self, now: Nanos) -> None:
        """The token has stayed here for long enough."""
        if self.rest is not None:
            self.forward(self.rest, now)

    @property
    def needs_token(self) -> bool:
        """Whether something waits to be sent, or to be sent again by another member."""
        store = self.store
        return bool(self.queue_in_use()) or (store is not None and store.aru != store.high)

    def ask(self, now: Nanos) -> None:
        """The token is needed, and may be held elsewhere: say so, once per absence."""
        store = self.store
        is_here = self.rest is not None or self.early is not None
        if not self.is_operational or store is None or is_here or self._asked:
            return
        if self._is_fast():
            due = self._last_visit + (2 * GATHER_NS if self._gathers else ASK_AFTER_NS)
            if now < due and not self._is_kept:
                self._deadlines[Timer.ASK] = due
                return
        elif (
            self._is_rep(store)
            or self._seq_unchanged < self._context.settings.seqno_unchanged_const
        ):
            return
        self._expect(now)
        self._asked = True
        self._seq_unchanged = 0
        cancel = HoldCancel(store.ring, self._context.me)
        self._context.counters["hold_cancels_sent"] += 1
        self._effects.append(SendAll([encode_hold_cancel(cancel)]))

    def _expect(self, now: Nanos) -> None:
        """The token is asked for: it comes soon, or is lost."""
        due = self._deadlines[Timer.RETRANSMIT]
        if due != NEVER and self._is_fast() and not self._is_needed():
            self._silent_since = now
            self._deadlines[Timer.RETRANSMIT] = min(due, now + self._patience)

    def take_hold_cancel(self, sender: NodeId, now: Nanos) -> None:
        """A member of this ring has something to send."""
        self._seq_unchanged = 0
        self._expect(now)
        # Asked for once in an absence, which may meet the token on its way to its keeper.
        if sender in self._members:
            self._wanted_by.add(sender)
        if self.rest is not None:
            if not self.held_back():
                self.release_rest(now)
            return
        if self.early is not None:
            self._deadlines[Timer.GATHER] = now

    # -- receipts ----------------------------------------------------------------------------------
    #
    # A token has to go round twice until all know that a message is safe. Where nobody else wants
    # to send, the others say at once that they have it, all at the same time, and to each other.

    def _may_ask_receipts(self, token: Token, store: SortQueue) -> bool:
        """Whether the next message will be safe sooner if all say that they have it."""
        return (
            self.all_unisono
            and 1 < len(self._members) <= RECEIPTS_MEMBERS_MAX
            and token.backlog <= self.flow.my_pbl
            and seq_add(store.aru, 1) == token.seq  # so this node has all before it
        )

    def _give_receipt(self, message: Mcast, store: SortQueue) -> None:
        """This node has all up to `message`, as its sender has."""
        self._hear(message.system_from, message.seq)
        receipt = Receipt(store.ring, self._context.me, message.seq)
        self._effects.append(SendAll([encode_receipt(receipt)]))
        self._confirm(store)

    def take_receipt(self, receipt: Receipt, now: Nanos) -> None:
        """Another member has all messages up to there."""
        store, sender = self.store, receipt.sender
        if (
            store is None
            or not self.is_operational
            or sender == self._context.me
            or sender not in self._members
            or not store.fits(receipt.seq)
        ):
            return
        self._hear(sender, receipt.seq)
        if self._confirm(store) and self.rest is not None and not self.held_back():
            self._rest_on(store, now)

    def _hear(self, node: NodeId, seq: int) -> None:
        """`node` has all up to there, and somebody keeps the token until that is said by all."""
        self._received[node] = seq
        self._is_kept = True
        if self._deadlines[Timer.ASK] != NEVER:
            self._deadlines[Timer.ASK] = 0  # it need not be awaited

    def _confirm(self, store: SortQueue) -> bool:
        """What every member has is safe; whether that is more than before."""
        received = self._received
        if len(received) < len(self._members) - 1:
            return False
        seq = store.aru
        for each in received.values():
            seq = seq_min(seq, each)
        if not seq_less(store.safe_point, seq):
            return False
        store.safe_point = seq
        if seq_less(self._last_aru, seq):
            self._last_aru = seq  # or the next visit would know less
        self._delivery.deliver(store)
        return True

    # -- the short way ----------------------------------------------------------------------------
    #
    # Most messages are small and alone: they find the ring in order and nothing to wait for. What
    # the long way does with such a message is done here by one function, and nothing else: that is
    # a tenth of the time. What is special in any way goes the long way, and finds all unchanged.

    def send_alone(self, group: bytes, payload: Buffer, now: Nanos) -> list[object] | None:
        """`submit` and `drain` of one agreed message that finds the token here and nothing waiting.

        None: `submit`.
        """
        token, store, flow, delivery = self.rest, self.store, self.flow, self._delivery
        if (
            token is None
            or store is None
            or not self.all_unisono
            or self.is_leaving
            or self._pace
            or self.queue.bytes_waiting
            or delivery.syncing
            or delivery.waiting
            or self._effects
            or self._deadlines[Timer.TOKEN] <= now  # perhaps it was slept over
        ):
            return None
        last = token.seq
        length = PREFIX_BYTES + len(group) + len(payload)
        sent = self._rest_sent + 1
        left = flow.window - self._rest_sent - max(0, token.fcc - flow.my_trc)
        if (
            length > self.queue.part_bytes_max
            or not last == token.aru == store.aru == store.high == store.delivered
            or token.aru_addr
            or flow.my_pbl
            or left <= 0
            or sent >= flow.window  # the token has to go on after this one
            or (last - store.released) & SEQ_MASK > STORED_MESSAGES_MAX - flow.window - left
            or seq_less(store.safe_point, store.safe_high)
        ):
            return None
        context, ring = self._context, store.ring
        me = context.me
        seq = (last + 1) & SEQ_MASK
        self._this_seqno = number = (self._this_seqno + 1) & SEQ_MASK
        header = SINGLE_LAYOUT.pack(
            MCAST_START, me, 0, me, seq, number, *ring, 0, 0, ONE_PART, length, 1, len(group)
        )
        datagram = b"".join((header, group, payload))
        complete = [(group, payload)]
        store.messages[seq] = Mcast(me, me, seq, number, ring, 0, False, datagram, complete)
        store.aru = store.high = store.delivered = seq
        token.seq = token.aru = self.last_seq = self._own_high = seq
        token.fcc += 1
        flow.my_trc += 1
        self._last_origin = me
        self._seq_unchanged = self._rest_idle = 0
        self._rest_sent = sent
        self._sent_bytes += len(datagram)
        end = self._rest_since + context.settings.token_retransmit_ns // 2
        self._deadlines[Timer.REST] = min(now + REST_FIRST_NS, end)
        context.counters["messages_sent"] += 1
        delivered = Delivered(me, group, memoryview(payload), ring, Seq(seq))
        return [delivered, SendAll([datagram]), Log(LogEvent.TOKEN_USED, seq, 1)]

    def receive_alone(
        self, datagram: Buffer, _source: NodeId | None, _now: Nanos
    ) -> Delivered | None:
        """`receive` and `drain` of a datagram that is the next message, whole and agreed.

        None: `receive`.
        """
        store, delivery = self.store, self._delivery
        size = len(datagram)
        if (
            size < SINGLE_HEADER_BYTES
            or not self.is_operational
            or store is None
            or self.rest is not None
            or delivery.syncing
            or delivery.waiting
            or self._effects
            or self._context.to_self
        ):
            return None
        (
            start, origin, target, system_from, seq, number, rep, ring_seq, node_id, guarantee,
            packet, length, groups, name_bytes,
        ) = SINGLE_LAYOUT.unpack_from(datagram)  # fmt: skip
        ring = store.ring
        name_end = SINGLE_HEADER_BYTES + name_bytes
        if (
            start != MCAST_START
            or packet != ONE_PART
            or ring_seq != ring.seq
            or rep != ring.rep
            or guarantee
            or groups != 1
            or length != size - PART_START
            or name_end > size
            or not (seq - 1) & SEQ_MASK == store.aru == store.high == store.delivered
            or (seq - store.released) & SEQ_MASK > STORED_MESSAGES_MAX
            or origin in delivery.assembler.unfinished
        ):
            return None
        store.messages[seq] = Mcast(
            origin, system_from, seq, number, ring, 0, False, datagram, None, node_id, target
        )
        store.aru = store.high = store.delivered = seq
        self._context.counters["messages_received"] += 1
        self._last_origin = system_from
        if self._wanted_by or self._needed_by:
            self._wanted_by.discard(system_from)
            self._needed_by.discard(system_from)
        view = memoryview(datagram)
        group = bytes(view[SINGLE_HEADER_BYTES:name_end])
        return Delivered(origin, group, view[name_end:], ring, Seq(seq))

    # -- what waits -------------------------------------------------------------------------------

    def queue_in_use(self) -> SendQueue:
        """What the next visit sends."""
        return self.sync_queue if self.syncing else self.queue

    def held_back(self) -> int:
        """The level of `Throttle` that counts: services that have yet to agree are not slowed."""
        return 0 if self.syncing else self._pace

    def set_pace(self, level: int, now: Nanos) -> None:
        """Local readers are that far behind."""
        before, self._pace = self._pace, level
        if level < before:
            self.release_rest(now)

    def rhythm(self, now: Nanos) -> tuple[int, int]:
        """Nanoseconds from visit to visit on this ring, on average, and since the last one."""
        since, before = self._began
        visits = self._context.counters["token_visits"] - before
        if not visits:
            return 0, now - self._last_visit if self._last_visit else 0
        return (self._last_visit - since) // visits, now - self._last_visit

    def reconfigure(self, now: Nanos) -> None:
        """Other settings hold: a token that is under way is waited for no longer than by these."""
        settings = self._context.settings
        self.flow.set_window(settings, all_unisono=self.all_unisono)
        for timer, wait in (
            (Timer.TOKEN, settings.token_timeout_ns),
            (Timer.RETRANSMIT, settings.token_retransmit_ns),
        ):
            if self._deadlines[timer] != NEVER:
                self._deadlines[timer] = min(self._deadlines[timer], now + wait)

    @property
    def keeps_token_when_leaving(self) -> bool:
        """Whether this node has to say goodbye with the token in its hands, and end with it.

        Corosync's members discard a goodbye that they read together with a token.
        """
        return self.is_operational and not self.syncing and not self.all_unisono

    def has_said_all(self) -> bool:
        """Whether nothing waits here, and all members have what this node sent."""
        store = self.store
        if self.queue or self.queue_in_use() or store is None:
            return False
        return not store.fits(self._own_high) or not seq_less(store.safe_point, self._own_high)


def _count_bytes(store: SortQueue, last: int, upto: int) -> int:
    """Size of the messages behind `last` that are here."""
    if not seq_less(last, upto):  # nothing new, or a token that tells lies
        return 0
    found = (store.messages.get(seq_add(last, n + 1)) for n in range(seq_distance(last, upto)))
    return sum(len(message.datagram) for message in found if message is not None)
