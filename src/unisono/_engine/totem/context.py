"""What the parts of one node's machine have in common: who it is, and where their output goes.

Invariants:  one list of effects, in order. It is emptied and never replaced, as is the row of
             deadlines, so that each part may keep them.
"""

from collections import deque
from typing import Final

from unisono._base.config.settings import RingSettings
from unisono._base.ids import NodeId
from unisono._engine.totem.states import State
from unisono._engine.totem.timers import Timers
from unisono._engine.totem.wire.srp import RingMessage

COUNTERS: Final = (
    "token_visits",
    "messages_sent",
    "messages_received",
    "messages_unexpected",
    "retransmitted",
    "requested",
    "tokens_originated",
    "consensus_timeouts",
    "consensus_timeouts_in_a_row",
    *(f"{state.value}_entered" for state in State),
    *(f"{state.value}_token_lost" for state in State),
    *(
        f"{message}_{way}"
        for message in ("joins", "commit_tokens", "merge_detects", "hold_cancels")
        for way in ("sent", "received")
    ),
)
"""What a node counts. What happens with each message has few of them."""


class Context:
    """One for each machine."""

    __slots__ = ("counters", "effects", "me", "settings", "timers", "to_self")

    def __init__(self, settings: RingSettings, me: NodeId) -> None:
        self.settings = settings
        self.me = me
        self.timers = Timers()
        self.effects: list[object] = []
        self.to_self: deque[RingMessage] = deque()
        """A ring of one passes its tokens to itself; they never leave the machine."""
        self.counters: dict[str, int] = dict.fromkeys(COUNTERS, 0)
