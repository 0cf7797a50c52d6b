"""Log targets for standard error, files and syslog.

Each `Target` has a bounded queue and a writer thread, so logging never blocks and a hung target
affects only its own thread. Dropped lines are counted, and the count is written at the position of
the gap.
"""

import contextlib
import logging
import os
import select
import sys
import time
from collections.abc import Callable
from logging import LogRecord
from logging.handlers import QueueHandler, QueueListener, SysLogHandler
from pathlib import Path
from queue import Queue
from socket import SOCK_DGRAM
from typing import TYPE_CHECKING, Any, Final

from unisono._base.limits import LOG_COMMANDS_MAX, LOG_QUEUE_LINES_MAX, LOG_WINDOW_SECONDS
from unisono._base.log_events import Level
from unisono._daemon.logs.formats import LEVEL_NAMES

if TYPE_CHECKING:
    from unisono._base.control import DiskWriteStatus

FILE_MODE: Final = 0o640
DIRECTORY_MODE: Final = 0o755
_FLAGS: Final = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOCTTY | os.O_CLOEXEC | os.O_NONBLOCK
"""O_NONBLOCK keeps `open` from hanging on a FIFO that has no reader."""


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
            descriptor = os.open(path, _FLAGS, FILE_MODE)
        except FileNotFoundError:
            with contextlib.suppress(OSError):  # the second open reports the error
                Path(path).parent.mkdir(DIRECTORY_MODE)
            descriptor = os.open(path, _FLAGS, FILE_MODE)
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


class Target(QueueListener):
    """A log destination: a queue of records, and a thread that passes them to a handler."""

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

    def status(self) -> "DiskWriteStatus":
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


def _milliseconds_since(start: float) -> int:
    return round((time.monotonic() - start) * 1000)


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
