"""The inputs and outcomes of planning a view, and the comparisons that every plan relies on."""

from collections.abc import Collection, Mapping
from math import inf
from typing import Final, NamedTuple, TypeAlias

from unisono.replication.protocol.configuration import Configuration, ProcessId, Reconfiguration
from unisono.replication.protocol.messages import DoViewChange

Reports: TypeAlias = Mapping[ProcessId, DoViewChange]


class Proposal(NamedTuple):
    """The coordinator's own input to a decision."""

    cluster: bytes
    """A random ID, in case a cluster is bootstrapped."""
    wall_time_us: int
    """A lower bound for fencing tokens, in case the log that held the earlier ones is lost."""
    request: Reconfiguration | None


class Plan(NamedTuple):
    """The log, participants and voters with which a view can start."""

    donor: ProcessId
    participants: Reports
    configuration: Configuration
    is_forced: bool
    warning: str = ""
    outgoing: tuple[Configuration, ...] = ()
    offshoots: tuple[ProcessId, ...] = ()
    """The replicas that have continued from copies of this cluster's data directories."""


class Blocked(NamedTuple):
    """The reason why no view can start."""

    reason: str
    missing: int
    """The number of additional members that are needed, or 0 if that is not the obstacle."""


NO_INTACT_LOG: Final = Blocked(
    "no member that is present has intact data: start one that has, or restore a backup", 1
)


def rank(report: DoViewChange) -> tuple[int, int]:
    """Order logs by recency: the latest view first, then the length.

    A longer log of an earlier view lacks what a later view has committed. Within a view, all logs
    are prefixes of the primary's, so a shorter one may lack committed entries.
    """
    return report.normal_view, report.head.index


def find_donor(reports: Reports) -> ProcessId | None:
    """Return the replica with the most recent intact log."""
    intact = [process for process, report in reports.items() if not report.is_damaged]
    return max(intact, key=lambda each: (rank(reports[each]), reports[each].commit), default=None)


def has_history(report: DoViewChange) -> bool:
    """Return True if the replica holds committed entries, or a damaged store that had some."""
    return report.is_durable if report.is_damaged else report.commit > 0


def is_provisional(report: DoViewChange) -> bool:
    """Return True if the replica holds a bootstrap record that it does not know to be committed."""
    return any(each.is_unanimous for each in report.configurations)


def find_rejected(
    reports: Reports, configuration: Configuration, chosen: Collection[ProcessId] = ()
) -> dict[ProcessId, str]:
    """Return the replicas that must not join a cluster, each with the reason.

    Of two replicas with the same ID, keep one that is already `chosen`, or else the one that is
    where the voter was last seen. The clone of an only voter has views of its own, so there the one
    that has served for longer stays.
    """

    def credibility(process: ProcessId) -> tuple[bool, float, bool, tuple[int, int]]:
        report = reports[process]
        since_us = report.serving_since_us if len(configuration.current_ids) == 1 else 0
        is_in_place = (report.member, report.name) in configuration.voters
        return process in chosen, -(since_us or inf), is_in_place, rank(report)

    rejected: dict[ProcessId, str] = {}
    seen: set[bytes] = set()
    for process in sorted(reports, key=credibility, reverse=True):
        report = reports[process]
        if is_foreign(report, configuration):
            rejected[process] = _explain_foreign_data(report, configuration)
        elif report.member in seen:  # one voter could otherwise be part of two majorities
            rejected[process] = (
                f"another running member has ID {report.member.hex()}, so this data directory is "
                "a clone: use an empty one to join as a new member"
            )
        elif report.is_durable and not configuration.is_durable:
            rejected[process] = (
                "this member has a data directory, but the cluster keeps its data in memory: "
                "start it without one, or move the data to a new cluster that has directories"
            )
        else:
            seen.add(report.member)
    return rejected


def _explain_foreign_data(report: DoViewChange, configuration: Configuration) -> str:
    remedy = ": use the right data directory, or an empty one to join as a new member"
    if any(each.predecessor == configuration.cluster for each in report.configurations):
        remedy = (
            ", from which it was restored or forced, and which still has a majority. The data is "
            "unchanged. To try a backup out, use another key; to replace the cluster, stop all of "
            "its members first; to join it, use an empty data directory"
        )
    elif report.cluster and report.cluster == configuration.predecessor:
        remedy = (
            ", which was restored or forced to replace it. The data is unchanged. Move it away to "
            "join as a new member or, if the replacement was a mistake, stop those members first"
        )
    return (
        f"the stored data belongs to cluster {report.cluster.hex() or '(restored)'}, but the other "
        f"members form cluster {configuration.cluster.hex()}{remedy}"
    )


def select_kin(reports: Reports, configuration: Configuration) -> Reports:
    """Return the reports of the replicas that hold no other cluster's data."""
    return {key: each for key, each in reports.items() if not is_foreign(each, configuration)}


def is_foreign(report: DoViewChange, configuration: Configuration) -> bool:
    """Return True if the replica holds data of a cluster other than `configuration`'s.

    If it joined, either its own log or the cluster's would be overwritten.
    """
    if not has_history(report):
        return False
    if report.cluster and not is_provisional(report):
        return report.cluster != configuration.cluster
    # Restored data belongs only to a cluster that was bootstrapped from the same source.
    return any(each.predecessor != configuration.predecessor for each in report.configurations)
