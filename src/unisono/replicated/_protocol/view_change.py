"""The primary's decision at the end of a view change, as a pure function of the reports.

A view starts in one of three ways:

* Normally, a majority of the stored voters reports. One of them has every committed entry.
* If voters have lost their data and no majority is left, a view needs a replica in *every* voter's
  place. No other partition can be running then, and no better log exists anywhere.
* A new cluster is bootstrapped only if all of its members are present and none has a history.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from unisono.replicated._protocol.configuration import (
    TOKEN_GAP,
    Configuration,
    ProcessId,
    Reconfiguration,
    Voter,
    is_quorum,
    majority,
)
from unisono.replicated._protocol.log import Participant, ViewRecord
from unisono.replicated._protocol.messages import MEMBER_ID_BYTES, DoViewChange, StartView
from unisono.replicated._protocol.reconfiguration import can_vote, plan_configuration

MERGEABLE_CLUSTER: Final = bytes(MEMBER_ID_BYTES)
"""The ID shared by all clusters that merge, since any two of them may meet."""
MAJORITY_LOST: Final = (
    "Most voters have restarted without their data, or from copies of it. Continuing with the most "
    "recent data that is left, from {}; the latest writes may be missing"
)

Reports: TypeAlias = Mapping[ProcessId, DoViewChange]


class Blocked(NamedTuple):
    """The reason why no view can start."""

    reason: str
    missing: int
    """The number of additional members that are needed, or 0 if that is not the obstacle."""


class _Plan(NamedTuple):
    donor: ProcessId
    participants: Reports
    configuration: Configuration
    is_forced: bool
    warning: str = ""
    outgoing: tuple[Configuration, ...] = ()


@dataclass(slots=True)
class ViewChange:
    """A view change that this replica has joined. Every replica collects all reports."""

    id: bytes
    number: int
    primary: ProcessId
    members: frozenset[ProcessId]
    """The processes in the group."""
    reports: dict[ProcessId, DoViewChange] = field(default_factory=dict)
    has_reported: bool = False
    has_decided: bool = False

    def decide(
        self, proposal: "Proposal", join_entries_max: int, *, is_mergeable: bool
    ) -> StartView | Blocked:
        """Return the message that starts the view, or the reason why it cannot start."""
        rejected = {
            process: 'the other replicas use a different setting for merging partitions ("writes")'
            for process, report in self.reports.items()
            if report.is_mergeable != is_mergeable
        }
        reports = {key: self.reports[key] for key in sorted(self.reports.keys() - rejected.keys())}
        is_complete = self.members <= self.reports.keys()
        if is_mergeable:
            plan = _plan_merge(reports)
        else:
            plan = _plan(reports, proposal, join_entries_max, is_complete=is_complete)
        if isinstance(plan, Blocked):
            return plan
        if not is_mergeable:
            rejected |= _find_rejected(reports, plan.configuration)
        position = reports[plan.donor].head
        participants = tuple(
            Participant(
                process,
                report.client,
                report.member,
                report.name,
                report.has_caught_up or report.is_damaged or report.head != position,
            )
            for process, report in plan.participants.items()
        )
        lagging = tuple(sorted(self.members - plan.participants.keys() - rejected.keys()))
        record = ViewRecord(
            self.number, plan.configuration, participants, lagging, plan.is_forced, plan.outgoing
        )
        is_safe = all(report.has_safe_delivery for report in plan.participants.values())
        return StartView(
            self.id, record, position, plan.donor, is_safe, tuple(rejected.items()), plan.warning
        )


class Proposal(NamedTuple):
    """The primary's own input to a decision."""

    cluster: bytes
    """A random ID, in case a cluster is bootstrapped."""
    wall_time_us: int
    """A lower bound for fencing tokens, in case the log that held the earlier ones is lost."""
    request: Reconfiguration | None


def _rank(report: DoViewChange) -> tuple[int, int]:
    """Order logs by recency: the latest view first, then the length."""
    return report.normal_view, report.head.index


def _find_donor(reports: Reports) -> ProcessId | None:
    """Return the replica with the most recent intact log."""
    intact = [process for process, report in reports.items() if not report.is_damaged]
    return max(intact, key=lambda each: (_rank(reports[each]), reports[each].commit), default=None)


def _has_history(report: DoViewChange) -> bool:
    """Return True if the replica holds committed entries, or a damaged store that had some."""
    return report.is_durable if report.is_damaged else report.commit > 0


def _plan(
    reports: Reports, proposal: Proposal, join_entries_max: int, *, is_complete: bool
) -> _Plan | Blocked:
    blocked = None
    for cluster in _list_clusters(reports):
        plan = _plan_cluster(reports, cluster, proposal, join_entries_max, is_complete=is_complete)
        if isinstance(plan, _Plan):
            if plan.warning:
                return _plan_older_log(reports, cluster, proposal, join_entries_max) or plan
            return plan
        if any(each.cluster == cluster and _has_history(each) for each in reports.values()):
            blocked = blocked or plan
    return blocked or _plan_bootstrap(reports, proposal, is_complete=is_complete)


