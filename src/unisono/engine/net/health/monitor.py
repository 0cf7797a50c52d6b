"""The health monitor, which a transport consults about its peers.

`HealthMonitor` turns this node's observations into verdicts, `gossip` exchanges them with the other
nodes as reports, and `journal` explains the resulting exclusions in the log and the status.

Events only record what happened. All decisions are made in `expire`, at a limited rate, so that a
burst of reports costs one evaluation.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.ids import MS, Nanos, NodeId
from unisono._base.log_events import Log
from unisono.engine.limits import extra_nodes
from unisono.engine.net.health.exclusions import Exclusions
from unisono.engine.net.health.gossip import Gossip
from unisono.engine.net.health.journal import Journal
from unisono.engine.net.health.peer import PeerHealth
from unisono.engine.net.health.reports import (
    BROKEN,
    ENTRIES_MAX,
    RESPONSIVE,
    UNRESPONSIVE,
    Entry,
    Report,
    Verdict,
    decode_report,
)
from unisono.engine.net.health.selection import Selection
from unisono.engine.net.health.timing import NEVER, Timing
from unisono.engine.net.links.events import ALL_NODES, RingNotification, SendControl, Topic
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.net.links.links import Links
from unisono.engine.quorum import Electorate
from unisono.engine.ring_interface import (
    DeadlineMissed,
    Exclude,
    LeasesRefused,
    NodeDown,
    RingInstalled,
    SendLease,
    StoreVote,
)

if TYPE_CHECKING:
    from unisono.engine.status import TransportStatus

OUTLIER_FACTOR: Final = 3
"""How much worse than the median peer a degraded peer must be.

