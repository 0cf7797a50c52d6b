"""Checkers for quorum decisions under any combination of votequorum(5) options.

Each process's decision is sampled at the end of every sync, in time order. The reference is
Corosync's exec/votequorum.c, and the approach resembles vqsim.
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
    """Detects quorum decisions that contradict the votes, and disjoint quorate views.

    An independent oracle counts the delivered votes. It verifies the decision when all members
    report the same expected votes, meaning that they share a configuration, and when no option
    allows quorum without a majority.
    """

    name = "quorum"
    properties = (
        ("quorum", "quorate views overlap, and every decision matches an independent vote count"),
    )

    def __init__(self, options: QuorumSettings = PLAIN) -> None:
        self._is_majority = counts_all(options)
        self._views: dict[Process, Installed] = {}
        self._votes: dict[Process, dict[NodeId, Voted]] = {}
        self._quorate: dict[int, dict[Ring, frozenset[NodeId]]] = {}
        """The quorate views so far, grouped by expected votes."""

    def on_installed(self, record: Installed) -> None:
        """Reset the votes, which every member announces again in each regular view."""
        if record.regular:
            self._views[record.who] = record
            self._votes[record.who] = {}

    def on_voted(self, fact: Voted) -> None:
        """Record a member's votes, replacing any earlier announcement."""
        self._votes.setdefault(fact.who, {})[fact.origin] = fact

    def on_verdict(self, fact: Verdict) -> None:
        """Recount the votes, and compare the view with all earlier quorate views."""
        view = self._views[fact.who]
        told = self._votes[fact.who]
        silent = [node for node in view.members if node not in told]
        if silent:
            raise self.fail(
                fact.time,
                f"{fact.who} evaluated quorum without the votes of node {silent[0]}: {fact}",
            )
        votes = [told[node] for node in view.members]
        total = sum(vote.votes for vote in votes)
        if total != fact.total:
            raise self.fail(
                fact.time, f"{fact.who} counted {fact.total} votes, expected {total}: {view}"
            )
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
                f"{fact.who} computed a quorum of {fact.quorum}, expected {majority} of "
                f"{fact.expected} votes",
            )
        waits = self._waits(fact.who, votes) and total < fact.expected
        if fact.quorate != (total >= fact.quorum and not waits):
            raise self.fail(
                fact.time,
                f"{fact.who} is {'' if fact.quorate else 'not '}quorate with {total} of "
                f"{fact.expected} votes and a quorum of {fact.quorum}: {view}",
            )

    def _waits(self, who: Process, votes: list[Voted]) -> bool:
        """Return True if wait_for_all still applies: no quorate member has already cleared it."""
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
                    f"disjoint ring {ring} of {sorted(others)} was also quorate with "
                    f"{fact.expected} expected votes: {view}",
                )


class OneVerdict(Checker):
    """Detects members of one ring that disagree about votes or quorum.

    In Corosync, with last_man_standing and wait_for_all, members of one ring can have different
    expected votes after a second restart.
    """

    name = "one verdict"
    properties = (("one verdict", "the members of a ring agree on expected votes and quorum"),)

    def __init__(self) -> None:
        self._rings: dict[Process, Ring] = {}
        self._verdicts: dict[Ring, Verdict] = {}

    def on_installed(self, record: Installed) -> None:
        if record.regular:
            self._rings[record.who] = record.ring

    def on_verdict(self, fact: Verdict) -> None:
        """Compare the decision with the first one made on the same ring."""
        ring = self._rings[fact.who]
        first = self._verdicts.setdefault(ring, fact)
        if fact[2:] != first[2:]:
            raise self.fail(fact.time, f"members of {ring} disagree: {first} versus {fact}")


class OneQuorum(Checker):
    """Detects a quorate view that shares no node with the previous quorate view.

    It applies to options that guarantee at most one quorate partition at a time. Successive quorate
    views must overlap, so that each has a member that knows about its predecessor.
    """

    name = "one quorum"
    properties = (
        ("one quorum", "successive quorate views overlap, under all options that guarantee it"),
    )

    def __init__(self, options: QuorumSettings = PLAIN) -> None:
        self._is_promised = is_exclusive(options)
        self._views: dict[Process, Installed] = {}
        self._last: Installed | None = None
        self._seen: set[Ring] = set()

    def on_installed(self, record: Installed) -> None:
        if record.regular:
            self._views[record.who] = record

    def on_verdict(self, fact: Verdict) -> None:
        """Compare each new quorate view with the previous one."""
        view, last = self._views[fact.who], self._last
        if not (self._is_promised and fact.quorate) or view.ring in self._seen:
            return
        self._seen.add(view.ring)
        self._last = view
        if last is not None and not set(view.members) & set(last.members):
            raise self.fail(
                fact.time, f"successive quorate views are disjoint: {last}, then {view}"
            )
