"""Monitoring of one link to one peer: its state, latency, quality and path MTU.

Only timely replies to our own pings keep a link up, so a link counts as down if it is one-way or if
its round trips exceed the ping timeout. So does one that cannot carry packets of the minimum size.
Silence counts only while this process was running and had a ping outstanding. The settings
correspond to knet's ping interval, ping timeout and pong count.

`Link` keeps that state. `Heartbeats` measures loss and latency, from which `Quality` detects a link
that is up but degraded: lossy, slow, shrinking or suddenly unresponsive.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from unisono._base.ids import MS, SECOND, Nanos, earliest
from unisono.engine.config.settings import LinkSettings
from unisono.engine.limits import HEARTBEATS_OUTSTANDING_MAX, PINGS_OUTSTANDING_MAX
from unisono.engine.net.links.loss import LOST_MIN, LossWindow
from unisono.engine.net.links.path_mtu import IDLE_FRAMES_MAX, PathMtu
from unisono.engine.ring_interface import Latency, LinkState

if TYPE_CHECKING:
    from unisono.engine.status import LinkStatus

LATE_PONG_NS: Final = 10 * SECOND
"""How long an overtaken heartbeat is remembered, in case its pong still arrives."""
LOSS_SAMPLE_INTERVAL_NS: Final = 80 * MS
"""The minimum time between loss samples, so that rapid pings do not overweight a bad moment."""
LOSS_SAMPLES_MAX: Final = 100
"""The number of samples in the loss window."""
LOSS_WINDOW_NS: Final = 60 * SECOND
"""The maximum age of a loss sample."""
LOSSY_PERCENT: Final = 5
RECOVERED_PERCENT: Final = 2
ROUND_TRIPS_MAX: Final = 9
"""The number of round trips whose median is the link's typical latency."""
MISSES_MAX: Final = 3
"""The number of heartbeats that only other links answer before a link is unresponsive."""
MISS_NS: Final = 25 * MS
"""How long a pong may lag behind that on another link, in addition to two round trips."""
SLOW_FACTOR: Final = 3
SLOW_MARGIN_NS: Final = 20 * MS
"""A link is slow if its latency exceeds `SLOW_FACTOR` times the best link's by this much."""
SLOW_FOR_NS: Final = SECOND
"""How long a link must be slow. After a pause, the links deliver their late pongs one by one."""
HOLD_NS_MIN: Final = 5 * SECOND
HOLD_NS_MAX: Final = 80 * SECOND
"""The longest hold-down time, and the healthy period after which it starts over."""
FAST_PING_NS: Final = 50 * MS
"""The ping interval on a link that is down although the peer is known to be alive."""
COVERED_PING_NS: Final = 2 * SECOND
"""The ping interval on an idle link whose heartbeat is the token, well within ust's silence."""
_SMOOTHING: Final = 8
"""The divisor of the round-trip time's moving average, as in RFC 6298."""


