"""A monitor that warns when the application blocks the event loop, and names the source line.

A blocked loop cannot report on itself, so a thread does, once per stall and while the stall is
still in progress. There is one thread per loop, which exits with the loop's last embedded member.
A member's ring always has a timer running, so the loop needs no heartbeat of its own: it is
stalled if that timer is overdue, and the thread sleeps until it could be. The monitor only logs; it
is the other members that remove an unresponsive one.

Time in which the process was not scheduled does not count as blocked, since the line that happened
to be running is innocent. It has a warning of its own, whose repeats are summarised.
"""

import asyncio
import math
import os
import resource
import sys
import sysconfig
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Final, NamedTuple, TypeAlias

from unisono._os.linux.cpu_quota import THROTTLED_SHARE_MIN, CpuQuota, list_quotas
from unisono.store.embedded.member_log import LOGGER

HEARTBEATS_PER_TIMEOUT: Final = 4
HEARTBEAT_SECONDS_MAX: Final = 0.25
LATE_HEARTBEATS: Final = 2
"""By how many intervals a heartbeat must be late to be reported.

A stall is noticed up to two intervals after that, so the warning precedes the member's exclusion.
"""
SAMPLE_CPU_SECONDS: Final = 0.01
"""While nothing is late, a sample stays the baseline until the process has used this much CPU."""
SUMMARY_SECONDS: Final = 600.0
_STAT_BYTES_MAX: Final = 4096
_QUEUED: Final = "it waited for a processor, because the host is busy or a CPU quota is used up"
_THROTTLED: Final = "its CPU quota of {:.1%} of a processor was used up"
OWN_SHARE_MIN: Final = 0.2
"""The share of a stall that code must have used for a throttled process to name it."""
_STOPPED: Final = "it was stopped, frozen or swapped out, or its host or VM was paused or busy"
LIBRARY_PATHS: Final = (
    sysconfig.get_path("stdlib"),
    sysconfig.get_path("purelib"),
    str(Path(__file__).parents[2]),
    "<frozen",
)
"""Path prefixes of code that is not part of the application."""
TimerDue: TypeAlias = Callable[[], float | None]
"""Returns when a member's timer fires, in `time.monotonic` seconds.

It returns None for a lone member, which may block for as long as it likes.
"""


class Sample(NamedTuple):
    """What the monitor's thread sees when it wakes. Times are in seconds."""

    at: float
    heartbeat_at: float
    """One interval before the loop's next timer."""
    frame: FrameType | None
    sleeps: int | None = None
    """How often the monitor's thread has gone to sleep, or None if the system does not say."""
    ran: float = 0.0
    """The processor time of the loop's thread."""
    queued: float = 0.0
    """The total of that thread's completed waits for a processor, including throttling."""
    is_queued: bool = False
    """Whether it has been waiting for one since the previous sample."""
    extra_sleep: float = 0.0
    """How much longer than one interval the monitor's thread has slept on purpose."""
    quota: CpuQuota | None = None
    """The smallest CPU quota of the process, with its counters."""


