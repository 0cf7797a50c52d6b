"""Keeping the token moving while the members of a small ring take turns to send.

A held token has to be requested, and the request and the token each wake a sleeping daemon. On a
small ring that takes longer than waiting for a token that is under way. Corosync keeps it moving
after every message; we spend that CPU time only while the sender keeps changing.

The member that would hold the token decides, and sets `Token.keeps_moving`. The others then know
that it will return, and do not request it.
"""

from collections import deque
from typing import Final

from unisono._base.ids import MS, NO_NODE, Nanos
from unisono._base.log_events import Log, LogEvent
from unisono.engine.totem.context import NEVER, Context
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.token_sender import RETRANSMIT_MIN_NS
from unisono.engine.totem.wire import MOVING_LEVEL, Token

MOVING_MEMBERS_MAX: Final = 4
"""The largest ring whose token keeps moving. On others, half a rotation is the longer wait."""
CHANGES_MIN: Final = 3
CHANGES_WITHIN_NS: Final = 20 * MS
"""So many changes of sender within this time show a pattern. A request and its reply do not."""
ROTATIONS_DIVISOR: Final = 2
"""The token keeps moving for this fraction of Corosync's rotations, which cost half as much.

Counting rotations instead of time keeps the two alike on slow hosts and networks too.
"""
STALL_PENALTY_NS: Final = 500 * MS
"""How long the token is held as usual after it has stalled while it kept moving.

Every hop is another chance to lose it, which on a lossy network costs more than a request does. The
time is short, because a member that was not scheduled looks the same.
"""


class Turns:
    """Watches how often the sender changes."""

    __slots__ = (
        "_changes", "_context", "_last_origin", "_ordering", "_rotations_left", "_suspended_until",
    )  # fmt: skip

    def __init__(self, context: Context, ordering: Ordering) -> None:
        self._context = context
        self._ordering = ordering
        self._last_origin = NO_NODE
        """The sender of the latest message at the previous visit."""
        self._changes = deque([-NEVER] * CHANGES_MIN, maxlen=CHANGES_MIN)
        """The times of the latest visits that found the sender changed."""
        self._rotations_left = 0
        """For how long this node keeps the token moving, unless the sender changes again."""
        self._suspended_until = 0

    def on_return(self, away_ns: int, now: Nanos) -> None:
        """Note how long a token that kept moving has taken to come back."""
        if away_ns >= RETRANSMIT_MIN_NS:
            self._suspended_until = now + STALL_PENALTY_NS

    def on_messages(self, now: Nanos, *, have_others_sent: bool) -> None:
        """Note a visit that has found new messages, or has sent some."""
        origin = self._ordering.last_origin
        if origin != self._last_origin or (have_others_sent and origin == self._context.me):
            self._last_origin = origin
            self._changes.append(now)
            is_pattern = now - self._changes[0] < CHANGES_WITHIN_NS
            rotations = self._context.settings.seqno_unchanged_const // ROTATIONS_DIVISOR
            self._rotations_left = rotations if is_pattern else 0
        else:
            # One write of pmxcfs is several messages, and each would wait for a moving token.
            self._changes.extend([-NEVER] * CHANGES_MIN)
            self._rotations_left = 0

    def mark(self, token: Token, now: Nanos) -> None:
        """Decide, as the member that would hold the token, whether it keeps moving."""
        was_moving = token.keeps_moving
        token.keeps_moving = (
            self._rotations_left > 0
            and now >= self._suspended_until
            and self._ordering.level >= MOVING_LEVEL
            and 1 < len(self._ordering.members) <= MOVING_MEMBERS_MAX
        )
        self._rotations_left = self._rotations_left - 1 if token.keeps_moving else 0
        if token.keeps_moving and not was_moving:
            self._context.effects.append(Log(LogEvent.TOKEN_KEPT_MOVING, token.seq))
