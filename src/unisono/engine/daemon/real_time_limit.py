"""Keeps a real-time daemon from taking all of a host's only processor.

No ordinary process runs while a real-time one has work, and a client on any node can supply work
without end. On one processor, that would lock out the administrator who comes to stop the client.
The kernel reserves only 5% for all ordinary processes together, and hosts can turn that off; see
Documentation/scheduler/sched-rt-group.rst in the Linux source. Corosync has no limit of its own.

The daemon sleeps instead of lowering its priority, because on a busy host it could not know when it
would run again to raise it, and might lose the token.
"""

import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from unisono._base.ids import MS, SECOND

WORK_NS: Final = 30 * MS
"""The CPU time between two checks. The kernel counts it in ticks of up to 10 ms."""
REST_NS: Final = 10 * MS
"""Leaves a quarter of the processor to others, and is far below the shortest failover timeout."""
BUSY_NS: Final = 2 * WORK_NS
"""A daemon that uses `WORK_NS` within this time is busy. The margin is for the time that interrupts
and a hypervisor take, which other processes do not get either."""


class RealTimeLimit:
    """Rests a busy daemon, unless other processes have another processor."""

    __slots__ = ("_checked_at", "_clock", "_sleep")

    def __init__(
        self,
        clock: Callable[[], int] = time.monotonic_ns,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self._clock = clock
        self._sleep = sleep
        self._checked_at = clock()

    def check(self) -> None:
        """Rest if necessary. Call this whenever the process has used another `WORK_NS`."""
        is_busy = self._clock() - self._checked_at < BUSY_NS
        # The interpreter's lock keeps the daemon from filling a second processor.
        if is_busy and len(os.sched_getaffinity(0)) == 1:
            self._sleep(REST_NS / SECOND)
        self._checked_at = self._clock()

    @contextmanager
    def enforced(self) -> Iterator[None]:
        """Call `check` from a timer of CPU time, which also interrupts a callback that spins."""
        signal.signal(signal.SIGPROF, lambda _number, _frame: self.check())
        signal.siginterrupt(signal.SIGPROF, False)  # takes no keywords
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGPROF])
        signal.setitimer(signal.ITIMER_PROF, WORK_NS / SECOND, WORK_NS / SECOND)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
            signal.signal(signal.SIGPROF, signal.SIG_IGN)  # a late one would end the process
