"""A monitor that warns when the application blocks the event loop, and names the source line.

A blocked loop cannot report on itself, so a thread does, once per stall and while the stall is
still in progress. There is one thread per loop, which exits with the loop's last embedded member.
The monitor only logs; it is the other members that remove an unresponsive one.
"""

import asyncio
import logging
import sys
import sysconfig
import threading
import time
import traceback
from pathlib import Path
from types import FrameType
from typing import Final

from unisono._engine.embedded.program_log import LOGGER

BEATS_PER_WARNING: Final = 4
WARNING_SHARE: Final = 0.1
"""Fraction of the failure detection timeout after which a stall is reported."""
LIBRARY_PATHS: Final = (
    sysconfig.get_path("stdlib"),
    sysconfig.get_path("purelib"),
    str(Path(__file__).parents[2]),
    "<frozen",
)
"""Path prefixes of code that is not part of the application."""


class LoopMonitor:
    """A stall detector for one event loop, shared by all members on that loop."""

    __slots__ = (
        "_beat_at", "_beat_seconds", "_end", "_holders", "_loop", "_thread", "_thread_id", "_timer",
        "_timeout_seconds",
    )  # fmt: skip

    def __init__(self, loop: asyncio.AbstractEventLoop, timeout_seconds: float) -> None:
        """Create the monitor. This must be called in the thread that runs `loop`.

        `timeout_seconds` is the time after which peers consider a silent member to have failed.
        """
        self._loop = loop
        self._timeout_seconds = timeout_seconds
        self._beat_seconds = timeout_seconds * WARNING_SHARE / BEATS_PER_WARNING
        self._beat_at = time.monotonic()
        self._holders = 0
        self._end = threading.Event()
        self._thread_id = threading.get_ident()
        self._timer: asyncio.TimerHandle | None = None
        # A daemon thread, so that it does not delay a process that exits without cleaning up.
        self._thread = threading.Thread(target=self._work, name="unisono-loop-watch", daemon=True)

    def hold(self) -> None:
        """Add a reference, starting the monitor if it is the first."""
        self._holders += 1
        if self._holders == 1:
            self._beat()
            self._thread.start()

    def release(self) -> bool:
        """Drop a reference. If it was the last, stop the monitor and return True."""
        self._holders -= 1
        if self._holders:
            return False
        if self._timer is not None:
            self._timer.cancel()
        self._end.set()
        return True

    def _beat(self) -> None:
        self._beat_at = time.monotonic()
        self._timer = self._loop.call_later(self._beat_seconds, self._beat)

    def _work(self) -> None:
        told_at = 0.0
        while not self._end.wait(self._beat_seconds):
            if self._loop.is_closed():  # the member was never stopped
                return
            beat_at = self._beat_at
            silence = time.monotonic() - beat_at
            if beat_at != told_at and silence > self._timeout_seconds * WARNING_SHARE:
                told_at = beat_at
                self._warn(silence)

    def _warn(self, silence: float) -> None:
        frame = sys._current_frames().get(self._thread_id)
        LOGGER.log(
            logging.WARNING,
            "The event loop has been blocked for %.1f s by %s: the other members are waiting for "
            "this one and will remove it after %.2g s. Move the work to `await "
            "asyncio.to_thread(...)` or another process",
            silence,
            "a thread that has exited" if frame is None else place_of(frame),
            self._timeout_seconds,
        )


def place_of(frame: FrameType) -> str:
    """Format the innermost application frame and the innermost frame, as `reserve (shop.py:42)`."""
    entries = traceback.extract_stack(frame)
    own = [entry for entry in entries if not entry.filename.startswith(LIBRARY_PATHS)]
    places = [
        f"{entry.name} ({Path(entry.filename).name}:{entry.lineno})"
        for entry in (*own[-1:], entries[-1])
    ]
    return ", in ".join(dict.fromkeys(places))


_watches: Final[dict[asyncio.AbstractEventLoop, LoopMonitor]] = {}


def watch_loop(timeout_seconds: float) -> None:
    """Monitor the running loop on behalf of a member, until it calls `unwatch_loop`."""
    loop = asyncio.get_running_loop()
    if loop not in _watches:
        _watches[loop] = LoopMonitor(loop, timeout_seconds)
    _watches[loop].hold()


def unwatch_loop() -> None:
    """Release a member's reference to the running loop's monitor."""
    loop = asyncio.get_running_loop()
    if _watches[loop].release():
        del _watches[loop]
