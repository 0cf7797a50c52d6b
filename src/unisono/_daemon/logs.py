"""A daemon's log, which routes events and free-form messages to stderr, files and syslog.

`DaemonLog` looks up the targets of a line's subsystem in `routes`, and passes the line to each
`Target`, which has its own thread and a bounded queue. Logging therefore never blocks, and a slow
target delays neither the ring nor the other targets. Everything that network traffic can trigger
goes through `RateLimit`, events that no target accepts create no record, and reconfiguration loses
no lines. State machines do not call this module; they emit log events instead.

Lines are JSON, or text in Corosync's format. A record always produces exactly one line, because
control characters are replaced. See Corosync's exec/logsys.c, libqb's format strings, and the
logging section of corosync.conf(5).
"""

from __future__ import annotations

import atexit
import contextlib
import errno
import json
import logging
import os
import select
import socket
import sys
import time
import traceback
from collections.abc import Callable
from functools import partial
from logging import Formatter, Logger, LogRecord
from logging.handlers import QueueHandler, QueueListener, SysLogHandler
from pathlib import Path
from queue import Queue
from socket import SOCK_DGRAM
from typing import TYPE_CHECKING, Any, Final

from unisono._base.config.log_settings import LoggingSettings, LogTargets
from unisono._base.limits import (
    LOG_COMMANDS_MAX,
    LOG_FLUSH_SECONDS_MAX,
    LOG_QUEUE_LINES_MAX,
    LOG_TEXT_CHARACTERS_MAX,
    LOG_WINDOW_SECONDS,
)
from unisono._base.log_events import LOG_MESSAGES, Level, Log, LogEvent, LogMessage
from unisono._base.rate_limit import RateLimit
from unisono._daemon.disk_writer import SLOW_SECONDS
from unisono._os.linux.notify import is_stderr_the_journal

if TYPE_CHECKING:
    from unisono._base.control import DiskWriteStatus

STANDARD_ERROR: Final = "standard error"
SYSLOG: Final = "syslog"
"""Names of the two non-file targets. A file target is named by its absolute path."""
SYSLOG_SOCKET: Final = "/dev/log"
FRAMES_MAX: Final = 20
FILE_MODE: Final = 0o640
DIRECTORY_MODE: Final = 0o755
LEVEL_NAMES: Final[dict[int, str]] = {level: level.name.lower() for level in Level}
_DEBUG_LEVELS: Final = {"on": Level.DEBUG, "trace": Level.TRACE}
_DISABLED_LEVEL: Final = max(Level) + 1
_DISK_ERRNOS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO)
_OPEN_FLAGS: Final = (
    os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOCTTY | os.O_CLOEXEC | os.O_NONBLOCK
)
"""O_NONBLOCK keeps `open` from hanging on a FIFO that has no reader."""
_LINE_BREAKS: Final = (0x2028, 0x2029)
_BIDI_CONTROLS: Final = (0x061C, 0x200E, 0x200F, *range(0x202A, 0x202F), *range(0x2066, 0x206A))
"""Bidirectional control characters, which could make a line display misleading text."""
_UNPRINTABLE: Final = dict.fromkeys(
    (*range(32), *range(127, 160), *_LINE_BREAKS, *_BIDI_CONTROLS, *range(0xD800, 0xE000)), "?"
)
_TIME_FORMATS: Final = {"off": "", "on": "%(asctime)s ", "hires": "%(asctime)s.%(msecs)03d "}


