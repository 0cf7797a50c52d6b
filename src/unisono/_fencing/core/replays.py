"""Replays: a signed request is served once, and a repeated one not while the first is worked on.

Interface:   `ServedRequests` by the signature, `CurrentRequests` by what agents keep when they
             repeat a request: action, sequence number and machine.
Corosync:    fence-agents agents/virt/server/history.c, which knows the second rule only.
Invariants:  memory is bounded, by the oldest entries; questions cannot displace orders.
"""

from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import Final, TypeAlias

from unisono._base.ids import SECOND
from unisono._fencing.limits import (
    FENCING_ADDRESSES_MAX,
    FENCING_QUESTIONS_REMEMBERED_MAX,
    FENCING_REPEATED_SECONDS,
    FENCING_SWITCHINGS_REMEMBERED_MAX,
)
from unisono._fencing.wire.protocol import OFF, ON, REBOOT

SWITCHING: Final = frozenset((OFF, REBOOT, ON))
"""The actions that change something."""
MARK_BYTES: Final = 20
"""Of a signature; the shortest hash has no more."""
Repeated: TypeAlias = tuple[int, int, str]
Way: TypeAlias = Callable[[], Awaitable[bool | None]]
"""Calls an agent back and serves it; whether it has its answer, None if it cannot be reached."""
_LOOKS_MAX: Final = 4
"""Entries looked at for each request: more than one is forgotten for each that comes."""


class ServedRequests:
    """The signatures of requests that were accepted."""

    __slots__ = ("_on_order", "_orders", "_questions")

    def __init__(
        self, marks: Iterable[bytes] = (), on_order: Callable[[bytes], None] = lambda _mark: None
    ) -> None:
        """`marks` of orders are from an earlier life, the oldest first; `on_order` stores more."""
        self._on_order = on_order
        self._orders = dict.fromkeys(marks)
        self._questions: dict[bytes, None] = {}

    def add(self, action: int, digest: bytes) -> bool:
        """Remember a request; False when it was there."""
        is_order = action in SWITCHING
        known = self._orders if is_order else self._questions
        mark = digest[:MARK_BYTES]
        if mark in known:
            return False
        known[mark] = None
        if is_order:
            self._on_order(mark)
        most = FENCING_SWITCHINGS_REMEMBERED_MAX if is_order else FENCING_QUESTIONS_REMEMBERED_MAX
        if len(known) > most:
            del known[next(iter(known))]
        return True


class CurrentRequests:
    """What is worked on, or was answered a moment ago.

    An agent sends its request from each of its addresses, and can perhaps not be reached at all of
    them. So whoever serves the first one goes on with the next when that fails.
    """

    __slots__ = ("_answered", "_running")

    def __init__(self) -> None:
        self._running: dict[Repeated, dict[str, Way | None]] = {}
        """With the other addresses that the agent has sent it from; None: tried already."""
        self._answered: dict[Repeated, int] = {}
        """Until when each is remembered, the oldest first."""

    def begin(self, request: Repeated, source: str, now: int) -> bool:
        """Whether it is a new one."""
        for oldest in list(islice(self._answered, _LOOKS_MAX)):
            if self._answered[oldest] <= now:
                del self._answered[oldest]
        if request in self._running or self._answered.get(request, 0) > now:
            return False
        self._running[request] = {source: None}
        return True

    def add_way(self, request: Repeated, source: str, way: Way) -> None:
        """It has come from this address, too."""
        ways = self._running.get(request, {})
        if 0 < len(ways) < FENCING_ADDRESSES_MAX:
            ways.setdefault(source, way)

    def next_way(self, request: Repeated) -> Way | None:
        """The next one that was not tried."""
        ways = self._running.get(request, {})
        for source, way in ways.items():
            if way is not None:
                ways[source] = None
                return way
        return None

    def end(self, request: Repeated, now: int, *, is_answered: bool) -> None:
        """It is over; one that was not answered may come again."""
        self._running.pop(request, None)
        if is_answered:
            self._answered[request] = now + FENCING_REPEATED_SECONDS * SECOND
            if len(self._answered) > FENCING_QUESTIONS_REMEMBERED_MAX:
                del self._answered[next(iter(self._answered))]
