"""What arrives between token visits: multicasts, slices and acknowledgements."""

from typing import Final

from unisono._base.errors import WireError
from unisono._base.ids import MS, Nanos, seq_less
from unisono._base.log_events import Log, LogEvent
from unisono.engine.totem.acknowledgements import Acknowledgements
from unisono.engine.totem.context import Context, Timer
from unisono.engine.totem.delivery import Delivery
from unisono.engine.totem.loans import Loans, Role
from unisono.engine.totem.membership import Membership
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.slices import Slices
from unisono.engine.totem.token_hold import TokenHold
from unisono.engine.totem.token_sender import TokenSender
from unisono.engine.totem.wire import SAFE_WITH_ACKS, Ack, Mcast, Slice, decode_mcast

REQUEST_AFTER_NS: Final = 2 * MS
"""How long to wait for a missing message before requesting the token."""


class Reception:
    """Stores the current ring's messages as they arrive, and delivers them as soon as it may."""

    __slots__ = (
        "_acks", "_context", "_deadlines", "_delivery", "_hold", "_loans", "_membership",
        "_ordering", "_sender", "_slices",
    )  # fmt: skip

    def __init__(
        self,
        context: Context,
        membership: Membership,
        ordering: Ordering,
        *,
        delivery: Delivery,
        slices: Slices,
        sender: TokenSender,
        hold: TokenHold,
        acks: Acknowledgements,
        loans: Loans,
    ) -> None:
        self._context = context
        self._deadlines = context.timers.deadlines
        self._membership = membership
        self._ordering = ordering
        self._delivery = delivery
        self._slices = slices
        self._sender = sender
        self._hold = hold
        self._acks = acks
        self._loans = loans

    def on_mcast(self, message: Mcast, now: Nanos) -> None:
        """Store a message of the current ring and deliver whatever is now in order."""
        ordering = self._ordering
        sender = self._sender
        store = ordering.store
        if store is None:
            self._context.counters["messages_unexpected"] += 1
            return
        if sender.wanted_by or sender.needed_by:
            sender.on_messages((message,), store)
        is_new = ordering.accept((message,), store)
        if not is_new or not self._membership.is_operational:
            return  # between rings, only recovery can tell what all members will deliver
        if message.guarantee == SAFE_WITH_ACKS and not seq_less(store.aru, message.seq):
            self._acks.acknowledge(message, store)
        self._delivery.deliver(store)
        loans = self._loans
        if loans.role is Role.LENDER:
            self._hold.on_borrowed_message(store, now)
        if loans.asked and loans.asked != message.system_from:
            # Another member was first. Only a rotation serves those that compete in a fair order.
            self._deadlines[Timer.TOKEN_REQUEST] = 0
        if store.aru != store.high and ordering.is_optimized and not sender.is_requested:
            # An earlier message is lost or late, and only the token can request it.
            due = min(self._deadlines[Timer.TOKEN_REQUEST], now + REQUEST_AFTER_NS)
            self._deadlines[Timer.TOKEN_REQUEST] = due

    def on_slice(self, part: Slice, now: Nanos) -> None:
        """Collect a slice of the current ring, and process the message that it completes."""
        store = self._ordering.store
        if store is None or not store.fits(part.seq):
            return
        stored = store.messages.get(part.seq)
        if stored is not None:
            if part.index == 0:  # another member has lost the frame, which counts once
                self._ordering.congestion.on_retransmission(stored, store)
            return
        datagram = self._slices.receive(part, store)
        if not datagram:
            return
        try:
            message = decode_mcast(datagram, store.ring)
        except WireError as error:
            log = Log(LogEvent.DATAGRAM_MALFORMED, 0, len(datagram), str(error))
            self._context.effects.append(log)
            return
        if message.ring == store.ring:
            self.on_mcast(message, now)

    def on_ack(self, ack: Ack, now: Nanos) -> None:
        """Handle another member's acknowledgement, extending the hold if it made messages safe."""
        store = self._ordering.store
        if store is None:
            return
        has_advanced = self._acks.receive(ack, store)
        if has_advanced and (self._hold.token is not None or self._loans.role is Role.LENDER):
            self._hold.extend(store, now)
