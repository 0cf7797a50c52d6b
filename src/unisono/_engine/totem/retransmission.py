"""Retransmission: asking for what is missing, answering who asks, and noticing who cannot hear.

Corosync:    corosync exec/totemsrp.c (orf_token_rtr, messages_free, miss_count); the retransmission
             list (rtr) of the paper's total ordering protocol.
Invariants:  who lacks a message holds the ring's aru down until it has it, or finds that it cannot
             hear.
"""

from typing import Final

from unisono._base.ids import MS, Nanos, seq_less
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log, SendAll
from unisono._engine.limits import RTR_ENTRIES_MAX
from unisono._engine.totem.context import Context
from unisono._engine.totem.sort_queue import SortQueue
from unisono._engine.totem.wire.srp import Rtr, Token

GAPS_SCANNED_MAX: Final = 256
"""Missing messages looked at in one visit; the first ones must be repaired first anyway."""
AGAIN_NS_MIN: Final = 5 * MS
"""The token may come a thousand times while an answer is on its way, or while nobody is heard: a
message is asked for again after this pause, then after twice as long."""
AGAIN_NS_MAX: Final = 80 * MS


class Retransmission:
    """What this node lacks, and since when."""

    __slots__ = ("_again", "_context", "_fail_count", "_fail_since", "_miss")

    def __init__(self, context: Context) -> None:
        self._context = context
        self._miss: dict[int, int] = {}
        self._again: dict[int, tuple[int, int]] = {}
        """When a missing message was asked for last, and the pause after that."""
        self._fail_count = 0
        self._fail_since = 0

    def begin(self, now: Nanos) -> None:
        """The token of another ring is about to come."""
        self._miss = {}
        self._again = {}
        self._fail_count = 0
        self._fail_since = now

    def answer(self, token: Token, store: SortQueue, allowed: int, *, is_silent: bool) -> int:
        """Send again what the token asks for and this node holds; it leaves the token's list.

        `is_silent`: nothing was sent for many visits, so that the token's aru is to be believed.
        """
        if not token.rtr:
            return 0
        datagrams: list[bytes] = []
        kept: list[Rtr] = []
        for request in token.rtr:
            if request.ring != store.ring or seq_less(token.seq, request.seq):
                continue  # nobody will ever have it
            if is_silent and not seq_less(token.aru, request.seq):
                continue  # everybody has it
            message = store.messages.get(request.seq)
            if message is None or len(datagrams) >= allowed:
                kept.append(request)
            else:
                datagrams.append(bytes(message.datagram))
        token.rtr = kept
        if datagrams:
            self._context.counters["retransmitted"] += len(datagrams)
            effects = self._context.effects
            effects.append(Log(LogEvent.MESSAGE_RETRANSMITTED, len(datagrams)))
            effects.append(SendAll(datagrams))
        return len(datagrams)

    def request(self, token: Token, store: SortQueue, now: Nanos) -> None:
        """Ask for messages that stayed away for miss_count_const visits: they may just be late.

        And again at growing intervals, whatever the speed of the token: copies on their way must
        not be ordered a thousand times over a slow link.
        """
        miss, again = self._miss, self._again
        if store.aru == token.seq:
            miss.clear()
            again.clear()
            return
        context = self._context
        listed = {request.seq for request in token.rtr if request.ring == store.ring}
        seen: dict[int, int] = {}
        for seq in store.missing(token.seq, GAPS_SCANNED_MAX):
            count = seen[seq] = miss.get(seq, 0) + 1
            due = count >= context.settings.miss_count_const
            if due and seq not in listed and len(token.rtr) < RTR_ENTRIES_MAX:
                last, pause = again.get(seq, (0, 0))
                if now < last + pause:
                    continue
                again[seq] = now, min(2 * pause, AGAIN_NS_MAX) or AGAIN_NS_MIN
                token.rtr.append(Rtr(store.ring, seq))
                context.counters["requested"] += 1
                context.effects.append(Log(LogEvent.RETRANSMIT_REQUESTED, seq))
        self._miss = seen
        if len(again) > 2 * GAPS_SCANNED_MAX:
            self._again = {seq: due for seq, due in again.items() if seq in seen}

    def has_failed(self, token: Token, last_aru: int, now: Nanos, *, is_alone: bool) -> bool:
        """Whether this node holds the ring's aru back for too long: it has failed to receive.

        Too long is a number of visits, and a token time-out too: where the token does not rest,
        thousands of visits are over before a repair had its chance. In the paper the others notice
        it; in Corosync the node itself.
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
