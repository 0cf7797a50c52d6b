"""Token handling: the paper's ordering protocol combined with our optimisations.

`Ordering` implements the protocol itself and `TokenSender` passes the token on. `TokenHold`,
`Acknowledgements` and `Batching` only affect when the token moves and how soon a message is known
to be safe. `TokenVisit` routes each event to the parts that it concerns.

Nothing here changes the membership state: a visit returns an `Input`, and `Ring` acts on it.
"""

from typing import Final

from unisono._base.errors import WireError
from unisono._base.ids import (
    MS,
    Nanos,
    NodeId,
    seq_less,
)
from unisono._base.log_events import Log, LogEvent
from unisono.engine.ring_interface import SendAll, SyncFinished
from unisono.engine.totem.acknowledgements import Acknowledgements
from unisono.engine.totem.batching import BATCH_INTERVAL_NS, Batching
from unisono.engine.totem.context import Context
from unisono.engine.totem.delivery import Delivery
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.recovery import Recovery
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.states import Input
from unisono.engine.totem.timers import NEVER, Timer
from unisono.engine.totem.token_hold import TokenHold
from unisono.engine.totem.token_sender import RETRANSMIT_MIN_NS, TokenSender
from unisono.engine.totem.wire.srp import (
    SAFE_WITH_ACKS,
    Ack,
    HoldCancel,
    Mcast,
    Slice,
    Token,
    decode_mcast,
    encode_hold_cancel,
)

REQUEST_AFTER_NS: Final = 2 * MS
"""How long to wait for a missing message or for acknowledgements before requesting the token."""
RETURN_WAIT_NS_MIN: Final = 4 * MS
RETURN_WAIT_NS_MAX: Final = 100 * MS
"""Bounds on the wait for a token that should return by itself. A request then recovers its loss."""
RETURN_WAIT_ROTATIONS: Final = 3


