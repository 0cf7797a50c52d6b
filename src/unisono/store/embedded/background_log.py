"""Delivery of the `unisono` logger's records in a thread, so that a ring never waits for a handler.

The application's handlers may write to a slow disk or a full pipe. While a thread runs an embedded
member, the records that it logs to `unisono` are therefore queued, and handled by another thread
with their original timestamp and context variables.
"""

import asyncio
import logging
import threading
from collections import Counter, deque
from contextlib import suppress
from contextvars import Context, copy_context
from typing import Final

from unisono._os import forks
from unisono.store.embedded.member_log import LOGGER

RECORDS_MAX: Final = 1_000
"""Maximum number of queued records. Further records are dropped and counted."""
FLUSH_SECONDS_MAX: Final = 1.0
FLUSH_POLL_SECONDS: Final = 0.002


class BackgroundLog(logging.Filter):
    """A filter that diverts the records of the registered threads to a thread of its own."""

    def __init__(self, logger: logging.Logger, *others: logging.Logger) -> None:
        super().__init__()
        self._logger = logger
        self._loggers = {each.name: each for each in (logger, *others)}
        self._reset()
        forks.watch(self, is_lasting=True)

    def disown(self) -> None:
        """Discard all state in a forked child, which inherits no threads."""
        self._reset()

    def _reset(self) -> None:
        self._lock = threading.Lock()
        self._members: Counter[int] = Counter()
        """The number of running members, by thread ID."""
        self._records: deque[tuple[Context, logging.LogRecord]] = deque()
        self._dropped = 0
        self._is_delivering = False

    def acquire(self) -> None:
        """Divert the calling thread's records until it calls `release`."""
        forks.check()
        with self._lock:
            self._members[threading.get_ident()] += 1
            for logger in self._loggers.values():
                if self not in logger.filters:  # first, so that other filters run only once
                    logger.filters.insert(0, self)

    def release(self) -> None:
        """Undo one call to `acquire`."""
        forks.check()
        with self._lock:
            self._members -= Counter([threading.get_ident()])

    async def flush(self) -> None:
        """Wait for a limited time until the queued records have been handled."""
        forks.check()
        with suppress(TimeoutError):
            async with asyncio.timeout(FLUSH_SECONDS_MAX):
                while self._is_delivering:  # the delivering thread clears it
                    await asyncio.sleep(FLUSH_POLL_SECONDS)

    def filter(self, record: logging.LogRecord) -> bool:
        """Queue the record and return False, unless the calling thread may handle it itself."""
        forks.check()
        if threading.get_ident() not in self._members:
            return True
        with self._lock:
            if len(self._records) < RECORDS_MAX:
                self._records.append((copy_context(), record))
            else:
                self._dropped += 1
            if not self._is_delivering:
                with suppress(RuntimeError):  # no thread is available; the next record retries
                    threading.Thread(target=self._deliver, name="unisono-log", daemon=True).start()
                    self._is_delivering = True
        return False

    def _deliver(self) -> None:
        while item := self._take():
            with suppress(Exception):  # a broken handler must not block later records
                context, record = item
                context.run(self._loggers.get(record.name, self._logger).handle, record)

    def _take(self) -> tuple[Context, logging.LogRecord] | None:
        with self._lock:
            if self._records:
                return self._records.popleft()
            dropped, self._dropped = self._dropped, 0
            if not dropped:
                self._is_delivering = False
                return None
        text = f"Lost {dropped} log records: a log handler is too slow"
        name = self._logger.name
        return Context(), self._logger.makeRecord(name, logging.WARNING, "", 0, text, (), None)


BACKGROUND_LOG: Final = BackgroundLog(LOGGER, LOGGER.getChild("audit"))
