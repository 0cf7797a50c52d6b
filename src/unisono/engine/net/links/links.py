"""The links to one peer: their pings, and the choice among them.

The failure of one link does not affect the others.

`select_links` chooses those that carry the traffic. The modes are knet's passive, active and rr;
see knet_link_priority in corosync.conf(5). Unlike in libknet, they apply only to the links that are
not degraded, as long as there are any. If there are none, frames are duplicated over all links, so
that each makes up for the faults of the others.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono._base.errors import UsageError
from unisono._base.ids import MS, Nanos, NodeId, earliest
from unisono._base.limits import LINKS_MAX
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import LinkSettings
from unisono.engine.limits import (
    LINK_CHANGES_MAX,
    PAYLOAD_BYTES_BASE,
    PAYLOAD_BYTES_MIN,
    QUEUED_PROBES_MAX,
)
from unisono.engine.net.links.events import Transmit
from unisono.engine.net.links.link import Link
from unisono.engine.net.links.path_mtu import STEP_BYTES
from unisono.engine.ring_interface import LinkState

if TYPE_CHECKING:
    from unisono.engine.status import LinkStatus

FRAME_UNIT_BYTES: Final = 200
"""A frame counts once more for each of these, so that one large frame prompts an MTU check."""
IDLE_TOKEN_NS: Final = 90 * MS
"""The least time between the tokens of an idle ring, with the default failover timeout."""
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
        self.any_up = False
        """Whether any link is up."""
        self.is_covered = False
        self.unsolicited_pongs = 0
        """The number of pongs that matched no outstanding ping."""
        self.frames_sent = 0
        """The number of frames sent to the peer (see `FRAME_UNIT_BYTES`); set by the transport."""
        self.uses_down_links = False
        """Whether frames are still sent while all links are down; set by the transport."""
        self.last_unicast: tuple[Nanos, Sequence[bytes]] | None = None
        """The time and packets of the ring's last unicast to this peer; set by the transport."""
        self.received_at = now
        """When an authentic packet last arrived over any link."""
        self.on_heartbeat: Callable[[Nanos], None] = lambda _now: None
        """Called for each scheduled heartbeat on a link that carries traffic."""
        self.on_answer: Callable[[int, Nanos, Nanos], None] = lambda _link, _sent, _now: None
        """Called with the link, the send time and the current time for an answered heartbeat."""
        self._mode = mode
        self._by_priority = _by_priority(self._links)
        self._choice = select_links(self._by_priority, mode)
        self._resend: Sequence[bytes] = ()
        self._logs: deque[tuple[LogEvent, int, str]] = deque(maxlen=LINK_CHANGES_MAX)
        self._logged_payloads: dict[int, int] = {}
        """Each link's payload size as last logged, or 0 if it was too narrow."""
        self._next_index = 0
        self._probes: deque[Probe] = deque(maxlen=QUEUED_PROBES_MAX)
        self._changes: deque[tuple[int, bool]] = deque(maxlen=LINK_CHANGES_MAX)
        self._last_ping = int(now)
        self._awake_at = now
        """The time up to which pauses have been compensated."""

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
        self.any_up = any(link.is_up for link in self._links.values())
        self._mode = mode
        self._by_priority = _by_priority(self._links)
        self._choice = select_links(self._by_priority, mode)
        self.cover(self.is_covered)

    def set_mtu(self, mtu_bytes: int, mtu_interval_ns: int, now: Nanos) -> None:
        """Apply new path MTU settings, restarting discovery if they have changed."""
        options = {"mtu_bytes": mtu_bytes, "mtu_interval_ns": mtu_interval_ns}
        if options.items() <= self._make_link.keywords.items():
            return
        self._make_link = partial(Link, **{**self._make_link.keywords, **options})
        for link in self._links.values():
            link.path.reconfigure(mtu_bytes=mtu_bytes, interval_ns=mtu_interval_ns, now=now)

    def set_node_count(self, node_count: int) -> None:
        """Adapt the current links to the size of the cluster."""
        for link in self._links.values():
            link.path.node_count = node_count

    def cover(self, is_covered: bool) -> None:
        """Say whether the ring passes its token to or from the peer, and reports it if it is late.

        An idle link then needs few pings. That takes a single link, since the token tests no spare,
        and a transport that pings idle links less often anyway.
        """
        for link in self._links.values():
            may_rest = len(self._links) == 1 and link.config.idle_interval_ns > link.interval_ns
            link.is_covered = self.is_covered = is_covered and may_rest

    # -- link selection ----------------------------------------------------------------------------

    def chosen(self) -> tuple[int, ...]:
        """Return the links for the next frame, or the highest-priority link if none is up."""
        choice = self._choice
        if self._mode != "rr" or len(choice) < 2 or self._links[choice[0]].quality.problem:
            return choice
        self._next_index = (self._next_index + 1) % len(choice)
        return choice[self._next_index : self._next_index + 1]

    def is_idle_token(self, now: Nanos) -> bool:
        """Return True if a small unicast at this time is too rare to count as traffic."""
        return self.last_unicast is not None and now - self.last_unicast[0] >= IDLE_TOKEN_NS

    def for_control(self) -> tuple[int, ...]:
        """Return the links for a control message: those that are up, or all if none is."""
        return tuple(filter(self.is_up, self.numbers)) or self.numbers

    def max_payload(self, links: Sequence[int]) -> int:
        """Return the largest UDP payload that all of `links` are known to carry."""
        payloads = [self._links[link].path.max_payload for link in links if link in self._links]
        return min(payloads, default=PAYLOAD_BYTES_BASE)

    def is_up(self, link: int) -> bool:
        """Return True if `link` exists and is up."""
        return link in self._links and self._links[link].is_up

    @property
    def carries_frames(self) -> bool:
        """Whether the transport sends frames to the peer."""
        return self.any_up or self.uses_down_links

    @property
    def is_too_narrow(self) -> bool:
        """Whether the peer answers heartbeats, but no link to it can carry frames."""
        return not self.any_up and any(link.is_too_narrow for link in self._links.values())

    @property
    def is_blocked(self) -> bool:
        """Whether the links that are up have stopped carrying frames, and may be too narrow."""
        return {link.path.is_blocked for link in self._links.values() if link.is_up} == {True}

    def _review(self, now: Nanos) -> None:
        """Judge the quality of the links, and move the traffic if necessary."""
        changed = update_quality(self._by_priority, now)
        for link in changed:
            problem = link.quality.problem
            event = LogEvent.LINK_DEGRADED if problem else LogEvent.LINK_RECOVERED
            self._logs.append((event, link.config.number, problem))
        if len(self._links) > 1:
            previous = self._choice
            self._choose()
            if changed and set(previous).isdisjoint(self._choice):
                self._logs.append((LogEvent.LINK_SWITCHED, self._choice[0], str(previous[0])))

    def _choose(self) -> None:
        """Select the links, and resend the last unicast if an abandoned link may have lost it.

        That frame is the token, whose retransmit timer can take most of a second. The peer drops
        the packets as duplicates if it has them. The token then recovers any lost multicasts.
        """
        previous, self._choice = self._choice, select_links(self._by_priority, self._mode)
        if self._choice == previous or self.last_unicast is None or not self.any_up:
            return
        sent, packets = self.last_unicast
        for link in (self._links[number] for number in previous if number not in self._choice):
            has_failed = link.quality.problem or not link.is_up
            if has_failed and sent >= link.heartbeats.newest_answered:
                self._resend = packets

    # -- events ------------------------------------------------------------------------------------

    def on_session(self, link: int, now: Nanos) -> None:
        """Start monitoring all links, and mark the one that confirmed the session as up."""
        for item in self._links.values():
            item.start(now)
        if link in self._links and self._links[link].set_up(now):
            self._on_link_changed(link)
        self._ping_due(now)

    def resume(self, now: Nanos) -> None:
        """Start monitoring all links without assuming that any of them is up."""
        for item in self._links.values():
            item.start(now)
        self._ping_due(now)

    def stop(self, now: Nanos) -> None:
        """Stop monitoring, and mark all links as down."""
        for number, link in self._links.items():
            if link.stop():
                self._on_link_changed(number)
        self._probes.clear()

    def on_exit(self, now: Nanos) -> None:
        """Mark all links as down, and give the peer one interval to exit before pinging it.

        A late pong would make it seem alive. If it restarts sooner, `ping_soon` applies.
        """
        self.stop(now)
        for link in self._links.values():
            link.start(Nanos(now + link.interval_ns))

    def on_received(self, link: int, now: Nanos) -> None:
        """Record that an authentic packet arrived over `link`."""
        self.received_at = now
        if link in self._links and not self._links[link].is_up:
            self._links[link].on_received()

    def on_contact(self, link: int, *, is_late_answer: bool = False) -> None:
        """Record, only for the status, a ping or handshake packet, which may have been replayed."""
        if link in self._links:
            self._links[link].on_received()
            self._links[link].late_handshakes += is_late_answer

    def on_pong(self, link: int, time_ns: int, now: Nanos) -> None:
        """Process the reply to the ping identified by `time_ns`."""
        item = self._links.get(link)
        if item is None:
            self.unsolicited_pongs += 1
            return
        was_up = item.is_up
        self._compensate_pause(self.deadline, now)
        heartbeat = item.on_pong(time_ns, now)
        sent = item.on_probe_reply(time_ns, now) if heartbeat is None else heartbeat
        if sent is not None:
            self._on_answered(item, now)
        else:
            self.unsolicited_pongs += 1
        if item.is_up != was_up:
            self._on_link_changed(link)
        self._review(now)
        self._ping_due(now)
        # A link that cannot carry frames must not hide the faults of the one that does.
        if heartbeat is not None and (item.is_up or not self.any_up):
            self.on_answer(link, heartbeat, now)

    def _on_answered(self, link: Link, now: Nanos) -> None:
        self.on_received(link.config.number, now)
        if link.is_up and not link.is_late:
            for other in self._by_priority:
                if other is not link and other.is_up:
                    other.quality.on_other_answer(other.heartbeats.median_ns, now)

    def piggyback_ping(self, link: int, now: Nanos) -> Probe | None:
        """Return a ping to send along with our pong on `link`, if one is nearly due.

        An idle link then needs three packets instead of four, and fewer wake-ups.
        """
        item = self._links.get(link)
        if item is None or not item.take_postponed_heartbeat(self.frames_sent, now):
            return None
        self._probe_path(item, now, with_heartbeat=True)
        return self._heartbeat(item, now, is_scheduled=True)

    def ping_soon(self, link: int, now: Nanos) -> None:
        """Ping `link` soon if it is down, because a packet has just arrived over it."""
        if link in self._links:
            self._links[link].ping_soon(now)

    def ping_all(self, now: Nanos) -> None:
        """Queue an extra heartbeat on every link.

        Extra heartbeats are measured like scheduled ones and keep a link up, but they do not count
        towards bringing it up and do not affect the schedule.
        """
        for link in self._links.values():
            self._probe_path(link, now, with_heartbeat=True)
            self._probes.append(self._heartbeat(link, now, is_scheduled=False))

    def check_paths(self, now: Nanos) -> None:
        """Check each link's packet size with the next heartbeat, even if the link is idle."""
        for link in self._links.values():
            link.path.check(now)

    def restart_mtu_discovery(self, now: Nanos) -> None:
        """Restart path MTU discovery on all links that are up."""
        for link in self._links.values():
            link.path.restart(now)
        self._ping_due(now)

    def limit(self, link: int, payload: int, now: Nanos) -> None:
        """Set the largest UDP payload that the interface of `link` accepts."""
        if link in self._links:
            self._links[link].path.limit(payload, now)
            self._ping_due(now)

    # -- timers ------------------------------------------------------------------------------------

    @property
    def deadline(self) -> Nanos | None:
        """When `expire` must be called next, or None."""
        return earliest(*[link.deadline for link in self._links.values()])

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due."""
        due = self.deadline
        if due is None or now < due:
            return
        self._compensate_pause(due, now)
        is_undecided = False
        for number, link in self._links.items():
            if link.check_timeout(now):
                self._on_link_changed(number)
            is_undecided |= link.is_up and link.quality.count_miss(now)
        if is_undecided:
            self.ping_all(now)
        self._review(now)
        self._ping_due(now)

    def _compensate_pause(self, due: Nanos | None, now: Nanos) -> None:
        """Extend the timeouts if a timer is so overdue that this process must have been paused."""
        if due is None or now <= due:
            return
        late = now - max(due, self._awake_at)
        self._awake_at = now
        for link in self._links.values():
            if late > link.interval_ns:
                link.compensate_pause(late, now)

    def _ping_due(self, now: Nanos) -> None:
        for link in self._links.values():
            is_scheduled = link.take_heartbeat(self.frames_sent, now)
            if self._probe_path(link, now, with_heartbeat=is_scheduled) or is_scheduled:
                self._probes.append(self._heartbeat(link, now, is_scheduled=is_scheduled))

    def _probe_path(self, link: Link, now: Nanos, *, with_heartbeat: bool) -> bool:
        """Queue the MTU probes that are due, and return True if there are any."""
        sizes = link.path.due_probes(self.frames_sent, now, with_heartbeat=with_heartbeat)
        for size in sizes:
            time_ns = self._next_timestamp(now)
            link.sent_probe(time_ns, size, now)
            self._probes.append(Probe(link.config.number, time_ns, size))
        self._log_path(link)
        if link.check_width():
            self._on_link_changed(link.config.number)
        return bool(sizes)

    def _heartbeat(self, link: Link, now: Nanos, *, is_scheduled: bool) -> Probe:
        time_ns = self._next_timestamp(now)
        link.sent_heartbeat(time_ns, now, is_scheduled=is_scheduled)
        if link.config.number in self._choice:
            self.on_heartbeat(now)
        return Probe(link.config.number, time_ns, 0)

    def _next_timestamp(self, now: Nanos) -> int:
        # The timestamp is all that a pong echoes, so it must be unique.
        self._last_ping = max(now, self._last_ping + 1)
        return self._last_ping

    # -- output ------------------------------------------------------------------------------------

    def _on_link_changed(self, number: int) -> None:
        self._changes.append((number, self._links[number].is_up))
        self.any_up = any(link.is_up for link in self._links.values())
        self._choose()

    def _log_path(self, link: Link) -> None:
        """Log the result of path MTU discovery if it differs from the last or the expected one."""
        number, path = link.config.number, link.path
        if not (path.settled or path.is_too_narrow):
            return
        payload = 0 if path.is_too_narrow else path.settled
        previous = self._logged_payloads.get(number, path.ceiling)
        self._logged_payloads[number] = payload
        if abs(payload - previous) < STEP_BYTES:
            return
        if not payload:
            self._logs.append((LogEvent.LINK_TOO_NARROW, number, str(PAYLOAD_BYTES_MIN)))
        else:
            event = LogEvent.PATH_MTU_LOWERED if payload < previous else LogEvent.PATH_MTU_RAISED
            self._logs.append((event, number, f"{payload} bytes, was {previous or 'too small'}"))

    def take_effects(self, node: NodeId) -> list[Log | Transmit]:
        """Remove and return the log entries about `node`, and the packets to send to it again."""
        effects: list[Log | Transmit] = []
        if self._resend:
            effects.append(Transmit(tuple((node, link) for link in self.chosen()), self._resend))
            self._resend = ()
        while self._logs:
            event, link, text = self._logs.popleft()
            effects.append(Log(event, node, link, text))
        return effects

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

    def states(self, message_bytes: Callable[[int], int]) -> dict[int, LinkState]:
        """Return each link's state. `message_bytes` tells how much a UDP payload can carry."""
        return {
            number: link.state(message_bytes(link.path.max_payload))
            for number, link in self._links.items()
        }

    def status(self) -> "list[LinkStatus]":
        """Return the status of each link, ordered by link number."""
        return [
            self._links[number].status(is_active=number in self._choice) for number in self.numbers
        ]