class DaemonLog:
    """A non-blocking log with per-subsystem routing and rate limiting."""

    def __init__(
        self,
        settings: LoggingSettings,
        *,
        name: str = "unisonod",
        node_id: int = 0,
        clock: Callable[[], float] = time.monotonic,
        syslog_socket: str = SYSLOG_SOCKET,
        stderr_format: logging.Formatter | None = None,
        text_chars_max: int = LOG_TEXT_CHARACTERS_MAX,
    ) -> None:
        """Open the targets. Raises OSError for an unusable log file, but not for absent syslog."""
        self._name = name
        self._stderr_format = stderr_format
        self._text_chars_max = text_chars_max
        self._node_id = node_id
        self._syslog_socket = syslog_socket
        self._rate_limit = RateLimit(clock)
        self._targets: dict[str, Target] = {}
        self._unused: dict[str, Target] = {}
        """Targets that are currently not routed to. They are kept to preserve the order of lines,
        since a new thread for the same file could overtake the old one.
        """
        self._loggers = {"": self._new_logger({})}
        """The logger for each subsystem. The key "" holds the default."""
        self.enabled_events: dict[LogEvent, tuple[LogMessage, Logger]] = {}
        """The events that at least one target accepts. The dict is updated in place, so callers can
        keep a reference to it and skip `on_log` for other events.
        """
        self.listener: Callable[[Level, str, str], None] = lambda _level, _subsystem, _text: None
        """Called for every `write`, regardless of level. It is not called for log events."""
        self.event_listener: Callable[[Log], None] = lambda _entry: None
        """Called for every log event that is written, so a flood of events does not reach it."""
        self.call_later: Callable[[float, Callable[[], None]], object] = (
            lambda _seconds, _callback: None
        )
        """Schedules a callback in the logging thread after a delay in seconds."""
        self.on_stall: Callable[[Log], None] = self.on_log
        """Called with an event that names a target whose write is hanging, or has resumed."""
        self._stalled: dict[str, int] = {}
        """For how many milliseconds each hanging target had been stuck when last checked."""
        self._is_polling_stalls = False
        try:
            self._configure(settings, at_startup=True)
        except OSError:
            self.close()
            raise

    def write(self, level: Level, subsystem: str, text: str, *, stacklevel: int = 1) -> None:
        """Log a message without rate limiting. `stacklevel` works as in the `logging` module."""
        self.listener(level, subsystem, text)
        logger = self._logger(subsystem)
        if level >= logger.level:
            file, line, function, _ = logger.findCaller(stacklevel=stacklevel + 1)
            truncated = text[: self._text_chars_max]
            record = LogRecord(subsystem, level, file, line, truncated, (), None, function)
            # Not `handle`: in Python 3.13.5, it drops what another logger's handler passes on.
            logger.callHandlers(record)

    def log_exception(self, subsystem: str, error: BaseException) -> None:
        """Log an unexpected exception and its traceback, one line per frame."""
        self.write(
            Level.CRIT, subsystem, f"{type(error).__name__}: {failure_text(error)}", stacklevel=2
        )
        # Unlike `extract_tb`, this does not read the source files.
        for frame, line in [*traceback.walk_tb(error.__traceback__)][-FRAMES_MAX:]:
            text = f"  {frame.f_code.co_filename}:{line} {frame.f_code.co_name}"
            self.write(Level.CRIT, subsystem, text, stacklevel=2)

    def on_log(self, entry: Log) -> None:
        """Log an event, unless it is disabled or rate-limited."""
        enabled = self.enabled_events.get(entry.event)
        if enabled is None:
            return
        suppressed = self._rate_limit.admit(entry)
        if suppressed is not None:
            self._write_event(entry, suppressed, *enabled)
            self._report_stalls()
        elif (seconds := self._rate_limit.wait_seconds(entry)) is not None:
            self.call_later(seconds, self.flush_suppressed)

    def flush_suppressed(self, *, force: bool = False) -> None:
        """Log the last suppressed event of each expired window, or of all windows if `force`."""
        for entry, suppressed in self._rate_limit.overdue(force=force):
            if (enabled := self.enabled_events.get(entry.event)) is not None:
                self._write_event(entry, suppressed, *enabled)

    def _write_event(self, entry: Log, suppressed: int, line: LogMessage, logger: Logger) -> None:
        """Log an event. The suppressed count gets its own line to keep the event searchable."""
        if suppressed:
            text = f"Suppressed {suppressed} messages similar to the next one"
            self.write(line.level, line.subsystem, text)
        self.event_listener(entry)
        text = line.text.format(a=entry.a, b=entry.b, text=entry.text)[:LOG_TEXT_CHARACTERS_MAX]
        # Use the event number as the line number, because it is stable across versions.
        location = ("log_events.py", int(entry.event))
        name = entry.event.name.lower()
        logger.callHandlers(
            logger.makeRecord(
                line.subsystem, line.level, *location, text, (), None, name, {"entry": entry}
            )
        )

    # -- targets -----------------------------------------------------------------------------------

    def configure(self, settings: LoggingSettings) -> None:
        """Apply new settings. If a new file cannot be opened, the previous one stays in use."""
        self._configure(settings, at_startup=False)
        self.reopen()

    def reopen(self) -> None:
        """Reopen log files that have been rotated."""
        for target in self._targets.values():
            target.reopen()

    def flush(self, seconds: float = LOG_FLUSH_SECONDS_MAX) -> bool:
        """Wait up to `seconds` for all queued lines to be written. Return False on timeout."""
        deadline = time.monotonic() + seconds
        targets = [*self._targets.values(), *self._unused.values()]
        return all(target.wait_idle(deadline - time.monotonic()) for target in targets)

    def disk_writes(self) -> list[DiskWriteStatus]:
        """Return the state of each target for the status report."""
        return [target.status() for target in self._targets.values()]

    def _report_stalls(self) -> None:
        """Report the start and the end of each stall. Only the end needs a timer."""
        pending = {each["path"]: each["pending_ms"] for each in self.disk_writes()}
        stalled = {path: ms for path, ms in pending.items() if ms >= SLOW_SECONDS * 1000}
        reported, self._stalled = self._stalled, stalled
        for path in sorted(reported.keys() - stalled.keys()):
            self.on_stall(Log(LogEvent.DISK_WRITE_SLOW, self._node_id, reported[path], path))
        for path in sorted(stalled.keys() - reported.keys()):
            self.on_stall(Log(LogEvent.DISK_WRITE_PENDING, self._node_id, stalled[path], path))
        if stalled and not self._is_polling_stalls:
            self._is_polling_stalls = True
            self.call_later(SLOW_SECONDS, self._poll_stalls)

    def _poll_stalls(self) -> None:
        self._is_polling_stalls = False
        self._report_stalls()

    def lost_lines(self) -> dict[str, int]:
        """Return the number of dropped lines for each target."""
        return {name: target.lost_lines for name, target in self._targets.items()}

    def close(self) -> None:
        """Flush for up to LOG_FLUSH_SECONDS_MAX, then close all targets except standard error."""
        self.flush_suppressed(force=True)
        self._loggers = {"": self._new_logger({})}
        self.enabled_events.clear()
        targets = [*self._targets.values(), *self._unused.values()]
        for target in targets:
            target.shutdown()
        if self.flush():
            for target in targets:
                target.stop()
        else:
            atexit.unregister(logging.shutdown)  # it would block on the hung target
        self._targets, self._unused = {}, {}

    def _configure(self, settings: LoggingSettings, *, at_startup: bool) -> None:
        subsystem_routes = routes(settings)
        if is_stderr_the_journal():  # syslog ends there as well, and carries the priority
            for route in subsystem_routes.values():
                if SYSLOG in route:
                    route.pop(STANDARD_ERROR, None)
        names = dict.fromkeys(name for route in subsystem_routes.values() for name in route)
        unused = [name for name in self._targets if name not in names]
        self._unused = {name: self._targets.pop(name) for name in unused} | self._unused
        for name in names:
            if name not in self._targets:
                self._targets[name] = self._take_unused(name) or Target(
                    name,
                    self._create_handler(name, at_startup=at_startup),
                    self._report_target_error,
                )
            target = self._targets[name]
            target.submit(partial(self._configure_handler, target.handler, name, settings))
        self._loggers = {
            subsystem: self._new_logger(route) for subsystem, route in subsystem_routes.items()
        }
        for target in self._unused.values():
            target.submit(target.handler.close)
        self.enabled_events.clear()
        for event, line in LOG_MESSAGES.items():
            logger = self._logger(line.subsystem)
            if line.level >= logger.level:
                self.enabled_events[event] = (line, logger)

    def _take_unused(self, name: str) -> Target | None:
        """Remove and return an unused target to reuse for `name`, or None.

        A file may take over another file's target, which then serves as the fallback if the new
        file cannot be opened.
        """
        others = filter(is_file, self._unused) if is_file(name) else ()
        for candidate in (name, *others):
            if target := self._unused.pop(candidate, None):
                target.name = name
                return target
        return None

    def _create_handler(self, name: str, *, at_startup: bool) -> logging.Handler:
        """Create the handler for a target.

        After start-up, files are opened lazily in the target's thread, because opening may be slow.
        At start-up a bad path raises OSError, but a full or failing disk does not.
        """
        if name == STANDARD_ERROR:
            return StandardError()
        if name == SYSLOG:
            return Syslog(self._syslog_socket)
        try:
            return LogFile(name, delay=not at_startup)
        except OSError as error:
            if error.errno not in _DISK_ERRNOS:
                raise
            return LogFile(name, delay=True)

    def _configure_handler(
        self, handler: logging.Handler, name: str, settings: LoggingSettings
    ) -> None:
        """Apply `settings` to a handler. This runs in the target's thread, after earlier lines."""
        if isinstance(handler, Syslog):
            handler.facility = Syslog.facility_names[settings.syslog_facility]
            handler.setFormatter(syslog_formatter(settings, self._name))
        elif isinstance(handler, LogFile):
            handler.baseFilename = name
            handler.setFormatter(file_formatter(settings, self._node_id, self._name))
        else:
            handler.setFormatter(self._stderr_format or stream_formatter(settings, self._node_id))

    def _new_logger(self, route: dict[str, Level]) -> Logger:
        min_level = min(route.values(), default=_DISABLED_LEVEL)
        logger = Logger("", min_level)  # noqa: LOG001  # one process may host several nodes
        for name, level in route.items():
            logger.addHandler(TargetHandler(self._targets[name], level))
        return logger

    def _logger(self, subsystem: str) -> Logger:
        return self._loggers.get(subsystem) or self._loggers[""]

    def _report_target_error(self, text: str) -> None:
        """Log a target's error to all targets. This runs in the failing target's thread."""
        logger = self._logger("MAIN")
        if logger.level <= Level.WARNING:
            logger.callHandlers(LogRecord("MAIN", Level.WARNING, __file__, 0, text, (), None))


