"""State shared by all parts of one Totem state machine.

The effect list and the deadline list are mutated but never replaced, so the parts may keep direct
references to them.
"""

from collections import deque
from typing import Final

from unisono._base.ids import NodeId
from unisono.engine.config.settings import RingSettings
from unisono.engine.totem.states import State
from unisono.engine.totem.timers import NEVER, Timers
from unisono.engine.totem.wire.srp import RingMessage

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
        f"{message}_{direction}"
        for message in ("joins", "commit_tokens", "merge_detects", "hold_cancels")
        for direction in ("sent", "received")
    ),
)
"""The names of the node's counters. Few are updated per message, to keep that path cheap."""


class Context:
    """The settings, node ID, timers, counters and pending effects of one state machine."""

    __slots__ = ("counters", "effects", "hold_ns_max", "me", "settings", "timers", "to_self")

    def __init__(self, settings: RingSettings, me: NodeId) -> None:
        self.settings = settings
        self.me = me
        self.timers = Timers()
        self.hold_ns_max = NEVER
        """The longest token hold that keeps the members' leases fresh."""
        self.effects: list[object] = []
        self.to_self: deque[RingMessage] = deque()
        """Tokens that a single-node ring passes to itself without using the network."""
        self.counters: dict[str, int] = dict.fromkeys(COUNTERS, 0)
