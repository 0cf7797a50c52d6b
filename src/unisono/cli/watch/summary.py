"""Conversion of a status response into the summary that the live views display.

Missing keys are tolerated, because the daemon may run a different version.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from unisono.cli.health import Names, describe_health, describe_own_exclusion, is_unhealthy
from unisono.cli.limits import WATCH_GROUPS_MAX
from unisono.cli.peers import format_rejection
from unisono.cli.releases import release_name
from unisono.cli.watch.matrix import read_reports
from unisono.cli.watch.snapshot import Daemon, Group, Node

if TYPE_CHECKING:
    from unisono.engine.status import GroupMember, Status


def summarize_status(status: Status) -> Daemon:
    """Extract the displayed fields from a status response."""
    daemon = status.get("daemon", {})
    transport = daemon.get("transport", {})
    groups = status.get("groups", {})
    listed = tuple(_group(name, groups[name]) for name in sorted(groups)[:WATCH_GROUPS_MAX])
    return Daemon(
        node_id=status.get("node_id", 0),
        name=Names(status).short(status.get("node_id", 0)),
        cluster=daemon.get("cluster_name") or "",
        version=daemon.get("version", ""),
        uptime_seconds=daemon.get("uptime_seconds", 0.0),
        state=daemon.get("state", ""),
        ring=daemon.get("ring") or _format_ring(status),
        quorate=bool(status.get("quorate")),
        quorum_reason=_quorum_reason(status),
        votes_needed=status["votes"]["quorum"] if "votes" in status else None,
        transport=transport.get("kind", ""),
        measures_links="peers" in transport,
        nodes=tuple(_nodes(status)),
        groups=listed if "groups" in status else None,
        groups_total=len(groups) + status.get("groups_left_out", 0),
        warnings=tuple(_warnings(status)),
        series=status["diagnosis"]["series"] if "diagnosis" in status else None,
        ring_level=status.get("ring_level"),
    )


def _format_ring(status: Status) -> str:
    ring = status.get("ring")
    return f"{ring['rep']}.{ring['seq']:x}" if ring else ""


def _quorum_reason(status: Status) -> str:
    reason = status.get("quorum_shortage") or status.get("quorum_reason")
    if reason:
        return reason
    return "" if status.get("votes") else "no quorum provider is configured"


def _group(name: str, processes: list[GroupMember]) -> Group:
    listed = processes[:WATCH_GROUPS_MAX]
    return Group(
        name, len(processes), tuple(f"{member['node']}:{member['pid']}" for member in listed)
    )


def _nodes(status: Status) -> Iterator[Node]:
    names, reports, local = Names(status), read_reports(status), status.get("node_id", 0)
    addresses = status.get("daemon", {}).get("nodelist", {})
    local_links = reports[local].links if local in reports else ()
    releases = {item["node"]: release_name(item) for item in status.get("releases", ())}
    for node in sorted({*status.get("nodes", ()), *status.get("members", ())}):
        state, cause = _state(status, node)
        yield Node(
            node_id=node,
            name=names.short(node),
            is_local=node == local,
            state=state,
            cause=cause,
            addresses=tuple(addresses.get(str(node), ())),
            links=tuple(link for link in local_links if link.node == node),
            report=reports.get(node),
            release=releases.get(node, ""),
        )


def _state(status: Status, node: int) -> tuple[str, str]:
    """Return a node's state and the reason for it."""
    own_exclusion = describe_own_exclusion(status)
    if node == status.get("node_id") and own_exclusion:
        return "excluded", own_exclusion
    is_member = node in status.get("members", ())
    transport = status.get("daemon", {}).get("transport", {})
    if not own_exclusion:  # an excluded node's verdicts on the others have no effect
        for health in transport.get("health", ()):
            if health["node"] == node and is_unhealthy(health):
                is_outside = health["state"] == "suspect" and not is_member
                return "not a member" if is_outside else health["state"], describe_health(health)
    if is_member:
        return "member", ""
    for peer in transport.get("peers", ()):
        if peer["node"] == node and not any(link["up"] for link in peer["links"]):
            return "not a member", "its daemon has exited" if peer.get("gone") else "no connection"
    return "not a member", "not in this node's ring" if own_exclusion else ""


def _warnings(status: Status) -> Iterator[str]:
    """Yield warnings about conditions that need attention even if the cluster is working."""
    daemon = status.get("daemon", {})
    if cause := describe_own_exclusion(status):
        yield f"the other nodes have excluded this node: {cause}"
    if count := daemon.get("clients_lagging"):
        yield f"local clients that delay their groups by reading too slowly: {count}"
    if error := daemon.get("ring_seq_trouble"):
        yield error
    yield from map(format_rejection, daemon.get("transport", {}).get("complaints", ()))
    if "diagnosis" in status and status["diagnosis"]["is_truncated"]:
        yield "the daemon's report was too large, so some incidents or links are missing"