class Link:
    """One link to one peer. It sends pings only between `start` and `stop`."""

    __slots__ = (
        "_answers", "_arrivals", "_frames", "_is_postponed", "_is_running", "_last_heartbeat_at",
        "_last_latency_ns", "_latency", "_outstanding", "_ping_at", "_pings_second", "_pong_streak",
        "_probes", "_resumed_at", "_silent_since", "_timely_at", "_was_late", "answered_at",
        "changes", "config", "heartbeats", "interval_ns", "is_idle", "is_one_way", "is_up",
        "is_covered", "late_handshakes", "latency_ns", "losses", "path", "quality",
    )  # fmt: skip

    def __init__(
        self,
        config: LinkSettings,
        *,
        mtu_bytes: int,
        mtu_interval_ns: int,
        pings_second: bool = False,
    ) -> None:
        """Create a stopped link.

        Exactly one end sets `pings_second`. On an idle link, that end waits for the other
        end to ping first.
        """
        self.config = config
        self.interval_ns = max(config.ping_interval_ns, MS)
        self.path = PathMtu(mtu_bytes=mtu_bytes, interval_ns=mtu_interval_ns)
        self.heartbeats = Heartbeats()
        self.quality = Quality(self.heartbeats)
        self.is_up = False
        self.is_one_way = False
        """Whether the peer's packets arrive although the link is down."""
        self.latency_ns = 0
        """The smoothed round-trip time, or 0 before the first measurement."""
        self._last_latency_ns = 0
        self._latency = Latency()
        self._answers = 0
        self._arrivals = 0
        self.late_handshakes = 0
        """The number of answers to a handshake that had already been abandoned."""
        self.losses = 0
        """The number of heartbeats that went unanswered."""
        self.changes = 0
        """The number of transitions between up and down."""
        self.is_idle = False
        """Whether the link carries almost no traffic."""
        self.is_covered = False
        """Whether the token serves as its heartbeat while it is idle; see `Links.cover`."""
        self._is_running = False
        self._outstanding: dict[int, None] = {}
        """The timestamps of the unanswered scheduled heartbeats, oldest first."""
        self._probes: dict[int, tuple[Nanos, int]] = {}
        """The send time and size of each unanswered MTU probe by its timestamp, oldest first."""
        self._ping_at = Nanos(0)
        self._last_heartbeat_at = Nanos(0)
        """When the last heartbeat was sent."""
        self.answered_at = Nanos(0)
        """When a ping was last answered, adjusted for pauses of this process."""
        self._timely_at = Nanos(0)
        """The same, for answers within the ping timeout."""
        self._was_late = False
        """Whether the last pong arrived after the ping timeout."""
        self._resumed_at = Nanos(0)
        """When this process last resumed from a pause, which inflates earlier round trips."""
        self._silent_since = Nanos(0)
        """The earliest time from which the ping timeout counts, as idle links are pinged less
        often.
        """
        self._pings_second = pings_second
        self._is_postponed = False
        """Whether the next ping has been postponed because the link is idle."""
        self._frames = 0
        """The number of frames sent to the peer as of the last heartbeat."""
        self._pong_streak = 0
        """The number of consecutive pongs received while the link is down."""

    def reconfigure(self, config: LinkSettings) -> None:
        """Apply new timing and priority settings."""
        self.config = config
        self.interval_ns = max(config.ping_interval_ns, MS)

    @property
    def deadline(self) -> Nanos | None:
        """When the next ping or timeout is due, or None."""
        if not self._is_running:
            return None
        if not self.is_up:
            return earliest(self._ping_at, self.path.deadline)
        return earliest(self._ping_at, self.path.deadline, self._down_at, self.quality.miss_at)

    @property
    def _down_at(self) -> Nanos:
        return Nanos(max(self._timely_at, self._silent_since) + self.config.ping_timeout_ns)

    @property
    def _idle_ns(self) -> int:
        return max(self.config.idle_interval_ns, COVERED_PING_NS * self.is_covered)

    @property
    def _is_answering(self) -> bool:
        return self._last_heartbeat_at - self.answered_at < 2 * self.config.ping_timeout_ns

    @property
    def is_late(self) -> bool:
        """Whether pongs arrive, but only after the ping timeout."""
        return self._was_late and self._is_answering

    @property
    def is_too_narrow(self) -> bool:
        """Whether heartbeats are answered but packets of the minimum size are not."""
        return self.path.is_too_narrow and self._is_running and self._is_answering

    # -- states ------------------------------------------------------------------------------------

    def start(self, now: Nanos) -> None:
        """Start monitoring the link, with an immediate ping."""
        if not self._is_running:
            self._is_running = True
            self._pong_streak = 0
            self._ping_at = now

    def ping_soon(self, now: Nanos) -> None:
        """Bring the next ping forward if the link is down although the peer is alive."""
        if self._is_running and not self.is_up:
            self._ping_at = min(
                self._ping_at, Nanos(max(now, self._last_heartbeat_at + FAST_PING_NS))
            )

    def stop(self) -> bool:
        """Stop monitoring the link, and return True if it was up."""
        was_up = self.is_up
        self._is_running = False
        self._outstanding.clear()
        self._probes.clear()
        self.heartbeats = Heartbeats(self.heartbeats.loss.total_lost)
        self.quality = Quality(self.heartbeats)
        self.path.stop()
        if was_up:
            self._set_down()
        return was_up

    def set_up(self, now: Nanos) -> bool:
        """Mark the link as up, and return True if it was down and is not too narrow."""
        self.path.start(now)
        if self.is_up or self.path.is_too_narrow:
            return False
        self.is_up = True
        self.is_one_way = False
        self.changes += 1
        self.answered_at = self._timely_at = now
        self.quality.on_up(now)
        return True

    def on_received(self) -> None:
        """Record an authentic packet, which by itself does not bring the link up."""
        if not self.is_up:
            self.is_one_way = True
            self._arrivals += 1

    def _set_down(self) -> None:
        self.is_up = False
        self.is_one_way = False
        self.changes += 1
        self._pong_streak = 0

    # -- timers ------------------------------------------------------------------------------------

    def compensate_pause(self, late: int, now: Nanos) -> None:
        """Extend the ping timeout by the `late` nanoseconds for which the process was paused."""
        self.answered_at = Nanos(min(self.answered_at + late, now))
        self._timely_at = Nanos(min(self._timely_at + late, now))
        self._resumed_at = now
        self._silent_since = Nanos(min(self._silent_since + late, now))

    def check_timeout(self, now: Nanos) -> bool:
        """Mark the link as down and return True if its pings have timed out."""
        if not self.is_up or now < self._down_at:
            return False
        self._set_down()
        self.path.stop()
        return True

    def check_width(self) -> bool:
        """Mark the link as down and return True if it has turned out to be too narrow."""
        if not self.is_up or not self.path.is_too_narrow:
            return False
        self._set_down()
        return True

    def take_heartbeat(self, frames: int, now: Nanos) -> bool:
        """Return True if a heartbeat is due, and schedule the next one.

        `frames` is the total number of frames sent to the peer.
        """
        if not self._is_running or now < self._ping_at:
            return False
        self._last_heartbeat_at = now
        self._ping_at = Nanos(now + self.interval_ns)
        self.is_idle = frames - self._frames <= IDLE_FRAMES_MAX
        self._frames = frames
        self._is_postponed = False
        return True

    def take_postponed_heartbeat(self, frames: int, now: Nanos) -> bool:
        """Return True if a postponed heartbeat is nearly due, and schedule the next one."""
        if not self._is_postponed or self._ping_at > now + self._idle_ns - self.interval_ns:
            return False
        self._ping_at = now
        return self.take_heartbeat(frames, now)

    def sent_heartbeat(self, time_ns: int, now: Nanos, *, is_scheduled: bool) -> None:
        """Record an outstanding heartbeat. Only scheduled ones can bring the link up."""
        self.heartbeats.sent(time_ns, now)
        if self.is_covered and self._is_postponed and not is_scheduled:
            # The token is late or traffic has begun, so the link must time out as usual.
            self._ping_at = min(self._ping_at, Nanos(now + self.interval_ns))
            self._silent_since = min(self._silent_since, now)
        if is_scheduled:
            if len(self._outstanding) >= PINGS_OUTSTANDING_MAX:
                self._forget(next(iter(self._outstanding)))
            self._outstanding[time_ns] = None

    def sent_probe(self, time_ns: int, size: int, now: Nanos) -> None:
        """Record an outstanding MTU probe of `size` bytes."""
        if len(self._probes) >= PINGS_OUTSTANDING_MAX:
            del self._probes[next(iter(self._probes))]
        self._probes[time_ns] = now, size

    # -- pongs -------------------------------------------------------------------------------------

    def on_probe_reply(self, time_ns: int, now: Nanos) -> Nanos | None:
        """Process the reply to an MTU probe, and return when it was sent, or None if it was not."""
        probe = self._probes.pop(time_ns, None)
        if probe is None:
            return None
        sent, size = probe
        self.path.answered(size, now)
        if self._note_answer(sent, now):
            self._postpone_ping(sent)
        return sent

    def on_pong(self, time_ns: int, now: Nanos) -> Nanos | None:
        """Process the reply to a heartbeat, and return when it was sent, or None if it was not."""
        sent = self.heartbeats.answered(time_ns, self.config.ping_timeout_ns)
        if sent is None:
            return None
        is_timely = self._note_answer(sent, now)
        if sent >= self._resumed_at:
            self._measure(max(0, now - sent))
        self.path.on_heartbeat_answered(sent, self.heartbeats.loss.percent, now)
        if time_ns in self._outstanding:
            del self._outstanding[time_ns]
            if self._outstanding:
                self._expire_older_pings(time_ns)
            if is_timely:
                self._postpone_ping(sent)
                self._count_pong(now)
        return sent

    def _note_answer(self, sent: Nanos, now: Nanos) -> bool:
        """Record the answer to a ping of time `sent`, and return True if it is timely.

        A late answer is no evidence either way. After a pause of the peer, timely ones follow.
        """
        self.answered_at = max(self.answered_at, now)
        if now - sent > self.config.ping_timeout_ns:
            self._was_late = True
            if self._is_running:
                self.path.start(now)  # ust uses a late link if it has no other
            return False
        self._timely_at = max(self._timely_at, now)
        self._was_late = False
        self.quality.on_answer()
        return True

    def _postpone_ping(self, sent: Nanos) -> None:
        """Postpone the next ping if the link is idle, healthy and has a confirmed MTU."""
        is_low_latency = self.latency_ns < self.interval_ns
        if self.is_idle and self.is_up and is_low_latency and not self.path.is_unconfirmed:
            due = sent + self._idle_ns
            # Align all links' pings to share one wake-up. The second end pings with its pong.
            due += self.interval_ns // 2 if self._pings_second else -(due % self._idle_ns)
            self._ping_at = Nanos(max(self._ping_at, due))
            self._silent_since = Nanos(self._ping_at - self.interval_ns)
            self._is_postponed = True

    def _count_pong(self, now: Nanos) -> None:
        if not self.is_up:
            self._pong_streak += 1
            if self._pong_streak >= self.config.pong_count:
                self.set_up(now)

    def _expire_older_pings(self, answered: int) -> None:
        """Count the unanswered heartbeats that are older than `answered` as lost."""
        for time_ns in [item for item in self._outstanding if item < answered]:
            self._forget(time_ns)

    def _forget(self, time_ns: int) -> None:
        del self._outstanding[time_ns]
        self.losses += 1
        self._pong_streak = 0

    def _measure(self, round_trip: int) -> None:
        self._latency.add(round_trip, self.config.ping_precision)
        self._answers += 1
        self._last_latency_ns = round_trip
        self.heartbeats.measure(round_trip)
        if not self.latency_ns:
            self.latency_ns = round_trip
        else:
            self.latency_ns += (round_trip - self.latency_ns) // _SMOOTHING

    def state(self, mtu_bytes: int) -> LinkState:
        """Return the link's state for Corosync's interfaces."""
        return LinkState(self.is_up, mtu_bytes, self.changes, self._latency)

    def status(self, *, is_active: bool) -> "LinkStatus":
        """Return the link's state and statistics for `unisono status`."""
        is_answering = self.is_up or (self._is_running and self._is_answering)
        return {
            "link": self.config.number,
            "up": self.is_up,
            "one_way": self.is_one_way and not (self.is_late or self.is_too_narrow),
            "latency_us": self.latency_ns // 1_000,
            "last_latency_us": self._last_latency_ns // 1_000,
            "answers": self._answers,
            "arrivals_while_down": self._arrivals,
            "late_handshakes": self.late_handshakes,
            "lost_pings": self.heartbeats.loss.total_lost,
            "recent_losses": self.heartbeats.loss.lost,
            "is_narrow": self.path.is_narrow,
            "max_payload": self.path.max_payload,
            "losses": self.losses,
            "loss_percent": self.heartbeats.loss.percent if is_answering else 100,
            "is_active": is_active and (self.is_up or self.is_late),
            "degraded": self.is_up and bool(self.quality.problem),
            "lossy": self.heartbeats.is_lossy and is_answering,
            "slow": self.is_up and self.quality.is_slow,
            "changes": self.changes,
        }


