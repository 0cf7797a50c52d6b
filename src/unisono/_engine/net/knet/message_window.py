"""Message window: which messages of one host have come, by numbers of 16 bits that wrap.

Interface:   `has_seen` while a message comes in pieces, `accept` when it is whole, `on_ping`;
             `begin_anew` after a time without a link.
Corosync:    libknet/host.c, _seq_num_lookup; threads_rx.c for pings.
Invariants:  a number is accepted once; one far ahead only when a ping has told that the host's
             counter is there. A host that starts anew is noticed by its pings, which have the
             number 0 until it sends a message. Whatever a packet of the past does to the window,
             the pings of the next two seconds undo.
"""

from typing import Final

from unisono._base.crypto.replay import Window
from unisono._base.ids import MS, SECOND, Nanos

WINDOW: Final = 4_096
AHEAD_MAX: Final = 8_191
"""Messages between two pings at most: libknet sends one beside the usual after so many."""
ASTRAY_NS: Final = 2 * SECOND
"""When no ping agrees with the window for so long, it is the window that is wrong."""
LATE_NS: Final = 5 * SECOND
"""So long a ping may take, over a link that is slower or was held up."""
YOUNG_NS: Final = 100 * MS
"""A host that has just sent its first message has not been started anew meanwhile: a ping that says
so was overtaken by this message."""
_WRAP: Final = 1 << 16


class MessageWindow:
    """The last messages of one host."""

    __slots__ = ("_agreed_at", "_begun_at", "_counting_at", "_top", "_window")

    def __init__(self) -> None:
        self._window: Window | None = None
        """None: the next message says where the host's counter is."""
        self._top = 0
        """Highest number in use; it does not wrap."""
        self._agreed_at = Nanos(0)
        self._begun_at = Nanos(0)
        """When the first message came."""
        self._counting_at = 0
        """The host's own time when its counter was not 0, as its newest ping tells."""

    def _unwrap(self, seq: int) -> int:
        """The number that does not wrap: of all that look like `seq` the one closest to the top."""
        return self._top + (seq - self._top + _WRAP // 2) % _WRAP - _WRAP // 2

    def has_seen(self, seq: int) -> bool:
        """Whether `accept` would refuse it."""
        if self._window is None:
            return False
        number = self._unwrap(seq)
        return number - self._top > AHEAD_MAX or self._window.has_seen(number)

    def accept(self, seq: int, now: Nanos) -> bool:
        """Whether this message is new; it is not new any more afterwards."""
        window = self._window
        if window is None:
            window = self._window = Window(WINDOW)
            self._top = _WRAP + seq
            self._begun_at = now
        number = self._unwrap(seq)
        if number > self._top:
            if number - self._top > AHEAD_MAX:
                return False
            self._top = number
        return window.accept(number)

    def begin_anew(self) -> None:
        """The next message says where the host's counter is."""
        self._window = None

    def on_ping(self, seq: int, clock_ns: int, now: Nanos) -> None:
        """The host's counter was at `seq` when it sent this ping, at `clock_ns` of its own time."""
        if not seq:
            is_late = 0 < self._counting_at - clock_ns < LATE_NS
            if not is_late and now - self._begun_at >= YOUNG_NS:
                self._window = None
                self._counting_at = 0
            return
        self._counting_at = max(self._counting_at, clock_ns)
        if self._window is None:
            return
        number = self._unwrap(seq)
        if number > self._top - WINDOW:
            self._agreed_at = now
        elif now - self._agreed_at > ASTRAY_NS:
            self._window = None
            return
        if number > self._top:
            self._top = number
            self._window.advance(number)
