"""The daemon's log, which routes events and free-form messages to stderr, files and syslog.

Logging never blocks. Frequent events are rate-limited, events that no target accepts create no
record, and reconfiguration loses no lines. See Corosync's exec/logsys.c and the logging section of
corosync.conf(5).
"""

import atexit
import errno
import logging
import time
import traceback
from collections.abc import Callable
from functools import partial
from logging import Logger, LogRecord
from typing import TYPE_CHECKING, Final

from unisono._base.config.log_settings import LoggingSettings
from unisono._base.limits import LOG_FLUSH_SECONDS_MAX, LOG_TEXT_CHARACTERS_MAX
from unisono._base.log_events import LOG_MESSAGES, Level, Log, LogEvent, LogMessage
from unisono._daemon.disk_writer import SLOW_SECONDS
from unisono._daemon.logs.formats import file_formatter, stream_formatter, syslog_formatter
from unisono._daemon.logs.rate_limit import RateLimit
from unisono._daemon.logs.routes import STANDARD_ERROR, SYSLOG, is_file, routes
from unisono._daemon.logs.targets import LogFile, StandardError, Syslog, Target, TargetHandler
from unisono._os.linux.notify import is_stderr_the_journal

if TYPE_CHECKING:
    from unisono._base.control import DiskWriteStatus

SYSLOG_SOCKET: Final = "/dev/log"
FRAMES_MAX: Final = 20
_DISABLED_LEVEL: Final = max(Level) + 1
_DISK_ERRNOS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO)


def failure_text(error: BaseException) -> str:
    """Return a non-empty description of `error`, even if it has no message."""
    if isinstance(error, MemoryError):
        return "out of memory"
    return str(error) or type(error).__name__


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
            logger.handle(LogRecord(subsystem, level, file, line, truncated, (), None, function))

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
        logger.handle(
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

    def disk_writes(self) -> "list[DiskWriteStatus]":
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
            logger.handle(LogRecord("MAIN", Level.WARNING, __file__, 0, text, (), None))
