"""Background writing of small state files, so that the event loop never waits for a disk.

Only the latest value matters, so at most one write is in flight and one is queued. A slow write is
reported while it is still in flight, since it may never return.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, Generic, NamedTuple, TypeVar

from unisono._base.errors import UnisonoError
from unisono._base.log_events import Log, LogEvent
from unisono._os.trusted_path import errno_hint

if TYPE_CHECKING:
    from unisono._base.control import DiskWriteStatus

SLOW_SECONDS: Final = 1.0
"""Duration after which a write is reported as slow. The report repeats at doubling intervals."""
RETRY_SECONDS: Final = 1.0
"""Delay before a failed write is retried."""
CLOSE_SECONDS_MAX: Final = 2.0
"""How long `flush` waits for the disk."""
_Value = TypeVar("_Value")


class _Write(NamedTuple):
    started_at: float
    error: "Future[str]"


class DiskWriter(Generic[_Value]):
    """A writer that keeps one file up to date from a background thread.

    Args:
        path: The file, for messages.
        write: Durably stores a value, or raises OSError or UnisonoError. It runs in another thread.
        on_result: Called in the event loop after each attempt, with the value and an error message,
            which is empty on success.
        node_id: The ID of this node, for log events.
        on_log: Called with each log event.
        retries: Whether to retry a failed write. If so, a repeated error is reported only once.
    """

    def __init__(
        self,
        path: Path,
        write: Callable[[_Value], None],
        on_result: Callable[[_Value, str], None],
        *,
        node_id: int,
        on_log: Callable[[Log], None],
        retries: bool = True,
    ) -> None:
        self._path = path
        self._retries = retries
        self._write = write
        self._on_result = on_result
        self._node_id = node_id
        self._on_log = on_log
        self._loop = asyncio.get_running_loop()
        self._queued: _Value | None = None
        self._in_flight: _Write | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._last_ms = 0
        self._last_result: tuple[_Value, str] | None = None
        self._is_closed = False
        self.error = ""
        """The error of the last attempt, or "" if it succeeded."""

    def submit(self, value: _Value) -> None:
        """Store `value` in the background, replacing any value that is still queued."""
        self._queued = value
        if self._in_flight is None and not self._is_closed:
            self._start_next()

    def write_blocking(self, value: _Value) -> str:
        """Store `value` and return an error message or "". Use this only during start-up."""
        write = self._spawn(value)
        seconds = SLOW_SECONDS
        while not wait([write.error], seconds).done:
            self._log(LogEvent.DISK_WRITE_PENDING, self._elapsed_ms(write))
            seconds *= 2
        self._record_duration(write)
        return write.error.result()

    def close(self) -> None:
        """Stop retrying and reporting. A write in flight continues. This is idempotent."""
        self._is_closed = True
        self._cancel_timer()

    def flush(self) -> bool:
        """Close the writer, and block for a limited time to store the latest value.

        Return False if a write is still in flight.
        """
        if not self._is_closed:
            self.close()
            deadline = self._loop.time() + CLOSE_SECONDS_MAX
            self._wait_until(deadline)
            if self._is_idle and self._queued is not None:
                self._in_flight = self._spawn(self._queued)
                self._wait_until(deadline)
        return self._is_idle

    def status(self) -> "DiskWriteStatus":
        """Return the file's entry in the status report."""
        return {
            "path": str(self._path),
            "pending_ms": 0 if self._in_flight is None else self._elapsed_ms(self._in_flight),
            "last_ms": self._last_ms,
            "error": self.error,
        }

    @property
    def _is_idle(self) -> bool:
        return self._in_flight is None or self._in_flight.error.done()

    def _wait_until(self, deadline: float) -> None:
        write = self._in_flight
        if write is not None and not wait([write.error], deadline - self._loop.time()).done:
            self._log(LogEvent.DISK_WRITE_PENDING, self._elapsed_ms(write))

    def _start_next(self) -> None:
        self._cancel_timer()
        value, self._queued = self._queued, None
        if value is None:
            return
        write = self._in_flight = self._spawn(value)
        self._timer = self._loop.call_later(SLOW_SECONDS, self._report_pending, write)

        def notify_loop(_error: object) -> None:
            with suppress(RuntimeError):  # the loop has been closed
                self._loop.call_soon_threadsafe(self._on_finished, write, value)

        write.error.add_done_callback(notify_loop)

    def _spawn(self, value: _Value) -> _Write:
        write = _Write(self._loop.time(), Future())
        # A daemon thread, so that a hung disk does not delay exit.
        thread = threading.Thread(
            target=lambda: write.error.set_result(self._attempt(value)), name="disk", daemon=True
        )
        try:
            thread.start()
        except RuntimeError as error:  # cannot create another thread
            write.error.set_result(f"cannot write {self._path}: {error}")
        return write

    def _attempt(self, value: _Value) -> str:
        try:
            self._write(value)
        except UnisonoError as error:
            return str(error)
        except OSError as error:
            return f"cannot write {error.filename or self._path}: {errno_hint(error)}"
        except Exception as error:  # noqa: BLE001  the write must not look pending forever
            return f"cannot write {self._path}: {error!r}"
        return ""

    def _on_finished(self, write: _Write, value: _Value) -> None:
        if self._is_closed:
            return
        self._cancel_timer()
        self._in_flight = None
        self._record_duration(write)
        self.error = write.error.result()
        previous, self._last_result = self._last_result, (value, self.error)
        if self.error and self._retries and self._queued is None:
            self._queued = value
            self._timer = self._loop.call_later(RETRY_SECONDS, self._start_next)
        else:
            self._start_next()
        if not (self._retries and self.error and self._last_result == previous):
            self._on_result(value, self.error)

    def _report_pending(self, write: _Write) -> None:
        self._log(LogEvent.DISK_WRITE_PENDING, self._elapsed_ms(write))
        seconds = self._loop.time() - write.started_at
        self._timer = self._loop.call_later(seconds, self._report_pending, write)

    def _record_duration(self, write: _Write) -> None:
        self._last_ms = self._elapsed_ms(write)
        if self._last_ms >= SLOW_SECONDS * 1000:
            self._log(LogEvent.DISK_WRITE_SLOW, self._last_ms)

    def _elapsed_ms(self, write: _Write) -> int:
        return round((self._loop.time() - write.started_at) * 1000)

    def _log(self, event: LogEvent, milliseconds: int) -> None:
        self._on_log(Log(event, self._node_id, milliseconds, str(self._path)))

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
