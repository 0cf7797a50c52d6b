"""A timer for the replicated state's next deadline."""

import asyncio
from collections.abc import Callable
from typing import Final

from unisono._base.ids import SECOND
from unisono.ais.wire.objects import END

_SLACK_SECONDS: Final = 0.001
"""A margin for event loop timers, which can fire slightly early."""


class DeadlineTimer:
    """Calls `on_due` once the cluster time, which `now` returns, reaches a deadline."""

    def __init__(self, now: Callable[[], int], on_due: Callable[[], None]) -> None:
        self._now = now
        self._on_due = on_due
        self._due = END
        self._handle: asyncio.TimerHandle | None = None

    def set(self, due: int) -> None:
        """Replace the deadline. `END` means that there is none."""
        if due == self._due:
            return
        self.cancel()
        if due < END:
            seconds = max(0, due - self._now()) / SECOND + _SLACK_SECONDS
            self._due, self._handle = (
                due,
                asyncio.get_running_loop().call_later(seconds, self._fire),
            )

    def cancel(self) -> None:
        """Remove the deadline. This is idempotent."""
        if self._handle is not None:
            self._handle.cancel()
        self._due, self._handle = END, None

    def _fire(self) -> None:
        self.cancel()
        self._on_due()
