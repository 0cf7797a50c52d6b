"""The choice of a view's format level, and the replicas that cannot take part at that level.

The level of an existing cluster rises only at an operator's request. It can never be lowered, so
raising it automatically would end the chance of a rollback when the last member is upgraded, and
would lock out remote clients that happen not to be connected.
"""

from collections.abc import Collection

from msgspec.structs import replace

from unisono._base.errors import StorageError
from unisono._base.levels import Levels, clean_release, describe_mismatch
from unisono.replication.levels import DEFAULT_LEVEL, NO_LEVEL
from unisono.replication.protocol.configuration import Configuration, ProcessId, Reconfiguration
from unisono.replication.protocol.messages import DoViewChange
from unisono.replication.protocol.planning import Reports, has_history, rank


def check_level(level: int, supported: Levels, source: object, release: str = "") -> None:
    """Raise StorageError unless data at `level` can be used. `release` is that of `source`."""
    if level != NO_LEVEL and not supported.supports(level):
        remedy = "Run a release that supports that level, or restore a backup from before the raise"
        if level < supported.low:
            remedy = "Run the previous release, and then `unisono admin raise-level`"
        theirs = Levels(level, level)
        text = describe_mismatch(
            "format",
            str(source),
            theirs=theirs,
            ours=supported,
            their_release=release,
            remedy=f"The data is unchanged. {remedy}",
        )
        raise StorageError(text)


def choose_level(reports: Reports) -> int:
    """Return the level of the most recent log, or else the highest that most replicas support."""
    histories = [each for each in reports.values() if each.configurations and has_history(each)]
    if histories:
        return max(histories, key=rank).configurations[-1].level
    ranges = [report.levels for report in reports.values()]
    candidates = sorted({level for each in ranges for level in each}, reverse=True)
    return max(
        candidates,
        key=lambda level: sum(each.supports(level) for each in ranges),
        default=DEFAULT_LEVEL,
    )


def find_incompatible(reports: Reports, level: int) -> dict[ProcessId, str]:
    """Return the replicas that cannot take part at `level`, each with the reason."""
    refused = {key: each for key, each in reports.items() if not each.levels.supports(level)}
    releases = {clean_release(each.release) for key, each in reports.items() if key not in refused}
    others = f" (release {', '.join(sorted(releases))})" if releases else ""
    return {
        process: (
            f"version mismatch: member {report.name} (release {clean_release(report.release)}) "
            f"supports format level {report.levels}, but the cluster{others} uses level "
            f"{level}. Its data is unchanged. "
            + (
                f"Upgrade {report.name}"
                if report.levels.high < level
                else "Run the release of the other members, and see the upgrade guide"
            )
        )
        for process, report in refused.items()
    }


def raise_level(
    configuration: Configuration, reports: Collection[DoViewChange], request: Reconfiguration | None
) -> Configuration:
    """Grant a request for a higher level if all voters have reported and all replicas support it.

    Args:
        configuration: The configuration that is planned for the view.
        reports: The reports of all processes in the group, apart from those that are rejected.
        request: An operator's request, if any.
    """
    if request is None or request.level <= configuration.level:
        return configuration
    present = {report.member for report in reports}
    if all(voter.id in present for voter in configuration.voters) and all(
        report.levels.supports(request.level) for report in reports
    ):
        return replace(configuration, level=request.level)
    return configuration
