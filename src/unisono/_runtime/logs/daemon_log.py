"""The log: log events and sentences as lines, to standard error, files and syslog.

Interface:   `write`, `on_log`; `configure`, `reopen`, `flush`, `close`.
Corosync:    corosync exec/logsys.c; corosync.conf(5), section logging.
Invariants:  who logs never waits; a log event that comes too often is told a few times and then
             counted, and one that nobody wants makes no record; a change of settings loses no line.
"""

import atexit
import errno
import logging
import time
import traceback
from collections.abc import Callable
from functools import partial
from logging import Logger, LogRecord
from typing import Final

from unisono._base.config.settings import LoggingSettings
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._runtime.limits import LOG_FLUSH_SECONDS_MAX, LOG_TEXT_CHARACTERS_MAX
from unisono._runtime.logs.formats import format_of_file, format_of_stream, format_of_syslog
from unisono._runtime.logs.log_messages import LOG_MESSAGES, Level, LogMessage
from unisono._runtime.logs.rate_limit import RateLimit
from unisono._runtime.logs.routes import STANDARD_ERROR, SYSLOG, is_file, routes
from unisono._runtime.logs.targets import LogFile, StandardError, Syslog, Target, ToTarget

SYSLOG_SOCKET: Final = "/dev/log"
FRAMES_MAX: Final = 20
_NEVER: Final = max(Level) + 1
_DISK_TROUBLE: Final = (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO)


def failure_text(error: BaseException) -> str:
    """What went wrong, never empty: some exceptions have no text of their own."""
    if isinstance(error, MemoryError):
        return "out of memory"
    return str(error) or type(error).__name__


