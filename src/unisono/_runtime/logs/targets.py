"""Targets: standard error, files and syslog, each with a bounded queue and a thread that writes.

Interface:   `Target` is a `QueueListener` for one handler; `QueueHandler`s fill its `lines`.
Invariants:  whoever logs never waits; lines that are lost are counted, and the count is written
             where they are missing; what hangs is left to its thread.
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
from typing import Any, Final

from unisono._base.limits import LOG_WINDOW_SECONDS
from unisono._runtime.limits import LOG_ORDERS_MAX, LOG_QUEUE_LINES_MAX
from unisono._runtime.logs.formats import LEVEL_NAMES
from unisono._runtime.logs.log_messages import Level

FILE_MODE: Final = 0o640
DIRECTORY_MODE: Final = 0o755
_FLAGS: Final = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOCTTY | os.O_CLOEXEC | os.O_NONBLOCK
"""Not blocking: a pipe without a reader cannot hold up the opening."""


class LineStream:
    """A descriptor as a stream without buffer: a line is written or lost when `write` returns.

    In a buffer, lines of a full disk would be counted as lost and written later, and a stuck write
    would keep the buffer's lock, for which the interpreter waits at its end.
    """

    __slots__ = ("_descriptor", "_is_torn")

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._is_torn = False

    def write(self, line: str) -> None:
        """Write it whole, on a line of its own whatever became of the one before. OSError."""
        data = memoryview(b"\n" * self._is_torn + line.encode())
        left = data
        try:
            while left:
                try:
                    left = left[os.write(self._descriptor, left) :]
                except BlockingIOError:
                    poll = select.poll()
                    poll.register(self._descriptor, select.POLLOUT)
                    poll.poll()
        finally:
            if len(left) < len(data):
                self._is_torn = bool(left)

    def fileno(self) -> int:
        """The descriptor."""
        return self._descriptor

    def flush(self) -> None:
        """There is nothing to flush."""

    def close(self) -> None:
        """Let go; what a full or lost file system says at the end changes nothing."""
        with contextlib.suppress(OSError):
            os.close(self._descriptor)


class _Raising(logging.Handler):
    """Lets `Target` hear of errors: the standard library's handlers print them."""

    def handleError(self, record: LogRecord) -> None:  # noqa: N802  logging's name
        raise  # noqa: PLE0704  called while the error is handled


class StandardError(_Raising, logging.StreamHandler[LineStream]):
    """Descriptor 2, whatever it leads to at the moment."""

    def __init__(self) -> None:
        # It was closed at start: whoever has the number now is not meant.
        is_there = sys.__stderr__ is not None
        super().__init__(LineStream(2 if is_there else os.open(os.devnull, os.O_WRONLY)))


class LogFile(_Raising, logging.FileHandler):
    """A file that may be moved away at any time: the path is looked at before each line.

    As `WatchedFileHandler`, which however closes the old file before it can open the new one.
    """

    def _open(self) -> Any:
        path = self.baseFilename
        try:
            descriptor = os.open(path, _FLAGS, FILE_MODE)
        except FileNotFoundError:
            with contextlib.suppress(OSError):  # the second try says what is wrong
                Path(path).parent.mkdir(DIRECTORY_MODE)
            descriptor = os.open(path, _FLAGS, FILE_MODE)
        return LineStream(descriptor)

    def reopen(self) -> None:
        """Change to the file that the path leads to now; OSError leaves the one before in use."""
        before = self.stream
        if before is None or not is_at(before.fileno(), self.baseFilename):
            self.stream = self._open()
            if before is not None:
                before.close()


def is_at(descriptor: int, path: str) -> bool:
    """Whether the open file is still the one that `path` leads to."""
    try:
        return os.path.samestat(os.fstat(descriptor), Path(path).stat())
    except OSError:
        return False


class Syslog(_Raising, SysLogHandler):
    """The local syslog; connected again when it was restarted."""

    append_nul = False
    priority_map = {name: name for name in LEVEL_NAMES.values()} | {
        "debug": "info",  # syslog daemons drop debug lines
        "trace": "info",
    }

    def __init__(self, path: str) -> None:
        super().__init__(path, socktype=SOCK_DGRAM)


class _Lines(Queue[Any]):
    """Counts the records for which it has no space, and knows how many went before each other."""

    def __init__(self) -> None:
        super().__init__()
        self.refused = 0
        self.refused_before = 0
        """As it was when the record was put that was taken last."""

    def put_nowait(self, item: LogRecord | None) -> None:
        if item is None or self.qsize() < LOG_QUEUE_LINES_MAX:
            self.put(item)
        else:
            with self.mutex:
                self.refused += 1

    def _put(self, item: object) -> None:
        self.queue.append((self.refused, item))

    def _get(self) -> object:
        self.refused_before, item = self.queue.popleft()
        return item


