"""Loop watch: names the line at which a program blocks its event loop, while there is time to act.

Interface:   one thread for each loop with embedded members, however many they are.
Corosync:    none; a daemon has no other work, and tells of a pause when it is over.
Invariants:  each pause is told once, by a thread, since the loop itself cannot; the thread ends
             with the last member.
Must not:    ends the program or the member: who stands still for long is dropped by the others.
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
"""Part of the time after which the others go on without a member that says nothing."""
OTHERS_CODE: Final = (
    sysconfig.get_path("stdlib"),
    sysconfig.get_path("purelib"),
    str(Path(__file__).parents[2]),
    "<frozen",
)
"""Where code is that the user has not written."""


class LoopWatch:
    """The watch over one loop."""

    __slots__ = (
        "_beat_at", "_beat_seconds", "_end", "_holders", "_loop", "_thread", "_thread_id", "_timer",
        "_timeout_seconds",
    )  # fmt: skip

    def __init__(self, loop: asyncio.AbstractEventLoop, timeout_seconds: float) -> None:
        """To be made by the thread that runs `loop`; the others wait `timeout_seconds` for us."""
        self._loop = loop
        self._timeout_seconds = timeout_seconds
        self._beat_seconds = timeout_seconds * WARNING_SHARE / BEATS_PER_WARNING
        self._beat_at = time.monotonic()
        self._holders = 0
        self._end = threading.Event()
        self._thread_id = threading.get_ident()
        self._timer: asyncio.TimerHandle | None = None
        # A daemon thread: a program that ends without a goodbye does not wait for it.
        self._thread = threading.Thread(target=self._work, name="unisono-loop-watch", daemon=True)

    def hold(self) -> None:
        """One more member needs it."""
        self._holders += 1
        if self._holders == 1:
            self._beat()
            self._thread.start()

    def release(self) -> bool:
        """One member less; True when that was the last, and the watch has ended."""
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
            if self._loop.is_closed():  # the program has ended without a goodbye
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
            "The event loop has been blocked for %.1f s by %s: the other members wait for this "
            "one, and go on without it after %.2g s. Move the work into "
            "`await asyncio.to_thread(...)` or another process",
            silence,
            "an ended thread" if frame is None else place_of(frame),
            self._timeout_seconds,
        )


def place_of(frame: FrameType) -> str:
    """`reserve (shop.py:42)`: the innermost line of the program's own code, and what it called."""
    entries = traceback.extract_stack(frame)
    own = [entry for entry in entries if not entry.filename.startswith(OTHERS_CODE)]
    places = [
        f"{entry.name} ({Path(entry.filename).name}:{entry.lineno})"
        for entry in (*own[-1:], entries[-1])
    ]
    return ", in ".join(dict.fromkeys(places))


_watches: Final[dict[asyncio.AbstractEventLoop, LoopWatch]] = {}


def watch_loop(timeout_seconds: float) -> None:
    """Watch the running loop for one more member; `unwatch_loop` follows."""
    loop = asyncio.get_running_loop()
    if loop not in _watches:
        _watches[loop] = LoopWatch(loop, timeout_seconds)
    _watches[loop].hold()


def unwatch_loop() -> None:
    """One member of the running loop has ended."""
    loop = asyncio.get_running_loop()
    if _watches[loop].release():
        del _watches[loop]