class LoopMonitor:
    """A stall detector for one event loop, shared by all members on that loop."""

    __slots__ = (
        "_heartbeat_seconds", "_loop", "_members", "_stop_event", "_thread",
        "_thread_id", "_timeout_seconds", "_task", "_excused_seconds", "_blamed_at",
        "_last_absence", "_absences", "_summary_at", "_quota",
    )  # fmt: skip

    def __init__(self, loop: asyncio.AbstractEventLoop, timeout_seconds: float) -> None:
        """Create the monitor. This must be called in the thread that runs `loop`.

        `timeout_seconds` is the time after which peers consider a silent member to have failed.
        """
        self._loop = loop
        self._timeout_seconds = timeout_seconds
        self._heartbeat_seconds = min(
            timeout_seconds / HEARTBEATS_PER_TIMEOUT, HEARTBEAT_SECONDS_MAX
        )
        self._members: list[TimerDue] = []
        self._stop_event = threading.Event()
        self._thread_id = threading.get_ident()
        self._task = Path(f"/proc/self/task/{threading.get_native_id()}")
        self._excused_seconds = 0.0
        """For how long the process has not been scheduled since the last heartbeat."""
        self._quota: CpuQuota | None = None
        """The quota that has throttled the process since then."""
        self._blamed_at = self._summary_at = -math.inf
        self._absences, self._last_absence = 0, ""
        # A daemon thread, so that it does not delay a process that exits without cleaning up.
        self._thread = threading.Thread(target=self._run, name="unisono-loop-watch", daemon=True)

    def acquire(self, timer_due: TimerDue) -> None:
        """Add a reference, starting the monitor if it is the first."""
        self._members.append(timer_due)
        if len(self._members) == 1:
            self._thread.start()

    def release(self, timer_due: TimerDue) -> bool:
        """Drop a reference. If it was the last, stop the monitor and return True."""
        self._members.remove(timer_due)
        if self._members:
            return False
        self._stop_event.set()
        return True

    def _run(self) -> None:
        before, interval, extra = self._sample(None), self._heartbeat_seconds, 0.0
        slept_at, sampled_cpu = before.at, time.process_time()
        while not self._stop_event.wait(interval + extra):
            if self._loop.is_closed():  # the member was never stopped
                return
            now, due, cpu = time.monotonic(), self._timer_due(), time.process_time()
            ahead = math.inf if due is None else due - now
            is_on_time = ahead > 0 and now - slept_at < 1.5 * interval + extra
            if not is_on_time or cpu - sampled_cpu > SAMPLE_CPU_SECONDS:
                sample, sampled_cpu = self._sample(before), cpu
                if due is not None:
                    self._judge(before._replace(at=slept_at), sample._replace(extra_sleep=extra))
                now = sample.at
                before = sample = sample._replace(frame=None)  # a frame keeps its variables alive
            # The margin skips a timer that is about to fire, such as that of the token's hold.
            slept_at, extra = now, min(ahead + interval / 4, 2 * interval) if ahead > 0 else 0.0

    def _timer_due(self) -> float | None:
        return min(filter(None, [each() for each in [*self._members]]), default=None)

    def _sample(self, before: Sample | None) -> Sample:
        # This comes first, because reading a file releases the GIL and lets the loop move on.
        frame = sys._current_frames().get(self._thread_id)
        now = time.monotonic()
        sample = Sample(now, (self._timer_due() or now) - self._heartbeat_seconds, frame)
        with suppress(AttributeError, OSError):  # only Linux has these
            sample = sample._replace(sleeps=resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw)
            ran, queued, _ = (int(x) / 1e9 for x in self._read("schedstat").split())
            is_idle = before is not None and ran == before.ran > 0
            is_queued = is_idle and b") R " in self._read("stat")
            sample = sample._replace(ran=ran, queued=queued, is_queued=is_queued)
        # Searching for a quota is dear, and a new one matters only once the loop is late.
        if now > sample.heartbeat_at + self._heartbeat_seconds:
            return sample._replace(quota=min(list_quotas(), default=None))
        if before and before.quota:
            return sample._replace(quota=next(list_quotas([before.quota.group]), None))
        return sample

    def _read(self, name: str) -> bytes:
        file = os.open(f"{self._task}/{name}", os.O_RDONLY)  # pathlib would double a sample's cost
        try:
            return os.read(file, _STAT_BYTES_MAX)
        finally:
            os.close(file)

    def _judge(self, before: Sample, sample: Sample) -> None:
        interval, elapsed = self._heartbeat_seconds, sample.at - before.at
        limit, late = LATE_HEARTBEATS * interval, elapsed - interval
        if late - sample.extra_sleep < interval / 2:  # or else a stop may have begun in that sleep
            late -= sample.extra_sleep
        # This thread is also late if C code holds the GIL. But then it keeps waking to ask for it.
        sleeps = (sample.sleeps or 0) - (before.sleeps or 0)
        stopped = late - sleeps * sys.getswitchinterval() if sample.sleeps else 0.0
        queued = elapsed if sample.is_queued else min(sample.queued - before.queued, elapsed)
        # A thread's own waits miss throttling that is still in progress, or that hits the thread
        # that holds the GIL. The quota's counters cover the whole process.
        if quota := _find_throttling(before, sample):
            queued = max(elapsed - (sample.ran - before.ran), queued)
        stall_seconds = sample.at - sample.heartbeat_at - interval
        if sample.heartbeat_at != before.heartbeat_at:
            # A starved loop moves on to a timer that is long overdue, for the same reason.
            earlier = max(stall_seconds - elapsed, 0.0)
            self._excused_seconds = earlier if quota else min(self._excused_seconds, earlier)
            self._quota = None
        self._quota = quota or self._quota
        was_absent = self._excused_seconds > limit
        delay = max(stall_seconds, late, 0.0)  # waits that delayed nothing do not count
        self._excused_seconds = min(self._excused_seconds + max(stopped, queued), delay)
        blocked_min = max(limit, OWN_SHARE_MIN * stall_seconds) if self._quota else limit
        own_seconds = stall_seconds - self._excused_seconds
        if own_seconds > blocked_min and sample.heartbeat_at != self._blamed_at:
            self._blamed_at = sample.heartbeat_at
            culprit = describe_frame(sample.frame) if sample.frame else "a thread that has exited"
            if late > limit:
                culprit += " or by a thread that held the GIL"
                culprit += "" if sample.sleeps else ", unless the process was not scheduled"
            self._warn(stall_seconds, culprit)
        elif self._excused_seconds > limit and not was_absent:
            self._absences += 1
            cause = _QUEUED if 2 * queued > stopped else _STOPPED
            cause = _THROTTLED.format(self._quota.share) if self._quota else cause
            self._last_absence = f"{self._excused_seconds:.1f} s: {cause}"
        if self._absences and sample.at >= self._summary_at:
            repeats = f"{self._absences} more times, most recently " if self._absences > 1 else ""
            LOGGER.warning("This process was not scheduled %sfor %s", repeats, self._last_absence)
            self._absences, self._summary_at = 0, sample.at + SUMMARY_SECONDS

    def _warn(self, stall_seconds: float, culprit: str) -> None:
        text = (
            f"The event loop has been blocked for {stall_seconds:.1f} s by {culprit}: the other "
            f"members are waiting for this one and will remove it after "
            f"{self._timeout_seconds:.2g} s"
        )
        remedy = "Check whether the host is short of CPU or memory, or raise --failover-timeout"
        LOGGER.warning(
            "%s. Move the work to `await asyncio.to_thread(...)` or another process",
            text,
            extra={"for_operators": f"{text}. {remedy}"},  # `unisono member` logs this instead
        )


