"""Conversion of a status response into the summary that the live views display.

Missing keys are tolerated, because the daemon may run a different version.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from unisono._cli.limits import WATCH_GROUPS_MAX
from unisono._cli.peers import KNET, SECURE, format_rejection
from unisono._cli.watch.snapshot import Daemon, Group, Link, Node

if TYPE_CHECKING:
    from unisono._base.status import DaemonStatus, GroupMember, LinkStatus, PeerStatus, Status


def summarize_status(status: Status) -> Daemon:
    """Extract the displayed fields from a status response."""
    daemon = status.get("daemon", {})
    groups = status.get("groups", {})
    listed_names = sorted(groups)[:WATCH_GROUPS_MAX]
    return Daemon(
        node_id=status.get("node_id", 0),
        cluster=daemon.get("cluster_name") or "",
        version=daemon.get("version", ""),
        uptime_seconds=daemon.get("uptime_seconds", 0.0),
        state=daemon.get("state", ""),
        ring=daemon.get("ring", ""),
        quorate=bool(status.get("quorate")),
        quorum_reason=_quorum_reason(status),
        votes_needed=status["votes"]["quorum"] if "votes" in status else None,
        transport=daemon.get("transport", {}).get("kind", ""),
        nodes=tuple(_nodes(status)),
        groups=tuple(_group(name, groups[name]) for name in listed_names),
        groups_total=len(groups),
        warnings=tuple(_warnings(daemon)),
    )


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
    members = set(status.get("members", ()))
    daemon = status.get("daemon", {})
    transport = daemon.get("transport", {})
    peers = {peer["node"]: peer for peer in transport.get("peers", ())}
    addresses = daemon.get("nodelist", {})
    for node in sorted({*status.get("nodes", ()), *members}):
        is_local = node == status.get("node_id")
        links: tuple[Link, ...] | None = None
        note = ""
        if peer := peers.get(node):
            links, note = _links(peer)
        elif not is_local:
            kind = transport.get("kind", "this transport")
            note = "" if kind in (SECURE, KNET) else f"{kind} does not measure links"
        node_addresses = tuple(addresses.get(str(node), ()))
        yield Node(node, is_local, node in members, node_addresses, links, note)


def _links(peer: PeerStatus) -> tuple[tuple[Link, ...], str]:
    if peer.get("gone"):
        return (), "its daemon has exited"
    if not peer.get("session", True):  # knet has no sessions
        return (), "no connection"
    return tuple(map(_link, peer["links"])), ""


def _link(link: LinkStatus) -> Link:
    state = "up" if link["up"] else "one way" if link["one_way"] else "down"
    latency = link["latency_us"] / 1000 if link["up"] and link["latency_us"] else None
    return Link(link["link"], state, latency)


def _warnings(daemon: DaemonStatus) -> Iterator[str]:
    """Yield warnings about conditions that need attention even if the cluster is working."""
    transport = daemon.get("transport", {})
    if excluded := transport.get("left_out"):
        nodes = " ".join(map(str, excluded))
        yield f"node {nodes} excluded from the ring: partial connectivity"
    if count := daemon.get("clients_lagging"):
        yield f"local clients that delay their groups by reading too slowly: {count}"
    if error := daemon.get("ring_seq_trouble"):
        yield error
    yield from map(format_rejection, transport.get("complaints", ()))
