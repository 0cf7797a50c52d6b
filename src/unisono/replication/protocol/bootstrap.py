"""The first view of a cluster, which starts from empty members or from restored data.

Two clusters can arise only from two disjoint, complete sets of members that have no cluster:

* The bootstrap record commits only when *all* of its voters have stored it. Until a replica knows
  that it has committed, the record is *provisional* there, and a view needs all of those voters.
* A provisional record may have committed elsewhere, so its holder takes no part in another
  bootstrap. The exception is a bootstrap that fills every place of the first, which shows that the
  first cluster is not running. The holder may still join a cluster that has committed.
"""

from msgspec.structs import replace

from unisono.replication.protocol.configuration import Configuration, Voter
from unisono.replication.protocol.planning import (
    NO_INTACT_LOG,
    Blocked,
    Plan,
    Proposal,
    Reports,
    find_donor,
    has_history,
    is_foreign,
)
from unisono.replication.protocol.reconfiguration import can_vote


def plan_bootstrap(
    reports: Reports, proposal: Proposal, level: int, *, is_complete: bool
) -> Plan | Blocked:
    """Return the first view of a new cluster, or the reason why it cannot start."""
    is_durable = any(report.is_durable for report in reports.values())
    # A damaged store may have belonged to a cluster, which an empty one must not replace.
    if is_durable and any(report.is_damaged for report in reports.values()):
        return NO_INTACT_LOG
    size = max((report.size for report in reports.values()), default=1)
    candidates = {
        report.name: Voter(report.member, report.name)
        for report in reversed([*reports.values()])
        if can_vote(report, is_durable=is_durable)
    }
    # A member that is absent or silent may hold the data, or may be starting a second cluster.
    if len(candidates) < size or not is_complete:
        reason = _explain_missing_members(reports, size, is_durable=is_durable)
        return Blocked(reason, max(size - len(candidates), 0))
    if absent := _find_absent_founders(reports):
        return Blocked(
            "the cluster's first start was interrupted, and needs all of its voters (missing: "
            f"{', '.join(absent)}). If they are gone for good, start again with empty members",
            len(absent),
        )
    restored = {process: each for process, each in reports.items() if has_history(each)}
    donor = find_donor(restored or reports)
    if donor is None:
        return NO_INTACT_LOG
    token_base, predecessor, is_restored = proposal.wall_time_us, b"", False
    if restored:
        source = reports[donor].configurations[-1]
        token_base = source.next_token_base(reports[donor].head.index, proposal.wall_time_us)
        predecessor, is_restored = source.predecessor, source.is_restored
    configuration = Configuration(
        proposal.cluster,
        tuple(candidates[name] for name in sorted(candidates)[:size]),
        size,
        size,
        is_durable,
        token_base,
        predecessor,
        level=level,
        is_restored=is_restored,
    )
    if len({voter.id for voter in configuration.voters}) < size or any(
        is_foreign(report, configuration) for report in reports.values()
    ):
        return Blocked("the members' data directories are clones, or hold different restores", 0)
    unanimous = replace(configuration, is_unanimous=True)
    return Plan(donor, reports, configuration, is_forced=True, outgoing=(unanimous,))


def _find_absent_founders(reports: Reports) -> list[str]:
    """Return the names of the voters of earlier bootstraps whose places are not filled."""
    founders = {
        voter
        for report in reports.values()
        for configuration in report.configurations
        for voter in configuration.voters
    }
    ids = {report.member for report in reports.values()}
    names = {report.name for report in reports.values()}
    return sorted({voter.name for voter in founders if voter.id not in ids} - names)


def _explain_missing_members(reports: Reports, size: int, *, is_durable: bool) -> str:
    names = {report.name for report in reports.values()}
    eligible = {each.name for each in reports.values() if can_vote(each, is_durable=is_durable)}
    if len(eligible) >= size:
        return "a new cluster needs an answer from every process in its group, and one is silent"
    reason = f"a new cluster needs all {size} members, but has only {', '.join(sorted(eligible))}"
    if in_memory := ", ".join(sorted(names - eligible)):
        return f"{reason}: pass `data_dir` to {in_memory} as well, or to no member"
    return f"{reason}: start the others"
