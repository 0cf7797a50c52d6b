"""The exchange of health reports among all nodes."""

from collections.abc import Collection
from typing import Final, NamedTuple

from unisono._base.ids import Nanos, NodeId
from unisono.engine.limits import extra_nodes
from unisono.engine.net.health.reports import Envelope, Report, encode_report
from unisono.engine.net.health.timing import NEVER, Timing
from unisono.engine.net.links.events import SendControl, Topic

EMPTY_REPEATS: Final = 3
"""How often an empty report is repeated. If all are lost, the previous report expires instead."""
REPORT_BURST: Final = 4
"""The token bucket's size: a failure takes a suspicion, a verdict, an exclusion and a new ring."""
RELAYS_MAX: Final = 4
"""How many nodes forward a report, like SWIM's k helpers, and to how many each of them does."""
EXPIRY_TOKENS: Final = 5
"""How many token timeouts a report stays valid. Its author repeats it once in each."""


# -- Distribution of reports -----------------------------------------------------------------------


class Gossip:
    """This node's report, and the latest one of each peer.

    Reports travel to all nodes, including those that the author cannot reach. A report is sent when
    it changes and is then repeated with back-off. An empty report is repeated only a few times, so
    a healthy cluster is quiet. In a large cluster, a token bucket limits the rate of reports, and
    changes that exceed it are sent together.
    """

    __slots__ = (
        "_allowed_at", "_incarnation", "_me", "_repeats", "_sequence", "_stored", "own",
        "repeat_at",
    )  # fmt: skip

    def __init__(self, me: NodeId, incarnation: int) -> None:
        self._me = me
        self._incarnation = incarnation
        self._sequence = 0
        self._repeats = 0
        self._stored: dict[NodeId, _StoredReport] = {}
        self._allowed_at = -NEVER
        """When the bucket has room for another report."""
        self.own = Report()
        self.repeat_at = NEVER
        """When `own` must be sent next."""

    # -- our report --------------------------------------------------------------------------------

    def publish(self, report: Report, now: Nanos) -> None:
        """Replace our report, and schedule it for sending if it has changed."""
        if report != self.own:
            self.own = report
            self.resend(now)

    def resend(self, now: Nanos) -> None:
        """Schedule our report for sending as if it were new."""
        self._repeats = 0
        self.repeat_at = Nanos(max(now, self._allowed_at))

    def greet(self, peer: NodeId, timing: Timing, now: Nanos) -> list[SendControl]:
        """Get our report to a peer that may lack it, and return any message to send for that.

        A large cluster cannot afford a report to all for each peer that appears.
        """
        if not extra_nodes(timing.node_count):
            self.resend(now)
            return []
        self.repeat_at = Nanos(min(self.repeat_at, now + timing.token_ns))
        self._sequence += 1
        return _address_report(
            Envelope(self._me, self._incarnation, self._sequence, self.own), [peer]
        )

    def send(
        self, peers: Collection[NodeId], timing: Timing, now: Nanos, *, is_lasting: bool = False
    ) -> list[SendControl]:
        """Return the messages that carry our report to `peers`, and schedule the next repeat.

        If `is_lasting` is set, the report is repeated indefinitely even if it is empty.
        """
        round_ns = timing.round_ns(len(peers))
        self._allowed_at = max(self._allowed_at, now - (REPORT_BURST - 1) * round_ns) + round_ns
        is_lasting = is_lasting or bool(self.own.entries)
        if is_lasting or self._repeats < EMPTY_REPEATS:
            delay_ns = max(timing.heartbeat_ns, 2 * round_ns) << self._repeats
            self.repeat_at = Nanos(now + min(delay_ns, timing.token_ns))
            self._repeats += delay_ns < timing.token_ns or not is_lasting
        else:
            self.repeat_at = NEVER
        self._sequence += 1
        return _address_report(
            Envelope(self._me, self._incarnation, self._sequence, self.own), peers
        )

    # -- the peers' reports ------------------------------------------------------------------------

    def get(self, node: NodeId) -> Report | None:
        """Return the latest report of a peer."""
        stored = self._stored.get(node)
        return None if stored is None else stored.envelope.report

    def reports(self) -> dict[NodeId, Report]:
        """Return the latest report of each peer, and our own."""
        reports = {node: stored.envelope.report for node, stored in self._stored.items()}
        return reports | {self._me: self.own}

    def accept(self, envelope: Envelope, now: Nanos, *, is_trusted: bool) -> bool:
        """Store a report, and return False if it is not newer than the stored one.

        Incarnations have no order, so only a trusted copy can introduce a new one: one that came
        from the author itself, or that of an author which we cannot reach.
        """
        if (stored := self._stored.get(envelope.author)) is not None:
            if envelope.incarnation != stored.envelope.incarnation:
                if not is_trusted:
                    return False
            elif envelope.sequence <= stored.envelope.sequence:
                return False
        self._stored[envelope.author] = _StoredReport(envelope, now)
        return True

    def has_other_incarnation(self, envelope: Envelope) -> bool:
        """Return True if the stored report of the same author is from another incarnation."""
        stored = self._stored.get(envelope.author)
        return stored is not None and stored.envelope.incarnation != envelope.incarnation

    def forget(self, node: NodeId) -> None:
        """Discard the report of a node that has exited, restarted or been removed."""
        self._stored.pop(node, None)

    def expires_at(self, timing: Timing) -> Nanos:
        """Return when the next report expires. Empty ones never do."""
        times = (s.received_at for s in self._stored.values() if s.envelope.report.entries)
        return Nanos(min(min(times, default=NEVER) + EXPIRY_TOKENS * timing.token_ns, NEVER))

    def expire(self, timing: Timing, now: Nanos) -> None:
        """Discard the complaints that their authors have stopped repeating."""
        oldest = now - EXPIRY_TOKENS * timing.token_ns
        self._stored = {
            node: stored
            for node, stored in self._stored.items()
            if stored.received_at > oldest or not stored.envelope.report.entries
        }

    def relay(self, author: NodeId, peers: Collection[NodeId]) -> list[SendControl]:
        """Return the messages that forward a report to those `peers` that cannot reach `author`."""
        stored = self._stored.get(author)
        targets = [
            peer
            for peer in peers
            if self._is_cut_off(peer, author)
            and not self._is_cut_off(peer, self._me)
            and self._is_relay(author, peer)
        ]
        if len(targets) > RELAYS_MAX:  # take turns, or a widespread fault would cause a storm
            turn = self._me + (stored.envelope.sequence if stored else 0)
            targets = [targets[(turn * RELAYS_MAX + i) % len(targets)] for i in range(RELAYS_MAX)]
        return _address_report(stored.envelope, targets) if stored is not None and targets else []

    def _is_relay(self, author: NodeId, target: NodeId) -> bool:
        """Return False if enough nodes with lower IDs are in a position to forward the report."""
        relays = sum(
            node not in self.own.unreachable
            and not (self._is_cut_off(node, author) or self._is_cut_off(target, node))
            for node in self._stored
            if node < self._me and node != target
        )
        return relays < RELAYS_MAX

    def _is_cut_off(self, node: NodeId, other: NodeId) -> bool:
        stored = self._stored.get(node)
        return stored is not None and other in stored.envelope.report.unreachable


class _StoredReport(NamedTuple):
    envelope: Envelope
    received_at: Nanos


def _address_report(envelope: Envelope, peers: Collection[NodeId]) -> list[SendControl]:
    payload = encode_report(envelope)
    return [SendControl(peer, Topic.HEALTH, payload) for peer in peers]