def _list_clusters(reports: Reports) -> list[bytes]:
    """Return the IDs of the clusters that are present and not superseded, largest first."""
    clusters = [report.cluster for report in reports.values() if report.cluster]
    superseded = {
        configuration.predecessor
        for report in reports.values()
        for configuration in report.configurations
        if configuration.cluster
    }
    return sorted({*clusters} - superseded, key=lambda each: (-clusters.count(each), each))


def _plan_cluster(
    reports: Reports,
    cluster: bytes,
    proposal: Proposal,
    join_entries_max: int,
    *,
    is_complete: bool,
) -> _Plan | Blocked:
    known = [each for each in reports.values() if each.cluster == cluster and each.configurations]
    rejected = _find_rejected(reports, max(known, key=_rank).configurations[-1]) if known else {}
    members = {process: report for process, report in reports.items() if process not in rejected}
    donor = _find_donor({process: each for process, each in members.items() if each in known})
    if donor is None:
        return Blocked("no replica that is present has an intact log", 1)
    best = reports[donor]
    current = best.configurations[-1]
    # A damaged replica counts only if the donor has everything that it lost.
    counted = {
        report.member
        for report in members.values()
        if not report.is_damaged or _rank(report) <= _rank(best)
    }
    if is_quorum(best.configurations, counted):
        participants = _select_participants(members, best, join_entries_max)
        planned = plan_configuration(
            current, members.values(), [*participants.values()], proposal.request
        )
        return _Plan(donor, participants, planned, is_forced=False)
    refilled = [_refill(each, members.values(), counted) for each in best.configurations]
    if is_complete and all(refilled) and not _may_have_grown(current, members.values(), counted):
        token_base = proposal.wall_time_us
        if token_base <= current.token_base + best.head.index:  # the wall clock is behind
            token_base = current.token_base + TOKEN_GAP
        planned = replace(current, voters=refilled[-1], token_base=token_base)
        is_lossless = all(
            2 * sum(voter.id in counted for voter in each.voters) >= len(each.voters)
            for each in best.configurations
        )
        warning = "" if is_lossless else MAJORITY_LOST.format(best.name)
        outgoing = tuple(
            replace(each, voters=voters)
            for each, voters in zip(best.configurations[:-1], refilled, strict=False)
        )
        return _Plan(donor, members, planned, is_forced=True, warning=warning, outgoing=outgoing)
    return _explain_missing_quorum(best.configurations, counted)


def _plan_older_log(
    reports: Reports, cluster: bytes, proposal: Proposal, join_entries_max: int
) -> _Plan | None:
    """Return a view that has a quorum once the highest-ranked logs are left out, if there is one.

    View numbers can repeat after most voters have lost their data. A replica that was absent at the
    time may then outrank the new voters, and must not replace what they have committed since.
    """
    remaining = dict(reports)
    while (donor := _find_donor(remaining)) is not None:
        del remaining[donor]
        plan = _plan_cluster(remaining, cluster, proposal, join_entries_max, is_complete=False)
        if isinstance(plan, _Plan):
            return plan
    return None


def _find_rejected(reports: Reports, configuration: Configuration) -> dict[ProcessId, str]:
    """Return the replicas that must not join a cluster, each with the reason."""
    rejected: dict[ProcessId, str] = {}
    seen: set[bytes] = set()
    # Of two replicas with the same ID, keep the one that is where the voter was last seen.
    ordered = sorted(
        reports.items(), key=lambda item: (item[1].member, item[1].name) not in configuration.voters
    )
    for process, report in ordered:
        if _is_foreign(report, configuration):
            rejected[process] = (
                f"the stored data belongs to cluster {report.cluster.hex() or '(restored)'}, but "
                f"the other members form cluster {configuration.cluster.hex()}: use the right data "
                "directory, or an empty one to join as a new member"
            )
        elif report.member in seen:
            rejected[process] = (
                f"another running member has ID {report.member.hex()}, so this data directory is "
                "a clone: use an empty one to join as a new member"
            )
        elif report.is_durable and not configuration.is_durable:
            rejected[process] = (
                "this member has a data directory, but the cluster keeps its data in memory: back "
                "the data up and restore it into a data directory"
            )
        else:
            seen.add(report.member)
    return rejected


def _is_foreign(report: DoViewChange, configuration: Configuration) -> bool:
    if report.cluster:
        return report.cluster != configuration.cluster and _has_history(report)
    # Restored data belongs only to a cluster that was bootstrapped from the same source.
    return any(each.predecessor != configuration.predecessor for each in report.configurations)


def _select_participants(members: Reports, best: DoViewChange, join_entries_max: int) -> Reports:
    """Leave out replicas that need a long state transfer, unless the quorum depends on them."""
    nearby = {
        process: report
        for process, report in members.items()
        if not report.is_damaged
        and (report.has_caught_up or best.head.index - report.head.index <= join_entries_max)
    }
    if is_quorum(best.configurations, {report.member for report in nearby.values()}):
        return nearby
    return members