If all peers look bad, the cause is this node or the whole network, and no exclusion would help.
"""


@event
class PingPeer:
    """A request to the transport to ping a peer over all links."""

    node: NodeId


HealthEffect: TypeAlias = PingPeer | SendControl | Exclude | Log


class HealthMonitor:
    """One node's failure detector and admission control."""

    __slots__ = (
        "_config", "_evaluate_at", "_evaluated_at", "_exclude", "_exclusions", "_gossip",
        "_is_refused", "_is_unisono", "_journal", "_me", "_outbox", "_pace", "_peers",
        "_quorum", "_ring_seq", "_successor", "_timing", "deadline", "excluded", "malformed",
        "_cut_off", "_has_served", "_store_vote",
    )  # fmt: skip

    def __init__(self, me: NodeId, now: Nanos, is_unisono: Callable[[NodeId], bool]) -> None:
        """Create the monitor. `is_unisono` tells whether a peer understands control messages."""
        self._me = me
        self._is_unisono = is_unisono
        self._config = LinkConfig({})
        self._timing = Timing.derive(0, self._config.silence_ns, self._config.consensus_ns)
        self._pace = self._timing
        """The same, with the ping intervals that the number of troubled peers allows."""
        self._peers: dict[NodeId, PeerHealth] = {}
        self._gossip = Gossip(me, incarnation=now)
        self._exclusions = Exclusions(me, self._peers)
        self._journal = Journal(me, self._peers)
        self._quorum: Electorate | None = None
        """The votes and options of the quorum service, if there is one."""
        self._store_vote = StoreVote(0)
        self._ring_seq = 0
        self._has_served = False
        """Whether this node has been in a ring with a majority; a large one must have synced."""
        self._is_refused = False
        """Whether a member holds no lease, so that excluding it early would gain nothing."""
        self._cut_off: frozenset[NodeId] = frozenset()
        """The nodes that others can reach, but this node cannot."""
        self._successor: NodeId | None = None
        self._outbox: list[HealthEffect] = []
        self._exclude = Exclude(frozenset())
        self._evaluated_at = Nanos(0)
        self._evaluate_at = NEVER
        self.excluded: frozenset[NodeId] = frozenset()
        """The peers with which the transport must not exchange frames."""
        self.deadline = NEVER
        """When `expire` must be called next."""
        self.malformed = 0
        """The number of reports that could not be decoded."""

    # -- events ------------------------------------------------------------------------------------

    def reconfigure(self, config: LinkConfig, links: Mapping[NodeId, Links], now: Nanos) -> None:
        """Apply new settings, and observe exactly the peers in `links`."""
        self._config = config
        for node in self._peers.keys() - links.keys():
            del self._peers[node]
            self._gossip.forget(node)
        is_serving = self._gossip.own.quorate_ring > 0
        for node in sorted(links.keys() - self._peers.keys()):
            peer = self._peers[node] = PeerHealth(node, links[node], now)
            peer.is_unseen = not is_serving  # a working ring admits a node only once it answers
            peer.links.on_heartbeat = partial(self._on_link_heartbeat, peer)
            peer.links.on_answer = partial(self._on_pong, peer)
        self._update_timing(now)
        self._request_evaluation(now)

    def submit(self, request: RingNotification, now: Nanos) -> list[SendControl]:
        """Process a notification from the ring, and return the messages to send immediately."""
        match request:
            case SendLease():
                return self._address(request, now)
            case DeadlineMissed():
                self._on_missed_deadline(request, now)
                return []
            case Electorate():
                self._quorum = request
            case StoreVote():
                self._store_vote = request
            case LeasesRefused():
                self._is_refused = request.is_refused
            case NodeDown() if request.node in self._peers:
                self.on_exit(request.node, now)
            case RingInstalled(is_synced=True):
                self._has_served |= self._exclusions.has_quorum(self._electorate())
                self._cover_neighbours(request)
            case RingInstalled():
                self._on_ring(request)
        self._request_evaluation(now)
        return []

    def _address(self, lease: SendLease, now: Nanos) -> list[SendControl]:
        if lease.node != ALL_NODES:
            return [SendControl(lease.node, Topic.LEASE, lease.payload)]
        # The token is late. If a member has failed, its predecessor finds out and tells the others.
        if self._successor in self._peers:
            self._peers[self._successor].alert(now)
            self._schedule(self._peers[self._successor], now)
        return [SendControl(node, Topic.LEASE, lease.payload) for node in self._peers]

    def _on_missed_deadline(self, missed: DeadlineMissed, now: Nanos) -> None:
        """Record the only evidence on which a member that still answers can be removed."""
        # The other end of a broken pair never answers, and so would explain every stall.
        timing, outsiders = self._timing, self.excluded - self._exclusions.members | self._cut_off
        running = (peer for peer in self._peers.values() if peer.state is not Verdict.ABSENT)
        for peer in find_culprits([peer for peer in running if peer.node not in outsiders]):
            peer.charge(missed.deadline_ns, timing, now)
            self._request_evaluation(now)
        if missed.stalled_ns >= timing.timeout_ns:
            self._exclusions.stalled_until = Nanos(now + timing.timeout_ns // 2)
            self._request_evaluation(now)

    def _cover_neighbours(self, installed: RingInstalled) -> None:
        """Let the token replace idle pings. If it is late, the request for it restarts them."""
        ring = installed.members if installed.is_quiet else ()
        hops = {*zip(ring, ring[1:] + ring[:1], strict=True)}
        for node, peer in self._peers.items():
            peer.links.cover((self._me, node) in hops or (node, self._me) in hops)

    def _on_ring(self, installed: RingInstalled) -> None:
        self._cover_neighbours(installed)
        self._ring_seq = installed.ring.seq
        self._exclusions.members = members = frozenset(installed.members)
        for node, peer in self._peers.items():
            if node not in members and peer.state is Verdict.HEALTHY:
                peer.is_member = False
            elif node in members and node not in self.excluded:
                peer.on_joined()

    def on_frames_sent(self, now: Nanos) -> bool:
        """Start the heartbeats if the ring was idle, and return True if `deadline` has changed.

        It is enough to call this for the first frame to each target after each `expire`.
        """
        if not self._timing.is_fast or self.deadline <= now + self._timing.heartbeat_ns:
            return False
        self.deadline = Nanos(now + self._timing.probe_ns)
        return True

    def on_exit(self, node: NodeId, now: Nanos) -> None:
        """Record that a peer's daemon has exited."""
        self._peers[node].on_exit(now)
        self.on_restart(node, now)

    def on_restart(self, node: NodeId, now: Nanos) -> None:
        """Forget what is known about a peer's previous incarnation."""
        self._peers[node].on_restart()
        self._gossip.forget(node)
        self._outbox += self._gossip.greet(node, self._timing, now)
        self._request_evaluation(now)

    def on_report(self, sender: NodeId, payload: bytes, now: Nanos) -> None:
        """Process a report from `sender`, which may be relaying it for another node."""
        try:
            envelope = decode_report(payload)
        except WireError:
            self.malformed += 1
            return
        self._notice_pause(now)
        author, report = self._peers.get(envelope.author), envelope.report
        if author is None:
            return
        previous = self._gossip.get(author.node)
        is_trusted = author.node == sender or author.state in BROKEN
        if author.node == sender and author.note_incarnation(envelope.incarnation):
            # knet has no sessions that would reveal a restart.
            self._outbox += self._gossip.greet(sender, self._timing, now)
            self._request_evaluation(now)
        # Relayed reports of two incarnations replace each other, and would circulate forever.
        may_relay = author.node == sender or not self._gossip.has_other_incarnation(envelope)
        if not self._gossip.accept(envelope, now, is_trusted=is_trusted):
            return
        if report.failover_ms not in (author.failover_ms, self._gossip.own.failover_ms):
            self._gossip.resend(now)
        author.failover_ms = report.failover_ms
        if may_relay:
            self._outbox += self._gossip.relay(author.node, self._reachable())
        if report != previous:
            self._check_claims(author.node, report, previous or Report(), now)
            self._request_evaluation(now)
        elif self._outbox:
            self.deadline = now

    def _check_claims(self, author: NodeId, report: Report, previous: Report, now: Nanos) -> None:
        """Ping the peers on which `author` has a new opinion that differs from ours."""
        accused = report.nodes(UNRESPONSIVE) - previous.nodes(UNRESPONSIVE)
        vouched = report.nodes(RESPONSIVE) - previous.nodes(RESPONSIVE)
        for node in self._peers.keys() & (accused | vouched):
            peer = self._peers[node]
            if node in (vouched if peer.state in BROKEN else accused):
                peer.alert(now)
        for node in sorted(report.nodes(BROKEN) - previous.nodes(BROKEN)):
            if node in self._peers and self._peers[node].state not in BROKEN:
                self._outbox += self._gossip.relay(node, [author])

    def _on_link_heartbeat(self, peer: PeerHealth, now: Nanos) -> None:
        self._notice_pause(now)
        peer.on_link_heartbeat(now)
        self._schedule(peer, now)

    def _on_pong(self, peer: PeerHealth, _link: int, sent: Nanos, now: Nanos) -> None:
        self._notice_pause(now)
        state, degradation, was_checked = peer.state, peer.quality.degradation, peer.is_checked
        was_losing = peer.quality.is_losing_packets
        peer.on_pong(sent, self._timing, now)
        if state in BROKEN and peer.state is Verdict.HEALTHY:
            self._outbox += self._gossip.greet(peer.node, self._timing, now)
            if state is not Verdict.ABSENT:
                self._exclusions.postpone(Nanos(now + self._timing.settle_ns))
        if state is Verdict.HEALTHY and peer.state is Verdict.SUSPECT:
            self._on_suspicion(peer, now)
        if peer.is_member and peer.quality.is_losing_packets:
            for other in self._peers.values():  # whether it stands out depends on their loss
                other.observe()
                self._schedule(other, now)
        is_trust_changed = was_losing != peer.quality.is_losing_packets and not self._timing.is_fast
        # Degradation is relative to the other peers, so it can change with any measurement.
        is_degraded = degradation or peer.quality.degradation
        if state is not peer.state or is_trust_changed or is_degraded or not was_checked:
            self._request_evaluation(now)
        self._schedule(peer, now)

    # -- timers ------------------------------------------------------------------------------------

    def expire(self, now: Nanos) -> list[HealthEffect]:
        """Send the pings that are due, update the verdicts, and return the resulting effects."""
        self._notice_pause(now)
        timing, outbox = self._timing, self._outbox
        self._update_pace(now)
        for node, peer in self._peers.items():
            state = peer.state
            peer.judge(timing, now)
            if peer.state is not state:
                self._on_suspicion(peer, now)
            # Sending slightly early lets the pings to all peers share one wake-up.
            if self._ping_at(peer) <= now + self._pace.probe_ns // 4:
                peer.on_pinged(now)
                outbox.append(PingPeer(node))
        if self._evaluate_at <= now:
            self._evaluate(now)
        if self._gossip.repeat_at <= now:
            self._send_report(now)
        self.deadline = min(self._evaluate_at, self._gossip.repeat_at)
        for peer in self._peers.values():
            self._schedule(peer, now)
        self._outbox = []
        return outbox

    def _on_suspicion(self, peer: PeerHealth, now: Nanos) -> None:
        """Check all peers if we are the first to miss one, since the fault may be our own."""
        reports = self._gossip.reports().values()
        if not any(report.verdict_on(peer.node) in UNRESPONSIVE for report in reports):
            for other in self._peers.values():
                other.alert(now)
        self._request_evaluation(now)

    def _send_report(self, now: Nanos) -> None:
        running = [peer for peer in self._peers.values() if peer.state is not Verdict.ABSENT]
        # A peer that missed our more tolerant setting would exclude this node too early.
        is_lasting = any(p.failover_ms not in (None, self._gossip.own.failover_ms) for p in running)
        nodes = [peer.node for peer in running]
        self._outbox += self._gossip.send(nodes, self._timing, now, is_lasting=is_lasting)

    def _ping_at(self, peer: PeerHealth) -> Nanos:
        return peer.ping_at(self._pace, is_successor=peer.node == self._successor)

    def _schedule(self, peer: PeerHealth, now: Nanos) -> None:
        due = min(self._ping_at(peer), peer.verdict_at(self._timing))
        if due < self.deadline:
            self.deadline = min(self.deadline, max(due, now))

    def _request_evaluation(self, now: Nanos) -> None:
        earliest = max(now, self._evaluated_at + self._timing.evaluation_ns)
        self._evaluate_at = Nanos(min(self._evaluate_at, earliest))
        self.deadline = min(self.deadline, self._evaluate_at)

    def _notice_pause(self, now: Nanos) -> None:
        """Discount the time by which our own timer is overdue."""
        late_ns = now - self.deadline
        if late_ns > self._timing.probe_ns:
            for peer in self._peers.values():
                peer.compensate_pause(late_ns, self._timing, now)
            # Newer reports may be waiting to be read.
            self._exclusions.postpone(Nanos(now + self._timing.probe_ns))
            self.deadline = now

    @property
    def _failover_ns(self) -> int:
        return 0 if self._is_refused else self._config.failover_ns

    def _update_timing(self, now: Nanos) -> None:
        """Use the most tolerant setting of any node, since each relies on its own being met."""
        timeouts = [self._failover_ns]
        timeouts += [p.failover_ms * MS for p in self._peers.values() if p.failover_ms is not None]
        failover_ns = max(timeouts) if all(timeouts) else 0
        if extra_nodes(len(self._peers) + 1) and not self._has_served:
            failover_ns = 0  # there is no service to protect yet, and starting is hard work
        self._timing = Timing.derive(
            failover_ns, self._config.silence_ns, self._config.consensus_ns
        ).for_cluster(len(self._peers) + 1)
        self._update_pace(now)

    def _update_pace(self, now: Nanos) -> None:
        timing, peers = self._timing, self._peers.values()
        if not extra_nodes(len(peers)):  # too few to overload this node, however late they are
            self._pace = timing
            return
        is_overloaded = extra_nodes(sum(peer.extra_pings > 0 for peer in peers))
        if is_overloaded and not any(peer.quality.is_losing_packets for peer in peers):
            for peer in peers:  # so many late pongs say nothing about any one peer
                peer.extra_pings = 0
        self._pace = timing.paced(
            overdue=sum(peer.is_overdue(timing, now) for peer in peers),
            watched=sum(peer.is_watched for peer in peers),
        )

    # -- decisions ---------------------------------------------------------------------------------

    def _evaluate(self, now: Nanos) -> None:
        """Combine our verdicts with the peers' reports, act on the result, and report it."""
        self._update_timing(now)
        for peer in self._peers.values():
            if peer.is_unseen and now >= peer.added_at + self._timing.token_ns:
                peer.stop_awaiting(now)
        self._gossip.expire(self._timing, now)

        electorate, reports = self._electorate(), self._gossip.reports()
        verdicts = find_verdicts(self._peers, reports, now)
        reports[self._me] = self._make_report(verdicts, electorate)
        corosync = [n for n in self._peers if n not in reports and not self._is_unisono(n)]
        selection = Selection(self._me, reports, electorate, self._reachable(), corosync)
        self._apply(selection, reports, now)

        own = self._make_report(verdicts, electorate)
        self._gossip.publish(own, now)
        if own.quorate_ring and not (
            self._has_served or extra_nodes(len(self._exclusions.members))
        ):
            self._has_served = True
            self._update_timing(now)
        self._evaluated_at = now
        self._evaluate_at = self._next_evaluation()
        if own != reports[self._me]:  # our decisions are input to the next selection
            self._request_evaluation(now)

    def _apply(self, selection: Selection, reports: Mapping[NodeId, Report], now: Nanos) -> None:
        """Update the exclusions, and pass any change on to the ring and the log."""
        exclusions, timing = self._exclusions, self._timing
        exclusions.update(selection, reports, timing, now)
        self.excluded = exclusions.effective
        request = exclusions.make_request(selection, timing, self._config.failover_ns, now)
        if request != self._exclude:
            self._exclude = request
            self._outbox.append(request)
        self._outbox += self._journal.update(selection, exclusions, reports, timing, now)
        self._cut_off = frozenset(selection.live.difference(self._reachable()))
        others = selection.group - {self._me}
        self._successor = min(others, key=lambda node: (node < self._me, node), default=None)

    def _next_evaluation(self) -> Nanos:
        timing, peers = self._timing, self._peers.values()
        return min(
            self._exclusions.due_at,
            self._journal.due_at,
            self._gossip.expires_at(timing),
            *(Nanos(peer.added_at + timing.token_ns) for peer in peers if peer.is_unseen),
        )

    def _electorate(self) -> Electorate:
        known = self._quorum.votes if self._quorum else self._config.votes
        votes = {node: known.get(node, 1) for node in (self._me, *self._peers)}
        if self._quorum is None:
            return Electorate(votes, sum(votes.values()))
        return replace(self._quorum, votes=votes)

    def _reachable(self) -> list[NodeId]:
        return [node for node, peer in self._peers.items() if peer.state not in BROKEN]

    def _make_report(self, verdicts: Mapping[NodeId, Verdict], electorate: Electorate) -> Report:
        entries = make_entries(self._peers, verdicts, self._exclusions.decided)
        quorate_ring = self._ring_seq if self._exclusions.has_quorum(electorate) else 0
        vote = self._store_vote
        return Report(entries, quorate_ring, self._failover_ns // MS, vote.quorum, vote.is_guest)

    def status(self) -> "TransportStatus":
        """Return the monitor's part of the transport's status."""
        return self._journal.status(self.excluded)


# -- From observations to this node's report -------------------------------------------------------


def find_culprits(peers: Collection[PeerHealth]) -> list[PeerHealth]:
    """Return those of the ring's `peers` that explain why it has just missed a deadline.

    A peer that is not answering explains it alone, or a crash would cost a lossy node its place.
    """
    suspects = [peer for peer in peers if peer.state is not Verdict.HEALTHY] or peers
    reachable = [peer for peer in peers if peer.state not in BROKEN]
    return [peer for peer in suspects if _is_outlier(peer, reachable)]


def find_verdicts(
    peers: Mapping[NodeId, PeerHealth], reports: Mapping[NodeId, Report], now: Nanos
) -> dict[NodeId, Verdict]:
    """Return our complaints, and our own view of the peers that others cannot reach."""
    reachable = [peer for peer in peers.values() if peer.state not in BROKEN]
    accused: set[NodeId] = set()
    for peer in reachable:
        if peer.node in reports:
            accused |= reports[peer.node].nodes(UNRESPONSIVE)
    verdicts: dict[NodeId, Verdict] = {}
    for node, peer in peers.items():
        if peer.is_unseen:
            continue
        kind = peer.blame(now)
        if peer.state not in BROKEN and kind and _is_outlier(peer, reachable):
            verdicts[node] = kind
        elif peer.state is not Verdict.HEALTHY or (node in accused and peer.is_checked):
            verdicts[node] = peer.state
    return verdicts


def _is_outlier(peer: PeerHealth, reachable: Collection[PeerHealth]) -> bool:
    """Return True if `peer` is degraded, and much more so than the others."""
    if (kind := peer.quality.degradation) is None:
        return False
    others = sorted(other.quality.severity[kind] for other in reachable if other is not peer)
    if not others:
        return False
    # A bad line affects all nodes behind it, so removing a member cures nothing unless this node
    # and the better peers are a majority. The high median ensures that.
    is_strict = peer.is_member and kind is not Verdict.STUTTERING
    median = others[len(others) // 2 if is_strict else (len(others) - 1) // 2]
    return peer.quality.severity[kind] >= OUTLIER_FACTOR * median


def make_entries(
    peers: Collection[NodeId], verdicts: Mapping[NodeId, Verdict], excluded: Collection[NodeId]
) -> dict[NodeId, Entry]:
    """Return an entry for each peer that is worth mentioning, as far as they fit in a report."""
    entries = {
        node: Entry(verdicts.get(node, Verdict.UNCHECKED), node in excluded)
        for node in peers
        if node in verdicts or node in excluded
    }
    if len(entries) <= ENTRIES_MAX:
        return entries
    absent_last = sorted(entries.items(), key=lambda item: item[1].verdict is Verdict.ABSENT)
    return dict(absent_last[:ENTRIES_MAX])
