"""The daemon's side of saving the blackbox: it sends commands, and never waits for the disk."""

import asyncio
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from unisono._base.ids import MS, SECOND
from unisono._base.log_events import Log, LogEvent
from unisono.blackbox.crash_dumper import CrashDumper, SaveFinished
from unisono.blackbox.history import History
from unisono.blackbox.limits import BLACKBOX_STALL_SECONDS
from unisono.blackbox.save_directory import SUBDIRECTORY
from unisono.blackbox.save_schedule import NEVER, SaveSchedule

if TYPE_CHECKING:
    from unisono._base.control import DiskWriteStatus

HEARTBEAT_INTERVAL_NS: Final = BLACKBOX_STALL_SECONDS * SECOND // 2
SAVE_SECONDS_MAX: Final = 10
"""The time after which a save in flight is reported as an error."""
_NO_DUMPER: Final = SaveFinished(error="the crash dumper is not available")


class SaveDriver:
    """The driver of a `SaveSchedule`. It also sends the heartbeats that the dumper monitors."""

    def __init__(
        self,
        history: History,
        dumper: CrashDumper,
        state_dir: Path,
        on_log: Callable[[Log], None],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.history = history
        self._dumper = dumper
        self._directory = state_dir / SUBDIRECTORY
        self._on_log = on_log
        self._loop = loop
        self._schedule = SaveSchedule()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = NEVER
        self._last_ms = 0
        self._error = ""

    def record(self, entry: Log) -> None:
        """Add a notable event to the history, and schedule any save that it calls for."""
        now, had_peers = time.monotonic_ns(), self._schedule.has_had_peers
        self.history.record(entry)
        self._schedule.on_log(entry, now)
        if self._schedule.has_had_peers and not had_peers:
            self._dumper.send_heartbeat()
        self._arm(now)

    def on_finished(self, result: SaveFinished = _NO_DUMPER) -> None:
        """Process the result of the save in flight, if there is one."""
        if self._schedule.started_at == NEVER:
            return
        now = time.monotonic_ns()
        self._last_ms = (now - self._schedule.started_at) // MS
        self._schedule.on_finished(now, is_saved=not result.error)
        self._set_error(result.error)
        if result.onset:
            self._on_log(Log(LogEvent.BLACKBOX_DUMPED, text=str(self._directory / result.onset)))
        self._arm(now)

    def close(self) -> None:
        """Request a last save if there has just been a loss, and stop recording."""
        if self._timer is not None:
            self._timer.cancel()
        if self._schedule.is_in_incident:
            self._dumper.save(self._schedule.loss_at)
        self.history.recorder.close()

    def status(self) -> "DiskWriteStatus":
        """Return the state of the saves for the status report."""
        return {
            "path": str(self._directory),
            "pending_ms": max(0, time.monotonic_ns() - self._schedule.started_at) // MS,
            "last_ms": self._last_ms,
            "error": self._error,
        }

    def _arm(self, now: int) -> None:
        schedule = self._schedule
        due = max(now, schedule.deadline())
        if schedule.has_had_peers or schedule.started_at != NEVER:
            due = min(due, now + HEARTBEAT_INTERVAL_NS)
        if due < self._timer_due:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_due = due
            self._timer = self._loop.call_later((due - now) / SECOND, self._on_timer)

    def _on_timer(self) -> None:
        now, schedule = time.monotonic_ns(), self._schedule
        if schedule.has_had_peers and now - self._timer_due >= HEARTBEAT_INTERVAL_NS:
            schedule.on_loss(now)  # the dumper has saved the stall; show that it ended
        self._timer, self._timer_due = None, NEVER
        if schedule.start_if_due(now):
            if not self._dumper.save(schedule.loss_at):
                self.on_finished()
        elif now - schedule.started_at >= SAVE_SECONDS_MAX * SECOND:
            self._set_error(f"a write has been pending for over {SAVE_SECONDS_MAX} s")
        if schedule.has_had_peers and now - schedule.started_at < SAVE_SECONDS_MAX * SECOND:
            self._dumper.send_heartbeat()  # but do not fill the socket of a hung dumper
        self._arm(now)

    def _set_error(self, error: str) -> None:
        previous, self._error = self._error, error
        if error not in ("", previous):
            self._on_log(Log(LogEvent.BLACKBOX_NOT_DUMPED, text=f"{self._directory}: {error}"))
