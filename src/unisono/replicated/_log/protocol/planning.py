"""The inputs and outcomes of planning a view, and the comparisons that every plan relies on."""

from collections.abc import Mapping
from typing import Final, NamedTuple, TypeAlias

from unisono.replicated._log.protocol.configuration import Configuration, ProcessId, Reconfiguration
from unisono.replicated._log.protocol.messages import DoViewChange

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


class Blocked(NamedTuple):
    """The reason why no view can start."""

    reason: str
    missing: int
    """The number of additional members that are needed, or 0 if that is not the obstacle."""


NO_INTACT_LOG: Final = Blocked(
    "no member that is present has intact data: start one that has, or restore a backup", 1
)


def rank(report: DoViewChange) -> tuple[int, int]:
    """Order logs by recency: the latest view first, then the length."""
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


def find_rejected(reports: Reports, configuration: Configuration) -> dict[ProcessId, str]:
    """Return the replicas that must not join a cluster, each with the reason."""
    rejected: dict[ProcessId, str] = {}
    seen: set[bytes] = set()
    # Of two replicas with the same ID, keep the one that is where the voter was last seen.
    ordered = sorted(
        reports.items(), key=lambda item: (item[1].member, item[1].name) not in configuration.voters
    )
    for process, report in ordered:
        if is_foreign(report, configuration):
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


def is_foreign(report: DoViewChange, configuration: Configuration) -> bool:
    """Return True if the replica holds data of a cluster other than `configuration`'s."""
    if not has_history(report):
        return False
    if report.cluster and not is_provisional(report):
        return report.cluster != configuration.cluster
    # Restored data belongs only to a cluster that was bootstrapped from the same source.
    return any(each.predecessor != configuration.predecessor for each in report.configurations)