def _by_priority(links: Mapping[int, Link]) -> list[Link]:
    return sorted(
        links.values(), key=lambda link: (-max(link.config.priority, 1), link.config.number)
    )


def update_quality(links: Sequence[Link], now: Nanos) -> list[Link]:
    """Compare the links that are up, and return those that became degraded or recovered."""
    up = [link for link in links if link.is_up]
    latencies = [
        link.heartbeats.median_ns
        for link in up
        if link.heartbeats.median_ns and not link.quality.is_unresponsive
    ]
    best_ns = min(latencies) if latencies else None
    changed = []
    for link in up:
        was_degraded = bool(link.quality.problem)
        # Without another link to move to, a smaller MTU is only something to adapt to.
        link.quality.update(best_ns, now, has_shrunk=link.path.has_shrunk and len(up) > 1)
        if bool(link.quality.problem) != was_degraded:
            changed.append(link)
    return changed


def select_links(links: Sequence[Link], mode: str) -> tuple[int, ...]:
    """Return the numbers of the links to use, given `links` in order of priority."""
    up = [link for link in links if link.is_up]
    if good := [link for link in up if not link.quality.problem]:
        # A link that has just come up may yet turn out to be too narrow.
        good = [link for link in good if link.path.is_open] or good
        chosen = good[:1] if mode == "passive" else good
    elif up:
        chosen = [link for link in up if not link.quality.is_unresponsive] or up
    else:
        # A link that answers too late is better than one that does not answer.
        late = [link for link in links if link.is_late and not link.is_too_narrow]
        chosen = list(late or links)[:1]
    return tuple(link.config.number for link in chosen)