def failure_text(error: BaseException) -> str:
    """Return a non-empty description of `error`, even if it has no message."""
    if isinstance(error, MemoryError):
        return "out of memory"
    return str(error) or type(error).__name__


# -- Which lines go where --------------------------------------------------------------------------


def routes(settings: LoggingSettings) -> dict[str, dict[str, Level]]:
    """Return each subsystem's targets and their minimum levels. The key "" is the default.

    This implements the logging and logger_subsys sections of corosync.conf(5). As in Corosync,
    standard error follows logfile_priority, and debug overrides both priorities.
    """
    by_subsystem = {section.subsystem: _route(section) for section in settings.subsystems}
    return {"": _route(settings), **by_subsystem}


def log_files(settings: LoggingSettings) -> list[str]:
    """Return the paths of all configured log files."""
    names = {name: None for route in routes(settings).values() for name in route}
    return [name for name in names if is_file(name)]


def is_file(name: str) -> bool:
    """Return True if the target `name` is a file."""
    return name not in (STANDARD_ERROR, SYSLOG)


def _route(settings: LogTargets) -> dict[str, Level]:
    debug = _DEBUG_LEVELS.get(settings.debug)
    file_level = debug or Level[settings.logfile_priority.upper()]
    route = {}
    if settings.to_stderr:
        route[STANDARD_ERROR] = file_level
    if settings.to_logfile and settings.logfile:
        route[str(Path(settings.logfile).absolute())] = file_level
    if settings.to_syslog:
        route[SYSLOG] = debug or Level[settings.syslog_priority.upper()]
    return route


