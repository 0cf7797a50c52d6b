"""Duplicate detection for one host's messages, whose 16-bit sequence numbers wrap.

Each number is accepted once, and one far ahead only after a ping has announced it. A restart is
recognised by pings with sequence number 0. If a replayed packet corrupts the window, pings repair
it within two seconds. See _seq_num_lookup in libknet's host.c, and threads_rx.c.
"""

from typing import Final

from unisono._base.crypto import ReplayWindow
from unisono._base.ids import MS, SECOND, Nanos

WINDOW: Final = 4_096
AHEAD_MAX: Final = 8_191
"""The most messages between two pings; libknet sends an extra ping after this many."""
RESYNC_NS: Final = 2 * SECOND
"""The window is reset if no ping has been consistent with it for this long."""
PING_DELAY_NS_MAX: Final = 5 * SECOND
"""The longest time by which a ping may be delayed, for example on a slower link."""
REORDER_NS: Final = 100 * MS
"""Within this time of a host's first message, a ping with number 0 is reordered, not a restart."""
_WRAP: Final = 1 << 16


class MessageWindow:
    """A sliding window of the sequence numbers received from one host."""

    __slots__ = (
        "_consistent_at", "_first_message_at", "_last_active_clock", "_highest",
        "_newest_message_at", "_window",
    )  # fmt: skip

    def __init__(self) -> None:
        self._window: ReplayWindow | None = None
        """The window, or None if the next message determines its position."""
        self._highest = 0
        """The highest sequence number seen, unwrapped."""
        self._consistent_at = Nanos(0)
        self._first_message_at = Nanos(0)
        """When the first message arrived."""
        self._newest_message_at = Nanos(0)
        """When a message last positioned or advanced the window."""
        self._last_active_clock = 0
        """The host's timestamp in its newest ping with a non-zero sequence number."""

    def _unwrap(self, seq: int) -> int:
        """Return the unwrapped value of `seq` that is closest to the highest one seen."""
        return self._highest + (seq - self._highest + _WRAP // 2) % _WRAP - _WRAP // 2

    def has_seen(self, seq: int) -> bool:
        """Return True if `accept` would reject `seq`."""
        if self._window is None:
            return False
        number = self._unwrap(seq)
        return number - self._highest > AHEAD_MAX or self._window.has_seen(number)

    def accept(self, seq: int, now: Nanos) -> bool:
        """Record `seq`, and return False if it is a duplicate or outside the window."""
        window = self._window
        if window is None:
            window = self._window = ReplayWindow(WINDOW)
            self._highest = _WRAP + seq
            self._first_message_at = self._newest_message_at = now
        number = self._unwrap(seq)
        if number > self._highest:
            if number - self._highest > AHEAD_MAX:
                return False
            self._highest = number
            self._newest_message_at = now
        return window.accept(number)

    def on_reachable(self, now: Nanos) -> None:
        """Reset the window, since the counter may have wrapped while the host was unreachable.

        A window that a message has just moved is kept: the host's messages can arrive before its
        pong does, and their duplicates on other links after it.
        """
        if now - self._newest_message_at >= REORDER_NS:
            self._window = None

    def on_ping(self, seq: int, clock_ns: int, now: Nanos) -> None:
        """Resynchronise with a ping, which carries the host's sequence number and timestamp."""
        if not seq:
            is_late = 0 < self._last_active_clock - clock_ns < PING_DELAY_NS_MAX
            if not is_late and now - self._first_message_at >= REORDER_NS:
                self._window = None
                self._last_active_clock = 0
            return
        self._last_active_clock = max(self._last_active_clock, clock_ns)
        if self._window is None:
            return
        number = self._unwrap(seq)
        if number > self._highest - WINDOW:
            self._consistent_at = now
        elif now - self._consistent_at > RESYNC_NS:
            self._window = None
            return
        if number > self._highest:
            self._highest = number
            self._window.advance(number)
