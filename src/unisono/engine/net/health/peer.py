"""The failure detector for one peer: when to ping it, and what to conclude from its answers.

`PeerHealth` decides whether the peer answers at all. Silence counts only while a ping is
outstanding and this process is running. As with Lifeguard's local health awareness (Dadgar,
Phillips and Currey, 2018), a node that is slow itself therefore takes longer to accuse others.

`Quality` measures how well it answers: its round-trip time, packet loss and pauses. Measurements
never remove a member by themselves. They show whom to blame when the ring misses its deadlines, and
when a node that was removed for that has recovered.
"""

from collections import deque
from typing import Final

from unisono._base.ids import SECOND, Nanos, NodeId
from unisono.engine.net.health.reports import BROKEN, Verdict
from unisono.engine.net.health.timing import NEVER, RETRY_FOR_NS, Timing
from unisono.engine.net.links.links import Links
from unisono.engine.net.links.loss import LossWindow

ROUND_TRIP_SAMPLES: Final = 8
"""The number of samples whose minimum is taken as the path's round-trip time."""
LOSS_WINDOW_PINGS: Final = 64
"""The number of pings in the loss window."""
PINGS_MIN: Final = 16
"""The fewest pings by which loss is judged. As many prompt answers clear a peer's record."""
LOSSY_SHARE: Final = 0.4
"""The round-trip loss at which a peer becomes lossy, or about 25% in each direction."""
OUTAGE_PINGS_MIN: Final = 3
"""The fewest pings lost in an outage that makes the ring miss a deadline.

If they counted as loss, brief outages would remove a node that survives longer ones.
"""
WINDOW_TIMEOUTS: Final = 6
"""How many timeouts a pause or a missed deadline is remembered."""
ONE_WAY_TIMEOUTS: Final = 3
"""How many failover timeouts may pass without a pong while the peer's other packets arrive.

A lossy or overloaded peer can look like this for a while.
"""
OBSERVED_PINGS: Final = 24
"""The number of extra pings that follow a late pong, to find out whether it was an accident."""
SLACK_FOR_NS: Final = 10 * SECOND
"""How long a pause of this process makes it more patient with its peers."""