# -- Writing without blocking ----------------------------------------------------------------------


class Target(QueueListener):
    """A log destination: a queue of records, and a thread that passes them to a handler.

    Dropped lines are counted, and the count is written at the position of the gap.
    """

    def __init__(
        self, name: str, handler: logging.Handler, on_error: Callable[[str], None]
    ) -> None:
        """Create an idle target. `on_error` is called from its thread with error messages."""
        self.lines = _RecordQueue()
        super().__init__(self.lines, handler)
        self.name = name
        self.handler = handler
        self._on_error = on_error
        self._failed = 0
        self._reported = 0
        """The number of lost lines that have already been reported."""
        self._last_error = ""
        self._quiet_until = 0.0
        self._writing_since: float | None = None
        self._last_ms = 0

    def start(self) -> None:
        """Start the thread unless it is running. After a failure, the next line retries."""
        if self._thread is None:
            try:
                super().start()
            except RuntimeError:
                self._thread = None

    @property
    def lost_lines(self) -> int:
        """The number of lines lost to a full queue or a write error."""
        return self._failed + self.lines.dropped

    def status(self) -> DiskWriteStatus:
        """Return the target's entry in the status report."""
        since = self._writing_since
        return {
            "path": self.name,
            "pending_ms": 0 if since is None else _milliseconds_since(since),
            "last_ms": self._last_ms,
            "error": self._last_error,
        }

    def submit(self, command: Callable[[], object]) -> None:
        """Queue a command to run in the writer thread. It is dropped if the queue is full."""
        if self.lines.qsize() < LOG_QUEUE_LINES_MAX + LOG_COMMANDS_MAX:
            self.lines.put(command)
            self.start()

    def reopen(self) -> None:
        """Queue a check for rotation, which reports an error if the file cannot be opened."""
        self.submit(self._reopen_and_report)

    def wait_idle(self, seconds: float) -> bool:
        """Wait up to `seconds` for the queue to drain. Return False on timeout."""
        done = self.lines.all_tasks_done
        with done:
            return done.wait_for(lambda: not self.lines.unfinished_tasks, max(0.0, seconds))

    def shutdown(self) -> None:
        """Ask the thread to close the handler and exit after the queued lines, without waiting."""
        self.lines.put(self.handler.close)
        self.enqueue_sentinel()
        self.start()

    # -- writer thread -----------------------------------------------------------------------------

    def handle(self, record: LogRecord | Callable[[], object]) -> None:
        """Report any lost lines, then write a record or run a command."""
        gap_reported = self._report_gap()
        if not isinstance(record, LogRecord):
            record()
        elif not (gap_reported and self._write(record)):
            self._failed += 1
            return
        if self.lines.empty():  # report a trailing gap even if no further line arrives
            self.lines.dropped_before = self.lines.dropped
            self._report_gap()

    def _report_gap(self) -> bool:
        lost = self._failed + self.lines.dropped_before
        missing = lost - self._reported
        if missing:
            text = f"Lost {missing} log lines here: the queue was full or a write failed"
            if not self._write(LogRecord("MAIN", Level.WARNING, __file__, 0, text, (), None)):
                return False
            self._reported = lost
        return True

    def _write(self, record: LogRecord) -> bool:
        since = self._writing_since = time.monotonic()
        try:
            return self._emit(record)
        finally:
            self._writing_since, self._last_ms = None, _milliseconds_since(since)

    def _emit(self, record: LogRecord) -> bool:
        problem = self._try_reopen()
        try:
            self.handler.emit(record)
        except Exception as error:  # noqa: BLE001  # the writer thread must survive
            if not (isinstance(self.handler, Syslog) and isinstance(error, FileNotFoundError)):
                # A missing syslog socket is not an error, since the other targets still work.
                reason = getattr(error, "strerror", None) or repr(error)
                problem = problem or f"is losing lines: {reason}"
            self._report_error(problem)
            return False
        self._report_error(problem)
        return True

    def _reopen_and_report(self) -> None:
        if problem := self._try_reopen():  # an explicit reopen always reports failure
            self._last_error = problem
            self._on_error(f"Log target {self.name} {problem}")

    def _try_reopen(self) -> str:
        """Reopen the file if it was rotated. Return an error message, or "" on success."""
        if isinstance(self.handler, LogFile):
            try:
                self.handler.reopen()
            except OSError as error:
                fallback = "; still writing to the previous file" if self.handler.stream else ""
                return f"cannot be opened: {error.strerror}{fallback}"
        return ""

    def _report_error(self, problem: str) -> None:
        """Report an error when it first occurs, at most once per LOG_WINDOW_SECONDS."""
        if problem != self._last_error:
            self._last_error = problem
            now = time.monotonic()
            if problem and now >= self._quiet_until:
                self._quiet_until = now + LOG_WINDOW_SECONDS
                self._on_error(f"Log target {self.name} {problem}")


