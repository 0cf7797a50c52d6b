"""Management of the daemon's blackbox recorder, its crash dumper and on-demand dumps.

Nothing is created until `open`, which must be called after daemonising and with the pid file
locked. If the recorder or the crash dumper is unavailable, the daemon logs that and continues. See
Corosync's exec/logsys.c (the blackbox) and exec/main.c (dumping on a signal).
"""

import asyncio
import os
import time
from collections.abc import Callable, Container
from pathlib import Path
from typing import TYPE_CHECKING, Final

from unisono._base.config.log_settings import LoggingSettings
from unisono._base.control import DumpReport, DumpRequested
from unisono._base.errors import CsError
from unisono._base.ids import MS, SECOND
from unisono._base.limits import BLACKBOX_CELLS_MAX
from unisono._base.log_events import Level, Log, LogEvent
from unisono.blackbox.crash_dumper import CrashDumper, DumpRendered, DumpWritten, SaveFinished
from unisono.blackbox.dump import CELL_BYTES, TEXT_CELLS_MAX
from unisono.blackbox.dump_directory import SUBDIRECTORY
from unisono.blackbox.limits import BLACKBOX_INCIDENT_SECONDS, BLACKBOX_STALL_SECONDS
from unisono.blackbox.recorder import NOTABLE_EVENTS, Blackbox, History

if TYPE_CHECKING:
    from unisono._base.control import DiskWriteStatus, RecorderStatus


# -- Save schedule ---------------------------------------------------------------------------------
# A sans-I/O state machine that decides when to save the blackbox.
#
# A *loss* is any sign that this node may be about to be fenced. It is saved immediately. For a minute
# afterwards, other notable events are saved too. Only one save is in flight, and a token bucket
# limits their rate. Half of the bucket is reserved for losses.


NEVER: Final = 1 << 63
SAVE_INTERVAL_NS: Final = 2 * SECOND
"""The interval between saves once a burst has emptied the bucket."""
BURST_MAX: Final = 8
FOLLOW_UP_DELAY_NS: Final = 200 * MS
"""How long an event other than a loss waits for those that accompany it."""
RETRY_DELAY_NS: Final = 2 * SECOND
GATHER_NS_MAX: Final = 500 * MS
"""How long a ring change may take before it counts as a loss. A node that can receive but not send
gets a join before its own token timeout, and then logs no failure until it is being fenced.
"""
_LOSSES: Final = frozenset(
    (
        LogEvent.EXCLUDED_BY_PEER,
        LogEvent.FAILED_TO_RECEIVE,
        LogEvent.MEMBER_SILENT,
        LogEvent.NODE_KILLED,
        LogEvent.RESOURCE_FAILED,
        LogEvent.TOKEN_LOST,
    )
)
_RESULTS: Final = (LogEvent.BLACKBOX_DUMPED, LogEvent.BLACKBOX_NOT_DUMPED)


