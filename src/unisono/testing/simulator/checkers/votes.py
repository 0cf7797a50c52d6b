"""Checkers for quorum decisions under any combination of votequorum(5) options.

Each process's decision is sampled at the end of every sync, in time order. The reference is
Corosync's exec/votequorum.c, and the approach resembles vqsim.
"""

from collections.abc import Collection
from typing import Final

from unisono._base.ids import NodeId
from unisono.engine.config.settings import QuorumSettings
from unisono.testing.simulator.checkers.checker import Checker
from unisono.testing.simulator.trace import (
    Installed,
    Process,
    QuorumEvaluated,
    Ring,
    VotesDelivered,
)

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
        self._votes: dict[Process, dict[NodeId, VotesDelivered]] = {}
        self._quorate: dict[int, dict[Ring, frozenset[NodeId]]] = {}
        """The quorate views so far, grouped by expected votes."""

    def on_installed(self, record: Installed) -> None:
        """Reset the votes, which every member announces again in each regular view."""
        if record.regular:
            self._views[record.process] = record
            self._votes[record.process] = {}

    def on_votes_delivered(self, fact: VotesDelivered) -> None:
        """Record a member's votes, replacing any earlier announcement."""
        self._votes.setdefault(fact.process, {})[fact.origin] = fact

    def on_quorum_evaluated(self, fact: QuorumEvaluated) -> None:
        """Recount the votes, and compare the view with all earlier quorate views."""
        view = self._views[fact.process]
        announced = self._votes[fact.process]
        silent = [node for node in view.members if node not in announced]
        if silent:
            raise self.fail(
                fact.time,
                f"{fact.process} evaluated quorum without the votes of node {silent[0]}: {fact}",
            )
        votes = [announced[node] for node in view.members]
        total = sum(vote.votes for vote in votes)
        if total != fact.total:
            raise self.fail(
                fact.time, f"{fact.process} counted {fact.total} votes, expected {total}: {view}"
            )
        if self._is_majority:
            self._check_decision(fact, view, votes)
            if fact.quorate and fact.quorum > 1:
                self._compare(fact, view)

    def _check_decision(
        self, fact: QuorumEvaluated, view: Installed, votes: list[VotesDelivered]
    ) -> None:
        expected = {vote.expected for vote in votes}
        if expected != {fact.expected}:
            return
        total = fact.total
        two_node = fact.quorum == 1 and len(view.members) <= TWO_NODES
        majority = max(fact.expected, total) // 2 + 1
        if fact.quorum != majority and not two_node:
            raise self.fail(
                fact.time,
                f"{fact.process} computed a quorum of {fact.quorum}, expected {majority} of "
                f"{fact.expected} votes",
            )
        waits_for_all = self._is_waiting_for_all(fact.process, votes) and total < fact.expected
        if fact.quorate != (total >= fact.quorum and not waits_for_all):
            raise self.fail(
                fact.time,
                f"{fact.process} is {'' if fact.quorate else 'not '}quorate with {total} of "
                f"{fact.expected} votes and a quorum of {fact.quorum}: {view}",
            )

    def _is_waiting_for_all(self, process: Process, votes: list[VotesDelivered]) -> bool:
        """Return True if wait_for_all still applies: no quorate member has already cleared it."""
        own = next(vote for vote in votes if vote.origin == process.node)
        return own.waits_for_all and not any(
            vote.is_quorate and not vote.waits_for_all for vote in votes
        )

    def _compare(self, fact: QuorumEvaluated, view: Installed) -> None:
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


class QuorumAgreement(Checker):
    """Detects members of one ring that disagree about votes or quorum.

    In Corosync, with last_man_standing and wait_for_all, members of one ring can have different
    expected votes after a second restart.

    Each node counts only its own quorum device. The nodes in `may_lack_device` may therefore miss
    the device's votes, and the quorum that depends on them, but must agree on everything else.
    """

    name = "one verdict"
    properties = (("one verdict", "the members of a ring agree on expected votes and quorum"),)

    def __init__(self, may_lack_device: Collection[NodeId] = ()) -> None:
        self._may_lack_device = may_lack_device
        self._rings: dict[Process, Ring] = {}
        self._verdicts: dict[Ring, list[QuorumEvaluated]] = {}

    def on_installed(self, record: Installed) -> None:
        if record.regular:
            self._rings[record.process] = record.ring

    def on_quorum_evaluated(self, fact: QuorumEvaluated) -> None:
        """Compare the decision with the earlier ones made on the same ring."""
        ring = self._rings[fact.process]
        verdicts = self._verdicts.setdefault(ring, [])
        for other in verdicts:
            if fact[2:] != other[2:] and not self._differ_only_by_device(fact, other):
                raise self.fail(fact.time, f"members of {ring} disagree: {other} versus {fact}")
        verdicts.append(fact)

    def _differ_only_by_device(self, *facts: QuorumEvaluated) -> bool:
        lacking, full = sorted(facts, key=lambda fact: fact.device_votes)
        total = full.total - full.device_votes
        quorate = full.quorate and total >= full.quorum
        reduced = full._replace(quorate=quorate, total=total, device_votes=0)
        is_exempt = full.device_votes > 0 and lacking.process.node in self._may_lack_device
        return is_exempt and lacking[2:] == reduced[2:]


class QuorumOverlap(Checker):
    """Detects a quorate view that shares no node with the previous quorate view.

    It applies to options that guarantee at most one quorate partition at a time. Successive quorate
    views must overlap, so that each has a member that knows about its predecessor.
    """

    name = "one quorum"
    properties = (
        ("one quorum", "successive quorate views overlap, under all options that guarantee it"),
    )

    def __init__(self, options: QuorumSettings = PLAIN) -> None:
        self._is_guaranteed = is_exclusive(options)
        self._views: dict[Process, Installed] = {}
        self._last: Installed | None = None
        self._seen: set[Ring] = set()

    def on_installed(self, record: Installed) -> None:
        if record.regular:
            self._views[record.process] = record

    def on_quorum_evaluated(self, fact: QuorumEvaluated) -> None:
        """Compare each new quorate view with the previous one."""
        view, last = self._views[fact.process], self._last
        if not (self._is_guaranteed and fact.quorate) or view.ring in self._seen:
            return
        self._seen.add(view.ring)
        self._last = view
        if last is not None and not set(view.members) & set(last.members):
            raise self.fail(
                fact.time, f"successive quorate views are disjoint: {last}, then {view}"
            )


def is_exclusive(options: QuorumSettings) -> bool:
    """Return True if the options allow at most one quorate partition at a time.

    two_node relies on fencing instead. Options that can grant quorum to a minority of the
    configured votes are safe only with wait_for_all, which stops the other nodes from forming their
    own majority.
    """
    can_shrink = options.last_man_standing or options.allow_downscale
    return not options.two_node and (options.wait_for_all or not can_shrink)


def counts_all(options: QuorumSettings) -> bool:
    """Return True if quorum always requires a majority of all configured votes."""
    can_shrink = options.last_man_standing or options.allow_downscale
    return not (options.two_node or can_shrink or options.auto_tie_breaker)
