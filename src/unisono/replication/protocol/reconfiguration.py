"""The choice of voters for the next view.

Any choice is safe, because the old voters must commit it first. The policy only aims to keep `size`
working voters: a member that lost its data or its host is replaced once a spare has caught up.

A member that an operator has removed is not such a spare, because it is probably about to be
switched off. It votes again only if the operator adds it. A spare with a slow disk takes no other
member's place either, because it would keep that place when the healthy member returns.
"""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from unisono._base.limits import NODES_MAX
from unisono.replication.protocol.configuration import (
    Authority,
    Configuration,
    Reconfiguration,
    Voter,
)
from unisono.replication.protocol.messages import DoViewChange


def can_vote(report: DoViewChange, *, is_durable: bool) -> bool:
    """Return True if a replica may become a voter in a cluster with the given durability.

    In a durable cluster, a voter without a disk would forget the entries that it has acknowledged.
    """
    return report.is_durable == is_durable


def plan_configuration(
    current: Configuration,
    reports: Collection[DoViewChange],
    participants: Sequence[DoViewChange],
    request: Reconfiguration | None,
) -> Configuration:
    """Return the configuration for a view.

    Args:
        current: The latest configuration in the log.
        reports: The reports of all replicas of this cluster that responded.
        participants: The reports of those that take part in the view.
        request: An operator's request, which is ignored unless it can be granted in full.
    """
    present = {report.member: report for report in reports}
    voters = [
        Voter(voter.id, present[voter.id].name) if voter.id in present else voter
        for voter in current.voters
    ]
    voter_ids = {voter.id for voter in voters}
    spares = {
        report.name: Voter(report.member, report.name)
        for report in reversed(participants)
        if report.member not in voter_ids and can_vote(report, is_durable=current.is_durable)
    }
    planned = _follow_settings(current, [present[each] for each in voter_ids & present.keys()])
    if request is not None and (requested := _grant(request, voters, spares)):
        size = planned.size if len(requested) == len(voters) else len(requested)
        removed = _update_removed(planned.removed, request)
        planned, voters = replace(planned, size=size, removed=removed), [*requested]
    slow = {each.name for each in participants if each.has_slow_disk}
    unfit = {*planned.removed} | (slow - {voter.name for voter in voters})
    spares = {name: spare for name, spare in spares.items() if name not in unfit}
    planned = replace(planned, voters=_repair(voters, present, spares, planned.size), sole=b"")
    can_commit = planned.has_majority({report.member for report in participants})
    return planned if can_commit else current


def choose_authority(planned: Configuration, reports: Collection[DoViewChange]) -> Authority:
    """Return the authority that two voters agree on. A node that has yet to find out abstains."""
    offers = {each.authority for each in reports if each.member in planned.current_ids}
    known = [each for each in offers if each is not None]
    if len(planned.voters) != 2 or len(known) > 1:
        return Authority.NONE
    return known[0] if known and not planned.sole else planned.authority


def _follow_settings(current: Configuration, voters: Collection[DoViewChange]) -> Configuration:
    """Adopt a new size once every voter that is present has been configured with it."""
    sizes = {report.size for report in voters}
    if len(sizes) != 1 or current.declared_size in sizes:
        return current
    (size,) = sizes
    return replace(current, size=size, declared_size=size)


def _update_removed(removed: tuple[str, ...], request: Reconfiguration) -> tuple[str, ...]:
    names = dict.fromkeys((*removed, *request.remove))
    return tuple(name for name in names if name not in request.add)[-NODES_MAX:]


def _grant(
    request: Reconfiguration, voters: list[Voter], spares: dict[str, Voter]
) -> tuple[Voter, ...]:
    """Return the voters that `request` asks for, or none if it cannot be granted."""
    kept = [voter for voter in voters if voter.name not in request.remove]
    names = {voter.name for voter in kept}
    added = [name for name in dict.fromkeys(request.add) if name not in names]
    if not all(name in spares for name in added):
        return ()
    return (*kept, *(spares[name] for name in added))


def _repair(
    voters: list[Voter], present: Collection[bytes], spares: dict[str, Voter], size: int
) -> tuple[Voter, ...]:
    """Promote spares until `size` voters are present, and drop absent voters beyond `size`."""
    voters = [voter if voter.id in present else spares.get(voter.name, voter) for voter in voters]
    absent = [voter for voter in voters if voter.id not in present]
    names = {voter.name for voter in voters}
    vacancies = max(size - len(voters) + len(absent), 0)
    voters += [spares[name] for name in sorted(spares.keys() - names)][:vacancies]
    while absent and len(voters) > size:
        voters.remove(absent.pop())
    return tuple(voters)
