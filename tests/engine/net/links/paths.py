"""A harness that connects `Links` to a simulated peer in virtual time."""

import heapq
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import LinkSettings
from unisono.engine.net.links.events import Transmit
from unisono.engine.net.links.links import Links, Probe
from unisono.engine.net.links.path_mtu import IDLE_FRAMES_MAX

SMALL = 53
"""The size of a packet that holds only a ping."""


def plan(number: int, priority: int = 1, pong_count: int = 2) -> LinkSettings:
    """Return link settings with the usual ping interval and timeout."""
    return LinkSettings(number, 5405 + number, priority, 100 * MS, 400 * MS, pong_count)


@dataclass
class Path:
    """The simulated network path of one link, in both directions."""

    carries: int = 1_472
    """The largest UDP payload that the path carries."""
    limit: int = 1_472
    """The largest UDP payload that the interface accepts."""
    there: bool = True
    back: bool = True
    delay_ns: int = 100_000
    """The one-way delay."""
    lose: Callable[[int, int], bool] = lambda _count, _size: False
    """Decides from a ping's number and size whether it is lost."""
    pings: int = 0


class LinksToPeer:
    """One node's links to a peer that answers every ping while it is alive."""

    def __init__(
        self,
        plans: Sequence[LinkSettings],
        mode: str = "passive",
        mtu_bytes: int = 0,
        paths: dict[int, Path] | None = None,
        *,
        is_idle: bool = False,
        pings_second: bool = False,
    ) -> None:
        """Create the links. If `is_idle` is set, only heartbeats are sent to the peer."""
        self.now = Nanos(1_000 * SECOND)
        self.links = Links(
            plans,
            mode,
            mtu_bytes=mtu_bytes,
            mtu_interval_ns=30 * SECOND,
            now=self.now,
            pings_second=pings_second,
        )
        self.paths = paths or {one.number: Path() for one in plans}
        self.alive = True
        self.is_idle = is_idle
        """Whether reports are sent along with the pings."""
        self.changes: list[tuple[float, int, bool]] = []
        self.logs: list[tuple[float, LogEvent, int]] = []
        self.resent: list[Transmit] = []
        self.sizes: list[tuple[float, int, int]] = []
        self.payloads_seen: set[tuple[int, ...]] = set()
        self.expired = 0
        self._created_at = self.now
        self._paused_until = 0
        self._way: list[tuple[Nanos, int, int, int]] = []
        """Pongs in flight, as (arrival time, ping number, link, timestamp)."""
        for number, path in self.paths.items():
            self.links.limit(number, path.limit, self.now)

    @property
    def seconds(self) -> float:
        """The virtual time elapsed, in seconds."""
        return (self.now - self._created_at) / SECOND

    def adopt(self, link: int = 0) -> "LinksToPeer":
        """Confirm a session over `link`."""
        self.links.on_session(link, self.now)
        self.settle()
        return self

    def settle(self) -> None:
        """Send the queued probes and record link state changes."""
        for probe in self.links.take_probes():
            self._handlers(probe)
        for link, is_up in self.links.take_changes():
            self.changes.append((self.seconds, link, is_up))
            assert self.links.is_up(link) is is_up
        for effect in self.links.take_effects(NodeId(2)):
            if isinstance(effect, Log):
                self.logs.append((self.seconds, effect.event, effect.b))
            else:
                self.resent.append(effect)
        self.payloads_seen.add(self.payloads())

    def _handlers(self, probe: Probe) -> None:
        path = self.paths[probe.link]
        size = probe.size or SMALL
        self.sizes.append((self.seconds, probe.link, size))
        path.pings += 1
        fits = size <= min(path.carries, path.limit)
        if self.alive and path.there and path.back and fits and not path.lose(path.pings, size):
            back_at = Nanos(max(self.now, self._paused_until + probe.link * MS) + 2 * path.delay_ns)
            heapq.heappush(self._way, (back_at, path.pings, probe.link, probe.time_ns))

    def expire(self) -> None:
        """Run the timers, and check that none is still due afterwards."""
        if not self.is_idle:
            for _ in range(IDLE_FRAMES_MAX + 1):
                self.links.frames_sent += 1
        self.links.expire(self.now)
        self.expired += 1
        deadline = self.links.deadline
        assert deadline is None or deadline > self.now, "a timer is still due after expire"

    def run(self, seconds: float) -> None:
        """Advance virtual time."""
        end = Nanos(self.now + int(seconds * SECOND))
        while True:
            deadline = self.links.deadline
            arrival = self._way[0][0] if self._way else None
            deadlines = [due for due in (deadline, arrival) if due is not None]
            if not deadlines or min(deadlines) > end:
                break
            self.now = min(deadlines)
            if arrival == self.now:
                _, _, link, time_ns = heapq.heappop(self._way)
                if self.paths[link].back:
                    self.links.on_pong(link, time_ns, self.now)
            else:
                self.expire()
            self.settle()
        self.now = end

    def run_with_extra_pings(self, seconds: float, interval: float = 0.1) -> None:
        """Advance virtual time while pinging all links, as the health monitor does."""
        for _ in range(round(seconds / interval)):
            self.links.ping_all(self.now)
            self.settle()
            self.run(interval)

    def pause_peer(self, seconds: float) -> None:
        """Pause the peer, which afterwards answers the buffered pings link by link."""
        self._paused_until = self.now + int(seconds * SECOND)
        self.run(seconds)

    def events(self) -> list[tuple[LogEvent, int]]:
        """Return the logged events with their link numbers."""
        return [(event, link) for _, event, link in self.logs]

    def pause_process(self, seconds: float, *, reads_first: bool = False) -> None:
        """Pause the process, then handle buffered pongs after the timers or, optionally, before."""
        self.now = Nanos(self.now + int(seconds * SECOND))
        self._way = [(max(at, self.now), *rest) for at, *rest in self._way]  # type: ignore[misc] # mypy loses the types of starred items
        heapq.heapify(self._way)
        while reads_first and self._way:
            _, _, link, time_ns = heapq.heappop(self._way)
            self.links.on_pong(link, time_ns, self.now)
        self.expire()
        self.settle()

    def payloads(self) -> tuple[int, ...]:
        """Return each link's maximum payload."""
        return tuple(self.links.max_payload([number]) for number in self.links.numbers)
