"""A monitor that warns when the application blocks the event loop, and names the source line.

A blocked loop cannot report on itself, so a thread does, once per stall and while the stall is
still in progress. There is one thread per loop, which exits with the loop's last embedded member.
The monitor only logs; it is the other members that remove an unresponsive one.
"""

import asyncio
import sys
import sysconfig
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Final, TypeAlias

from unisono.store.embedded.member_log import LOGGER

HEARTBEATS_PER_TIMEOUT: Final = 4
HEARTBEAT_SECONDS_MAX: Final = 0.25
LATE_HEARTBEATS: Final = 2
"""By how many intervals a heartbeat must be late to be reported.

A stall is noticed up to two intervals after that, so the warning precedes the member's exclusion.
"""
LIBRARY_PATHS: Final = (
    sysconfig.get_path("stdlib"),
    sysconfig.get_path("purelib"),
    str(Path(__file__).parents[2]),
    "<frozen",
)
"""Path prefixes of code that is not part of the application."""
HasPeers: TypeAlias = Callable[[], bool]
"""Returns whether a member knows of any others. A lone member may block for as long as it likes."""


class LoopMonitor:
    """A stall detector for one event loop, shared by all members on that loop."""

    __slots__ = (
        "_heartbeat_at", "_heartbeat_seconds", "_loop", "_members", "_stop_event", "_thread",
        "_thread_id", "_timeout_seconds", "_timer",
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
        self._heartbeat_at = time.monotonic()
        self._members: list[HasPeers] = []
        self._stop_event = threading.Event()
        self._thread_id = threading.get_ident()
        self._timer: asyncio.TimerHandle | None = None
        # A daemon thread, so that it does not delay a process that exits without cleaning up.
        self._thread = threading.Thread(target=self._run, name="unisono-loop-watch", daemon=True)

    def acquire(self, has_peers: HasPeers) -> None:
        """Add a reference, starting the monitor if it is the first."""
        self._members.append(has_peers)
        if len(self._members) == 1:
            self._heartbeat()
            self._thread.start()

    def release(self, has_peers: HasPeers) -> bool:
        """Drop a reference. If it was the last, stop the monitor and return True."""
        self._members.remove(has_peers)
        if self._members:
            return False
        if self._timer is not None:
            self._timer.cancel()
        self._stop_event.set()
        return True

    def _heartbeat(self) -> None:
        self._heartbeat_at = time.monotonic()
        self._timer = self._loop.call_later(self._heartbeat_seconds, self._heartbeat)

    def _run(self) -> None:
        warned_at = 0.0
        while not self._stop_event.wait(self._heartbeat_seconds):
            if self._loop.is_closed():  # the member was never stopped
                return
            heartbeat_at = self._heartbeat_at
            stall_seconds = time.monotonic() - heartbeat_at - self._heartbeat_seconds
            is_late = stall_seconds > LATE_HEARTBEATS * self._heartbeat_seconds
            if is_late and heartbeat_at != warned_at and any(each() for each in [*self._members]):
                warned_at = heartbeat_at
                self._warn(stall_seconds)

    def _warn(self, stall_seconds: float) -> None:
        frame = sys._current_frames().get(self._thread_id)
        culprit = "a thread that has exited" if frame is None else describe_frame(frame)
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


def watch_loop(timeout_seconds: float, has_peers: HasPeers) -> None:
    """Monitor the running loop on behalf of a member, until it calls `unwatch_loop`."""
    loop = asyncio.get_running_loop()
    if loop not in _monitors:
        _monitors[loop] = LoopMonitor(loop, timeout_seconds)
    _monitors[loop].acquire(has_peers)


def unwatch_loop(has_peers: HasPeers) -> None:
    """Release a member's reference to the running loop's monitor."""
    loop = asyncio.get_running_loop()
    if _monitors[loop].release(has_peers):
        del _monitors[loop]
