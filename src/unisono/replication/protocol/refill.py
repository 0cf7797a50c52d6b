"""Views without a majority, after voters have lost their data.

Such a view needs a replica in *every* voter's place. No other partition can be running then.
"""

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from unisono.replication.protocol.configuration import Configuration, ProcessId, Voter
from unisono.replication.protocol.messages import DoViewChange
from unisono.replication.protocol.planning import Plan, Reports
from unisono.replication.protocol.reconfiguration import can_vote

MAJORITY_LOST: Final = (
    "Most voters have lost their data, or were started from copies. Continuing "
    "with the most recent data that is left, from {}; the latest writes may be missing"
)


def plan_refill(
    members: Reports, donor: ProcessId, counted: Collection[bytes], wall_time_us: int
) -> Plan | None:
    """Return a view that gives each voter's place to a replica that is present, if that is safe.

    Args:
        members: The reports of all replicas that may join the cluster.
        donor: The one with the most recent log.
        counted: The IDs of those that count towards a quorum.
        wall_time_us: A lower bound for fencing tokens.
    """
    best = members[donor]
    current = best.configurations[-1]
    refilled = [
        replace(each, voters=_fill_places(each, members.values(), counted), sole=b"")
        for each in best.configurations
    ]
    if not all(each.voters for each in refilled):
        return None
    if _may_have_grown(current, members.values(), counted):
        return None
    doubtful = _find_possible_survivors(best, members.values(), counted)
    copies = {each.copy_of for each in members.values() if not each.is_damaged}
    if current.is_durable and doubtful - copies:
        return None
    token_base = current.next_token_base(best.head.index, wall_time_us)
    planned = replace(refilled.pop(), token_base=token_base)
    is_lossless = not doubtful and all(
        2 * sum(voter.id in counted for voter in each.voters) >= len(each.voters)
        for each in best.configurations
    )
    warning = "" if is_lossless else MAJORITY_LOST.format(best.name)
    return Plan(donor, members, planned, is_forced=True, warning=warning, outgoing=tuple(refilled))


def _find_possible_survivors(
    best: DoViewChange, reports: Collection[DoViewChange], counted: Collection[bytes]
) -> set[bytes]:
    """Return the IDs of the voters that may have continued alone before they lost their data."""
    latest = best.configurations[-1]
    if best.is_current or not latest.authority:
        return set()
    # A damaged store still knows its last view.
    no_later = {each.member for each in reports if each.normal_view <= best.normal_view}
    return {*latest.current_ids}.difference(counted, () if latest.sole else no_later)


def _fill_places(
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
