"""The Totem state machine's interface to its driver.

Input arrives through `receive`, `submit` and `expire`. All output leaves through `drain`, and every
state change goes through the transition table in `ring`. `TotemFastPath` bypasses this for a single
small message, and for a token visit with nothing to repair.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import TypeAlias, assert_never

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.ids import SEQ_MASK, Buffer, Nanos, NodeId, RingId, RingSeq, Seq, seq_less
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import RingSettings
from unisono.engine.limits import (
    MULTICAST_BYTES_MAX,
    SELF_DELIVERY_ROUNDS_MAX,
    SEND_QUEUE_BYTES_MAX,
    STORED_MESSAGES_MAX,
    TOKEN_BYTES_MAX,
)
from unisono.engine.quorum import Electorate
from unisono.engine.ring_interface import (
    Delivered,
    Exclude,
    LeaseReceived,
    Leave,
    Multicast,
    NodeDown,
    ReformRing,
    SendAll,
    SubmitResult,
    SyncFinished,
)
from unisono.engine.totem.context import Context, Input, State, Timer
from unisono.engine.totem.delivery import Delivery
from unisono.engine.totem.ring import Ring
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.token_visit import HOLD_INITIAL_NS, TokenVisit
from unisono.engine.totem.totempg import SendQueue
from unisono.engine.totem.wire import (
    LENGTH_BYTES,
    LOADED,
    MAGIC,
    MCAST_START,
    ONE_PART,
    PART_START,
    PREFIX_BYTES,
    SINGLE_HEADER_BYTES,
    SINGLE_LAYOUT,
    TOKEN_LAYOUT,
    TYPE_MCAST,
    TYPE_OFFSET,
    TYPE_TOKEN,
    VERSION,
    Ack,
    CommitToken,
    HoldCancel,
    Join,
    Mcast,
    MergeDetect,
    RingMessage,
    Slice,
    Token,
    decode,
    decode_lease,
)


@event
class Start:
    """Request to start gathering once the configured start delay has passed."""


@event
class Reconfigure:
    """Request to apply new settings and a new set of permitted nodes (None permits any)."""

    settings: RingSettings
    known: Collection[NodeId] | None


Request: TypeAlias = (
    Start
    | Multicast
    | SyncFinished
    | Leave
    | ReformRing
    | NodeDown
    | Exclude
    | Electorate
    | LeaseReceived
    | Reconfigure
)


class Totem:
    """One node's Totem state machine.

    Args:
        settings: The ring's timeouts and limits.
        node_id: The ID of this node.
        ring_seq: The initial ring sequence number; see `next_incarnation`.
        reserved: The ring sequence reservation on disk, or None if the node stores none.
        known: The nodes that may join, or None to allow any.
        list_nodes: Returns the nodes that a multicast currently reaches, if `known` is None.
        jitter: The fraction (0 to 1) of send_join by which this node delays its joins.
    """

    __slots__ = (
        "_context",
        "_delivery",
        "_hold",
        "_ordering",
        "_ring",
        "_visit",
        "try_fast_drain",
        "try_fast_receive",
        "try_fast_send",
        "try_fast_visit",
    )

    def __init__(
        self,
        settings: RingSettings,
        node_id: NodeId,
        ring_seq: int,
        *,
        reserved: int | None = None,
        known: Collection[NodeId] | None = None,
        list_nodes: Callable[[], Iterable[NodeId]] = tuple,
        jitter: float = 0.0,
    ) -> None:
        context = self._context = Context(settings, node_id)
        store = SortQueue(RingId(node_id, RingSeq(ring_seq)))
        self._delivery = Delivery(context.effects)
        self._visit = TokenVisit(context, self._delivery, store)
        self._ordering = self._visit.ordering
        self._hold = self._visit.hold
        known = None if known is None else frozenset(known)
        self._ring = Ring(
            context,
            self._visit,
            self._delivery,
            store,
            known=known,
            list_nodes=list_nodes,
            jitter=jitter,
            reserved=reserved,
        )
        # Bind the fast paths directly to save a call per message.
        fast_path = TotemFastPath(context, self._visit, self._delivery, self._ring)
        self.try_fast_send = fast_path.try_fast_send
        self.try_fast_receive = fast_path.try_fast_receive
        self.try_fast_visit = fast_path.try_fast_visit
        self.try_fast_drain = fast_path.try_fast_drain

    # -- driver interface --------------------------------------------------------------------------

    def receive(self, datagram: Buffer, source: NodeId | None, now: Nanos) -> None:
        """Process one UDP payload, which must not be modified afterwards.

        Malformed input is logged and dropped.
        """
        ring = self._ring
        if not self._admit_input(now):
            return
        try:
            message = decode(datagram, ring.id)
        except WireError as error:
            log = Log(LogEvent.DATAGRAM_MALFORMED, source or 0, len(datagram), str(error))
            self._context.effects.append(log)
            return
        if (
            type(message) is Join
            and not message.leave  # other members relay it
            and source not in (None, message.system_from)
        ):
            log = Log(LogEvent.SOURCE_DIFFERS, message.system_from, source or 0)
            self._context.effects.append(log)
        self._dispatch(message, now)
        if self._context.to_self:
            self._run_to_self(now)

    def submit(self, request: Request, now: Nanos) -> SubmitResult:
        """Process a request. Only a `Multicast` can be refused."""
        match request:
            case Multicast():
                return self._submit_multicast(request, now)
            case SyncFinished():
                self._finish_sync(request, now)
            case Start():
                self._ring.pause.tick(now)
                self._ring.leases.start(now)
                start = now + self._context.settings.start_delay_ns
                self._context.timers.deadlines[Timer.START] = start
            case Leave():
                self._ring.leave(now)
            case ReformRing():
                self._context.effects.append(Log(LogEvent.GATHER_ORDERED))
                self._ring.step(Input.GATHER_ORDERED, now)
            case NodeDown():
                self._ring.on_member_down(request.node, now)
            case Exclude():
                self._ring.exclude(request, now)
            case Electorate():
                self._ring.leases.set_electorate(request)
            case LeaseReceived():
                self._on_lease(request, now)
            case Reconfigure():
                self._context.settings = request.settings
                self._ring.set_nodelist(None if request.known is None else frozenset(request.known))
                if self._ring.state is not State.OPERATIONAL:
                    self._ring.leases.await_ring(now, from_now=False)
                self._ring.pause.reconfigure(now)
                self._ring.progress.set_timeout(self._ring.leases.failover_ns, now)
                self._visit.reconfigure(now)
        if self._context.to_self:
            self._run_to_self(now)
        return SubmitResult.ACCEPTED

    def try_submit_all(self, group: bytes, payloads: Sequence[Buffer], now: Nanos) -> bool:
        """Queue agreed messages as `submit` would one by one, or queue none and return False."""
        queue = self._queue_for_new()
        is_first = not queue.bytes_waiting
        if self._is_closed() or not queue.try_push_all(group, payloads):
            return False
        if is_first:
            self._visit.request_token(now)
        if self._context.to_self:
            self._run_to_self(now)
        return True

    def confirm_reservation(self, reserved: int) -> None:
        """Record that the value of a `StoreRingSeq` effect is on disk. This causes no effects."""
        self._ring.sequence.confirm(reserved)

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due at `now`."""
        ring = self._ring
        ring.pause.check(now, ring.state, is_mixed=ring.leases.is_mixed)
        for _ in range(2 * len(Timer)):
            timer = self._context.timers.take_expired(now)
            if timer is None:
                break
            self._on_timer(timer, now)
        self._hold.send_queued(now)
        if self._context.to_self:
            self._run_to_self(now)

    def deadline(self) -> Nanos | None:
        """Return when `expire` must be called next: 0 for immediately, None for never."""
        may_send = self._hold.token is not None and self._ordering.queue_in_use()
        if may_send or self._context.to_self or self._ring.pause.is_flushing:
            return Nanos(0)
        deadline = self._context.timers.deadline()
        return None if deadline is None else Nanos(deadline)

    def drain(self, now: Nanos | None = None) -> list[object]:
        """Remove and return the next batch of effects, which is empty only if none remain.

        If `now` is given and the token is held here, queued messages are packed and sent first.
        During sync, each batch holds at most one packet, so that on every member `SyncFinished`
        takes effect directly after the message that caused it.
        """
        if now is not None and self._hold.token is not None:
            if self._ring.pause.has_missed_token(now):
                self.expire(now)
            self._hold.send_queued(now)
            if self._context.to_self:
                self._run_to_self(now)
        if not self._context.effects and not self._delivery.waiting:
            return []
        return self._delivery.take_effects()

    # -- status ------------------------------------------------------------------------------------

    @property
    def state(self) -> State:
        """The current state of the membership protocol."""
        return self._ring.state

    @property
    def ring(self) -> RingId:
        """The ID of the ring that this node is on or is forming."""
        return self._ring.id

    @property
    def members(self) -> tuple[NodeId, ...]:
        """The sorted members of the last regular configuration; empty before the first."""
        return self._ring.members

    @property
    def awaited(self) -> list[NodeId]:
        """The candidates that have not yet agreed on the membership being gathered."""
        return self._ring.awaited

    @property
    def all_unisono(self) -> bool:
        """Whether every member is known to run Unisono."""
        return self._ordering.all_unisono

    @property
    def counters(self) -> dict[str, int]:
        """The protocol's event counters, by name."""
        return self._context.counters

    def statistics(self, now: Nanos) -> dict[str, int]:
        """Return the counters, the mean rotation time and the time since the last token visit."""
        interval, silence = self._visit.token_times(now)
        return {
            **self._context.counters,
            "token_interval_ns": interval,
            "token_silence_ns": silence,
        }

    @property
    def queue_level(self) -> float:
        """The fill level of the send queue, from 0 to 1; 0.75 is critical."""
        return self._ordering.queue.bytes_waiting / SEND_QUEUE_BYTES_MAX

    @property
    def join_backoff_until(self) -> Nanos:
        """The time at which the last join back-off ends."""
        return self._ring.backoff.until

    def has_lease(self, now: Nanos, *, had_lease: bool | None) -> bool | None:
        """Return whether this node may report quorum, or None while it finds out after a pause.

        Only a working ring restores a lease that has been reported as lost.
        """
        ring = self._ring
        if had_lease is False:
            return ring.state is State.OPERATIONAL and ring.leases.is_secure(now)
        if now < ring.leases.expires_at:
            return True
        return None if ring.is_in_doubt(now) else False

    def has_room(self, payload_bytes: int) -> bool:
        """Return True if a `Multicast` of this size would be accepted now."""
        return not self._is_closed() and self._queue_for_new().has_room(payload_bytes)

    # -- requests ---------------------------------------------------------------------------------

    def _submit_multicast(self, request: Multicast, now: Nanos) -> SubmitResult:
        size = len(request.payload)
        queue = self._queue_for_new()
        if self._is_closed() or size > MULTICAST_BYTES_MAX or not queue.has_room(size):
            self._context.effects.append(Log(LogEvent.QUEUE_FULL, size))
            return SubmitResult.FULL
        is_first = not queue.bytes_waiting
        queue.push(request.group, request.payload, safe=bool(request.guarantee))
        if is_first:
            self._visit.request_token(now)
        return SubmitResult.ACCEPTED

    def _queue_for_new(self) -> SendQueue:
        """Return the queue for new messages, by the sync state that the caller has seen."""
        return self._ordering.sync_queue if self._delivery.caller_syncing else self._ordering.queue

    def _is_closed(self) -> bool:
        """Return True if this node is leaving and no longer has a sync to complete."""
        return self._ordering.is_leaving and not self._ordering.syncing

    def _on_lease(self, received: LeaseReceived, now: Nanos) -> None:
        try:
            message = decode_lease(received.payload)
        except WireError as error:
            log = Log(LogEvent.DATAGRAM_MALFORMED, received.node, len(received.payload), str(error))
            self._context.effects.append(log)
            return
        if self._admit_input(now):
            self._ring.on_lease(received.node, message, now)

    def _finish_sync(self, request: SyncFinished, now: Nanos) -> None:
        ring = self._ring
        self._delivery.sync_finished(request.ring)
        if request.ring == ring.id and ring.state is State.OPERATIONAL:
            ring.sync_finished(now, all_unisono=request.all_unisono)
            self._visit.sync_finished(request, now)

    # -- dispatch ---------------------------------------------------------------------------------

    def _admit_input(self, now: Nanos) -> bool:
        """Return whether a datagram that is read now may count. Every kind has to pass here."""
        ring = self._ring
        if ring.state is State.STARTING or ring.state is State.LEFT:
            return False
        if ring.pause.was_paused(now):
            self.expire(now)
        return not ring.pause.is_flushing

    def _dispatch(self, message: RingMessage, now: Nanos) -> None:
        ring = self._ring
        match message:
            case Token():
                ring.on_token(message, now)
                if (
                    self._ordering.is_leaving
                    and ring.state is State.OPERATIONAL
                    and self._ordering.is_flushed()
                ):
                    ring.step(Input.LEAVE_DUE, now)
            case Mcast():
                if message.ring is ring.id or message.ring == ring.id:
                    self._visit.on_mcast(message, now)
                else:
                    ring.on_foreign_message(message.system_from, message.ring.seq, now)
            case Ack():
                if message.ring == ring.id:
                    self._visit.on_ack(message, now)
            case Slice() if message.ring == ring.id:
                self._visit.on_slice(message, now)
            case Join():
                self._context.counters["joins_received"] += 1
                if not ring.pause.check_join(now):
                    ring.on_join(message, now)
            case CommitToken():
                self._context.counters["commit_tokens_received"] += 1
                ring.on_commit_token(message, now)
            case MergeDetect():
                self._context.counters["merge_detects_received"] += 1
                if message.ring != ring.id:
                    self._context.effects.append(Log(LogEvent.MERGE_DETECTED, message.system_from))
                    ring.on_foreign_message(message.system_from, message.ring.seq, now)
            case HoldCancel():
                self._context.counters["hold_cancels_received"] += 1
                if message.ring == ring.id:
                    self._visit.on_hold_cancel(message.sender, now)

    def _run_to_self(self, now: Nanos) -> None:
        """Process the tokens of a single-node ring, with a bound to keep the call short."""
        to_self = self._context.to_self
        for _ in range(SELF_DELIVERY_ROUNDS_MAX):
            if not to_self:
                return
            self._dispatch(to_self.popleft(), now)

    def _on_timer(self, timer: Timer, now: Nanos) -> None:
        ring = self._ring
        match timer:
            case Timer.START:
                ring.step(Input.INTERFACE_UP, now)
            case Timer.JOIN | Timer.SEND_JOIN:
                ring.step(Input.JOIN_TIMER, now)
            case Timer.CONSENSUS:
                ring.step(Input.CONSENSUS_TIMEOUT, now)
            case Timer.TOKEN:
                self._context.effects.append(Log(LogEvent.TOKEN_LOST, *ring.id))
                ring.step(Input.TOKEN_LOST, now)
            case Timer.RETRANSMIT:
                self._visit.on_retransmit_timer(now)
            case Timer.HOLD:
                self._hold.release(now)
            case Timer.BATCH:
                if self._visit.batching.token is not None:
                    ring.on_token(self._visit.batching.token, now)
            case Timer.MERGE:
                ring.send_merge_detect()
            case Timer.TOKEN_REQUEST:
                if self._ordering.needs_token:
                    self._visit.request_token(now)
            case Timer.PAUSE_TICK:
                ring.pause.tick(now)
            case Timer.LEAVE:
                ring.step(Input.LEAVE_DUE, now)
            case Timer.SYNC:
                self._context.effects.append(Log(LogEvent.SYNC_OVERDUE, *ring.id))
                ring.step(Input.SYNC_OVERDUE, now)
            case Timer.LEASE:
                ring.leases.expire(now)
            case Timer.GATE:
                ring.resume_commit(now)
            case Timer.NEW_TERMS:
                ring.renegotiate(now)
            case Timer.PROGRESS:
                ring.progress.expire(now)
            case _:
                assert_never(timer)


