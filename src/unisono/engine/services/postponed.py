"""What a node remembers about a reload that is pending, because it was vetoed or interrupted.

Running nodes keep their old settings, but a node that restarts uses its file. Say that nodes 1 to 3
run, and that only node 2 has the file that adds 4 and 5. If node 2 restarts, {2, 4, 5} is a
majority of the new file, and {1, 3} is one of the old. Every member therefore remembers the file
that each participant has last reported, and needs a quorum under the running settings and under

* its own file, with which it would restart
* any other file that adds votes. Corosync has the same effect, because a node that reloads raises
  the expected votes of all. A file that only takes votes away does not bind the others, or a
  truncated file would make their quorum depend on one node.
* its former settings, if it has applied a file while participants were absent

This is Raft's joint consensus (Ongaro and Ousterhout, USENIX ATC 2014, section 6), and it ends in
the same way: when the members of a ring that has the joint quorum agree. It also ends when all
participants agree, or when the administrator reloads successfully.
"""

from collections.abc import Iterable, Iterator, Mapping

from unisono._base.ids import NodeId
from unisono.engine.quorum import Electorate
from unisono.engine.services.service import ServiceContext
from unisono.engine.wire.service.reload import QuorumRules, Report


class Postponement:
    """The files of the participants in a pending reload, and the nodes that it waits for."""

    __slots__ = ("_context", "doubt", "files", "former", "missed", "obstacles")

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self.files: dict[NodeId, QuorumRules] = {}
        """The rules that each participant has last reported. Empty unless a reload is pending."""
        self.doubt: QuorumRules | None = None
        """The rules of a file that other nodes may have applied, although this node has not."""
        self.former: QuorumRules | None = None
        """The rules that absent participants may be running, although this node no longer is."""
        self.obstacles: dict[NodeId, str] = {}
        """What was wrong with each member's file in the last attempt."""
        self.missed: set[NodeId] = set()
        """The nodes that were absent when a pending reload ended, and have not returned since."""

    @property
    def is_pending(self) -> bool:
        """Whether a reload is waiting for the files to agree."""
        return bool(self.files)

    @property
    def absent(self) -> list[NodeId]:
        """The participants that are not members now."""
        return sorted(self.files.keys() - self._context.members)

    @property
    def waits_for(self) -> dict[NodeId, str]:
        """The nodes that keep the reload pending, each with the reason."""
        context = self._context
        if not self.is_pending:
            return {}
        if context.is_synced and not context.all_unisono:
            reason = "it cannot compare files with this node; reload again when all files agree"
            others = set(context.members) - context.hellos.reports.keys()
            return dict.fromkeys(sorted(others or set(context.members) - {context.node_id}), reason)
        reason = "it has left the ring; if it will stay down, reload again"
        return self.obstacles or dict.fromkeys(self.absent, reason)

    def involve(self, nodes: Iterable[NodeId], running: QuorumRules) -> None:
        """Add participants that have not reported their files."""
        self.files = dict.fromkeys(nodes, running) | self.files

    def record(self, reports: Mapping[NodeId, Report], running: QuorumRules) -> None:
        """Remember the files in `reports`."""
        for node, report in reports.items():
            rules = report.body["rules"]
            # A node that has restarted with a new file no longer reports it as new.
            known = self.files.get(node, rules)
            if rules.fingerprint != running.fingerprint and known != rules:
                rules = rules._replace(is_new=True)
            self.files[node] = rules

    def may_end_with(self, own: QuorumRules) -> bool:
        """Return True if this ring may end the reload without the absent participants.

        One of them may have been the first to get a new file. The members would then agree only
        because all their copies are late.
        """
        is_behind = any(
            self.files[node].is_new and self.files[node].fingerprint != own.fingerprint
            for node in self.absent
        )
        return self._context.is_quorate and not is_behind

    def on_applied(self, former: QuorumRules) -> None:
        """Note that the members have applied a file, so that no earlier one counts as new."""
        if self.absent:
            self.former = self.former or former
        self.files = {node: rules._replace(is_new=False) for node, rules in self.files.items()}

    def forget_absent(self) -> None:
        """Stop waiting for the absent participants, and for what they may have applied."""
        self.doubt = self.former = None
        for node in self.absent:
            del self.files[node]
            self.missed.add(node)

    def remember_outsiders(self) -> None:
        """Note the listed nodes that have never taken part, before a postponed reload ends.

        Otherwise a node whose ring merges a moment too late would keep its old settings for good.
        """
        listed = {node for node, _ in self.files[self._context.node_id].votes}
        self.missed |= listed - self.files.keys()

    def end(self) -> None:
        """End the pending reload."""
        self.forget_absent()
        self.files.clear()
        self.obstacles = {}

    def rivals(self, running: QuorumRules) -> Iterator[Electorate]:
        """Yield the rules under which this node needs a quorum too, without a tie breaker."""
        own = self.files.get(self._context.node_id)
        others = sorted({rules for rules in self.files.values() if _adds_votes(rules, running)})
        for rules in (self.doubt, self.former, own, *others):
            if rules is not None and rules.fingerprint != running.fingerprint:
                yield Electorate(
                    dict(rules.votes), rules.expected, rules.device_votes, is_two_node=rules.is_pair
                )


def _adds_votes(rules: QuorumRules, running: QuorumRules) -> bool:
    before = dict(running.votes)
    has_more = any(votes > before.get(node, 0) for node, votes in rules.votes)
    return has_more or rules.expected > running.expected
