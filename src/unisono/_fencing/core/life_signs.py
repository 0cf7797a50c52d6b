"""Life signs: when this host has heard of each other one last, by its own clock.

A cluster manager that fences a host tells when it was done. For a lost host that counts only if the
host was silent from then on: otherwise it has come back since, or the fencing has missed it.
The manager knows no places of the common order. So each host compares two times of its own clock:
that of the manager's entry, and that of the other host's last sign of life.

The loss itself is noticed seconds after it happened, and a host that is fenced while it works is
often off before that. So daemons give a sign of life every second, and the last one counts.

Interface:   `hear`, `on_view`, `on_ring`, `on_gap`; `get`.
Invariants:  a time never goes back, even where the clock is set back: the latest one counts.
"""

from collections.abc import Iterable

from unisono._base.ids import SECOND, Nanos


class LifeSigns:
    """All times are those of the clock that people read, in nanoseconds."""

    def __init__(self, now: Nanos) -> None:
        self._start = now
        self._last: dict[int, Nanos] = {}
        self._ring: frozenset[int] = frozenset()
        self._daemons: frozenset[int] = frozenset()
        self._fallen: frozenset[int] = frozenset()

    def get(self, node: int) -> Nanos:
        """The last sign of life of a host; of one that was never heard, the start."""
        return self._last.get(node, self._start)

    def hear(self, node: int, now: Nanos) -> None:
        """The host's daemon has said something, or the host is known to live."""
        self._last[node] = max(now, self.get(node))

    def hear_of(self, node: int, fenced_seconds: float | None) -> None:
        """A fencing that was known when the host came: it is older, whatever clock it is from."""
        if fenced_seconds is not None:
            self.hear(node, Nanos(int(fenced_seconds * SECOND)))

    def on_view(self, daemons: Iterable[int], fallen: Iterable[int], now: Nanos) -> None:
        """These nodes have daemons from here on; `fallen` have left together with their node."""
        self._daemons = frozenset(daemons)
        self._fallen |= frozenset(fallen)
        for node in self._daemons:
            self.hear(node, now)

    def on_ring(self, nodes: Iterable[int], now: Nanos) -> None:
        """The ring has these nodes. One that is in it without a daemon lives as long as it is."""
        former, self._ring = self._ring, frozenset(nodes)
        for node in (former | self._ring) - self._daemons - (self._fallen - self._ring):
            self.hear(node, now)
        self._fallen = frozenset()

    def on_gap(self, now: Nanos) -> None:
        """Something was missed: perhaps a sign of life of anybody."""
        self._start = max(now, self._start)
        for node in self._last:
            self.hear(node, now)


def is_later(fenced_seconds: float, sign: Nanos) -> bool:
    """Whether a fencing that was done at this time was later than the sign of life."""
    return fenced_seconds * SECOND > sign