class SaveSchedule:
    """The saves that one daemon owes. All times are monotonic nanoseconds."""

    def __init__(self) -> None:
        self.loss_at = 0
        """The time of the latest loss."""
        self.started_at = NEVER
        """When the save in flight was started, if there is one."""
        self.has_had_peers = False
        self._loss_due = NEVER
        self._follow_up_due = NEVER
        self._gather_due = NEVER
        self._incident_end = NEVER
        self._bucket_full_at = 0
        self._retry_at = 0
        self._leaving: set[str] = set()
        self._is_stopping = False

    @property
    def is_in_incident(self) -> bool:
        """Whether the minute after the latest loss has yet to be saved completely."""
        return min(self._incident_end, self._loss_due) != NEVER

    def on_log(self, entry: Log, now: int) -> None:
        """Process a notable event."""
        if self._is_loss(entry):
            self.on_loss(now)
        elif self._incident_end != NEVER and entry.event not in _RESULTS:
            self._follow_up_due = min(self._follow_up_due, now + FOLLOW_UP_DELAY_NS)
        match entry.event:
            case LogEvent.STATE_ENTERED if self.has_had_peers and entry.text.startswith("gather"):
                self._gather_due = min(self._gather_due, now + GATHER_NS_MAX)
            case LogEvent.NODE_LEAVING:
                self._leaving.add(str(entry.a))
            case LogEvent.VIEW_INSTALLED:
                self._gather_due = NEVER
                self._leaving.clear()
            case LogEvent.MEMBERS_AGREED if not entry.text.startswith("Members[1]"):
                self.has_had_peers = True
            case LogEvent.STOPPING:
                self._is_stopping = True

    def _is_loss(self, entry: Log) -> bool:
        match entry.event:
            case LogEvent.QUORUM_CHANGED:
                return not entry.a
            case LogEvent.VIEW_INSTALLED:
                return not self._leaving.issuperset(entry.text.partition(" left:")[2].split())
            case LogEvent.MEMBER_SILENT if str(entry.a) in self._leaving:
                return False
        return entry.event in _LOSSES

    def on_loss(self, now: int) -> None:
        """Make a save due, unless the daemon is leaving the ring on purpose."""
        if not self._is_stopping:
            self.loss_at = now
            self._loss_due = min(self._loss_due, now)
            self._incident_end = now + BLACKBOX_INCIDENT_SECONDS * SECOND

    def deadline(self) -> int:
        """Return the time at which `start_if_due` must next be called, or NEVER."""
        return min(self._gather_due, self._next_save_at())

    def _next_save_at(self) -> int:
        if self.started_at != NEVER:
            return NEVER
        loss = max(self._loss_due, self._bucket_full_at - (BURST_MAX - 1) * SAVE_INTERVAL_NS)
        follow_up = max(
            min(self._follow_up_due, self._incident_end),
            self._bucket_full_at - (BURST_MAX // 2 - 1) * SAVE_INTERVAL_NS,
        )
        return max(min(loss, follow_up), self._retry_at)

    def start_if_due(self, now: int) -> bool:
        """Return True if the caller must start a save, and later call `on_finished`."""
        if now >= self._gather_due:
            self._gather_due = NEVER
            self.on_loss(now)
        if now < self._next_save_at():
            return False
        self.started_at = now
        self._bucket_full_at = max(self._bucket_full_at, now) + SAVE_INTERVAL_NS
        self._loss_due = self._follow_up_due = NEVER
        if now >= self._incident_end:
            self._incident_end = NEVER
        return True

    def on_finished(self, now: int, *, is_saved: bool) -> None:
        """Process the result of the save in flight. A failed save is retried."""
        self.started_at = NEVER
        if not is_saved:
            self._loss_due = self._retry_at = now + RETRY_DELAY_NS


# -- Save driver -----------------------------------------------------------------------------------
# The daemon's side of saving the blackbox: it sends commands, and never waits for the disk.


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


# -- Control ---------------------------------------------------------------------------------------


DUMPER_RESTART_SECONDS: Final = 10.0
"""Delay before a crash dumper that has exited is restarted."""
PRIORITIES: Final = {
    Level.TRACE: 8,
    Level.DEBUG: 7,
    Level.INFO: 6,
    Level.NOTICE: 5,
    Level.WARNING: 4,
    Level.ERROR: 3,
    Level.CRIT: 2,
}
"""The syslog(3) priority of each log level, with trace below debug."""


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
            if entry.text or entry.event in logged:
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
            self._recorder.log(PRIORITIES.get(level, 2), subsystem, text)
        if self._saves and level >= Level.INFO:
            self._saves.history.log(PRIORITIES.get(level, 2), subsystem, text)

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

    def status(self) -> "RecorderStatus":
        """Return the recorder's state for the status report."""
        return {
            "on": self._recorder.descriptor >= 0,
            "bytes": self._recorder.ring_bytes if self._is_enabled else 0,
            "missed": self._recorder.missed if self._is_enabled else 0,
            "dumper": self._dumper.pid,
        }

    def disk_writes(self) -> "list[DiskWriteStatus]":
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