class DaemonLog:
    """The daemon's log."""

    def __init__(
        self,
        settings: LoggingSettings,
        *,
        name: str = "unisonod",
        node_id: int = 0,
        clock: Callable[[], float] = time.monotonic,
        syslog_socket: str = SYSLOG_SOCKET,
    ) -> None:
        """OSError when a log file cannot be opened; an absent syslog is no error."""
        self._name = name
        self._node_id = node_id
        self._syslog_socket = syslog_socket
        self._rate_limit = RateLimit(clock)
        self._targets: dict[str, Target] = {}
        self._unused: dict[str, Target] = {}
        """No route leads to them at present. They are kept for the order of lines: a second thread
        for the same file could be faster than the first."""
        self._loggers = {"": self._new_logger({})}
        """By subsystem, and "" for all others."""
        self.told: dict[LogEvent, tuple[LogMessage, Logger]] = {}
        """Log events that any target wants, always in this dict: others need not come here."""
        self.listener: Callable[[Level, str, str], None] = lambda _level, _subsystem, _text: None
        """Hears every sentence that is written, of any level; log events it does not hear."""
        self.later: Callable[[float, Callable[[], None]], object] = lambda _seconds, _what: None
        """Calls something after so many seconds, in the thread that logs."""
        try:
            self._configure(settings, is_start=True)
        except OSError:
            self.close()
            raise

    def write(self, level: Level, subsystem: str, text: str, *, stacklevel: int = 1) -> None:
        """One line, whatever came before; `stacklevel` 2 gives the caller's caller as its place."""
        self.listener(level, subsystem, text)
        logger = self._logger(subsystem)
        if level >= logger.level:
            file, line, function, _ = logger.findCaller(stacklevel=stacklevel + 1)
            cut = text[:LOG_TEXT_CHARACTERS_MAX]
            logger.handle(LogRecord(subsystem, level, file, line, cut, (), None, function))

    def failure(self, subsystem: str, error: BaseException) -> None:
        """An error nobody expected, with where it came from: one line a frame."""
        self.write(
            Level.CRIT, subsystem, f"{type(error).__name__}: {failure_text(error)}", stacklevel=2
        )
        for frame in traceback.extract_tb(error.__traceback__)[-FRAMES_MAX:]:
            text = f"  {frame.filename}:{frame.lineno} {frame.name}"
            self.write(Level.CRIT, subsystem, text, stacklevel=2)

    def on_log(self, entry: Log) -> None:
        """The line of a log event, if it has one and has not come too often lately."""
        found = self.told.get(entry.event)
        if found is None:
            return
        untold = self._rate_limit.admit(entry)
        if untold is not None:
            self._write_event(entry, untold, *found)
        elif (seconds := self._rate_limit.wait_seconds(entry)) is not None:
            self.later(seconds, self.settle)

    def settle(self, *, at_end: bool = False) -> None:
        """Write the last lines of those that came too often, as soon as they may be written."""
        for entry, untold in self._rate_limit.overdue(at_end=at_end):
            if (found := self.told.get(entry.event)) is not None:
                self._write_event(entry, untold, *found)

    def _write_event(self, entry: Log, untold: int, line: LogMessage, logger: Logger) -> None:
        """The line as it always is, for who looks for it; before it the number of those untold."""
        if untold:
            text = f"{untold} more lines like the next one were not logged"
            self.write(line.level, line.subsystem, text)
        text = line.text.format(a=entry.a, b=entry.b, text=entry.text)[:LOG_TEXT_CHARACTERS_MAX]
        # Numbers of log events never change: better to search for than lines of a version.
        place = ("log_events.py", int(entry.event))
        name = entry.event.name.lower()
        logger.handle(
            logger.makeRecord(
                line.subsystem, line.level, *place, text, (), None, name, {"entry": entry}
            )
        )

    # -- targets -----------------------------------------------------------------------------------

    def configure(self, settings: LoggingSettings) -> None:
        """Go on with other settings; a file that cannot be opened leaves the one before in use."""
        self._configure(settings, is_start=False)
        self.reopen()

    def reopen(self) -> None:
        """Open files anew where their paths lead elsewhere now: they were rotated."""
        for target in self._targets.values():
            target.reopen()

    def flush(self, seconds: float = LOG_FLUSH_SECONDS_MAX) -> bool:
        """Wait until everything is written; False when that takes longer."""
        end = time.monotonic() + seconds
        targets = [*self._targets.values(), *self._unused.values()]
        return all(target.is_idle_within(end - time.monotonic()) for target in targets)

    def lost_lines(self) -> dict[str, int]:
        """Lines that were not written, by target."""
        return {name: target.lost_lines for name, target in self._targets.items()}

    def close(self) -> None:
        """Write what waits, for LOG_FLUSH_SECONDS_MAX at most, and close all but standard error."""
        self.settle(at_end=True)
        self._loggers = {"": self._new_logger({})}
        self.told.clear()
        targets = [*self._targets.values(), *self._unused.values()]
        for target in targets:
            target.end()
        if self.flush():
            for target in targets:
                target.stop()
        else:
            atexit.unregister(logging.shutdown)  # it would close, and wait for, what hangs
        self._targets, self._unused = {}, {}

    def _configure(self, settings: LoggingSettings, *, is_start: bool) -> None:
        wanted = routes(settings)
        names = dict.fromkeys(name for route in wanted.values() for name in route)
        unused = [name for name in self._targets if name not in names]
        self._unused = {name: self._targets.pop(name) for name in unused} | self._unused
        for name in names:
            if name not in self._targets:
                self._targets[name] = self._take_unused(name) or Target(
                    name, self._handler(name, is_start=is_start), self._tell_trouble
                )
            target = self._targets[name]
            target.order(partial(self._adapt, target.handler, name, settings))
        self._loggers = {owner: self._new_logger(route) for owner, route in wanted.items()}
        for target in self._unused.values():
            target.order(target.handler.close)
        self.told.clear()
        for event, line in LOG_MESSAGES.items():
            logger = self._logger(line.subsystem)
            if line.level >= logger.level:
                self.told[event] = (line, logger)

    def _take_unused(self, name: str) -> Target | None:
        """The same target, or that of another file, which goes on if this one cannot be opened."""
        others = filter(is_file, self._unused) if is_file(name) else ()
        for before in (name, *others):
            if target := self._unused.pop(before, None):
                target.name = name
                return target
        return None

    def _handler(self, name: str, *, is_start: bool) -> logging.Handler:
        """Files are opened at once only at the start: they may lie where that takes long.

        OSError when the path is wrong. A disk that is full or fails keeps no daemon from starting.
        """
        if name == STANDARD_ERROR:
            return StandardError()
        if name == SYSLOG:
            return Syslog(self._syslog_socket)
        try:
            return LogFile(name, delay=not is_start)
        except OSError as error:
            if error.errno not in _DISK_TROUBLE:
                raise
            return LogFile(name, delay=True)

    def _adapt(self, handler: logging.Handler, name: str, settings: LoggingSettings) -> None:
        """Let a handler follow the settings; in its thread, after the lines of before."""
        if isinstance(handler, Syslog):
            handler.facility = Syslog.facility_names[settings.syslog_facility]
            handler.setFormatter(format_of_syslog(settings, self._name))
        elif isinstance(handler, LogFile):
            handler.baseFilename = name
            handler.setFormatter(format_of_file(settings, self._node_id, self._name))
        else:
            handler.setFormatter(format_of_stream(settings, self._node_id))

    def _new_logger(self, route: dict[str, Level]) -> Logger:
        least = min(route.values(), default=_NEVER)
        logger = Logger("", least)  # noqa: LOG001  one process may have several nodes, and logs
        for name, level in route.items():
            logger.addHandler(ToTarget(self._targets[name], level))
        return logger

    def _logger(self, subsystem: str) -> Logger:
        return self._loggers.get(subsystem) or self._loggers[""]

    def _tell_trouble(self, text: str) -> None:
        """One target's trouble, to all; called by that target's thread."""
        logger = self._logger("MAIN")
        if logger.level <= Level.WARNING:
            logger.handle(LogRecord("MAIN", Level.WARNING, __file__, 0, text, (), None))
