"""The division of the daemon's time between the users of its node.

All work for a user's clients is charged to one `Budget`, which outlives their connections. While
that budget is contended, reading, executing and answering wait in its queue, in order of arrival.
No kind of work can then keep the user in debt for so long that its lease renewals go unread.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Final

from unisono._daemon.time_shares import Budget, Demand, Share, Stopwatch

USER_SHARE: Final = Share(0.5, 0.1)
"""The CPU time for one user's clients, while others are waiting."""


class UserTime:
    """The budget of each user ID. Root has one too, so that others yield when it is waiting."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._loop = asyncio.get_running_loop()
        self._budgets: defaultdict[int, Budget] = defaultdict(partial(Budget, USER_SHARE, Demand()))
        self._stopwatch = Stopwatch()
        self._payer: int | None = None
        self._started_at = 0.0
        self._reported: set[int] = set()

    def bill(self, uid: int | None) -> None:
        """Charge the time from now until the next call to a user, or with None to no user."""
        if self._payer is not None:
            seconds = self._stopwatch.stop(self._started_at)
            self._budgets[self._payer].spend(seconds, self._loop.time())
        self._payer, self._started_at = uid, self._stopwatch.start()

    def must_wait(self, uid: int) -> bool:
        """Return True if new work for the user has to `wait`."""
        return self._budgets[uid].is_contended

    def wait(self, uid: int, callback: Callable[[], object]) -> None:
        """Call `callback` after the user's earlier work, once the user is out of debt."""
        if self._budgets[uid].is_exhausted and uid not in self._reported:
            self._reported.add(uid)
            self._warn(f"Slowing down uid {uid}, which exceeds its share of the daemon's time")
        self._budgets[uid].wait(callback)

    def prune(self) -> None:
        """Discard the budgets that are full, and allow another warning about each user."""
        self._reported.clear()
        for uid in [uid for uid, budget in self._budgets.items() if budget.is_unused]:
            del self._budgets[uid]