def _refill(
    configuration: Configuration, reports: Collection[DoViewChange], counted: Collection[bytes]
) -> tuple[Voter, ...]:
    """Return a replica for each voter's place, or none if that does not make a view safe.

    In a durable cluster, at least half of the voters must still have their data. Each committed
    entry is on a majority, so one of them has it. A cluster in memory continues in any case, with
    the most recent log that is left.
    """
    free = [each for each in reports if can_vote(each, is_durable=configuration.is_durable)]
    successors: dict[Voter, DoViewChange] = {}
    for attribute in ("member", "copy_of", "name"):
        for voter in configuration.voters:
            wanted = voter.name if attribute == "name" else voter.id
            found = [report for report in free if getattr(report, attribute) == wanted]
            if found and voter not in successors:
                successors[voter] = min(found, key=lambda report: report.name != voter.name)
                free.remove(successors[voter])
    with_data = sum(
        voter.id in counted or (voter.id == report.copy_of and not report.is_damaged)
        for voter, report in successors.items()
    )
    size = len(configuration.voters)
    if len(successors) < size or (configuration.is_durable and 2 * with_data < size):
        return ()
    ordered = (successors[voter] for voter in configuration.voters)
    return tuple(Voter(report.member, report.name) for report in ordered)


def _may_have_grown(
    configuration: Configuration, reports: Collection[DoViewChange], counted: Collection[bytes]
) -> bool:
    """Return True if absent members may have been added since `configuration`.

    The members that lost their data may be the only ones here that knew. Their settings still tell.
    """
    names = {report.name for report in reports}.union(configuration.removed)
    known_size = max(configuration.declared_size, len(names))
    voting = {voter.id for voter in configuration.voters if voter.id in counted}
    return any(report.size > known_size for report in reports if report.member not in voting)


def _explain_missing_quorum(
    configurations: tuple[Configuration, ...], counted: Collection[bytes]
) -> Blocked:
    voters = next(
        (each for each in configurations if not each.has_majority(counted)), configurations[-1]
    ).voters
    absent = [voter.name for voter in voters if voter.id not in counted]
    present, needed = len(voters) - len(absent), majority(len(voters))
    return Blocked(
        f"no majority: {present} of {len(voters)} voters are present with their data, and "
        f"{needed} are needed (missing: {', '.join(absent)})",
        max(needed - present, 0),
    )


def _plan_bootstrap(reports: Reports, proposal: Proposal, *, is_complete: bool) -> _Plan | Blocked:
    is_durable = any(report.is_durable for report in reports.values())
    if is_durable and any(report.is_damaged for report in reports.values()):
        return Blocked("a member's store is damaged, and no member with intact data is present", 1)
    size = max((report.size for report in reports.values()), default=1)
    candidates = {
        report.name: Voter(report.member, report.name)
        for report in reversed([*reports.values()])
        if can_vote(report, is_durable=is_durable)
    }
    if len(candidates) < size or not is_complete:
        condition = " with a data directory" if is_durable else ""
        reason = f"a new cluster needs all {size} members{condition}; {len(candidates)} are present"
        return Blocked(reason, max(size - len(candidates), 0))
    restored = {process: each for process, each in reports.items() if _has_history(each)}
    donor = _find_donor(restored or reports)
    if donor is None:
        return Blocked("no replica that is present has an intact log", 1)
    source = reports[donor].configurations[-1] if restored else None
    configuration = Configuration(
        proposal.cluster,
        tuple(candidates[name] for name in sorted(candidates)[:size]),
        size,
        size,
        is_durable,
        max(source.token_base if source else 0, proposal.wall_time_us),
        source.predecessor if source else b"",
    )
    if len({voter.id for voter in configuration.voters}) < size or any(
        _is_foreign(report, configuration) for report in reports.values()
    ):
        return Blocked("the members' data directories are clones, or hold different restores", 0)
    return _Plan(donor, reports, configuration, is_forced=True)


def _plan_merge(reports: Reports) -> _Plan | Blocked:
    """Plan a view in which all replicas that responded are the voters."""
    donor = _find_donor(reports)
    if donor is None:
        return Blocked("no replica that is present has an intact log", 1)
    size = min(report.size for report in reports.values())
    missing = size - len({report.name for report in reports.values()})
    if not reports[donor].head.index and missing > 0:
        reason = f"a new cluster needs all {size} members; {size - missing} are present"
        return Blocked(reason, missing)
    is_durable = any(report.is_durable for report in reports.values())
    voters = tuple(
        Voter(report.member, report.name)
        for report in reports.values()
        if can_vote(report, is_durable=is_durable)
    )
    configuration = Configuration(MERGEABLE_CLUSTER, voters, size, size, is_durable, 0)
    return _Plan(donor, reports, configuration, is_forced=True)
