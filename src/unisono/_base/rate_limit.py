"""The limit on log lines that peers and clients can cause."""

from collections.abc import Callable, Hashable, Iterator
from typing import Final

from unisono._base.limits import LOG_LINES_PER_EVENT, LOG_SUBJECTS_MAX, LOG_WINDOW_SECONDS
from unisono._base.log_events import LOG_MESSAGES, Log, LogEvent

_PER_SUBJECT_EVENTS: Final = frozenset(
    event for event, line in LOG_MESSAGES.items() if line.per_subject
)


class RateLimit:
    """A fixed-window rate limiter for log events.

    Each event is logged a few times per window and then only counted. The last suppressed
    occurrence is logged when the window ends, so the log always ends with the current state.

    There is one window per event, plus up to LOG_SUBJECTS_MAX windows for events that are limited
    per link, node or setting.
    """

    __slots__ = ("_clock", "_subjects", "_windows")

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._windows: dict[LogEvent, _Window] = {}
        self._subjects: dict[Hashable, _Window] = {}
        """Windows for events that are limited per subject."""

    def admit(self, entry: Log) -> int | None:
        """Return None to suppress `entry`, or else the number suppressed since the last line."""
        now = self._clock()
        window = self._window(entry, now)
        if now >= window.expires_at:
            window.expires_at = now + LOG_WINDOW_SECONDS
            window.logged = 0
        if window.logged >= LOG_LINES_PER_EVENT:
            window.suppressed += 1
            window.last = entry
            return None
        window.logged += 1
        suppressed, window.suppressed = window.suppressed, 0
        return suppressed

    def wait_seconds(self, entry: Log) -> float | None:
        """Return the time until the window ends if `entry` was its first suppressed event."""
        now = self._clock()
        window = self._window(entry, now)
        return max(0.0, window.expires_at - now) if window.suppressed == 1 else None

    def overdue(self, *, force: bool = False) -> Iterator[tuple[Log, int]]:
        """Yield each expired window's last suppressed event and the number suppressed before it.

        With `force`, windows that have not expired are included.
        """
        now = self._clock()
        for window in (*self._windows.values(), *self._subjects.values()):
            if (
                window.last is not None
                and window.suppressed
                and (force or now >= window.expires_at)
            ):
                earlier, window.suppressed = window.suppressed - 1, 0
                window.expires_at = now + LOG_WINDOW_SECONDS
                window.logged = 1
                yield window.last, earlier

    def _window(self, entry: Log, now: float) -> "_Window":
        if entry.event in _PER_SUBJECT_EVENTS:
            subject = entry.event, entry.a, entry.b, entry.text
            if len(self._subjects) >= LOG_SUBJECTS_MAX and subject not in self._subjects:
                self._prune_subjects(now)
            if subject in self._subjects or len(self._subjects) < LOG_SUBJECTS_MAX:
                return self._subjects.setdefault(subject, _Window())
        return self._windows.setdefault(entry.event, _Window())

    def _prune_subjects(self, now: float) -> None:
        """Discard expired per-subject windows that have no suppressed events."""
        self._subjects = {
            subject: window
            for subject, window in self._subjects.items()
            if window.suppressed or now < window.expires_at
        }


class _Window:
    """The rate-limiting state of one event or subject."""

    __slots__ = ("last", "suppressed", "logged", "expires_at")

    def __init__(self) -> None:
        self.expires_at = 0.0
        self.logged = 0
        self.suppressed = 0
        self.last: Log | None = None
        """The most recent suppressed event."""
