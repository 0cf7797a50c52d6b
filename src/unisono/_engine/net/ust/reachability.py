"""Reachability: who hears whom, as the nodes tell each other, and which of them form a ring.

Interface:   `look` with the nodes that are not heard here; `learn` what others tell; `told_to` is
             what goes to a peer beside a heartbeat; `apart` are the nodes to be left out.
Corosync:    none.
Invariants:  a pair that hears each other in one direction only does not hear each other; nobody is
             left out for a loss that does not last; who has just started is taken in when all hear
             it, not before; where all hear all, nothing is told.
Must not:    packets, sessions, links.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from unisono._base.ids import MS, Nanos, NodeId
from unisono._base.limits import NODES_MAX
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.limits import HEARING_BYTES_MAX, UNHEARD_NODES_MAX
from unisono._engine.net.ust.cliques import Broken, clique_of, within_reach
from unisono._engine.net.ust.wire.records import (
    UNHEARD_VERSION_MAX,
    Record,
    Unheard,
    encode_records,
)

SETTLE_PARTS: Final = 2
"""A broken pair must last for this part of the time-out before anybody is left out: when a node
dies, the others find out one after the other."""
NEWCOMER_TIMES: Final = 5
"""For so many time-outs a newcomer waits until all hear it whom it finds. Handshakes that are
delayed or lost take long, and no ring has it yet. Then it counts like all others."""
START_TIMES: Final = 2
"""After so many time-outs a node that has just started knows who was there before it."""
RENEW_TIMES: Final = 3
"""What still holds is told with a new version after so many time-outs ..."""
FORGET_TIMES: Final = 10
"""... and what was not renewed is forgotten after so many: its node has ended, or is cut off."""
_TURN_NS: Final = 100 * MS
"""When there is too much for one heartbeat, each begins at another place."""


@dataclass(slots=True)
class _Row:
    """What one other node says."""

    said: Unheard
    since: Nanos
    """When this version was heard first."""
    is_direct: bool
    """The node itself has told it, nobody else."""
    is_doubted: bool = False
    """The node itself says something else with a version that is no higher: it was started anew."""


class Reachability:
    """One for a node. A pair is broken if one of the two says that it does not hear the other."""

    __slots__ = (
        "_born",
        "_changed_at",
        "_is_open",
        "_looked_at",
        "_newcomers",
        "_nodes",
        "_own",
        "_reached_at",
        "_rows",
        "_settled",
        "_silent",
        "_timeout_ns",
        "_unlike_since",
        "apart",
        "has_news",
        "is_stale",
        "log_events",
    )  # fmt: skip

    def __init__(self, me: NodeId, now: Nanos, *, is_open: bool = False) -> None:
        """`is_open`: nodes come and go for good, and the others have different lists of them."""
        self.apart: frozenset[NodeId] = frozenset()
        """Nodes that are heard, and with which this node forms no ring."""
        self.log_events: list[Log] = []
        """What people should know; the owner takes it."""
        self.has_news = False
        """Whether this node says something else since the last look: the owner tells every peer at
        once. Beside the next heartbeat it comes too late, if somebody is about to be left out for
        what was said before."""
        self.is_stale = False
        """Whether to look at once: somebody waits to be taken in, and something else is said."""
        self._is_open = is_open
        self._own = Unheard(me, 1, 0, ())
        self._changed_at = self._born = now
        self._nodes: frozenset[NodeId] = frozenset()
        self._timeout_ns = 0
        self._rows: dict[NodeId, _Row] = {}
        self._newcomers: dict[NodeId, Nanos] = {}
        """Nodes that are not on the ring yet, and since when they are there."""
        self._reached_at: dict[NodeId, Nanos] = {}
        """When each node was there last, heard by this one or by others."""
        self._looked_at = now
        self._silent: frozenset[NodeId] = frozenset()
        self._settled: frozenset[NodeId] = frozenset()
        """Who is left out for so long that the log says so."""
        self._unlike_since: Nanos | None = None
        """Since when that should be others."""

    def replan(self, nodes: Collection[NodeId], votes: int, timeout_ns: int) -> None:
        """The other nodes of the configuration, this node's votes, and the token time-out."""
        for node in self._nodes.difference(nodes):
            self._rows.pop(node, None)
            self._reached_at.pop(node, None)
        self._nodes = frozenset(nodes)
        self._timeout_ns = timeout_ns
        self._own = self._own._replace(votes=votes)

    def may_hear(self, node: NodeId) -> bool:
        """Whether frames are for that node as well.

        Who is in another group shall not hear whom this one takes for failed: it would believe it,
        and so would those who still believe it. This may be somebody who is not heard here.
        """
        return not self.apart or (node not in self.apart and node not in self._silent)

    # -- what is known -----------------------------------------------------------------------------

    def learn(self, said: Unheard, teller: NodeId, now: Nanos) -> None:
        """Something that `teller` says of itself or of another node."""
        node = NodeId(said.node)
        if node == self._own.node:
            if said.version >= self._own.version and said != self._own:  # of a former life
                self._say(self._own.nodes, said.version, now)
            return
        row = self._rows.get(node)
        if row is None:
            if len(self._rows) >= NODES_MAX:
                return
        elif said.version <= row.said.version:
            if node == teller:
                row.is_doubted = said != row.said
            return
        self._rows[node] = _Row(said, now, node == teller)
        self.is_stale |= bool(self.apart)

    def _say(self, unheard: tuple[int, ...], version: int, now: Nanos) -> None:
        version = min(version + 1, UNHEARD_VERSION_MAX)
        self._own = self._own._replace(version=version, nodes=unheard)
        self._changed_at = now

    def told_to(self, peer: NodeId, now: Nanos) -> list[Record]:
        """What `peer` should know now: about this node, and about those that it cannot hear."""
        if not self._rows and not self._own.version:
            return []
        is_new = self._own.version and now - self._changed_at < FORGET_TIMES * self._timeout_ns
        records: list[Record] = [self._own] if is_new or self._is_concerned(now) else []
        own = self._rows.get(peer)
        broken = own.said.nodes if own is not None else ()
        for node, row in self._rows.items():
            if node == peer:
                if row.said.nodes or row.is_doubted:
                    records.append(row.said)
            elif not self._is_past(row, now) and (peer in row.said.nodes or node in broken):
                records.append(row.said)
        return _within(records, now)

    def _is_concerned(self, now: Nanos) -> bool:
        """Whether this node lacks somebody, or somebody lacks it."""
        own = self._own
        return bool(own.nodes) or any(
            own.node in row.said.nodes and not self._is_past(row, now)
            for row in self._rows.values()
        )

    def _is_past(self, row: _Row, now: Nanos) -> bool:
        """Whether that node has probably ended since.

        Who has come after its end does not know it, so cannot say that it does not hear it. Several
        such nodes would form the largest group with the newcomers. So whoever is silent here must
        have said something through others.
        """
        if self._is_open and row.is_direct and row.said.node in self._silent:
            return True
        return now - row.since > FORGET_TIMES * self._timeout_ns

    # -- who is left out ---------------------------------------------------------------------------

    def look(
        self,
        silent: Collection[NodeId],
        one_way: Collection[NodeId],
        now: Nanos,
        unheard: Collection[NodeId] = (),
        started: Collection[NodeId] = (),
    ) -> frozenset[NodeId]:
        """Who is not heard here, and who is heard and does not answer.

        `unheard` are those of whom nobody knows yet whether they are there, since this node has
        just started: they are not told to others, and count for no group. `started` are those whose
        daemon was heard for the first time since the last look.

        Returns the nodes to be left out from now on, besides those that already are.
        """
        was_away = now - self._looked_at > self._timeout_ns // SETTLE_PARTS
        self._looked_at = now
        self.is_stale = False
        for node in started:
            if (row := self._rows.get(node)) is not None:
                row.is_doubted = True
        self._silent = frozenset((*silent, *unheard))
        own = tuple(sorted((*silent, *one_way)))[:UNHEARD_NODES_MAX]
        is_due = now - self._changed_at > RENEW_TIMES * self._timeout_ns
        if own != self._own.nodes:
            self._say(own, self._own.version, now)
            self.has_news = True
        elif is_due and self._is_concerned(now):
            self._say(own, self._own.version, now)
        if not own and not self._rows:
            self._note_newcomers(self._nodes - self._silent, {}, now)
            return self._settle(frozenset(), {}, now, 0)
        votes, broken = self._picture(now)
        me = NodeId(self._own.node)
        self._note_newcomers(within_reach(me, votes, broken) - {me}, broken, now)
        for node in self._newcomers:
            votes.pop(node, None)
        group = clique_of(me, votes, broken)
        # Who was left out and is silent now may come back to the same place.
        wanted = self._nodes.difference(self._silent, group) | self.apart & self._silent
        # Nobody loses anything by that.
        self.apart |= wanted.intersection(self._newcomers)
        # Who stays out falls silent first: what it thinks of the others must not spread among them.
        is_majority = 2 * sum(votes[node] for node in group) > sum(votes.values())
        wait_ns = self._timeout_ns // SETTLE_PARTS + is_majority * self._timeout_ns // 4
        return self._settle(wanted, broken, now, 0 if was_away else wait_ns)

    def _note_newcomers(self, reached: Collection[NodeId], broken: Broken, now: Nanos) -> None:
        """See who has come, and who of them lacks none of those that were there before.

        Whom this node finds soon after its own start was there before it, or has started with it.
        Who is out of reach for all has probably ended, perhaps with the word that it lacks one.
        """
        here = {NodeId(self._own.node), *reached}
        new, last, timeout_ns = self._newcomers, self._reached_at, self._timeout_ns
        is_old = now - self._born > START_TIMES * timeout_ns
        for node in reached:
            if is_old and now - last.get(node, self._born) > timeout_ns:
                new[node] = now
            last[node] = now
        self._newcomers = {
            node: since
            for node, since in new.items()
            if now - since < NEWCOMER_TIMES * timeout_ns
            and not new.keys() >= here.intersection(broken.get(node, ()))
        }

    def _picture(self, now: Nanos) -> tuple[dict[NodeId, int], dict[NodeId, set[NodeId]]]:
        """The votes of all nodes that are there, and the broken pairs, from both ends.

        Who is not heard here is there if others pass on what it says: it has something to say then.
        """
        me = NodeId(self._own.node)
        rows = [row for row in self._rows.values() if not self._is_past(row, now)]
        votes = {**dict.fromkeys(self._nodes - self._silent, 1), me: self._own.votes}
        votes |= {NodeId(row.said.node): row.said.votes for row in rows}
        broken: dict[NodeId, set[NodeId]] = {node: set() for node in votes}
        words = [self._own, *(row.said for row in rows if not row.is_doubted)]
        pairs = [(said.node, other) for said in words for other in said.nodes]
        pairs += [(me, node) for node in votes if node != me and node not in self._nodes]
        for one, other in pairs:
            if one in broken and other in broken:
                broken[NodeId(one)].add(NodeId(other))
                broken[NodeId(other)].add(NodeId(one))
        return votes, broken

    def _settle(
        self, wanted: frozenset[NodeId], broken: Broken, now: Nanos, wait_ns: int
    ) -> frozenset[NodeId]:
        """Take back at once whom all others hear; leave out others only if that lasts.

        `wait_ns` is for how long; 0 begins anew: this process stood still.
        """
        if wanted < self.apart:
            self.apart = wanted
        if wanted == self._settled:
            self._unlike_since = None
            return frozenset()
        if not wanted < self._settled:
            if self._unlike_since is None or not wait_ns:
                self._unlike_since = now
                return frozenset()
            if now - self._unlike_since < wait_ns:
                return frozenset()
        new, self.apart, self._settled = wanted - self.apart, wanted, wanted
        self._unlike_since = None
        self.log_events.append(Log(LogEvent.NODES_LEFT_OUT, len(wanted), text=self._why(broken)))
        return new

    def _why(self, broken: Broken) -> str:
        """For the log: who is left out, and one pair that is the cause."""
        if not self.apart:
            return "All nodes that are here hear each other again"
        me = NodeId(self._own.node)
        near = self.apart | within_reach(me, broken, broken)
        pairs = ((one, other) for one in near for other in near.intersection(broken.get(one, ())))
        one, other = min(pairs, default=(me, min(self.apart)))
        left = " ".join(map(str, sorted(self.apart)))
        return f"Nodes {one} and {other} do not hear each other: no ring with node {left}"


def _within(records: list[Record], now: Nanos) -> list[Record]:
    """As many as fit beside a heartbeat; the others have their turn at the next ones."""
    start = now // _TURN_NS % len(records) if records else 0
    max_payload, chosen = HEARING_BYTES_MAX, []
    for record in records[start:] + records[:start]:
        max_payload -= len(encode_records([record]))
        if max_payload >= 0:
            chosen.append(record)
    return chosen
