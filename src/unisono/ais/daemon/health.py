"""The part of the daemon's status that tells an operator whether and why it is serving."""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from unisono._base.ids import SECOND
from unisono._base.levels import Levels
from unisono.ais.daemon.shared_state import SharedState
from unisono.ais.services.state import Origin
from unisono.ais.wire.versions import CLIENT_LEVELS, GROUP_PROTOCOL
from unisono.replication.interface import describe_cluster

ONE_OF_TWO: Final = (
    "If the other node is gone for good, stop this daemon and use `unisono admin force-new-cluster`"
)
NEW_STATE_WARNING_NS: Final = 7 * 86_400 * SECOND
"""How long the status warns of a new state, unless `ais.state_id` confirms it."""


def describe_health(
    shared: SharedState | None,
    problem: str,
    state_dir: Path | None,
    levels: Levels,
    mismatches: list[str],
    releases: dict[int, str],
) -> dict[str, Any]:
    """Return the keys that docs/reference/status.md lists from `ais.reason` onwards.

    Args:
        shared: The replica, if it has been created.
        problem: Why the replica is not running, or an empty string.
        state_dir: The state directory, or None if the state is kept in memory.
        levels: The format levels that this daemon supports.
        mismatches: A description of each incompatible daemon in the group.
        releases: The release of each daemon in the group, by node.
    """
    driver = shared.driver if shared and not problem else None
    cluster = describe_cluster(driver) if driver else None
    voters = [each for each in cluster.members if each.role == "voter"] if cluster else []
    reason = problem or (shared.unavailable_reason if shared else "")
    announcements = shared.state.daemons.announcements if shared and driver else {}
    origin = shared.state.origin if shared and driver else Origin()
    show = shared.driver.names.show if shared and shared.driver else str
    if reason.startswith("no majority") and len(voters) == 2:
        reason = f"{reason}. {ONE_OF_TWO}"
    health: dict[str, Any] = {
        "reason": "; ".join(dict.fromkeys((reason, *mismatches))) if reason else "",
        "state_id": cluster.cluster if cluster else "",
        "origin": _describe_origin(origin),
        "voters": {
            "expected": cluster.size if cluster else 0,
            "failover": cluster.failover if cluster else "",
            "present": [each.name for each in voters if each.state == "present"],
            "missing": [each.name for each in voters if each.state != "present"],
        },
        "storage": {
            "is_durable": state_dir is not None,
            "directory": str(state_dir or ""),
            "error": str(driver.storage_error or "") if driver else "",
        },
        "versions": {
            "client_protocol": CLIENT_LEVELS.high,
            "group_protocol": GROUP_PROTOCOL,
            "format_level": shared.state.level if shared else 0,
            "supported_levels": [*levels],
            "nodes": {show(f"node{node}"): [*each.levels] for node, each in announcements.items()},
            "releases": {show(f"node{node}"): release for node, release in releases.items()},
            "mismatches": mismatches,
        },
    }
    warnings = [*mismatches, *_list_warnings(health)]
    if cluster and cluster.warning:
        warnings.append(cluster.warning)
    if shared and driver and (delay := shared.leases.describe_delay()):
        warnings.append(delay)
    if shared and origin.time and shared.required_state_id != health["state_id"]:
        if shared.state.context.timestamp - origin.time < NEW_STATE_WARNING_NS:
            warnings.append(_warn_of_new_state(origin))
    return health | {"warnings": warnings}


def _describe_origin(origin: Origin) -> str:
    if not origin.time:
        return ""
    how = "restored or forced" if origin.is_restored else "created empty"
    return f"{how} at {datetime.fromtimestamp(origin.time // SECOND, UTC):%Y-%m-%d %H:%M:%S} UTC"


def _warn_of_new_state(origin: Origin) -> str:
    consequence = (
        "recent writes may be lost"
        if origin.is_restored
        else "unless that was the first start, all earlier objects are lost"
    )
    return f"the state was {_describe_origin(origin)}: {consequence}; set ais.state_id to confirm"


def _list_warnings(health: dict[str, Any]) -> list[str]:
    voters, storage = health["voters"], health["storage"]
    candidates = (
        (storage["error"], f"the state cannot be written: {storage['error']}"),
        (
            not storage["is_durable"],
            "the state is kept in memory only, and is lost when the last daemon stops",
        ),
        (voters["missing"], f"voters are missing: {', '.join(voters['missing'])}"),
    )
    return [text for applies, text in candidates if applies]
