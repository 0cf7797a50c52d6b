"""Management of the daemon's blackbox recorder, its crash dumper, and its dumps and saves.

`BlackboxControl` writes dumps on demand. For a ring member it also runs a `SaveDriver`, which has
the dumper save an excerpt whenever the node may be about to be fenced.

Nothing is created until `open`, which must be called after daemonising and with the pid file
locked. If the recorder or the crash dumper is unavailable, the daemon logs that and continues. See
Corosync's exec/logsys.c (the blackbox) and exec/main.c (dumping on a signal).
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Container
from pathlib import Path
from typing import Final

from unisono._base.config.log_settings import LoggingSettings
from unisono._base.control import DiskWriteStatus, DumpReport, DumpRequested, RecorderStatus
from unisono._base.errors import CsError
from unisono._base.ids import MS, SECOND
from unisono._base.limits import BLACKBOX_CELLS_MAX
from unisono._base.log_events import Level, Log, LogEvent
from unisono.blackbox.crash_dumper import CrashDumper, DumpRendered, DumpWritten, SaveFinished
from unisono.blackbox.dump import CELL_BYTES, PRIORITY_OF_LEVEL, TEXT_CELLS_MAX
from unisono.blackbox.dump_directory import SUBDIRECTORY
from unisono.blackbox.limits import BLACKBOX_STALL_SECONDS
from unisono.blackbox.recorder import NOTABLE_EVENTS, Blackbox, History
from unisono.blackbox.save_schedule import NEVER, SaveSchedule

DUMPER_RESTART_SECONDS: Final = 10.0
"""Delay before a crash dumper that has exited is restarted."""
HEARTBEAT_INTERVAL_NS: Final = BLACKBOX_STALL_SECONDS * SECOND // 2
SAVE_SECONDS_MAX: Final = 10
"""The time after which a save in flight is reported as an error."""
_NO_DUMPER: Final = SaveFinished(error="the crash dumper is not available")


class BlackboxControl:
    """A daemon's blackbox. It records from `open` onwards, unless the settings disable it."""

    __slots__ = (
        "_awaiting_dump",
        "_awaiting_conversion",
        "_directory",
        "_dumper",
        "_is_enabled",
        "_loop",
        "_node_id",
        "_on_log",
        "_recorder",
        "_report",
        "_saves",
        "_timer",
    )  # fmt: skip

    def __init__(
        self,
        settings: LoggingSettings,
        node_id: int,
        directory: Path,
        *,
        on_log: Callable[[Log], None],
        report: Callable[[DumpReport], None],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """Prepare a blackbox that dumps into `directory`. `on_log` may re-enter this object."""
        cells = min(max(settings.blackbox_bytes // CELL_BYTES, TEXT_CELLS_MAX), BLACKBOX_CELLS_MAX)
        self._is_enabled = settings.blackbox
        self._recorder = Blackbox(node_id, cells=cells, report=on_log)
        self._dumper = CrashDumper(directory, report=on_log)
        self._directory = directory
        self._node_id = node_id
        self._saves: SaveDriver | None = None
        """Set while the blackbox of a ring member is open. The other daemons have no node ID."""
        self._on_log = on_log
        self._report = report
        self._loop = loop
        self._awaiting_dump: list[DumpRequested] = []
        """Requests waiting for the dump that is being written."""
        self._awaiting_conversion: list[DumpRequested] = []
        """Requests whose dump has been written but not yet converted to libqb's format."""
        self._timer: asyncio.TimerHandle | None = None

    def open(self) -> None:
        """Start recording, install the fatal signal handlers and start the crash dumper."""
        if self._is_enabled and self._recorder.open():
            self._recorder.catch_fatal_signals()
            history = History(self._node_id, self._on_log)
            if self._node_id and history.recorder.open():
                self._saves = SaveDriver(
                    history, self._dumper, self._directory, self._on_log, self._loop
                )
            self._start_dumper()

    def fast_listener(
        self,
        counts: dict[LogEvent, int],
        logged: Container[LogEvent],
        slow_path: Callable[[Log], None],
    ) -> Callable[[Log], None]:
        """Return a fast log event handler that counts and records events.

        Events that carry text or are notable or in `logged` are passed to `slow_path`, which must
        record them.
        """
        if self._is_enabled:
            return self._recorder.fast_listener(counts, logged, slow_path, NOTABLE_EVENTS)

        def count(entry: Log) -> None:
            counts[entry.event] += 1
            if entry.text or entry.event in logged or entry.event in NOTABLE_EVENTS:
                slow_path(entry)

        return count

    def record(self, entry: Log) -> None:
        """Record a log event."""
        if self._is_enabled:
            self._recorder.record(entry.event, entry.a, entry.b, entry.text)
        if self._saves and entry.event in NOTABLE_EVENTS:
            self._saves.record(entry)

    def listener(self, level: Level, subsystem: str, text: str) -> None:
        """Record a formatted log line."""
        if self._is_enabled:
            self._recorder.log(PRIORITY_OF_LEVEL.get(level, 2), subsystem, text)
        if self._saves and level >= Level.INFO:
            self._saves.history.log(PRIORITY_OF_LEVEL.get(level, 2), subsystem, text)

    def close(self, *, clean: bool) -> None:
        """Stop recording. Unless `clean` is set, the crash dumper writes a dump."""
        if self._timer is not None:
            self._timer.cancel()
        if self._dumper.descriptor >= 0:
            self._loop.remove_reader(self._dumper.descriptor)
        if self._saves:
            self._saves.close()
            self._saves = None
        if clean:
            self._dumper.finish()
        self._recorder.close()

    def status(self) -> RecorderStatus:
        """Return the recorder's state for the status report."""
        return {
            "on": self._recorder.descriptor >= 0,
            "bytes": self._recorder.ring_bytes if self._is_enabled else 0,
            "missed": self._recorder.missed if self._is_enabled else 0,
            "dumper": self._dumper.pid,
        }

    def disk_writes(self) -> list[DiskWriteStatus]:
        """Return the state of the saves for the status report."""
        return [self._saves.status()] if self._saves else []

    # -- on-demand dumps ---------------------------------------------------------------------------

    def request_dump(self, request: DumpRequested) -> None:
        """Request a dump for a client, and reply once the crash dumper has written it."""
        error = CsError.OK
        if self._dumper.descriptor < 0:
            error = CsError.NOT_SUPPORTED
        elif not self._awaiting_dump and not self._dumper.request():
            error = CsError.TRY_AGAIN
        if error is CsError.OK:
            self._awaiting_dump.append(request)
        else:
            self._answer([request], b"", error)

    def dump(self) -> None:
        """Write a dump that no client waits for, and log its path or the reason for a failure."""
        if not self._dumper.request():
            reason = "the blackbox is disabled, or the previous request was too recent"
            self._on_log(Log(LogEvent.BLACKBOX_NOT_DUMPED, text=reason))

    def _on_dumper(self) -> None:
        descriptor = self._dumper.descriptor
        for answer in self._dumper.receive():
            if isinstance(answer, SaveFinished):
                assert self._saves
                self._saves.on_finished(answer)
                continue
            if isinstance(answer, DumpRendered):
                waiting, self._awaiting_conversion = self._awaiting_conversion, []
                self._answer(waiting, b"", CsError.OK)
                continue
            requests, self._awaiting_dump = self._awaiting_dump, []
            if isinstance(answer, DumpWritten):
                self._on_log(Log(LogEvent.BLACKBOX_DUMPED, text=str(answer.path)))
                body, error = os.fsencode(answer.path), CsError.OK
                self._awaiting_conversion += [request for request in requests if request.for_libqb]
                requests = [request for request in requests if not request.for_libqb]
            else:
                self._on_log(Log(LogEvent.BLACKBOX_NOT_DUMPED, text=answer.reason))
                body, error = answer.reason.encode(), CsError.LIBRARY
            self._answer(requests, body, error)
        if self._dumper.descriptor < 0:
            # Unregister the closed descriptor. The next dumper's socket may reuse its number and
            # would otherwise never be polled.
            self._loop.remove_reader(descriptor)
            self._on_dumper_gone()

    def _on_dumper_gone(self) -> None:
        requests, self._awaiting_dump, self._awaiting_conversion = (
            self._awaiting_dump + self._awaiting_conversion,
            [],
            [],
        )
        self._answer(requests, b"", CsError.TRY_AGAIN)
        if self._saves:
            self._saves.on_finished()
        self._timer = self._loop.call_later(DUMPER_RESTART_SECONDS, self._start_dumper)

    def _start_dumper(self) -> None:
        self._timer = None
        if self._dumper.start(
            self._recorder, self._saves.history.recorder if self._saves else None
        ):
            self._loop.add_reader(self._dumper.descriptor, self._on_dumper)

    def _answer(self, requests: list[DumpRequested], text: bytes, error: CsError) -> None:
        for request in requests:
            self._report(DumpReport(request.client, request.request, error, text))


class SaveDriver:
    """The driver of a `SaveSchedule`. It also sends the heartbeats that the dumper monitors.

    It only sends commands, and never waits for the disk.
    """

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

    def status(self) -> DiskWriteStatus:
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