class TargetHandler(QueueHandler):
    """A handler that queues unformatted records for a target's thread."""

    def __init__(self, target: Target, level: int) -> None:
        super().__init__(target.lines)
        self.setLevel(level)
        self._target = target

    def prepare(self, record: LogRecord) -> LogRecord:
        """Return the record unchanged, since it is never pickled or modified."""
        return record

    def enqueue(self, record: LogRecord) -> None:
        """Queue the record without blocking, and make sure that the thread is running."""
        super().enqueue(record)
        self._target.start()


class _RecordQueue(Queue[Any]):
    """A bounded queue that counts dropped records and remembers where they were dropped."""

    def __init__(self) -> None:
        super().__init__()
        self.dropped = 0
        self.dropped_before = 0
        """The value of `dropped` when the most recently dequeued item was enqueued."""

    def put_nowait(self, item: LogRecord | None) -> None:
        if item is None or self.qsize() < LOG_QUEUE_LINES_MAX:
            self.put(item)
        else:
            with self.mutex:
                self.dropped += 1

    def _put(self, item: object) -> None:
        self.queue.append((self.dropped, item))

    def _get(self) -> object:
        self.dropped_before, item = self.queue.popleft()
        return item


def _milliseconds_since(start: float) -> int:
    return round((time.monotonic() - start) * 1000)


