"""Link selection and failure detection for one peer.

The modes are knet's passive, active and rr; see knet_link_priority in corosync.conf(5). The failure
of one link does not affect the others. A peer is declared gone only after authenticated pings go
unanswered, never because of an ICMP or TCP hint alone.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono._base.config.settings import LinkSettings
from unisono._base.errors import UsageError
from unisono._base.ids import MS, Nanos
from unisono._base.limits import LINKS_MAX
from unisono._engine.limits import LINK_CHANGES_MAX, QUEUED_PROBES_MAX, SECURE_PAYLOAD_BYTES_MIN
from unisono._engine.net.links.link import Link

if TYPE_CHECKING:
    from unisono._base.status import LinkStatus

SUSPECT_PINGS: Final = 4
"""The number of pings sent over each link in one round of probing a suspected peer."""
SUSPECT_STEP_NS: Final = 10 * MS
"""The interval between pings to a suspected peer, and from the last one to the verdict."""
SUSPECT_ROUNDS: Final = 2
"""A second round is needed if packets arrive in the first, since they may predate the exit."""
SUSPECT_INTERVAL_NS: Final = 100 * MS
"""The minimum interval between accepted hints, which can be forged."""
MODES: Final = ("passive", "active", "rr")


class Probe(NamedTuple):
    """A ping to send over one link. The pong echoes `time_ns`."""

    link: int
    time_ns: int
    size: int
    """The UDP payload size to pad to, or 0 for a heartbeat."""


class Links:
    """All links to one peer. Pings are sent only from `on_session` or `resume` until `stop`."""

    def __init__(
        self,
        configs: Sequence[LinkSettings],
        mode: str,
        *,
        mtu_bytes: int,
        mtu_interval_ns: int,
        now: Nanos,
        pings_second: bool = False,
    ) -> None:
        """Create the links described by `configs`; see `Link` for `pings_second`.

        Raises:
            UsageError: If the mode is unknown or there are too many links.
        """
        if mode not in MODES or len(configs) > LINKS_MAX:
            raise UsageError(
                f"invalid link configuration: {len(configs)} links (maximum {LINKS_MAX}), mode "
                f"{mode!r} (expected one of {MODES})"
            )
        self._make_link = partial(
            Link, mtu_bytes=mtu_bytes, mtu_interval_ns=mtu_interval_ns, pings_second=pings_second
        )
        self._links = {config.number: self._make_link(config) for config in configs}
        self.numbers: tuple[int, ...] = tuple(sorted(self._links))
        self.gone = False
        """Whether the peer was suspected and did not answer, so that its daemon must have exited.
        """
        self.unsolicited_pongs = 0
        """The number of pongs that matched no outstanding ping."""
        self.frames_sent = 0
        """The number of frames sent to the peer, maintained by the transport."""
        self.on_answer: Callable[[int, Nanos, Nanos], None] = lambda _link, _sent, _now: None
        """Called with the link, the send time and the current time for each answered heartbeat."""
        self._mode = mode
        self._by_priority = _by_priority(configs)
        self._choice: tuple[int, ...] = self._by_priority[:1]
        self._next_index = 0
        self._probes: deque[Probe] = deque(maxlen=QUEUED_PROBES_MAX)
        self._changes: deque[tuple[int, bool]] = deque(maxlen=LINK_CHANGES_MAX)
        self._is_running = False
        self._last_ping = int(now)
        self._suspected_at: Nanos | None = None
        self._round = 0
        """The current round of probing, or 0 if the peer is not suspected."""
        self._round_pings = 0
        self._step_at = Nanos(0)
        self._has_received = False
        """Whether a packet has arrived in the current round of probing."""

    def reconfigure(self, configs: Sequence[LinkSettings], mode: str) -> None:
        """Apply new link settings. Existing links keep their state; new ones wait for `resume`."""
        previous, self._links = self._links, {}
        for config in configs:
            link = (
                previous.pop(config.number)
                if config.number in previous
                else self._make_link(config)
            )
            link.reconfigure(config)
            self._links[config.number] = link
        self._changes += [(number, False) for number, link in previous.items() if link.is_up]
        waiting = [probe for probe in self._probes if probe.link in self._links]
        self._probes.clear()
        self._probes += waiting
        self.numbers = tuple(sorted(self._links))
        self._mode = mode
        self._by_priority = _by_priority(configs)
        self._choose()

    def set_mtu(self, mtu_bytes: int, mtu_interval_ns: int, now: Nanos) -> None:
        """Apply new path MTU settings, restarting discovery if they have changed."""
        options = {"mtu_bytes": mtu_bytes, "mtu_interval_ns": mtu_interval_ns}
        if options.items() <= self._make_link.keywords.items():
            return
        self._make_link = partial(Link, **{**self._make_link.keywords, **options})
        for link in self._links.values():
            link.path.reconfigure(mtu_bytes=mtu_bytes, interval_ns=mtu_interval_ns, now=now)

    # -- link selection ----------------------------------------------------------------------------

    def chosen(self) -> tuple[int, ...]:
        """Return the links for the next frame, or the highest-priority link if none is up."""
        choice = self._choice
        if self._mode != "rr" or len(choice) < 2:
            return choice
        self._next_index = (self._next_index + 1) % len(choice)
        return choice[self._next_index : self._next_index + 1]

    def for_control(self) -> tuple[int, ...]:
        """Return the links for a control message: those that are up, or all if none is."""
        return tuple(filter(self.is_up, self.numbers)) or self.numbers

    def max_payload(self, links: Sequence[int]) -> int:
        """Return the largest UDP payload that all of `links` are known to carry."""
        payloads = [self._links[link].path.max_payload for link in links if link in self._links]
        return min(payloads, default=SECURE_PAYLOAD_BYTES_MIN)

    def is_up(self, link: int) -> bool:
        """Return True if `link` exists and is up."""
        return link in self._links and self._links[link].is_up

    @property
    def any_up(self) -> bool:
        """Whether any link is up."""
        return any(link.is_up for link in self._links.values())

    @property
    def answered_at(self) -> Nanos:
        """When a ping was last answered on any link."""
        return max((link.answered_at for link in self._links.values()), default=Nanos(0))

    def _choose(self) -> None:
        up = tuple(number for number in self._by_priority if self._links[number].is_up)
        self._choice = up[:1] if self._mode == "passive" else up
        if not up:
            self._choice = self._by_priority[:1]

    # -- events ------------------------------------------------------------------------------------

    def on_session(self, link: int, now: Nanos) -> None:
        """Start monitoring all links, and mark the one that confirmed the session as up."""
        self._is_running = True
        for item in self._links.values():
            item.start(now)
        if link in self._links and self._links[link].set_up(now):
            self._on_link_changed(link)
        self._ping_due(now)

    def resume(self, now: Nanos) -> None:
        """Start monitoring all links without assuming that any of them is up."""
        self._is_running = True
        for item in self._links.values():
            item.start(now)
        self._ping_due(now)

    def stop(self, now: Nanos) -> None:
        """Stop monitoring, and mark all links as down."""
        self._is_running = False
        for number, link in self._links.items():
            if link.stop():
                self._on_link_changed(number)
        self._clear_suspicion()
        self._probes.clear()

    def on_received(self, link: int, now: Nanos) -> None:
        """Record that an authentic packet arrived over `link`."""
        self.gone = False
        self._has_received = True
        if link in self._links:
            self._links[link].on_received()

    def on_pong(self, link: int, time_ns: int, now: Nanos) -> None:
        """Process the reply to the ping identified by `time_ns`."""
        answer = self._links[link].on_pong(time_ns, now) if link in self._links else None
        if answer is None:
            self.unsolicited_pongs += 1
            return
        sent, is_heartbeat, came_up = answer
        self.on_received(link, now)
        if self._suspected_at is not None and sent >= self._suspected_at:
            self._clear_suspicion()
        if came_up:
            self._on_link_changed(link)
        self._ping_due(now)
        if is_heartbeat:
            self.on_answer(link, sent, now)

    def piggyback_ping(self, link: int, now: Nanos) -> Probe | None:
        """Return a ping to send along with our pong on `link`, if one is nearly due.

        An idle link then needs three packets instead of four, and fewer wake-ups.
        """
        item = self._links.get(link)
        sizes = item.piggyback_pings(self.frames_sent, now) if item is not None else []
        if item is None or not sizes:
            return None
        for size in sizes[1:]:
            self._ping(item, size, now)
        return self._make_probe(item, sizes[0], now)

    def ping_soon(self, link: int, now: Nanos) -> None:
        """Ping `link` soon if it is down, because a packet has just arrived over it."""
        if link in self._links:
            self._links[link].ping_soon(now)

    def ping_all(self, now: Nanos) -> None:
        """Queue an extra heartbeat on every link.

        Extra heartbeats are measured like scheduled ones and keep a link up, but they do not count
        towards bringing it up and do not affect the schedule.
        """
        for number, link in self._links.items():
            time_ns = self._next_timestamp(now)
            link.heartbeats.sent(time_ns, now)
            self._probes.append(Probe(number, time_ns, 0))

    def restart_mtu_discovery(self, now: Nanos) -> None:
        """Restart path MTU discovery on all links that are up."""
        for link in self._links.values():
            if link.is_up:
                link.path.stop()
                link.path.start(now)
        self._ping_due(now)

    def keep_active(self, link: int) -> None:
        """Keep `link` at the normal ping interval, because its pings are carrying reports."""
        self._links[link].is_idle = False

    def limit(self, link: int, payload: int, now: Nanos) -> None:
        """Set the largest UDP payload that the interface of `link` accepts."""
        if link in self._links:
            self._links[link].path.limit(payload, now)
            self._ping_due(now)

    def suspect(self, now: Nanos) -> None:
        """Probe the peer rapidly after a hint that its port is closed."""
        if not self._is_running or self.gone:
            return
        if self._suspected_at is not None and now - self._suspected_at < SUSPECT_INTERVAL_NS:
            return
        self._suspected_at = now
        self._round = 0
        self._begin_round(now)

    # -- timers ------------------------------------------------------------------------------------

    @property
    def deadline(self) -> Nanos | None:
        """When `expire` must be called next, or None."""
        deadlines = [link.deadline for link in self._links.values()]
        if self._round:
            deadlines.append(self._step_at)
        return min((due for due in deadlines if due is not None), default=None)

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due."""
        due = self.deadline
        if due is None or now < due:
            return
        late = now - due
        if self._round and self._step_at <= now:
            self._step(late, now)
        for number, link in self._links.items():
            if late > link.interval_ns:
                link.compensate_pause(late, now)
            if link.check_timeout(now):
                self._on_link_changed(number)
        self._ping_due(now)

    def _ping_due(self, now: Nanos) -> None:
        for link in self._links.values():
            for size in link.due_pings(self.frames_sent, now):
                self._ping(link, size, now)

    def _ping(self, link: Link, size: int, now: Nanos) -> None:
        self._probes.append(self._make_probe(link, size, now))

    def _make_probe(self, link: Link, size: int, now: Nanos) -> Probe:
        time_ns = self._next_timestamp(now)
        link.sent(time_ns, size, now)
        return Probe(link.config.number, time_ns, size)

    def _next_timestamp(self, now: Nanos) -> int:
        # The timestamp is all that a pong echoes, so it must be unique.
        self._last_ping = max(now, self._last_ping + 1)
        return self._last_ping

    # -- probing a suspected peer ------------------------------------------------------------------

    def _begin_round(self, now: Nanos) -> None:
        self._round += 1
        self._round_pings = 0
        self._has_received = False
        self._ping_suspect(now)

    def _ping_suspect(self, now: Nanos) -> None:
        self._round_pings += 1
        self._step_at = Nanos(now + SUSPECT_STEP_NS)
        self.ping_all(now)

    def _step(self, late: int, now: Nanos) -> None:
        if self._round_pings < SUSPECT_PINGS:
            self._ping_suspect(now)
        elif (self._has_received or late > SUSPECT_STEP_NS) and self._round < SUSPECT_ROUNDS:
            # The packet may predate the exit, or this process may have been paused.
            self._begin_round(now)
        else:
            self.gone = not self._has_received
            self._round = 0

    def _clear_suspicion(self) -> None:
        self._round = 0
        self.gone = False

    # -- output ------------------------------------------------------------------------------------

    def _on_link_changed(self, number: int) -> None:
        self._changes.append((number, self._links[number].is_up))
        self._choose()

    def take_probes(self) -> list[Probe]:
        """Remove and return the queued probes, each of which needs its own packet."""
        probes = list(self._probes)
        self._probes.clear()
        return probes

    def take_changes(self) -> list[tuple[int, bool]]:
        """Remove and return the link state changes, as (link, is_up) pairs."""
        changes = list(self._changes)
        self._changes.clear()
        return changes

    def status(self) -> "list[LinkStatus]":
        """Return the status of each link, ordered by link number."""
        return [
            self._links[number].status(is_active=number in self._choice) for number in self.numbers
        ]


def _by_priority(configs: Sequence[LinkSettings]) -> tuple[int, ...]:
    best = sorted(configs, key=lambda config: (-max(config.priority, 1), config.number))
    return tuple(config.number for config in best)