class Target(QueueListener):
    """One target: the queue of its lines, and the thread that writes them with its handler."""

    def __init__(self, name: str, handler: logging.Handler, tell: Callable[[str], None]) -> None:
        """`tell` hears of troubles, in the thread."""
        self.lines = _Lines()
        super().__init__(self.lines, handler)
        self.name = name
        self.handler = handler
        self._tell = tell
        self._failed = 0
        self._told = 0
        """How many of the lost lines have been told of."""
        self._trouble = ""
        self._quiet_until = 0.0

    def start(self) -> None:
        """Start the thread if there is none; when that is refused, the next line tries again."""
        if self._thread is None:
            try:
                super().start()
            except RuntimeError:
                self._thread = None

    @property
    def lost_lines(self) -> int:
        """Lines that were not written, for whatever reason."""
        return self._failed + self.lines.refused

    def order(self, what: Callable[[], object]) -> None:
        """Have something done between two lines, unless too much waits already."""
        if self.lines.qsize() < LOG_QUEUE_LINES_MAX + LOG_ORDERS_MAX:
            self.lines.put(what)
            self.start()

    def reopen(self) -> None:
        """Look whether another file is meant now, and tell when it cannot be opened."""
        self.order(self._look)

    def is_idle_within(self, seconds: float) -> bool:
        """Wait until all is written; False when that takes longer."""
        done = self.lines.all_tasks_done
        with done:
            return done.wait_for(lambda: not self.lines.unfinished_tasks, max(0.0, seconds))

    def end(self) -> None:
        """Let the thread end when all is written; nobody waits for it."""
        self.lines.put(self.handler.close)
        self.enqueue_sentinel()
        self.start()

    # -- in the thread -----------------------------------------------------------------------------

    def handle(self, record: LogRecord | Callable[[], object]) -> None:
        """Write one line, and before it how many are missing."""
        is_whole = self._fill_gap()
        if not isinstance(record, LogRecord):
            record()
        elif not (is_whole and self._write(record)):
            self._failed += 1
            return
        if self.lines.empty():  # say what is missing also when nothing more comes
            self.lines.refused_before = self.lines.refused
            self._fill_gap()

    def _fill_gap(self) -> bool:
        lost = self._failed + self.lines.refused_before
        missing = lost - self._told
        if missing:
            text = f"Lines missing here: {missing} that came too fast or could not be written"
            if not self._write(LogRecord("MAIN", Level.WARNING, __file__, 0, text, (), None)):
                return False
            self._told = lost
        return True

    def _write(self, record: LogRecord) -> bool:
        trouble = self._reopened()
        try:
            self.handler.emit(record)
        except Exception as error:  # noqa: BLE001  a thread that ended would write nothing more
            if not (isinstance(self.handler, Syslog) and isinstance(error, FileNotFoundError)):
                # A host without syslog is nothing to complain about: the other targets remain.
                reason = getattr(error, "strerror", None) or repr(error)
                trouble = trouble or f"loses lines: {reason}"
            self._note(trouble)
            return False
        self._note(trouble)
        return True

    def _look(self) -> None:
        if trouble := self._reopened():  # told each time: somebody has asked
            self._trouble = trouble
            self._tell(f"Log target {self.name} {trouble}")

    def _reopened(self) -> str:
        """What is wrong, or nothing."""
        if isinstance(self.handler, LogFile):
            try:
                self.handler.reopen()
            except OSError as error:
                kept = "; the file before stays in use" if self.handler.stream else ""
                return f"cannot be opened: {error.strerror}{kept}"
        return ""

    def _note(self, trouble: str) -> None:
        """Tell of a trouble when it begins, and not all the time."""
        if trouble != self._trouble:
            self._trouble = trouble
            now = time.monotonic()
            if trouble and now >= self._quiet_until:
                self._quiet_until = now + LOG_WINDOW_SECONDS
                self._tell(f"Log target {self.name} {trouble}")


class ToTarget(QueueHandler):
    """Hands records over as they are: the target's thread puts them into words."""

    def __init__(self, target: Target, level: int) -> None:
        super().__init__(target.lines)
        self.setLevel(level)
        self._target = target

    def prepare(self, record: LogRecord) -> LogRecord:
        """Nothing to prepare: records stay in this process, and nobody changes them."""
        return record

    def enqueue(self, record: LogRecord) -> None:
        """Never waits."""
        super().enqueue(record)
        self._target.start()
