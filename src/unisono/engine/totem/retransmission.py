"""Requesting and answering retransmissions through the token's rtr list.

A member that is missing a message holds the aru down until it receives the message or concludes
that it cannot receive at all. See orf_token_rtr, messages_free and miss_count in Corosync's
exec/totemsrp.c.
"""

from typing import Final

from unisono._base.ids import MS, Nanos, seq_less
from unisono._base.log_events import Log, LogEvent
from unisono.engine.limits import RTR_ENTRIES_MAX
from unisono.engine.ring_interface import SendAll
from unisono.engine.totem.congestion import Congestion
from unisono.engine.totem.context import Context
from unisono.engine.totem.slices import Slices
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.wire.srp import Mcast, Rtr, Token

GAPS_SCANNED_MAX: Final = 256
"""The most gaps examined per visit; the earliest ones have to be repaired first anyway."""
REQUEST_BACKOFF_NS_MIN: Final = 5 * MS
"""Initial delay before a request is repeated, doubled each time.

The token can rotate a thousand times while a single retransmission is in flight.
"""
REQUEST_BACKOFF_NS_MAX: Final = 80 * MS


class Retransmission:
    """Tracks the messages that this node is missing, and serves other members' requests."""

    __slots__ = (
        "_congestion", "_context", "_fail_count", "_fail_since", "_last_requests", "_miss_counts",
        "_may_slice", "slices",
    )  # fmt: skip

    def __init__(self, context: Context, congestion: Congestion) -> None:
        self._context = context
        self._congestion = congestion
        self._miss_counts: dict[int, int] = {}
        self._last_requests: dict[int, tuple[int, int]] = {}
        """The time of the last request for each missing message, and the delay until the next."""
        self._fail_count = 0
        self._fail_since = 0
        self.slices = Slices()
        self._may_slice = False

    def begin(self, now: Nanos, *, may_slice: bool) -> None:
        """Reset the state for a new ring. `may_slice` means that all members accept slices."""
        self.slices = Slices()
        self._may_slice = may_slice
        self._miss_counts = {}
        self._last_requests = {}
        self._fail_count = 0
        self._fail_since = now

    def answer(self, token: Token, store: SortQueue, allowed: int, *, is_silent: bool) -> int:
        """Retransmit the requested messages that we have, and return how many were sent.

        Served and impossible requests are removed from the token. `is_silent` means that the ring
        has been idle for long enough to trust the token's aru.
        """
        congestion, size = self._congestion, 0
        datagrams: list[bytes] = []
        unanswered: list[Rtr] = []
        for request in token.rtr:
            if request.ring != store.ring or seq_less(token.seq, request.seq):
                continue  # no member will ever have it
            if is_silent and not seq_less(token.aru, request.seq):
                continue  # all members have it
            message = store.messages.get(request.seq)
            if message is None:
                unanswered.append(request)
            elif self._needs_slices(message):
                if self.slices.try_queue(message, self._context.me):
                    self._context.effects.append(Log(LogEvent.MESSAGE_SLICED, message.seq))
                    congestion.on_retransmission(message, store)
            elif len(datagrams) >= allowed or size >= congestion.window_bytes:
                unanswered.append(request)
            else:
                datagrams.append(bytes(message.datagram))
                size += len(message.datagram)
                congestion.on_retransmission(message, store)
        token.rtr = unanswered
        slices = self.slices.take(store, congestion.window_bytes - size)
        size += sum(map(len, slices))
        congestion.budget_bytes = min(congestion.budget_bytes, congestion.window_bytes - size)
        if slices:
            self._context.counters["retransmitted"] += len(slices)
            self._context.effects.append(SendAll(slices))
        if datagrams:
            self._context.counters["retransmitted"] += len(datagrams)
            effects = self._context.effects
            effects.append(Log(LogEvent.MESSAGE_RETRANSMITTED, len(datagrams)))
            effects.append(SendAll(datagrams))
        return len(datagrams)

    def _needs_slices(self, message: Mcast) -> bool:
        is_too_large = len(message.datagram) > self._congestion.window_bytes
        return self._may_slice and (is_too_large or message.seq in self.slices.unsent)

    def request(self, token: Token, store: SortQueue, now: Nanos) -> None:
        """Request the messages that have been missing for miss_count_const visits.

        Requests are repeated with exponential back-off rather than on every rotation, which would
        flood a slow link with duplicates.
        """
        miss, last_requests = self._miss_counts, self._last_requests
        if self.slices.received:
            self.slices.prune(store)
        if store.aru == token.seq:
            miss.clear()
            last_requests.clear()
            return
        context = self._context
        listed = {request.seq for request in token.rtr if request.ring == store.ring}
        seen: dict[int, int] = {}
        for seq in store.missing(token.seq, GAPS_SCANNED_MAX):
            count = seen[seq] = miss.get(seq, 0) + 1
            due = count >= context.settings.miss_count_const
            if due and seq not in listed and len(token.rtr) < RTR_ENTRIES_MAX:
                last, delay = last_requests.get(seq, (0, 0))
                if now < last + delay:
                    continue
                last_requests[seq] = (
                    now,
                    min(2 * delay, REQUEST_BACKOFF_NS_MAX) or REQUEST_BACKOFF_NS_MIN,
                )
                token.rtr.append(Rtr(store.ring, seq))
                context.counters["requested"] += 1
                context.effects.append(Log(LogEvent.RETRANSMIT_REQUESTED, seq))
        self._miss_counts = seen
        if len(last_requests) > 2 * GAPS_SCANNED_MAX:
            self._last_requests = {seq: due for seq, due in last_requests.items() if seq in seen}

    def has_failed(self, token: Token, last_aru: int, now: Nanos, *, is_alone: bool) -> bool:
        """Return True if this node has held the aru down for too long ("failed to receive").

        The limit is both a number of visits and a token timeout, since a fast token can complete
        thousands of rotations before a retransmission arrives. As in Corosync, the node detects
        this itself; in the paper, the other members do.
        """
        if token.aru == last_aru and token.aru_addr != 0:
            self._fail_count += 1
        else:
            self._fail_count = 0
            self._fail_since = now
        context = self._context
        if (
            self._fail_count <= context.settings.fail_recv_const
            or token.aru_addr != context.me
            or (now - self._fail_since < context.settings.token_timeout_ns and not is_alone)
        ):
            return False
        context.effects.append(Log(LogEvent.FAILED_TO_RECEIVE, context.me))
        return True