class LineStream:
    """An unbuffered text stream over a file descriptor.

    With a buffer, lines that failed on a full disk would be counted as lost and still be written
    later. A stuck write would also hold the buffer's lock, which the interpreter waits for at exit.
    """

    __slots__ = ("_descriptor", "_is_torn")

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._is_torn = False

    def write(self, line: str) -> None:
        """Write a complete line, first terminating any partial one. Raises OSError on failure."""
        data = memoryview(b"\n" * self._is_torn + line.encode())
        remaining = data
        try:
            while remaining:
                try:
                    remaining = remaining[os.write(self._descriptor, remaining) :]
                except BlockingIOError:
                    poll = select.poll()
                    poll.register(self._descriptor, select.POLLOUT)
                    poll.poll()
        finally:
            if len(remaining) < len(data):
                self._is_torn = bool(remaining)

    def fileno(self) -> int:
        return self._descriptor

    def flush(self) -> None:
        """Do nothing, since the stream is unbuffered."""

    def close(self) -> None:
        """Close the descriptor, ignoring errors from a full or unavailable file system."""
        with contextlib.suppress(OSError):
            os.close(self._descriptor)


class _RaisingHandler(logging.Handler):
    """A handler mixin that propagates errors to `Target` instead of printing them."""

    def handleError(self, record: LogRecord) -> None:  # noqa: N802  # overrides logging.Handler
        raise  # noqa: PLE0704  # called from an except block


class StandardError(_RaisingHandler, logging.StreamHandler[LineStream]):
    """A handler that writes to file descriptor 2, following any redirection."""

    def __init__(self) -> None:
        # If stderr was closed at start-up, descriptor 2 may now belong to an unrelated file.
        has_stderr = sys.__stderr__ is not None
        super().__init__(LineStream(2 if has_stderr else os.open(os.devnull, os.O_WRONLY)))


