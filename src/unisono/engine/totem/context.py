"""The states, inputs and timers of the Totem state machine, and the context that its parts share.

A node is OPERATIONAL while it has a ring. Token loss, a foreign message or a join moves it to
GATHER, where joins are exchanged until all candidates propose the same set. The candidate with the
lowest ID then sends a commit token. A node enters COMMIT on the token's first rotation and RECOVERY
on the second, in which the old ring's messages are exchanged over the new ring. Once every member
has them, each becomes OPERATIONAL and delivers the missing messages, the transitional configuration
and the regular configuration. See Corosync's exec/totemsrp.c. `ring.TABLE` holds the transitions.
"""

from collections import deque
from enum import Enum, IntEnum, unique
from typing import Final

from unisono._base.ids import NodeId
from unisono.engine.config.settings import RingSettings
from unisono.engine.totem.wire import RingMessage

NEVER: Final = 1 << 62


class State(Enum):
    """A state of the membership protocol."""

    STARTING = "starting"
    OPERATIONAL = "operational"
    GATHER = "gather"
    COMMIT = "commit"
    RECOVERY = "recovery"
    LEFT = "left"


class Input(Enum):
    """An event that can trigger a transition; discarded messages never become inputs."""

    INTERFACE_UP = "interface up"
    TOKEN_LOST = "token lost"
    FOREIGN_MESSAGE = "foreign message"
    JOIN_HEARD = "join received"
    MEMBERSHIP_DIFFERS = "membership differs"
    CONSENSUS_REACHED = "consensus reached"
    CONSENSUS_TIMEOUT = "consensus timeout"
    JOIN_TIMER = "join timer"
    COMMIT_OFFERED = "commit token offered"
    COMMIT_COMPLETE = "commit token complete"
    COMMIT_RETURNED = "commit token returned"
    RECOVERED = "recovered"
    RECEIVE_FAILED = "failed to receive"
    LEAVE_DUE = "leave due"
    SYNC_OVERDUE = "sync timeout"
    MEMBER_SILENT = "member silent"
    RECOVERY_STUCK = "recovery stuck"
    GATHER_ORDERED = "gather requested"


@unique
class Timer(IntEnum):
    """A timer's index in the deadline list, which also breaks ties between equal deadlines."""

    START = 0
    JOIN = 1
    CONSENSUS = 2
    TOKEN = 3
    RETRANSMIT = 4
    HOLD = 5
    MERGE = 6
    TOKEN_REQUEST = 7
    PAUSE_TICK = 8
    LEAVE = 9
    SEND_JOIN = 10
    SYNC = 11
    BATCH = 12
    LEASE = 13
    GATE = 14
    NEW_TERMS = 15
    PROGRESS = 16


_TIMERS: Final = tuple(Timer)
"""The timers by index. Calling `Timer` takes ten times as long."""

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
    """The settings, node ID, timers, counters and pending effects of one state machine.

    The effect list and the deadline list are mutated but never replaced, so the parts may keep
    direct references to them.
    """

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


class Timers:
    """The deadlines of all timers, in nanoseconds on the caller's clock.

    There is one deadline per `Timer`, which is `NEVER` while the timer is unset.
    """

    __slots__ = ("deadlines",)

    def __init__(self) -> None:
        self.deadlines: list[int] = [NEVER] * len(Timer)

    def take_expired(self, now: int) -> Timer | None:
        """Clear and return the earliest timer that is due at `now`, or return None."""
        earliest = min(self.deadlines)
        if earliest > now:
            return None
        index = self.deadlines.index(earliest)
        self.deadlines[index] = NEVER
        return _TIMERS[index]
