"""Rules that explain why a cluster does not form or has no quorum, based on a daemon's status.

Causes are reported before their consequences, and every finding includes a remedy. Findings rely
only on what the daemon has reported.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from unisono._base.config.quorum import DEFAULT_CLUSTER_NAMES
from unisono._cli.doctor.report import Finding

if TYPE_CHECKING:
    from unisono._base.status import DaemonStatus, RejectionStatus, Status, TransportStatus

_WAIT_FOR_ALL: Final = "wait_for_all"
CLOCK_OFFSET_MS_MIN: Final = 1_000
"""Clock offset worth reporting. It exceeds network latency enough to reorder merged log lines."""


def examine(status: Status) -> Iterator[Finding]:
    """Yield the problems that `status` reveals, with causes before their consequences."""
    daemon = status.get("daemon", {})
    transport = daemon.get("transport", {})
    yield from _check_configuration(status)
    yield from _check_missing_nodes(status)
    yield from _check_links(transport)
    yield from _check_clocks(transport)
    yield from _check_quorum(status)
    yield from _check_quorum_device(status)
    if error := daemon.get("ring_seq_trouble"):
        yield Finding(
            f"The ring sequence cannot be stored: {error}",
            "Check the free space and permissions of the state directory: `df -h "
            "/var/lib/corosync`",
        )
    for client in daemon.get("unread", ()):
        if not client["reads"]:
            yield Finding(
                f"A client has stopped reading: {client['who']}",
                "Restart that client; it temporarily blocks the other members of its group",
            )


def _check_configuration(status: Status) -> Iterator[Finding]:
    """Report configuration differences between nodes."""
    if nodes := status.get("settings_differ"):
        yield Finding(
            "The totem or quorum settings on these nodes differ from the rest of the cluster: "
            f"{', '.join(map(str, nodes))}",
            "Use the same corosync.conf on all nodes, then run `unisono reload`",
        )
    if status.get("config_versions_differ"):
        yield Finding(
            "totem.config_version differs between nodes",
            "Copy the newest corosync.conf to all nodes, then run `unisono reload`",
        )


def _check_missing_nodes(status: Status) -> Iterator[Finding]:
    """Report configured nodes that are not in the ring."""
    daemon = status.get("daemon", {})
    transport = daemon.get("transport", {})
    ports = ", ".join(map(str, daemon.get("ports", ())))
    members = set(status.get("members", ()))
    peers = {int(peer["node"]): peer for peer in transport.get("peers", ())}
    rejections = list(transport.get("complaints", ()))
    for node, addresses in _nodelist(daemon).items():
        if node in members:
            continue
        name = f"Node {node} ({', '.join(addresses)})"
        matching = [rejection for rejection in rejections if _is_from(rejection, node, addresses)]
        if matching:
            reason = matching[0]["reason"].replace("-", " ")
            text = f"{name} cannot be authenticated: {reason}"
            help_text = matching[0]["help"]
            yield Finding(text, help_text[0].upper() + help_text[1:])
            continue
        peer = peers.get(node)
        if peer is not None and peer.get("gone"):
            yield Finding(
                f"{name}: its daemon has exited",
                "On that node, check `journalctl -u unisono` and run `systemctl start unisono`",
            )
        elif peer is not None and any(link["one_way"] for link in peer["links"]):
            yield Finding(
                f"{name} can reach this node, but does not receive its packets",
                f"Allow UDP (port {ports}) from this node to that one in all firewalls: `nft list "
                "ruleset`",
            )
        elif node in transport.get("left_out", ()):
            yield Finding(
                f"{name} is excluded from the ring because of partial connectivity",
                "Run `unisono doctor` on the other nodes to find the blocked direction",
            )
        else:
            yield Finding(
                f"No packets are arriving from {name[0].lower()}{name[1:]}",
                f"Run `unisono doctor` on that node, and allow UDP (port {ports}) in both "
                "directions",
            )


def _nodelist(daemon: DaemonStatus) -> dict[int, list[str]]:
    """Return the configured addresses, by node ID."""
    return {int(node): addresses for node, addresses in daemon.get("nodelist", {}).items()}


def _is_from(rejection: RejectionStatus, node: int, addresses: Sequence[str]) -> bool:
    address = rejection["source"].rpartition(":")[0].strip("[]")
    return rejection.get("node") == node or address in addresses


def _check_links(transport: TransportStatus) -> Iterator[Finding]:
    """Report failed redundant links, and paths whose MTU is smaller than the local device's."""
    devices = {int(link): size for link, size in transport.get("device_bytes", {}).items()}
    for peer in transport.get("peers", ()):
        if peer.get("gone") or not any(link["up"] for link in peer["links"]):
            continue
        for link in peer["links"]:
            link_name = f"Link {link['link']} to node {peer['node']}"
            if not link["up"]:
                yield Finding(
                    f"{link_name} is down; the remaining links carry all traffic",
                    "Check the cables, switches and firewalls of that network",
                )
            elif link["max_payload"] < devices.get(link["link"], 0):
                yield Finding(
                    f"{link_name} has a path MTU of {link['mtu']} bytes, less than the MTU "
                    "of the local device",
                    "Set the same MTU on all devices and switches of that network: `ip link`",
                )


def _check_clocks(transport: TransportStatus) -> Iterator[Finding]:
    """Report wall clock offsets, which do not affect the ring but do affect logs and Pacemaker."""
    offsets = {
        peer["node"]: offset_ms
        for peer in transport.get("peers", ())
        if not peer.get("gone")
        and abs(offset_ms := peer.get("clock_ahead_ms") or 0) >= CLOCK_OFFSET_MS_MIN
    }
    if offsets:
        clocks = ", ".join(
            f"node {node} is {abs(ms) / 1000:,.0f} s {'ahead' if ms > 0 else 'behind'}"
            for node, ms in offsets.items()
        )
        yield Finding(
            f"The clocks are not synchronised: relative to this node, {clocks}",
            "Check each node with `timedatectl`, and enable NTP with `timedatectl set-ntp true`",
        )


def _check_quorum(status: Status) -> Iterator[Finding]:
    if status.get("quorate", True):
        return
    reason = status.get("quorum_shortage") or "too few votes"
    remedy = "Bring the missing nodes back online"
    if _WAIT_FOR_ALL in reason:
        remedy += (
            "; if you are sure that they are powered off, run `unisono cmapctl -s "
            "quorum.cancel_wait_for_all u8 1`"
        )
    yield Finding(f"No quorum: {reason}", remedy)


def _check_quorum_device(status: Status) -> Iterator[Finding]:
    """Report an unresponsive or abstaining quorum device, and an ambiguous cluster name."""
    if status.get("quorum_device") in ("absent", "silent"):
        yield Finding(
            "A quorum device is configured, but corosync-qdevice is not communicating with this "
            "daemon",
            "Run `systemctl restart corosync-qdevice`, then check `corosync-qdevice-tool -s`",
        )
    daemon = status.get("daemon", {})
    if status.get("quorum_device") == "abstains" and _nodelist(daemon).keys() <= {
        *status["members"]
    }:
        yield Finding(
            "The quorum device is not voting although all nodes are present",
            "Check its connection to the arbiter with `corosync-qdevice-tool -s`",
        )
    name = daemon.get("cluster_name")
    if daemon.get("quorum_device") and name in DEFAULT_CLUSTER_NAMES:
        yield Finding(
            f"The cluster uses a quorum device and still has the default name {name}: if the "
            "arbiter serves another cluster with that name, a node may be denied the device's "
            "vote",
            "Stop all nodes, give each cluster a unique totem.cluster_name, and regenerate the "
            "device's certificates",
        )
