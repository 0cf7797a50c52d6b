"""Totem's flow control, which limits the messages of a rotation so that receivers can keep up.

The token's `fcc` counts the messages of the last rotation, and its `backlog` the packets that all
members have queued. See fcc_calculate, fcc_rtr_limit and fcc_token_update in Corosync's
exec/totemsrp.c.

A "message" here is a packet, which may hold many of the application's messages. A visit gets an
`allowance`, and a hold that follows it gets `allowance_during_hold`. In both, new packets are also
subject to `limit_to_store`, and to the byte budget of `congestion`.
"""

from typing import Final

from unisono._base.ids import SEQ_MASK
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import RingSettings
from unisono.engine.limits import STORED_MESSAGES_MAX
from unisono.engine.totem.context import Effect
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.wire import Token

U32_MAX: Final = 0xFFFF_FFFF


class FlowControl:
    """This node's share of the flow control window.

    Each member replaces only its own share of the token's fcc and backlog; any unexplained
    remainder is dropped once the ring is idle. The names my_trc (this rotation's count) and my_pbl
    (previous backlog) are Totem's own.
    """

    __slots__ = ("_all_unisono", "_effects", "_visit_max", "my_pbl", "my_trc", "window")

    def __init__(self, settings: RingSettings, effects: list[Effect]) -> None:
        self._effects = effects
        self.my_trc = 0
        """Our share of the token's fcc: the messages sent on the last visit."""
        self.my_pbl = 0
        """Our share of the token's backlog: the packets that were queued after the last visit."""
        self.set_window(settings, all_unisono=False)

    def begin(self) -> None:
        """Start without shares in the token of a new ring."""
        self.my_trc = 0
        self.my_pbl = 0

    def set_window(self, settings: RingSettings, *, all_unisono: bool) -> None:
        """Choose the window size according to the kind of members on the ring.

        Unisono members request receive buffers large enough for a wider window, which needs fewer
        rotations. A Corosync member's buffers may be too small for it.
        """
        self._all_unisono = all_unisono
        if all_unisono:
            self.window = settings.all_unisono_window_size
            self._visit_max = settings.all_unisono_max_messages
        else:
            self.window = settings.window_size
            self._visit_max = settings.max_messages

    def allowance(self, token: Token, backlog: int) -> int:
        """Return how many messages this visit may send, given `backlog` queued packets.

        It is the least of what the last rotation has left of the window, max_messages, and our
        share of the window by backlog. Retransmissions count towards it.
        """
        allowed = self.window - token.fcc
        is_only_sender = token.fcc <= self.my_trc and token.backlog <= self.my_pbl
        if is_only_sender and self._all_unisono and token.aru == token.seq:
            allowed = self.window  # what was used up during a hold has been received by all
        if allowed <= 0:
            return 0
        allowed = min(self._visit_max, allowed)
        if not self.my_pbl:
            return allowed
        total_backlog = token.backlog + backlog - self.my_pbl
        if total_backlog > 0:
            share = self.window * self.my_pbl // total_backlog
            if 0 < share < allowed:
                allowed = share
        return allowed

    def limit_to_store(self, token: Token, store: SortQueue, allowed: int) -> int:
        """Return `allowed`, or 0 if that many messages could overflow a member's store."""
        stored = (token.seq - store.released) & SEQ_MASK
        return allowed if 0 < allowed <= STORED_MESSAGES_MAX - self.window - stored else 0

    def remaining_during_hold(self, token: Token, sent: int) -> int:
        """Return the window left in a hold, after its `sent` packets and other members' ones."""
        return self.window - sent - max(0, token.fcc - self.my_trc)

    def allowance_during_hold(self, token: Token, sent: int) -> int:
        """Return how many packets may leave back to back, as `allowance` does for a visit."""
        return min(self._visit_max, self.remaining_during_hold(token, sent))

    def drop_stale_shares(self, token: Token) -> None:
        """Clear the other members' shares, which must be stale or forged once the ring is idle."""
        if token.rtr and token.fcc <= self.window:
            return  # retransmissions explain the count
        token.fcc = self.my_trc
        if self._all_unisono:  # a Corosync member would underflow when it subtracts its share
            token.backlog = self.my_pbl

    def add_shares(self, token: Token, stand_in: Token) -> None:
        """Move to `token` what `count` has added to the stand-in of a loan."""
        token.fcc = min(U32_MAX, token.fcc + stand_in.fcc)
        token.backlog = min(U32_MAX, token.backlog + stand_in.backlog)

    def count(self, token: Token, sent: int, backlog: int) -> None:
        """Replace our shares of the token's fcc and backlog (fcc_token_update in Corosync)."""
        if sent != self.my_trc:
            token.fcc = min(U32_MAX, max(0, token.fcc + sent - self.my_trc))
            self.my_trc = sent
        if backlog != self.my_pbl:
            token.backlog = min(U32_MAX, max(0, token.backlog + backlog - self.my_pbl))
            if not self.my_pbl:
                self._effects.append(Log(LogEvent.FLOW_LIMITED, sent, backlog))
            self.my_pbl = backlog
