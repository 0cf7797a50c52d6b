"""The last ten minutes of a few measurements, so that graphs have a past when a viewer starts."""

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono._base.ids import MS, SECOND, Nanos

if TYPE_CHECKING:
    from unisono.engine.status import TimeSeries, TransportStatus

STEP_NS: Final = 4 * SECOND
POINTS_MAX: Final = 150


class _Point(NamedTuple):
    at: Nanos
    messages_per_second: float
    paused_ms: int
    members: int


class Series:
    """Measurements at intervals of `STEP_NS`, or longer ones if the process was paused."""

    __slots__ = ("_at", "_links", "_messages", "_paused_ns", "_points")

    def __init__(self, now: Nanos) -> None:
        self._points: deque[_Point] = deque(maxlen=POINTS_MAX)
        self._links: dict[tuple[int, int], tuple[deque[int | None], deque[int | None]]] = {}
        """The latency and the loss of each link, aligned with the end of `_points`."""
        self._at = now
        self._messages = 0
        self._paused_ns = 0

    def update(
        self, transport: "TransportStatus", messages: int, paused_ns: int, members: int, now: Nanos
    ) -> None:
        """Add a point if one is due. `messages` and `paused_ns` are totals since the start."""
        if now // STEP_NS == self._at // STEP_NS:
            return
        rate = round((messages - self._messages) * SECOND / (now - self._at), 1)
        self._points.append(_Point(now, rate, (paused_ns - self._paused_ns) // MS, members))
        self._at, self._messages, self._paused_ns = now, messages, paused_ns
        previous, self._links = self._links, {}
        for peer in transport.get("peers", ()):
            for link in peer["links"]:
                path = peer["node"], link["link"]
                columns = previous.get(path) or (deque(maxlen=POINTS_MAX), deque(maxlen=POINTS_MAX))
                latency, loss = self._links[path] = columns
                latency.append(link["latency_us"] if link["up"] else None)
                loss.append(link["loss_percent"] if link["up"] else None)

    def status(self, wall: Callable[[int], float]) -> "TimeSeries":
        """Return the series as columns of equal length. `wall` converts a monotonic time."""
        points = self._points

        def padded(column: deque[int | None]) -> list[int | None]:
            return [None] * (len(points) - len(column)) + list(column)

        return {
            "time": [wall(point.at) for point in points],
            "messages_per_second": [point.messages_per_second for point in points],
            "paused_ms": [point.paused_ms for point in points],
            "members": [point.members for point in points],
            "links": [
                {"node": node, "link": link, "latency_us": padded(a), "loss_percent": padded(b)}
                for (node, link), (a, b) in self._links.items()
            ],
        }