class Heartbeats:
    """Matches pongs to heartbeats, and measures their loss and round-trip time."""

    __slots__ = (
        "_round_trips", "_sampled_at", "_unanswered", "is_lossy", "loss", "median_ns",
        "newest_answered", "unanswered_since",
    )  # fmt: skip

    def __init__(self, total_lost: int = 0) -> None:
        self._unanswered: dict[int, Nanos] = {}
        """The send time of each unanswered heartbeat by its timestamp, oldest first."""
        self._sampled_at = Nanos(-LOSS_SAMPLE_INTERVAL_NS)
        self.loss = LossWindow(LOSS_SAMPLES_MAX, total_lost)
        self.is_lossy = False
        """Whether the loss has reached `LOSSY_PERCENT`, and not fallen to `RECOVERED_PERCENT`."""
        self._round_trips: deque[int] = deque(maxlen=ROUND_TRIPS_MAX)
        self.median_ns = 0
        """The median of the recent round-trip times, or 0 before the first."""
        self.newest_answered = Nanos(0)
        """When the newest answered heartbeat was sent."""
        self.unanswered_since: Nanos | None = None
        """When the first heartbeat after that one was sent, or None if there is none."""

    def sent(self, time_ns: int, now: Nanos) -> None:
        """Record a heartbeat with the timestamp `time_ns`."""
        if len(self._unanswered) >= HEARTBEATS_OUTSTANDING_MAX:
            del self._unanswered[next(iter(self._unanswered))]
        self._unanswered[time_ns] = now
        if self.unanswered_since is None:
            self.unanswered_since = now
        if now - self._sampled_at >= LOSS_SAMPLE_INTERVAL_NS:
            self._sampled_at = now
            self.loss.sent(time_ns)

    def answered(self, time_ns: int, outage_ns: int) -> Nanos | None:
        """Record a pong, and return when its heartbeat was sent, or None if there was none.

        Consecutive losses that span `outage_ns` are an outage and stay out of the window.
        """
        sent = self._unanswered.pop(time_ns, None)
        if sent is None:
            return None
        self._update_loss(time_ns, outage_ns)
        if sent >= self.newest_answered:
            self.newest_answered, self.unanswered_since = sent, None
            for later, later_sent in reversed(self._unanswered.items()):
                if later < time_ns:
                    break
                self.unanswered_since = later_sent
        while (
            self._unanswered and (oldest := next(iter(self._unanswered))) < time_ns - LATE_PONG_NS
        ):
            del self._unanswered[oldest]
        return sent

    def measure(self, round_trip_ns: int) -> None:
        """Add a round-trip time."""
        self._round_trips.append(max(1, round_trip_ns))
        self.median_ns = sorted(self._round_trips)[(len(self._round_trips) - 1) // 2]

    def _update_loss(self, time_ns: int, outage_ns: int) -> None:
        loss, is_outage = self.loss, False
        if missed := loss.overtaken_by(time_ns):
            is_first = not self.newest_answered  # the peer may not have been running before
            is_outage = is_first or time_ns - missed[0] >= outage_ns or loss.is_outage(missed)
        loss.answered(time_ns, ends_outage=is_outage)
        loss.discard_before(time_ns - LOSS_WINDOW_NS)
        if self.is_lossy:
            self.is_lossy = loss.percent > RECOVERED_PERCENT
        else:
            self.is_lossy = loss.lost >= LOST_MIN and loss.percent >= LOSSY_PERCENT


class Quality:
    """The verdict on one link, drawn from its heartbeats and MTU probes.

    Latency and silence are judged only against the other links to the same peer, so a busy or
    paused peer degrades none of them. A degraded link recovers after a hold-down time that doubles
    if it relapses, as in route flap damping (RFC 2439).
    """

    __slots__ = (
        "_bad_at", "_heartbeats", "_hold_ns", "_misses", "_slow_since", "miss_at", "problem",
    )  # fmt: skip

    def __init__(self, heartbeats: Heartbeats) -> None:
        self._heartbeats = heartbeats
        self.problem = ""
        """Why the link is degraded, or "" if it is not."""
        self.miss_at: Nanos | None = None
        """When to count a miss, because another link has answered and this one has not."""
        self._misses = 0
        self._slow_since: Nanos | None = None
        self._bad_at: Nanos | None = None
        """When the link was last seen in a bad state."""
        self._hold_ns = HOLD_NS_MIN

    @property
    def is_unresponsive(self) -> bool:
        """Whether the link has stopped answering although another one answers."""
        return self._misses >= MISSES_MAX

    @property
    def is_slow(self) -> bool:
        """Whether the link is degraded and much slower than another one."""
        return bool(self.problem) and self._slow_since is not None

    def on_answer(self) -> None:
        """Record a timely pong on this link."""
        self._misses = 0
        self.miss_at = None

    def on_other_answer(self, latency_ns: int, now: Nanos) -> None:
        """Expect a pong soon if one is outstanding, because another link has just answered."""
        since = self._heartbeats.unanswered_since
        if since is not None and self.miss_at is None and not self.is_unresponsive:
            self.miss_at = Nanos(max(now, since + 2 * latency_ns) + MISS_NS)

    def count_miss(self, now: Nanos) -> bool:
        """Count a miss if one is due, and return True if more heartbeats are needed to decide."""
        if self.miss_at is None or now < self.miss_at:
            return False
        self.miss_at = None
        self._misses += 1
        return not self.is_unresponsive

    def on_up(self, now: Nanos) -> None:
        """Start the hold-down time of a degraded link that has come up again."""
        self.on_answer()
        if self.problem:
            self._bad_at = now

    def update(self, best_ns: int | None, now: Nanos, *, has_shrunk: bool) -> None:
        """Update `problem`. `best_ns` is the lowest latency of any link that answers."""
        problem = self._diagnose(best_ns, now)
        if has_shrunk and not problem:
            problem = "it drops packets of a size that it used to carry"
        if problem and not self.problem:
            is_relapse = self._bad_at is not None and (
                now - self._bad_at < self._hold_ns + HOLD_NS_MAX
            )
            self._hold_ns = min(2 * self._hold_ns, HOLD_NS_MAX) if is_relapse else HOLD_NS_MIN
            self.problem = problem
        if problem or (self.problem and not self._is_clearly_good(best_ns)):
            self._bad_at = now
        elif self._bad_at is not None and now - self._bad_at >= self._hold_ns:
            self.problem = ""

    def _diagnose(self, best_ns: int | None, now: Nanos) -> str:
        latency = self._heartbeats.median_ns
        if best_ns is None or latency <= SLOW_FACTOR * best_ns + SLOW_MARGIN_NS:
            self._slow_since = None
        elif self._slow_since is None:
            self._slow_since = now
        elif now - self._slow_since >= SLOW_FOR_NS:
            return f"its latency is {latency // MS} ms, against {best_ns // MS} ms on another link"
        if self.is_unresponsive:
            return "it has stopped answering, unlike another link"
        heartbeats = self._heartbeats
        return f"it loses {heartbeats.loss.percent}% of the pings" if heartbeats.is_lossy else ""

    def _is_clearly_good(self, best_ns: int | None) -> bool:
        """Return True if the link meets the thresholds for recovery, which are stricter."""
        heartbeats = self._heartbeats
        is_fast = best_ns is None or heartbeats.median_ns <= 2 * best_ns + SLOW_MARGIN_NS // 2
        return is_fast and heartbeats.loss.percent <= RECOVERED_PERCENT
