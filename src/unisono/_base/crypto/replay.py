"""Sliding-window replay protection, as in RFC 6479.

Each counter is accepted at most once, and counters older than the window are rejected. Authenticate
a packet before passing its counter to `accept`, or a forged packet could move the window.
"""


class ReplayWindow:
    """A record of which of a sender's `size` most recent counters have been seen."""

    __slots__ = ("_bits", "_mask", "_size", "_top")

    def __init__(self, size: int, start: int = 0) -> None:
        """Create a window that rejects all counters below `start`."""
        self._size = size
        self._mask = (1 << size) - 1
        self._top = start - 1
        self._bits = self._mask if start else 0
        """Bit n is set if counter `_top - n` has been seen."""

    def accept(self, counter: int) -> bool:
        """Record a non-negative counter. Return False if it is a duplicate or too old."""
        ahead = counter - self._top
        if ahead > 0:
            # Do not shift further than the window: the result would have as many bits as the jump.
            kept = self._bits << ahead & self._mask if ahead < self._size else 0
            self._bits = kept | 1
            self._top = counter
            return True
        if -ahead >= self._size:
            return False
        bit = 1 << -ahead
        if self._bits & bit:
            return False
        self._bits |= bit
        return True

    def advance(self, counter: int) -> None:
        """Slide the window forward to `counter` without marking that counter as seen."""
        ahead = counter - self._top
        if ahead > 0:
            self._bits = self._bits << ahead & self._mask if ahead < self._size else 0
            self._top = counter

    def has_seen(self, counter: int) -> bool:
        """Return True if `accept` would reject `counter`. This is safe before authentication."""
        behind = self._top - counter
        return behind >= 0 and (behind >= self._size or bool(self._bits >> behind & 1))
