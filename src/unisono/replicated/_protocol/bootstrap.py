"""The first view of a cluster, which starts from empty members or from restored data."""

from unisono.replicated._protocol.configuration import Configuration, Voter
from unisono.replicated._protocol.planning import (
    NO_INTACT_LOG,
    Blocked,
    Plan,
    Proposal,
    Reports,
    find_donor,
    has_history,
    is_foreign,
)
from unisono.replicated._protocol.reconfiguration import can_vote


def plan_bootstrap(reports: Reports, proposal: Proposal, *, is_complete: bool) -> Plan | Blocked:
    """Return the first view of a new cluster, or the reason why it cannot start."""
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
    restored = {process: each for process, each in reports.items() if has_history(each)}
    donor = find_donor(restored or reports)
    if donor is None:
        return NO_INTACT_LOG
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
        is_foreign(report, configuration) for report in reports.values()
    ):
        return Blocked("the members' data directories are clones, or hold different restores", 0)
    return Plan(donor, reports, configuration, is_forced=True)
