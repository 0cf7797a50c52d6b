"""Flow control that bounds the time spent in a queue, and not only its size.

Whatever is in flight delays an urgent message behind it: 2 MiB take four seconds at 4 Mbit/s. A
window that equals the bytes completed in the last 0.75 s drains in about that time at any rate
(Little's law). It doubles with each round trip while there is no queue. Compare Fisk and Feng,
"Dynamic Right-Sizing in TCP" (2001).
"""


class Window:
    """The number of bytes that may be in flight."""

    def __init__(self, bytes_min: int, bytes_max: int) -> None:
        self.size = self._bytes_min = max(bytes_min, 1)
        self.bytes_max = bytes_max

    @property
    def needs_tick(self) -> bool:
        """Whether the window is large, and must shrink even if it is no longer used."""
        return self.size > 2 * self._bytes_min

    def on_completed(self, size: int) -> None:
        """Grow by the bytes that have left the window."""
        self.size = min(self.size + size, self.bytes_max)

    def tick(self) -> None:
        """Discount what has been completed so far."""
        self.size = max(self.size * 7 // 8, self._bytes_min)
