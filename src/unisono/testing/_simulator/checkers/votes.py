"""Votes: what the members of a ring make of them, with whatever options of votequorum(5).

Corosync:    exec/votequorum.c; votequorum(5); Pacemaker's vqsim in spirit.
Invariants:  verdicts are taken from the end of each synchronisation, in the order of time.
"""

from typing import Final

from unisono._base.config.settings import QuorumSettings
from unisono._base.ids import NodeId
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.quorum_options import counts_all, is_exclusive
from unisono.testing._simulator.trace import Installed, Process, Ring, Verdict, Voted

TWO_NODES: Final = 2
PLAIN: Final = QuorumSettings()


class Quorum(Checker):
    """Fires on a verdict that the votes do not give, and on two quorate views without a bridge.

    An oracle of its own counts the votes that were delivered; it judges where all members state
    the same expected votes, which makes one version of the configuration, and where no option
    makes fewer votes than a majority of all enough.
    """

    name = "quorum"
    properties = (
        ("quorum", "no two disjoint quorate views; every verdict as an independent count has it"),
    )

    def __init__(self, options: QuorumSettings = PLAIN) -> None:
        self._is_majority = counts_all(options)
        self._views: dict[Process, Installed] = {}
        self._votes: dict[Process, dict[NodeId, Voted]] = {}
        self._quorate: dict[int, dict[Ring, frozenset[NodeId]]] = {}
        """By expected votes: the quorate views so far."""

    def on_installed(self, record: Installed) -> None:
        """Everybody tells its votes again in each regular view."""
        if record.regular:
            self._views[record.who] = record
            self._votes[record.who] = {}

    def on_voted(self, fact: Voted) -> None:
        """A member's votes; what it said last counts."""
        self._votes.setdefault(fact.who, {})[fact.origin] = fact

    def on_verdict(self, fact: Verdict) -> None:
        """Count again, and compare with all other quorate views."""
        view = self._views[fact.who]
        told = self._votes[fact.who]
        silent = [node for node in view.members if node not in told]
        if silent:
            raise self.fail(fact.time, f"{fact.who} judges, but {silent[0]} told no votes: {fact}")
        votes = [told[node] for node in view.members]
        total = sum(vote.votes for vote in votes)
        if total != fact.total:
            raise self.fail(fact.time, f"{total} votes in {view}, {fact.who} counts {fact.total}")
        if self._is_majority:
            self._judge(fact, view, votes)
            if fact.quorate and fact.quorum > 1:
                self._compare(fact, view)

    def _judge(self, fact: Verdict, view: Installed, votes: list[Voted]) -> None:
        expected = {vote.expected for vote in votes}
        if expected != {fact.expected}:
            return
        total = fact.total
        two_node = fact.quorum == 1 and len(view.members) <= TWO_NODES
        majority = max(fact.expected, total) // 2 + 1
        if fact.quorum != majority and not two_node:
            raise self.fail(
                fact.time,
                f"{majority} of {fact.expected} votes are a majority, for {fact.who} it is"
                f" {fact.quorum}",
            )
        waits = self._waits(fact.who, votes) and total < fact.expected
        if fact.quorate != (total >= fact.quorum and not waits):
            raise self.fail(
                fact.time,
                f"{fact.who} says {'' if fact.quorate else 'not '}quorate with {total} of"
                f" {fact.expected} votes, quorum {fact.quorum}: {view}",
            )

    def _waits(self, who: Process, votes: list[Voted]) -> bool:
        """Whether it waits for all still, and nobody has told it that this is over."""
        own = next(vote for vote in votes if vote.origin == who.node)
        return own.waits and not any(vote.claims and not vote.waits for vote in votes)

    def _compare(self, fact: Verdict, view: Installed) -> None:
        known = self._quorate.setdefault(fact.expected, {})
        if view.ring in known:
            return
        members = known[view.ring] = frozenset(view.members)
        for ring, others in known.items():
            if not members & others:
                raise self.fail(
                    fact.time,
                    f"{ring} of {sorted(others)} was quorate as well, with the same"
                    f" {fact.expected} expected votes: {view}",
                )


class OneVerdict(Checker):
    """Fires when two members of one ring do not agree about votes and quorum.

    Corosync: with last_man_standing and wait_for_all, members of one ring can expect different
    votes after a second restart.
    """

    name = "one verdict"
    properties = (("one verdict", "the members of a ring agree about expected votes and quorum"),)

    def __init__(self) -> None:
        self._rings: dict[Process, Ring] = {}
        self._verdicts: dict[Ring, Verdict] = {}

    def on_installed(self, record: Installed) -> None:
        """The verdict to come is about this ring."""
        if record.regular:
            self._rings[record.who] = record.ring

    def on_verdict(self, fact: Verdict) -> None:
        """The first one is the measure of all others."""
        ring = self._rings[fact.who]
        first = self._verdicts.setdefault(ring, fact)
        if fact[2:] != first[2:]:
            raise self.fail(fact.time, f"on {ring}: {first}, but {fact}")


class OneQuorum(Checker):
    """Fires when a view is quorate that has no node in common with the quorate view before it.

    For options that promise one quorate partition at a time. A quorum goes from view to view: each
    has somebody who can tell of the last one.
    """

    name = "one quorum"
    properties = (
        ("one quorum", "no two disjoint partitions are quorate, whatever options promise it"),
    )

    def __init__(self, options: QuorumSettings = PLAIN) -> None:
        self._is_promised = is_exclusive(options)
        self._views: dict[Process, Installed] = {}
        self._last: Installed | None = None
        self._seen: set[Ring] = set()

    def on_installed(self, record: Installed) -> None:
        """The verdict to come is about this view."""
        if record.regular:
            self._views[record.who] = record

    def on_verdict(self, fact: Verdict) -> None:
        """Compare each quorate view with the one before it, once."""
        view, last = self._views[fact.who], self._last
        if not (self._is_promised and fact.quorate) or view.ring in self._seen:
            return
        self._seen.add(view.ring)
        self._last = view
        if last is not None and not set(view.members) & set(last.members):
            raise self.fail(fact.time, f"{last} was quorate, then {view}")