class TotemFastPath:
    """Shortcuts through `Ordering`, `TokenHold` and `Delivery`; it has no state of its own.

    Most messages are small, agreed, and meet a ring with no gaps and empty queues. For those, one
    function does everything that the general path would do, in a fraction of the time. In any other
    case it declines without changing any state, and the caller falls back to the general path.

    The simulator checks that both paths produce the same effects and the same state.
    """

    __slots__ = (
        "_context", "_deadlines", "_delivery", "_effects", "_hold", "_ordering", "_pause",
        "_ring", "_sender", "_visit",
    )  # fmt: skip

    def __init__(self, context: Context, visit: TokenVisit, delivery: Delivery, ring: Ring) -> None:
        self._context = context
        self._effects = context.effects
        self._deadlines = context.timers.deadlines
        self._ordering = visit.ordering
        self._delivery = delivery
        self._hold = visit.hold
        self._sender = visit.sender
        self._visit = visit
        self._ring = ring
        self._pause = ring.pause

    def try_fast_send(self, group: bytes, payload: Buffer, now: Nanos) -> list[object] | None:
        """Send one agreed message immediately if the token is held here and nothing is queued.

        Returns:
            The effects that `submit` followed by `drain` would produce, with the local delivery
            first, or None if the caller must use `submit`.
        """
        ordering, hold = self._ordering, self._hold
        token, store, flow, delivery = hold.token, ordering.store, ordering.flow, self._delivery
        if (
            token is None
            or store is None
            or not ordering.all_unisono
            or ordering.is_leaving
            or ordering.queue.bytes_waiting
            or delivery.syncing
            or delivery.waiting
            or self._effects
            or self._deadlines[Timer.TOKEN] <= now  # the process may have been paused
        ):
            return None
        last = token.seq
        length = PREFIX_BYTES + len(group) + len(payload)
        sent = hold.sent + 1
        remaining = flow.window - hold.sent - max(0, token.fcc - flow.my_trc)
        if (
            length > ordering.queue.part_bytes_max
            or length + LENGTH_BYTES > ordering.congestion.frame_bytes
            or ordering.sent_bytes >= ordering.congestion.budget_bytes
            or not last == token.aru == store.aru == store.high == store.delivered
            or token.aru_addr
            or flow.my_pbl
            or remaining <= 0
            or sent >= flow.window  # the token must be forwarded after this message
            or (last - store.released) & SEQ_MASK > STORED_MESSAGES_MAX - flow.window - remaining
            or seq_less(store.safe_point, store.safe_high)
        ):
            return None
        message, delivered = self._originate(token, store, group, payload)
        token.fcc += 1
        flow.my_trc += 1
        hold.idle_rotations = 0
        hold.sent = sent
        end = hold.held_since + hold.max_ns()
        self._deadlines[Timer.HOLD] = min(now + HOLD_INITIAL_NS, end)
        used = Log(LogEvent.TOKEN_USED, token.seq, 1)
        return [delivered, SendAll([bytes(message.datagram)]), used]

    def try_fast_receive(
        self, datagram: Buffer, _source: NodeId | None, now: Nanos
    ) -> Delivered | None:
        """Deliver a datagram immediately if it holds the next message, unfragmented and agreed.

        Returns:
            The delivery that `receive` followed by `drain` would produce, or None if the caller
            must use `receive`.
        """
        if len(datagram) < SINGLE_HEADER_BYTES or datagram[TYPE_OFFSET] != TYPE_MCAST:
            return None
        store = self._ordering.store
        if (
            store is None
            or self._effects
            or not self._is_ready(now)
            or (single := self._decode_single(datagram, store.ring)) is None
        ):
            return None
        message, delivered = single
        seq = message.seq
        if (
            not (seq - 1) & SEQ_MASK == store.aru == store.high == store.delivered
            or (seq - store.released) & SEQ_MASK > STORED_MESSAGES_MAX
        ):
            return None
        self._accept((message,), store)
        return delivered

    def try_fast_visit(self, datagram: Buffer, now: Nanos) -> bool:
        """Process the next token if no member lacks a message, and at most one is queued here.

        Returns:
            True if this has done what `receive` would, or False if the caller must use that.
        """
        ordering, visit = self._ordering, self._visit
        store, flow, queue = ordering.store, ordering.flow, ordering.queue
        size = len(datagram)
        if store is None or not TOKEN_LAYOUT.size <= size <= TOKEN_BYTES_MAX:
            return False
        (
            magic, version, kind, encapsulated, sender, target, seq, token_seq, aru, aru_addr, rep,
            ring_seq, backlog, fcc, retrans_flg, requests,
        ) = TOKEN_LAYOUT.unpack_from(datagram)  # fmt: skip
        last_seq, last_aru, slices = (
            ordering.last_seq,
            ordering.last_aru,
            ordering.retransmission.slices,
        )
        if (
            (magic, version, kind) != (MAGIC, VERSION, TYPE_TOKEN)
            or ring_seq != store.ring.seq
            or rep != store.ring.rep
            or token_seq != ordering.token_seq + len(ordering.members)
            or not ordering.all_unisono
            or ordering.is_leaving
            or ordering.successor == self._context.me
            or visit.batching.is_active
            # Nothing is being repaired, and no safe message is waiting.
            or requests
            or aru != seq
            or aru_addr
            or store.delivered != store.high
            or slices.unsent
            or slices.received
            or not store.safe_high == store.released <= store.safe_point <= seq
            # No limit applies or is about to shrink, and the sequence numbers do not wrap around.
            or backlog
            or flow.my_pbl
            or fcc >= flow.window
            or self._sender.retransmits
            or now >= ordering.congestion.expires_at
            or not store.released <= last_aru <= store.delivered <= seq < SEQ_MASK
            or seq - store.released > STORED_MESSAGES_MAX - 2 * flow.window
            or not self._is_ready(now)
        ):
            return False
        cargo: list[Mcast] = []
        deliveries: list[Delivered] = []
        end, high = TOKEN_LAYOUT.size, store.high
        while encapsulated == LOADED and (start := end + LENGTH_BYTES) <= size:
            end = start + datagram[end] + (datagram[end + 1] << 8)
            single = self._decode_single(datagram[start:end], store.ring)
            if single is None:
                return False
            message, delivered = single
            high += 1
            if message.seq != high:
                return False
            cargo.append(message)
            deliveries.append(delivered)
        if end != size or seq != high:
            return False
        own = queue.pop_single(ordering.congestion.frame_bytes) if queue.bytes_waiting else None
        if queue.bytes_waiting:
            return False

        token = Token(sender, store.ring, seq, token_seq, aru, aru_addr, 0, fcc, retrans_flg, [])
        token.target, token.cargo = target, cargo
        self._ring.renew(token, now)
        visit.arrive(token, now)
        if cargo:
            self._accept(cargo, store)
        is_shared, sent_bytes = seq != last_seq or ordering.was_loaded, ordering.sent_bytes
        may_carry = ordering.is_taking_turns(token, store)
        ordering.was_loaded, ordering.sent_bytes, ordering.had_unsafe = bool(cargo), 0, False
        ordering.track_idle(token)
        ordering.last_aru, store.safe_point = aru, last_aru
        store.release(last_aru)
        ordering.retransmission.reset(now)
        new = []
        if own is not None:
            message, delivered = self._originate(token, store, *own)
            new.append(message)
            deliveries.append(delivered)
        self._effects += Log(LogEvent.TOKEN_VISITED, token.seq, len(new)), *deliveries
        token.fcc, flow.my_trc = max(0, token.fcc + len(new) - flow.my_trc), len(new)
        if deliveries:
            ordering.send(token, new, may_carry=may_carry)
        ordering.token_seq, token.token_seq = token_seq, (token_seq + 1) & SEQ_MASK
        visit.acks.prune(last_aru)
        visit.batching.update(store, sent_bytes + ordering.sent_bytes, last_seq, seq)
        self._deadlines[Timer.TOKEN] = now + self._context.settings.token_timeout_ns
        self._sender.silent_since = now
        self._hold.hold_or_forward(token, store, now, 0, is_shared=is_shared)
        return True

    def try_fast_drain(self, now: Nanos) -> list[object] | None:
        """Remove and return all effects, if `drain` would return them in a single batch.

        Returns:
            The effects, or None if the caller must use `drain` and `has_lease`. Otherwise the lease
            holds, and there are no further effects until the next input.
        """
        if (
            self._hold.token is not None
            or self._delivery.waiting
            or self._delivery.undrained_changes
            or now >= self._ring.leases.expires_at
        ):
            return None
        effects = self._effects.copy()
        self._effects.clear()
        return effects

    def _is_ready(self, now: Nanos) -> bool:
        """Return True if input is fresh, and can be delivered as soon as it is in order."""
        return self._ordering.is_operational and not (
            self._hold.token is not None
            or self._delivery.syncing
            or self._delivery.waiting
            or self._context.to_self
            or self._pause.is_flushing
            or self._pause.was_paused(now)
        )

    def _decode_single(self, datagram: Buffer, ring: RingId) -> tuple[Mcast, Delivered] | None:
        """Decode an mcast of `ring` that holds one whole agreed message, or return None."""
        size = len(datagram)
        if size < SINGLE_HEADER_BYTES:
            return None
        (
            start, origin, target, system_from, seq, number, rep, ring_seq, node_id, guarantee,
            packet, length, groups, name_bytes,
        ) = SINGLE_LAYOUT.unpack_from(datagram)  # fmt: skip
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
            or origin in self._delivery.assembler.partial
        ):
            return None
        message = Mcast(
            origin, system_from, seq, number, ring, 0, False, datagram, None, node_id, target
        )
        group = bytes(datagram[SINGLE_HEADER_BYTES:name_end])
        return message, Delivered(origin, group, memoryview(datagram)[name_end:], ring, seq)

    def _accept(self, messages: Sequence[Mcast], store: SortQueue) -> None:
        """Store one or more messages of other members, which are the next ones, as delivered."""
        sender = self._sender
        for message in messages:
            store.messages[message.seq] = message
            if sender.wanted_by or sender.needed_by:
                sender.wanted_by.discard(message.system_from)
                sender.needed_by.discard(message.system_from)
        store.aru = store.high = store.delivered = message.seq
        self._ordering.last_origin = message.system_from
        self._context.counters["messages_received"] += len(messages)

    def _originate(
        self, token: Token, store: SortQueue, group: bytes, payload: Buffer
    ) -> tuple[Mcast, Delivered]:
        """Give an agreed message the next sequence number, and store it as delivered."""
        ordering, me, ring = self._ordering, self._context.me, store.ring
        seq = (token.seq + 1) & SEQ_MASK
        ordering.this_seqno = number = (ordering.this_seqno + 1) & SEQ_MASK
        length = PREFIX_BYTES + len(group) + len(payload)
        header = SINGLE_LAYOUT.pack(
            MCAST_START, me, 0, me, seq, number, *ring, 0, 0, ONE_PART, length, 1, len(group)
        )
        datagram = b"".join((header, group, payload))
        message = Mcast(me, me, seq, number, ring, 0, False, datagram, [(group, payload)])
        store.messages[seq] = message
        store.aru = store.high = store.delivered = seq
        token.seq = token.aru = ordering.last_seq = ordering.own_high = seq
        ordering.last_origin = me
        ordering.seq_unchanged = 0
        ordering.sent_bytes += len(datagram)
        self._context.counters["messages_sent"] += 1
        return message, Delivered(me, group, memoryview(payload), ring, Seq(seq))
