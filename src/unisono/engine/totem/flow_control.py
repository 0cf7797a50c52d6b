"""Flow control: how many messages a member may send on each token visit.

Each member replaces only its own share of the token's fcc and backlog; any unexplained remainder is
dropped once the ring is idle. The names my_trc and my_pbl are from the paper. See fcc_calculate,
fcc_rtr_limit and fcc_token_update in Corosync's exec/totemsrp.c.
"""

from typing import Final

from unisono._base.ids import seq_distance
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import RingSettings
from unisono.engine.limits import STORED_MESSAGES_MAX
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.wire.srp import Token

U32: Final = 0xFFFF_FFFF


class FlowControl:
    """This node's share of the flow control window."""

    __slots__ = ("_all_unisono", "_effects", "_visit_max", "my_pbl", "my_trc", "window")

    def __init__(self, settings: RingSettings, effects: list[object]) -> None:
        self._effects = effects
        self.my_trc = 0
        """Our share of the token's fcc: the messages sent on the last visit."""
        self.my_pbl = 0
        """Our share of the token's backlog: the packets that were queued after the last visit."""
        self.set_window(settings, all_unisono=False)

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
        """Return how many messages this visit may send, given `backlog` queued packets."""
        in_flight = token.fcc
        is_only_sender = token.fcc <= self.my_trc and token.backlog <= self.my_pbl
        if self._all_unisono and is_only_sender and token.aru == token.seq:
            in_flight = 0  # a window that was used up during a hold has been received by all
        allowed = min(self._visit_max, max(0, self.window - in_flight))
        total_backlog = token.backlog + backlog - self.my_pbl
        if total_backlog > 0:
            share = self.window * self.my_pbl // total_backlog
            if 0 < share < allowed:
                allowed = share
        return allowed

    def limit_to_store(self, token: Token, store: SortQueue, allowed: int) -> int:
        """Return `allowed`, or 0 if that many messages could overflow a member's store."""
        margin = max(0, allowed) + self.window
        if seq_distance(store.released, token.seq) > STORED_MESSAGES_MAX - margin:
            return 0
        return max(0, allowed)

    def remaining_during_hold(self, token: Token, sent: int) -> int:
        """Return the window left during a hold, after other members' messages."""
        return self.window - sent - max(0, token.fcc - self.my_trc)

    def count(self, token: Token, sent: int, backlog: int) -> None:
        """Replace our shares of the token's fcc and backlog (fcc_token_update in Corosync)."""
        token.fcc = min(U32, max(0, token.fcc + sent - self.my_trc))
        token.backlog = min(U32, max(0, token.backlog + backlog - self.my_pbl))
        if backlog and not self.my_pbl:
            self._effects.append(Log(LogEvent.FLOW_LIMITED, sent, backlog))
        self.my_trc = sent
        self.my_pbl = backlog
