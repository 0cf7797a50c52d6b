"""Requesting the messages that this node is missing.

A member with a gap holds the token's aru down until it receives the message, or concludes that it
cannot receive at all. See orf_token_rtr and miss_count in Corosync's exec/totemsrp.c.
"""

from typing import Final, NamedTuple

from unisono._base.ids import MS, Nanos, seq_distance, seq_less
from unisono._base.log_events import Log, LogEvent
from unisono.engine.limits import RTR_ENTRIES_MAX
from unisono.engine.totem.context import NEVER, Context
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.wire import Rtr, Token

GAPS_SCANNED_MAX: Final = 256
"""The most gaps examined per visit; the earliest ones have to be repaired first anyway."""
REQUEST_BACKOFF_NS_MIN: Final = 5 * MS
"""Initial delay before a request is repeated, doubled each time.

The token can rotate a thousand times while a single retransmission is in flight.
"""
REQUEST_BACKOFF_NS_MAX: Final = 80 * MS


class _Request(NamedTuple):
    """The latest request for a missing message."""

    sent_at: int
    delay_ns: int
    """How long to wait from then before the next one."""


class Gaps:
    """The messages that this node is missing, and for how long it has been."""

    __slots__ = (
        "_context", "_fail_count", "_fail_since", "_last_requests", "_miss_counts", "last_loss_at",
    )  # fmt: skip

    def __init__(self, context: Context) -> None:
        self._context = context
        self._miss_counts: dict[int, int] = {}
        """On how many visits each sequence number has been found missing."""
        self._last_requests: dict[int, _Request] = {}
        self._fail_count = 0
        """The visits since the token's aru last moved, while a member is holding it down."""
        self._fail_since = 0
        """When that count was last 0."""
        self.last_loss_at = -NEVER
        """When the token last showed that a member had lacked a message for a whole rotation."""

    def reset(self, now: Nanos) -> None:
        """Record that no message is missing."""
        if self._miss_counts or self._last_requests:
            self._miss_counts = {}
            self._last_requests = {}
        self._fail_count = 0
        self._fail_since = now

    def request(self, token: Token, store: SortQueue, now: Nanos) -> None:
        """Add to the token's rtr list the messages that have been missed miss_count_const times.

        Each visit is a miss. So is each later message, as with the packet threshold of RFC 9002
        (section 6.1), but only after one rotation, since links and sockets can reorder a burst.
        """
        if store.aru == token.seq:
            self._miss_counts.clear()
            self._last_requests.clear()
            return
        listed = {request.seq for request in token.rtr if request.ring == store.ring}
        counts: dict[int, int] = {}
        for seq in store.missing(token.seq, GAPS_SCANNED_MAX):
            misses = self._miss_counts.get(seq, 0) + 1
            counts[seq] = misses
            if misses > 1 and seq_less(seq, store.high):
                misses += seq_distance(seq, store.high)
            is_due = misses >= self._context.settings.miss_count_const
            if is_due and seq not in listed and len(token.rtr) < RTR_ENTRIES_MAX:
                self._request_one(token, store, seq, now)
        self._miss_counts = counts
        if len(self._last_requests) > 2 * GAPS_SCANNED_MAX:
            self._last_requests = {
                seq: request for seq, request in self._last_requests.items() if seq in counts
            }

    def _request_one(self, token: Token, store: SortQueue, seq: int, now: Nanos) -> None:
        """Request `seq` with exponential back-off, or duplicates would flood a slow link."""
        last = self._last_requests.get(seq)
        if last is None:
            delay_ns = REQUEST_BACKOFF_NS_MIN
        elif now >= last.sent_at + last.delay_ns:
            delay_ns = min(2 * last.delay_ns, REQUEST_BACKOFF_NS_MAX)
        else:
            return
        self._last_requests[seq] = _Request(now, delay_ns)
        token.rtr.append(Rtr(store.ring, seq))
        self._context.counters["requested"] += 1
        self._context.effects.append(Log(LogEvent.RETRANSMIT_REQUESTED, seq))

    def has_failed(self, token: Token, last_aru: int, now: Nanos, *, is_alone: bool) -> bool:
        """Return True if this node has held the aru down for too long ("failed to receive").

        The limit is both a number of visits and a token timeout, since a fast token can complete
        thousands of rotations before a retransmission arrives. As in Corosync, the node detects
        this itself; in the paper, the other members do.

        Where there is a health monitor, it first gets the time that it needs to remove a member.
        A sender whose message reaches no one would otherwise cost a healthy node its place.
        """
        if token.aru == last_aru and token.aru_addr != 0:
            self._fail_count += 1
            self.last_loss_at = now
        else:
            self._fail_count = 0
            self._fail_since = now
        context = self._context
        settings = self._context.settings
        if self._fail_count <= settings.fail_recv_const or token.aru_addr != context.me:
            return False
        limit_ns = settings.token_timeout_ns
        if settings.has_leases:
            limit_ns += settings.token_timeout_ns + settings.consensus_ns
        if now - self._fail_since < limit_ns and not is_alone:
            return False
        context.effects.append(Log(LogEvent.FAILED_TO_RECEIVE, context.me))
        return True