class PeerHealth:
    """One node's knowledge of one peer."""

    __slots__ = (
        "_alerted_at", "_answered_at", "_blamed_until", "_busy_ticks", "_charges", "_current_at",
        "_frames", "_incarnation", "_pinged_at", "_resumed_at", "_sampled_at", "_slack",
        "_waiting_since", "added_at", "exclusions", "extra_pings", "failover_ms", "is_member",
        "is_unseen", "links", "node", "quality", "since", "state",
    )  # fmt: skip

    def __init__(self, node: NodeId, links: Links, now: Nanos) -> None:
        self.node = node
        self.links = links
        self.added_at = now
        self.is_unseen = True
        """Whether the peer was added so recently that its silence means nothing yet."""
        self.is_member = False
        """Whether the peer has joined the ring, and has neither left cleanly nor been excluded."""
        self.state = Verdict.ABSENT
        """Whether the peer answers: HEALTHY, SUSPECT or one of `BROKEN`."""
        self.since = now
        """When `state` last changed."""
        self.failover_ms: int | None = None
        """The peer's own `totem.failover_timeout`, if it has reported one."""
        self.exclusions = 0
        """How often this incarnation of the peer has been removed from a ring with a majority."""
        self.quality = Quality()
        self._charges: deque[Nanos] = deque()
        """When the ring has recently missed deadlines because of the peer."""
        self._blamed_until = Nanos(0)
        self._waiting_since: Nanos | None = None
        """When the first ping since the last pong was sent."""
        self._pinged_at = self._answered_at = self._alerted_at = self._resumed_at = now
        self._current_at = now
        self._sampled_at = now
        """When the last ping was sent that the monitor itself had asked for."""
        self._frames = 0
        """The number of frames sent to the peer as of the last ping."""
        self._slack = 0, now
        """The extension of the timeout after our own pause, and when it lapses."""
        self._busy_ticks = 0
        self.extra_pings = 0
        """For how many more pings the peer is under observation."""
        self._incarnation: int | None = None

    @property
    def is_checked(self) -> bool:
        """Whether the peer has answered since another node last complained about it."""
        return self._answered_at >= self._alerted_at

    @property
    def current_at(self) -> Nanos:
        """When the peer's report can be taken as up to date: reports are as late as pongs are."""
        return self._current_at if self.state is Verdict.HEALTHY else NEVER

    def blame(self, now: Nanos) -> Verdict | None:
        """Return what is wrong with the peer, if that is stalling the ring or has removed it."""
        return self.quality.degradation if now < self._blamed_until else None

    # -- events ------------------------------------------------------------------------------------

    def charge(self, deadline_ns: int, timing: Timing, now: Nanos) -> None:
        """Hold a missed deadline against the peer, and blame it once they add up to a timeout."""
        self._charges.append(now)
        while now - self._charges[0] > WINDOW_TIMEOUTS * timing.timeout_ns:
            self._charges.popleft()
        if len(self._charges) * deadline_ns >= timing.timeout_ns:
            self._blamed_until = Nanos(now + timing.timeout_ns)

    def on_excluded(self, now: Nanos) -> None:
        """Uphold any blame until the peer recovers, since the ring makes progress without it."""
        if self.blame(now):
            self._blamed_until = NEVER

    def on_joined(self) -> None:
        """Record that the peer is a member again, possibly early because its vote was needed."""
        self.is_member = True
        if self._blamed_until == NEVER:
            self._blamed_until = Nanos(0)

    def stop_awaiting(self, now: Nanos) -> None:
        """Start judging a peer that has never answered.

        One that has joined the ring is running. As an absent peer, it would be removed at once.
        """
        self.is_unseen = False
        if self.is_member:
            self._waiting_since = now
            self._set_state(Verdict.SUSPECT, now)

    def on_link_heartbeat(self, now: Nanos) -> None:
        """Record that a link which carries traffic has sent a ping of its own accord."""
        self._pinged_at = now
        if self._waiting_since is None:
            self._waiting_since = now

    def on_pong(self, sent: Nanos, timing: Timing, now: Nanos) -> None:
        """Record the answer to a ping that was sent at `sent`."""
        overdue_ns = now - self._expected_at
        if overdue_ns >= timing.probe_ns and self.state not in BROKEN:
            self.extra_pings = OBSERVED_PINGS
        if overdue_ns >= timing.pause_ns and self.state is not Verdict.ABSENT:
            self.quality.on_pause(overdue_ns, now)
            if timing.is_fast:
                self._current_at = Nanos(
                    now + min(overdue_ns, ONE_WAY_TIMEOUTS * timing.timeout_ns)
                )
        self._waiting_since = None
        self._answered_at = now
        self.quality.on_pong(sent, now - sent if sent >= self._resumed_at else None)
        self.quality.update(timing, now)
        if not self.quality.degradation:
            self._blamed_until = Nanos(0)
        if self.links.is_too_narrow:
            self.is_unseen = False
            self._set_state(Verdict.NARROW, now)
        elif self.state not in BROKEN and self.links.is_blocked:
            # The other nodes must measure their idle paths now, or either end might be blamed.
            self._set_state(Verdict.SUSPECT, now)
        elif self.state not in BROKEN or self.links.carries_frames:
            self.is_unseen = False
            self._set_state(Verdict.HEALTHY, now)

    def alert(self, now: Nanos) -> None:
        """Check the peer immediately, because another node has a different opinion of it."""
        if self.is_checked:
            self._alerted_at = Nanos(now + 1)

    def observe(self) -> None:
        """Measure the peer's loss for a while, even if nothing suggests any."""
        self.extra_pings = OBSERVED_PINGS

    def on_exit(self, now: Nanos) -> None:
        """Record that the peer's daemon has exited."""
        self.is_unseen = False
        self._waiting_since = None
        self._set_state(Verdict.ABSENT, now)

    def on_restart(self) -> None:
        """Give a new incarnation a clean record; restarting is how administrators fix things."""
        self.quality = Quality()
        self._charges.clear()
        self.exclusions = 0
        self.failover_ms = None
        self.is_member = False
        self._incarnation = None

    def note_incarnation(self, incarnation: int) -> bool:
        """Record the incarnation in a report from the peer, and return True if it has restarted."""
        has_restarted = self._incarnation not in (None, incarnation)
        if has_restarted:
            self.on_restart()
        self._incarnation = incarnation
        return has_restarted

    def compensate_pause(self, length_ns: int, timing: Timing, now: Nanos) -> None:
        """Disregard `length_ns` of silence, during which this process was not running.

        A long pause also extends the timeout for a while, since overload is rarely ours alone.
        """
        slack_ns = min(2 * (length_ns - timing.suspect_ns), timing.timeout_ns)
        if slack_ns > self._slack_at(now):
            self._slack = slack_ns, Nanos(now + SLACK_FOR_NS)
        self._resumed_at = now
        self.since = Nanos(min(self.since + length_ns, now))
        if self._waiting_since is not None:
            self._waiting_since = Nanos(min(self._waiting_since + length_ns, now))

    # -- timers ------------------------------------------------------------------------------------

    @property
    def _expected_at(self) -> Nanos:
        """When the awaited pong should have arrived."""
        if self._waiting_since is None:
            return NEVER
        return Nanos(self._waiting_since + self.quality.round_trip_ns)

    def _slack_at(self, time: Nanos) -> int:
        slack_ns, until = self._slack
        return slack_ns if time < until else 0

    def verdict_at(self, timing: Timing) -> Nanos:
        """Return when `state` changes unless the peer answers."""
        expected_at = self._expected_at
        if expected_at == NEVER or self.state in BROKEN:
            return NEVER
        if self.state is Verdict.HEALTHY:
            return Nanos(expected_at + timing.suspect_ns)
        if not timing.is_fast:  # a token timeout is long enough for a lossy or overloaded peer
            return Nanos(expected_at + timing.timeout_ns)
        silent_at = max(expected_at, self.links.received_at) + timing.timeout_ns
        silent_at += self._slack_at(expected_at)
        return Nanos(min(silent_at, expected_at + ONE_WAY_TIMEOUTS * timing.timeout_ns))

    def judge(self, timing: Timing, now: Nanos) -> None:
        """Update `state` for the time that has passed, and for packets other than pongs."""
        if self.state is Verdict.SILENT and self.is_member:
            # After an outage or a jump in latency, the member's packets resume before its pongs do.
            if self.links.received_at > self.since:
                self._set_state(Verdict.SUSPECT, now)
        elif self.verdict_at(timing) > now:
            return
        elif self.state is Verdict.HEALTHY:
            self._set_state(Verdict.SUSPECT, now)
        elif now - self.links.received_at >= timing.timeout_ns:
            self._set_state(Verdict.SILENT, now)
        else:
            self._set_state(Verdict.ONE_WAY, now)

    def ping_at(self, timing: Timing, *, is_successor: bool) -> Nanos:
        """Return when the next ping is due, beyond those that the links send anyway."""
        last = self._pinged_at
        if self.state is Verdict.ABSENT:
            return NEVER
        if last < self._alerted_at and not self.is_checked:
            return Nanos(max(self._alerted_at, last + timing.probe_ns))
        if self.state in BROKEN and not (self.is_member and timing.is_fast):
            return Nanos(last + timing.retry_ns) if last - self.since < RETRY_FOR_NS else NEVER
        probe_at = max(last, self._expected_at) + timing.probe_ns
        if self._is_observed:
            # Only our own pings measure loss, so the links' heartbeats must not displace them.
            return Nanos(min(probe_at, self._sampled_at + timing.heartbeat_ns))
        if timing.is_fast and self._is_busy:
            return Nanos(min(probe_at, last + timing.heartbeat_ns))
        if timing.is_fast and is_successor and not self.links.is_covered:
            return Nanos(min(probe_at, last + timing.idle_ns))
        return Nanos(min(probe_at, NEVER))

    def is_overdue(self, timing: Timing, now: Nanos) -> bool:
        """Return True if the peer is being probed for a missing pong."""
        is_late = self._expected_at + timing.probe_ns <= now
        return is_late and (self.is_member or self.state not in BROKEN)

    @property
    def is_watched(self) -> bool:
        """Whether the peer needs regular pings."""
        return self.state not in BROKEN and (self._is_observed or self._is_busy)

    @property
    def _is_observed(self) -> bool:
        return self.extra_pings > 0 or self.quality.needs_observation

    @property
    def _is_busy(self) -> bool:
        # A busy ring that falls silent may be waiting for this peer, hence one more ping.
        return self.links.frames_sent != self._frames or self._busy_ticks > 1

    def on_pinged(self, now: Nanos) -> None:
        """Record a ping that was sent because `ping_at` had come."""
        has_sent = self.links.frames_sent != self._frames
        self._busy_ticks = self._busy_ticks + 1 if has_sent else 0
        self._frames = self.links.frames_sent
        self.extra_pings = max(0, self.extra_pings - 1)
        self._sampled_at = now
        if not self.is_checked:
            self.links.check_paths(now)
        self.quality.on_ping(now)
        self.on_link_heartbeat(now)

    def _set_state(self, state: Verdict, now: Nanos) -> None:
        if state is not self.state:
            self.state, self.since = state, now