class TokenVisit:
    """Handles the token, multicasts, hold cancels and acknowledgements of the current ring."""

    __slots__ = (
        "_acks", "_context", "_deadlines", "_delivery", "_last_visit_at", "_ring_start",
        "_rotation_ns", "batching", "hold", "ordering", "sender",
    )  # fmt: skip

    def __init__(self, context: Context, delivery: Delivery, store: SortQueue) -> None:
        self._context = context
        self._deadlines = context.timers.deadlines
        self._delivery = delivery
        self.ordering = ordering = Ordering(context, delivery, store)
        self.sender = TokenSender(context, ordering)
        self.batching = Batching(context, ordering)
        self._acks = Acknowledgements(context, ordering, delivery)
        self.hold = TokenHold(
            context, ordering, delivery, sender=self.sender, acks=self._acks, batching=self.batching
        )
        self._last_visit_at = 0
        self._rotation_ns = 0
        """The duration of the last rotation that followed our messages, and so had no hold."""
        self._ring_start = 0, 0
        """The time and the visit count when the current ring began."""

    # -- ring changes -----------------------------------------------------------------------------

    def begin(self, members: tuple[NodeId, ...], recovery: Recovery, now: Nanos) -> None:
        """Prepare for the first token of a new ring."""
        self._ring_start = now, self._context.counters["token_visits"]
        self.ordering.begin(members, recovery, now)
        self.sender.begin()
        self._acks.begin()
        self._rotation_ns = 0
        self.hold.idle_rotations = 0
        self.batching.is_active = False

    def sync_finished(self, result: SyncFinished, now: Nanos) -> None:
        """Resume sending application messages once the services are in sync."""
        self.ordering.sync_finished(result)
        if self.ordering.queue:
            self.request_token(now)

    def end(self) -> None:
        """Abandon the current ring, dropping its token and cancelling its timers."""
        self.ordering.end()
        self.sender.end()
        self.hold.token = self.batching.token = None
        for timer in (Timer.TOKEN, Timer.RETRANSMIT, Timer.HOLD, Timer.TOKEN_REQUEST, Timer.BATCH):
            self._deadlines[timer] = NEVER

    def reconfigure(self, now: Nanos) -> None:
        """Apply new settings, shortening any running token timers that exceed them."""
        settings = self._context.settings
        self.ordering.flow.set_window(settings, all_unisono=self.ordering.all_unisono)
        for timer, timeout in (
            (Timer.TOKEN, settings.token_timeout_ns),
            (Timer.RETRANSMIT, settings.token_retransmit_ns),
        ):
            if self._deadlines[timer] != NEVER:
                self._deadlines[timer] = min(self._deadlines[timer], now + timeout)

    # -- the token --------------------------------------------------------------------------------

    def try_delay(self, token: Token, now: Nanos) -> bool:
        """Return True if the visit is postponed so that more messages can be queued first."""
        return (
            self.batching.is_active
            and not self.sender.wanted_by
            and self.batching.try_delay(token, self._last_visit_at, now)
        )

    def on_token(self, token: Token, now: Nanos) -> Input | None:
        """Process the next token, and return the input for the membership protocol, if any."""
        ordering, sender, acks = self.ordering, self.sender, self._acks
        store = ordering.store
        assert store is not None, "token accepted while the ring has no message store"
        self._context.counters["token_visits"] += 1
        sender.on_token(now - self._last_visit_at)
        if ordering.sent_bytes:
            self._rotation_ns = now - sender.forwarded_at
        self._last_visit_at = now
        acks.is_requested = acks.is_token_held = False
        last_seq, arrival_seq, sent_bytes = ordering.last_seq, token.seq, ordering.sent_bytes
        ordering.congestion.on_token(token, ordering.own_high, sent_bytes, self._rotation_ns, now)
        for message in token.cargo:
            self._store(message, store)
        is_shared = arrival_seq != last_seq or ordering.was_loaded
        outcome, resent = ordering.visit(token, store, now, acks.try_request)
        acks.prune(store.safe_point)
        self.batching.update(store, sent_bytes + ordering.sent_bytes, last_seq, arrival_seq)
        sender.restart_timers(now)
        if outcome is None or outcome is Input.RECOVERED:  # any other outcome ends the ring
            self.hold.hold_or_forward(token, store, now, resent, is_shared=is_shared)
        return outcome

    def on_duplicate_token(self, token: Token, now: Nanos) -> None:
        """Propagate the previous member's retransmission of the token that we last processed.

        That member is waiting for the token, which is either lost further along the ring or held
        by a member that has missed the request.
        """
        ordering = self.ordering
        is_silent = now - self.sender.silent_since >= RETRANSMIT_MIN_NS // 2
        if token.token_seq != ordering.token_seq or not is_silent or not ordering.is_optimized:
            return
        if self.batching.token is not None:
            return  # the next token is already here and will be forwarded shortly
        if self.hold.token is None:
            self.sender.retransmit(now)
        else:
            self.hold.release(now)

    def on_retransmit_timer(self, now: Nanos) -> None:
        """Retransmit the token, and end a hold that outlasts our timeouts.

        A representative with a longer token timeout would otherwise break every idle ring. Without
        Corosync members, the retransmitted token itself ends the hold.
        """
        self.sender.on_retransmit_timer(now)
        if not self.ordering.is_optimized:
            self.request_token(now)

    def request_token(self, now: Nanos) -> None:
        """Send a hold cancel if another member may be holding the token, once per rotation."""
        ordering, sender, context = self.ordering, self.sender, self._context
        store = ordering.store
        is_here = self.hold.token is not None or self.batching.token is not None
        if not ordering.is_operational or store is None or is_here or sender.is_requested:
            return
        if ordering.is_optimized:
            due = sender.forwarded_at + self._request_delay_ns()
            if now < due and not self._acks.is_token_held:
                self._deadlines[Timer.TOKEN_REQUEST] = due
                return
        elif (
            store.ring.rep == context.me
            or ordering.seq_unchanged < context.settings.seqno_unchanged_const
        ):
            return
        sender.expect_token(now)
        sender.is_requested = True
        ordering.seq_unchanged = 0
        context.counters["hold_cancels_sent"] += 1
        context.effects.append(SendAll([encode_hold_cancel(HoldCancel(store.ring, context.me))]))

    def _request_delay_ns(self) -> int:
        """Return how long after its departure the token can be expected back without a request."""
        if self.batching.is_active:
            return 2 * BATCH_INTERVAL_NS
        if not (self.ordering.sent_bytes or self.ordering.was_loaded):
            return 0
        # No member holds the token on the rotation that follows our messages or a cargo.
        wait = RETURN_WAIT_ROTATIONS * self._rotation_ns
        return min(max(wait, RETURN_WAIT_NS_MIN), RETURN_WAIT_NS_MAX)

    def token_times(self, now: Nanos) -> tuple[int, int]:
        """Return this ring's mean rotation time and the time since the last visit, in ns."""
        started_at, earlier_visits = self._ring_start
        visits = self._context.counters["token_visits"] - earlier_visits
        if not visits:
            return 0, now - self._last_visit_at if self._last_visit_at else 0
        return (self._last_visit_at - started_at) // visits, now - self._last_visit_at

    # -- other messages ---------------------------------------------------------------------------

    def on_mcast(self, message: Mcast, now: Nanos) -> None:
        """Store a message of the current ring and deliver whatever is now in order."""
        ordering, sender = self.ordering, self.sender
        store = ordering.store
        if store is None:
            self._context.counters["messages_unexpected"] += 1
            return
        if self._store(message, store) and ordering.is_operational:
            if message.guarantee == SAFE_WITH_ACKS and not seq_less(store.aru, message.seq):
                self._acks.acknowledge(message, store)
            self._delivery.deliver(store)
            if store.aru != store.high and ordering.is_optimized and not sender.is_requested:
                # An earlier message is lost or late, and only the token can request it.
                self._deadlines[Timer.TOKEN_REQUEST] = min(
                    self._deadlines[Timer.TOKEN_REQUEST], now + REQUEST_AFTER_NS
                )

    def on_slice(self, part: Slice, now: Nanos) -> None:
        """Collect a slice of the current ring, and process the message that it completes."""
        ordering = self.ordering
        store = ordering.store
        if store is None or not store.fits(part.seq):
            return
        if (known := store.messages.get(part.seq)) is not None:
            if not part.index:
                ordering.congestion.on_retransmission(known, store)
        elif datagram := ordering.retransmission.slices.receive(part, store):
            try:
                message = decode_mcast(datagram, store.ring)
            except WireError as error:
                log = Log(LogEvent.DATAGRAM_MALFORMED, 0, len(datagram), str(error))
                self._context.effects.append(log)
                return
            if message.ring == store.ring:
                self.on_mcast(message, now)

    def _store(self, message: Mcast, store: SortQueue) -> bool:
        """Store a received message, or return False if it is a duplicate or outside the window."""
        ordering, sender = self.ordering, self.sender
        high = store.high
        if not store.add(message):
            if not store.fits(message.seq):
                if seq_less(high, message.seq):
                    log = Log(LogEvent.MESSAGE_OUT_OF_WINDOW, message.system_from, message.seq)
                    self._context.effects.append(log)
            elif not seq_less(ordering.last_seq, message.seq):  # or the network has duplicated it
                ordering.congestion.on_retransmission(message, store)
            return False
        self._context.counters["messages_received"] += 1
        if store.high != high:
            ordering.last_origin = message.system_from
            if sender.wanted_by or sender.needed_by:
                sender.wanted_by.discard(message.system_from)
                sender.needed_by.discard(message.system_from)
        return True

    def on_hold_cancel(self, node: NodeId, now: Nanos) -> None:
        """Handle another member's request for the token."""
        ordering = self.ordering
        ordering.seq_unchanged = 0
        self.sender.expect_token(now)
        # The request is sent only once and may arrive before the token does, so remember it.
        if node in ordering.members:
            self.sender.wanted_by.add(node)
        if self.hold.token is not None:
            self.hold.release(now)
        elif self.batching.token is not None:
            self._deadlines[Timer.BATCH] = now

    def on_ack(self, ack: Ack, now: Nanos) -> None:
        """Handle another member's acknowledgement, extending the hold if it made messages safe."""
        store = self.ordering.store
        if store is not None and self._acks.receive(ack, store) and self.hold.token is not None:
            self.hold.extend(store, now)
