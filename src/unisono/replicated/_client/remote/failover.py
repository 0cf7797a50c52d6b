"""When a client gives up on the member that it is connected to."""

from typing import Final

TICK_SECONDS: Final = 0.25
"""The unit of the timeouts below. Ticks do not pass while this process is blocked or paused."""
IDLE_TICKS: Final = 8
"""The interval between pings while no request is outstanding."""
FAILOVER_TICKS: Final = 4
"""How long a member may be silent or unable to commit, if there is another one to try."""
STALLED_TICKS_MAX: Final = 40
"""How long a member that reports no problem may leave a request unanswered, if there is another."""
SILENT_TICKS_MAX: Final = 40
"""How long the only member may be silent before the connection is replaced."""


class MemberMonitor:
    """Counts the consecutive ticks in which one connection has been of no use."""

    def __init__(self, *, has_alternative: bool) -> None:
        self.silent_ticks = 0
        self._unavailable_ticks = self._stalled_ticks = 0
        self._has_alternative = has_alternative

    def tick(self, problem: str, timeout_factor: int, *, is_silent: bool, is_stalled: bool) -> str:
        """Return why the connection should be closed, or an empty string."""
        self.silent_ticks = self.silent_ticks + 1 if is_silent else 0
        self._unavailable_ticks = self._unavailable_ticks + 1 if problem else 0
        self._stalled_ticks = self._stalled_ticks + 1 if is_stalled else 0
        if not self._has_alternative:
            return "no answer" if self.silent_ticks > SILENT_TICKS_MAX else ""
        if self.silent_ticks > FAILOVER_TICKS * timeout_factor:
            return "no answer"
        if self._stalled_ticks > STALLED_TICKS_MAX * timeout_factor:
            return "the member does not execute requests"
        return problem if self._unavailable_ticks > FAILOVER_TICKS else ""
