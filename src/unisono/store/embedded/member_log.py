"""Logging for embedded members, through the standard logger `unisono`.

`MemberLog` turns the engine's log events into records, as exec/logsys.c does in Corosync. It
replaces messages that refer to the daemon's configuration with advice for the application. Normal
operation produces no warnings, because Python prints those even when logging is not configured.

The application's handlers may write to a slow disk or a full pipe, and a ring must never wait for
them. While a thread runs an embedded member, `BackgroundLog` therefore queues the records that it
logs to `unisono`, and another thread handles them.
"""

import asyncio
import logging
import re
import threading
import time
from collections import Counter, deque
from contextlib import suppress
from contextvars import Context, copy_context
from typing import Final, NamedTuple

from unisono._base.log_events import LOG_MESSAGES, Level, Log, LogEvent
from unisono._base.rate_limit import RateLimit
from unisono._os import forks

LOGGER: Final = logging.getLogger("unisono")
_DEBUG, _INFO, _WARNING = logging.DEBUG, logging.INFO, logging.WARNING
RECORDS_MAX: Final = 1_000
"""Maximum number of queued records. Further records are dropped and counted."""
FLUSH_SECONDS_MAX: Final = 1.0
FLUSH_POLL_SECONDS: Final = 0.002


class Template(NamedTuple):
    """A log level and a message template.

    The template may use the event's {a}, {b} and {text}, as well as {members}, {majority} and
    {peer}, which names the node whose ID is `a`.
    """

    level: int
    text: str


QUORUM_MESSAGES: Final = {
    True: "Majority reached",
    False: "No majority of the ring has answered in time",
}
EMBEDDED_TEMPLATES: Final = {
    LogEvent.SOCKET_BUFFER_REFUSED: Template(
        _INFO, "Socket buffers are limited to {a} bytes: raise net.core.rmem_max and wmem_max"
    ),
    LogEvent.PAUSE_DETECTED: Template(
        _INFO, "This member was unresponsive for {a} ms, and may have been removed"
    ),
    LogEvent.TOKEN_LOST: Template(_INFO, "A member has failed"),
    LogEvent.MEMBER_SILENT: Template(_INFO, "{peer} is unreachable"),
    LogEvent.LINK_DOWN: Template(_INFO, "{peer} is not responding"),
    LogEvent.LINK_UP: Template(_INFO, "{peer} answers"),
    LogEvent.NO_ANSWER: Template(
        _INFO, "No response from {peer}: it is not running, or a firewall is dropping UDP"
    ),
    LogEvent.VIEW_INSTALLED: Template(_DEBUG, "{text}"),
    LogEvent.SYNC_FINISHED: Template(_DEBUG, "All members are synchronised"),
    LogEvent.MEMBERS_AGREED: Template(_INFO, "Members: {members}"),
    LogEvent.QUORUM_CHANGED: Template(_INFO, "{majority}"),
    LogEvent.SETTINGS_DIFFER: Template(
        _WARNING,
        "Members have different peers, sizes or failover timeouts. This is expected while "
        "you change them; afterwards, use the same values on all members",
    ),
    LogEvent.NODE_ID_TWICE: Template(logging.ERROR, "Two processes are running as {peer}"),
}
"""Replacements for daemon messages that would be misleading in an application."""
TEMPLATES: Final = {
    event: Template(_INFO if message.level == Level.NOTICE else int(message.level), message.text)
    for event, message in LOG_MESSAGES.items()
    if message.level >= _DEBUG
} | EMBEDDED_TEMPLATES
REASONS: Final = {
    "key-differs": "has a different key: copy one member's key file to all others",
    "cluster-name": "has the same key but a different cluster name: use the same on all members",
    "retired-key": "uses a retired key: restart it with the active one, whose file `unisono auth "
    "keyring show` names",
    "wrong-address": "is configured with another address than the one it sends from",
}
"""Advice for each rejection reason that the transport reports."""
_NODE: Final = re.compile(r"\b(?:[Nn]ode(s?) (?:ID )?|(?=\d{6}))(\d{1,10})\b")
"""A possible node ID. IDs are hashes, so a bare number of their size is hardly anything else."""
_DIGEST: Final = re.compile(r"Invalid digest from (\S+) .*reason=([a-z-]+)")


class MemberLog:
    """The log of one embedded member. `peers` maps node IDs to the names used in messages."""

    __slots__ = ("_name", "_rate_limit", "peers")

    def __init__(self, name: str) -> None:
        self._name = name
        self._rate_limit = RateLimit(time.monotonic)
        self.peers: dict[int, str] = {}

    def on_log(self, entry: Log) -> None:
        """Log an event, subject to the logger's level and the rate limit."""
        template = TEMPLATES.get(entry.event)
        if template is None or not LOGGER.isEnabledFor(template.level):
            return
        if self._rate_limit.admit(entry) is None:
            return
        fields = {
            "peer": f"peer {self.peers.get(entry.a, entry.a)}",
            "members": ", ".join(map(self._peer_name, entry.text.partition(":")[2].split())),
            "majority": QUORUM_MESSAGES[entry.a > 0],
        }
        text = _reword_rejection(
            template.text.format(a=entry.a, b=entry.b, text=entry.text, **fields)
        )
        text = _NODE.sub(self._name_node, text)
        self.write(template.level, text[:1].upper() + text[1:])

    def _name_node(self, match: re.Match[str]) -> str:
        plural, name = match[1], self.peers.get(int(match[2]))
        if name is None:
            return match[0]
        return name if plural is None else f"member{plural} {name}"

    def _peer_name(self, number: str) -> str:
        return self.peers.get(int(number), number) if number.isdecimal() else number

    def write(self, level: int, text: str) -> None:
        """Log a message, prefixed with the cluster name."""
        LOGGER.log(level, "%s: %s", self._name, text)

    def failure(self, error: BaseException) -> None:
        """Log an unexpected exception with its traceback."""
        text = "%s: the embedded member stopped because of an unexpected error"
        LOGGER.critical(text, self._name, exc_info=error)


def _reword_rejection(text: str) -> str:
    """Reword the daemon's message about a rejected peer for an application."""
    match = _DIGEST.match(text)
    if match is None or match[2] not in REASONS:
        return text
    return f"Rejected: {match[1]} {REASONS[match[2]]}"


class BackgroundLog(logging.Filter):
    """A filter that diverts the records of the registered threads to a thread of its own.

    Each record is handled with its original timestamp and context variables.
    """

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
