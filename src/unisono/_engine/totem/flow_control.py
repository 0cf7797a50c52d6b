"""Flow control: how much a visit of the token may send, and this node's shares in its counts.

Corosync:    corosync exec/totemsrp.c (fcc_calculate, fcc_rtr_limit, fcc_token_update); the paper's
             flow control mechanism, whose names my_trc and my_pbl have here.
Invariants:  every node replaces its own share only; what nobody can account for is dropped once
             the ring is silent.
"""

from typing import Final

from unisono._base.config.settings import RingSettings
from unisono._base.ids import seq_distance
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.limits import PACE_LEVELS, STORED_MESSAGES_MAX
from unisono._engine.totem.sort_queue import SortQueue
from unisono._engine.totem.wire.srp import Token

U32: Final = 0xFFFF_FFFF


class FlowControl:
    """This node's part of the window."""

    __slots__ = ("_effects", "_visit_max", "my_pbl", "my_trc", "window")

    def __init__(self, settings: RingSettings, effects: list[object]) -> None:
        self._effects = effects
        self.my_trc = 0
        """What this node sent, or claimed, at the last visit: its share of the token's fcc."""
        self.my_pbl = 0
        """The packets that waited here then: its share of the token's backlog."""
        self.set_window(settings, all_unisono=False)

    def set_window(self, settings: RingSettings, *, all_unisono: bool) -> None:
        """How much may be on its way, by who is on the ring.

        Among Unisono members fewer rotations carry the same bytes: the receive buffers that they
        ask for hold the wider window. Those of a Corosync member may not.
        """
        if all_unisono:
            self.window = settings.all_unisono_window_size
            self._visit_max = settings.all_unisono_max_messages
        else:
            self.window = settings.window_size
            self._visit_max = settings.max_messages

    def allowance(self, token: Token, backlog: int) -> int:
        """How many messages this visit may send while `backlog` packets wait here."""
        allowed = min(self._visit_max, max(0, self.window - token.fcc))
        waiting = token.backlog + backlog - self.my_pbl
        if waiting > 0:
            share = self.window * self.my_pbl // waiting
            if 0 < share < allowed:
                allowed = share
        return allowed

    def fitting(self, token: Token, store: SortQueue, allowed: int) -> int:
        """`allowed`, unless some member's store could have no place for so many more."""
        margin = max(0, allowed) + self.window
        if seq_distance(store.released, token.seq) > STORED_MESSAGES_MAX - margin:
            return 0
        return max(0, allowed)

    def left_while_resting(self, token: Token, sent: int) -> int:
        """What others have sent, or claim because their readers are behind, is not ours to use."""
        return self.window - sent - max(0, token.fcc - self.my_trc)

    def count(self, token: Token, sent: int, backlog: int, pace: int) -> None:
        """Replace this node's shares of fcc and backlog (corosync fcc_token_update)."""
        share = sent
        if pace and (claim := self._claim(token, sent, pace)):
            share += claim
            token.fcc = max(token.fcc, self.my_trc)  # others may have forgotten our last claim
        token.fcc = min(U32, max(0, token.fcc + share - self.my_trc))
        token.backlog = min(U32, max(0, token.backlog + backlog - self.my_pbl))
        if backlog and not self.my_pbl:
            self._effects.append(Log(LogEvent.FLOW_LIMITED, sent, backlog))
        self.my_trc = share
        self.my_pbl = backlog

    def _claim(self, token: Token, sent: int, pace: int) -> int:
        """A part of the window that nobody shall use, since our readers are behind.

        One message in each rotation is always left: a ring without any counts as idle, and its
        members forget what the token says. Together all claims and messages stay within the window:
        Corosync's members compute what is left without a sign.
        """
        most = self.window - 1
        others = max(0, token.fcc - self.my_trc)
        return max(0, min(most * pace // PACE_LEVELS, most - others - sent))