class Quality:
    """Recent measurements for one peer, over whichever of its links answers first."""

    __slots__ = (
        "_faults", "_loss", "_pauses", "_round_trips", "degradation", "is_losing_packets",
        "round_trip_ns", "severity",
    )  # fmt: skip

    def __init__(self) -> None:
        self._round_trips: deque[int] = deque(maxlen=ROUND_TRIP_SAMPLES)
        self._loss = LossWindow(LOSS_WINDOW_PINGS)
        self._pauses: deque[tuple[Nanos, int]] = deque()
        """The end and the length of each recent pause or outage."""
        self.severity = {Verdict.SLOW: 0.0, Verdict.LOSSY: 0.0, Verdict.STUTTERING: 0.0}
        """Each measurement as a multiple of the threshold at which it degrades the peer."""
        self._faults: list[Verdict] = []
        """The measurements that have reached their threshold, and not fallen below half of it."""
        self.degradation: Verdict | None = None
        """What is wrong with the peer, if anything."""
        self.round_trip_ns = 0
        """The delay of the path itself, without queueing and pauses."""
        self.is_losing_packets = False
        """Whether the loss is a quarter of what makes the peer lossy, or more."""

    @property
    def needs_observation(self) -> bool:
        """Whether something is amiss, so that pings must continue while the ring is idle."""
        return bool(self.degradation or self._pauses) or self.is_losing_packets

    def on_ping(self, now: Nanos) -> None:
        """Record a ping that was sent over all links."""
        self._loss.sent(now)

    def on_pong(self, sent: Nanos, round_trip_ns: int | None) -> None:
        """Record an answer. The round trip is None if a pause of this process distorted it."""
        loss = self._loss
        if loss.awaits(sent):
            missed = loss.overtaken_by(sent)
            loss.answered(sent, ends_outage=loss.is_outage(missed, OUTAGE_PINGS_MIN))
            if loss.streak == PINGS_MIN:  # the loss is over, so do not wait for the window to pass
                loss.discard_losses()
        if round_trip_ns is not None:
            self._round_trips.append(round_trip_ns)
            self.round_trip_ns = min(self._round_trips)

    def on_pause(self, length_ns: int, now: Nanos) -> None:
        """Record that the peer has just answered after a pause or an outage."""
        self._pauses.append((now, length_ns))

    def update(self, timing: Timing, now: Nanos) -> None:
        """Recompute `severity` and what follows from it."""
        window_ns = WINDOW_TIMEOUTS * timing.timeout_ns
        if self._pauses and now - self._pauses[-1][0] > PINGS_MIN * timing.heartbeat_ns:
            self._pauses.clear()
        while self._pauses and self._pauses[0][0] < now - window_ns:
            self._pauses.popleft()
        # The limit keeps one long outage from counting as stuttering.
        paused_ns = sum(min(length, 2 * timing.timeout_ns) for _, length in self._pauses)
        self.severity = {
            Verdict.SLOW: self.round_trip_ns / timing.slow_ns,
            Verdict.LOSSY: self._loss.lost / max(self._loss.samples, PINGS_MIN) / LOSSY_SHARE,
            Verdict.STUTTERING: paused_ns / window_ns / timing.paused_share,
        }
        self._faults = [
            kind
            for kind, severity in self.severity.items()
            if severity >= (0.5 if kind in self._faults else 1)
        ]
        self.degradation = self._faults[0] if self._faults else None
        self.is_losing_packets = 4 * self.severity[Verdict.LOSSY] >= 1