class LogFile(_RaisingHandler, logging.FileHandler):
    """A file handler that detects rotation by checking the path before each line.

    Unlike `WatchedFileHandler`, it keeps the old file open until the new one has been opened.
    """

    def _open(self) -> Any:
        path = self.baseFilename
        try:
            descriptor = os.open(path, _OPEN_FLAGS, FILE_MODE)
        except FileNotFoundError:
            with contextlib.suppress(OSError):  # the second open reports the error
                Path(path).parent.mkdir(DIRECTORY_MODE)
            descriptor = os.open(path, _OPEN_FLAGS, FILE_MODE)
        return LineStream(descriptor)

    def reopen(self) -> None:
        """Reopen the file if it was rotated. On OSError the previous file stays in use."""
        previous = self.stream
        if previous is None or not is_same_file(previous.fileno(), self.baseFilename):
            self.stream = self._open()
            if previous is not None:
                previous.close()


def is_same_file(descriptor: int, path: str) -> bool:
    """Return True if `descriptor` and `path` refer to the same file."""
    try:
        return os.path.samestat(os.fstat(descriptor), Path(path).stat())
    except OSError:
        return False


class Syslog(_RaisingHandler, SysLogHandler):
    """A handler for the local syslog socket that reconnects after syslog restarts."""

    append_nul = False
    priority_map = {name: name for name in LEVEL_NAMES.values()} | {
        "debug": "info",  # syslog daemons drop debug lines
        "trace": "info",
    }

    def __init__(self, path: str) -> None:
        super().__init__(path, socktype=SOCK_DGRAM)


# -- The format of a line --------------------------------------------------------------------------


def stream_formatter(settings: LoggingSettings, node_id: int) -> Formatter:
    """Return the formatter for standard error."""
    if settings.format == "json":
        return _JsonFormatter(settings, node_id)
    return _TextFormatter(f"{_TIME_FORMATS[settings.timestamp]}%(levelname)-7s ", settings)


def file_formatter(settings: LoggingSettings, node_id: int, daemon: str) -> Formatter:
    """Return the formatter for log files, whose lines include the PID, host and daemon name."""
    if settings.format == "json":
        return _JsonFormatter(settings, node_id)
    origin = f"[%(process)d] {socket.gethostname().replace('%', '%%')} {daemon} "
    return _TextFormatter(f"{_TIME_FORMATS[settings.timestamp]}{origin}%(levelname)-7s ", settings)


def syslog_formatter(settings: LoggingSettings, daemon: str) -> Formatter:
    """Return the formatter for syslog, which adds the time and host name itself."""
    return _TextFormatter(f"{daemon}[%(process)d]:   ", settings)


class _TextFormatter(Formatter):
    """Formats lines like `Nov 21 01:23:31.114 notice  [TOTEM ] text`, with a custom prefix."""

    def __init__(self, prefix: str, settings: LoggingSettings) -> None:
        shown = {
            "%(filename)s": settings.fileline,
            "%(funcName)s": settings.function_name,
            "%(lineno)d": settings.fileline,
        }
        location = ":".join(field for field, is_shown in shown.items() if is_shown)
        body = f"{location} %(message)s" if location else "%(message)s"
        super().__init__(f"{prefix}[%(name)-6.6s] {body}", "%b %d %H:%M:%S")

    def format(self, record: LogRecord) -> str:
        record.levelname = LEVEL_NAMES[record.levelno]
        return super().format(record).translate(_UNPRINTABLE)


class _JsonFormatter(Formatter):
    def __init__(self, settings: LoggingSettings, node_id: int) -> None:
        super().__init__()
        self._node_id = node_id
        self._has_location = settings.fileline or settings.function_name

    def format(self, record: LogRecord) -> str:
        entry = getattr(record, "entry", None)
        seconds, microseconds = divmod(round(record.created * 1e6), 1_000_000)
        timestamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))
        fields: dict[str, object] = {
            "time": f"{timestamp}.{microseconds:06}+00:00",
            "level": LEVEL_NAMES[record.levelno],
            "subsystem": record.name,
            "event": entry.event.name.lower() if entry else None,
            "a": entry.a if entry else None,
            "b": entry.b if entry else None,
            "text": record.getMessage().translate(_UNPRINTABLE),
            "pid": record.process,
            "node": self._node_id,
        }
        if self._has_location:
            fields |= {
                "file": record.filename, "function": record.funcName, "line": record.lineno,
            }  # fmt: skip
        return json.dumps(fields)