def _find_throttling(before: Sample, sample: Sample) -> CpuQuota | None:
    """Return the quota if it has throttled the process between two samples."""
    if (quota := sample.quota) is None:
        return None
    throttled, periods = quota.throttled, quota.periods
    if before.quota and before.quota.group == quota.group:
        throttled, periods = throttled - before.quota.throttled, periods - before.quota.periods
    return quota if throttled > THROTTLED_SHARE_MIN * periods else None


def describe_frame(frame: FrameType) -> str:
    """Format the innermost application frame and the innermost frame, as `reserve (shop.py:42)`."""
    entries = traceback.StackSummary.extract(traceback.walk_stack(frame), lookup_lines=False)[::-1]
    application_frames = [
        entry for entry in entries if not entry.filename.startswith(LIBRARY_PATHS)
    ]
    locations = [
        f"{entry.name} ({Path(entry.filename).name}:{entry.lineno})"
        for entry in (*application_frames[-1:], entries[-1])
    ]
    return ", in ".join(dict.fromkeys(locations))


_monitors: Final[dict[asyncio.AbstractEventLoop, LoopMonitor]] = {}


def watch_loop(timeout_seconds: float, timer_due: TimerDue) -> None:
    """Monitor the running loop on behalf of a member, until it calls `unwatch_loop`."""
    loop = asyncio.get_running_loop()
    if loop not in _monitors:
        _monitors[loop] = LoopMonitor(loop, timeout_seconds)
    _monitors[loop].acquire(timer_due)


def unwatch_loop(timer_due: TimerDue) -> None:
    """Release a member's reference to the running loop's monitor."""
    loop = asyncio.get_running_loop()
    if _monitors[loop].release(timer_due):
        del _monitors[loop]
