"""Diagnosis: why a cluster does not form or has no quorum, and what to do about it.

Interface:   `examine` what `unisono status` has from a daemon.
Invariants:  the cause comes before what follows from it; each finding says what mends it. Nothing
             is said that the daemon did not say.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono._base.config.quorum import STOCK_CLUSTER_NAMES

if TYPE_CHECKING:
    from unisono._base.status import DaemonStatus, RejectionStatus, Status, TransportStatus

_WAITS: Final = "wait_for_all"
CLOCKS_APART_MS: Final = 1_000
"""More than a packet takes on its way: from here on, lines of two nodes' logs seem swapped."""


class Finding(NamedTuple):
    """One thing that is wrong."""

    text: str
    remedy: str
    """What to do, with the command where there is one."""


def examine(status: Status) -> Iterator[Finding]:
    """What is wrong, causes first."""
    daemon = status.get("daemon", {})
    transport = daemon.get("transport", {})
    yield from _about_files(status)
    yield from _about_absent(status)
    yield from _about_links(transport)
    yield from _about_clocks(transport)
    yield from _about_quorum(status)
    yield from _about_device(status)
    if trouble := daemon.get("ring_seq_trouble"):
        yield Finding(
            f"The ring sequence cannot be stored: {trouble}",
            "Make space and check the rights of the state directory: `df -h /var/lib/corosync`",
        )
    for client in daemon.get("unread", ()):
        if not client["reads"]:
            yield Finding(
                f"A program has stopped reading: {client['who']}",
                "Restart that program; members of its group wait for it at first",
            )


def _about_files(status: Status) -> Iterator[Finding]:
    """Files that are not the same on all nodes."""
    if nodes := status.get("settings_differ"):
        yield Finding(
            "The settings of the ring or the votes are not the same on all nodes; different are "
            f"those of {', '.join(map(str, nodes))}",
            "Make corosync.conf equal everywhere, then `unisono reload`",
        )
    if status.get("config_versions_differ"):
        yield Finding(
            "totem.config_version is not the same on all nodes",
            "Copy the newest corosync.conf to all nodes, then `unisono reload`",
        )


def _about_absent(status: Status) -> Iterator[Finding]:
    """Nodes of the list that are not in the ring."""
    daemon = status.get("daemon", {})
    transport = daemon.get("transport", {})
    ports = ", ".join(map(str, daemon.get("ports", ())))
    members = set(status.get("members", ()))
    peers = {int(peer["node"]): peer for peer in transport.get("peers", ())}
    complaints = list(transport.get("complaints", ()))
    for node, addresses in _nodes(daemon).items():
        if node in members:
            continue
        name = f"Node {node} ({', '.join(addresses)})"
        about = [one for one in complaints if _is_from(one, node, addresses)]
        if about:
            why = about[0]["reason"].replace("-", " ")
            text = f"{name} cannot be authenticated: {why}"
            help_text = about[0]["help"]
            yield Finding(text, help_text[0].upper() + help_text[1:])
            continue
        peer = peers.get(node)
        if peer is not None and peer.get("gone"):
            yield Finding(
                f"{name}: its daemon has ended",
                "Start it there: `systemctl start unisono`; `journalctl -u unisono` says why",
            )
        elif peer is not None and any(link["one_way"] for link in peer["links"]):
            yield Finding(
                f"{name} is heard here, but does not hear this node",
                f"Let the firewalls pass UDP (port {ports}) from here to there: `nft list ruleset`",
            )
        elif node in transport.get("left_out", ()):
            yield Finding(
                f"{name} is left out: some nodes do not hear each other",
                "`unisono doctor` on the others says which direction is cut",
            )
        else:
            yield Finding(
                f"Nothing comes from {name[0].lower()}{name[1:]}",
                f"`unisono doctor` there; let the firewalls pass UDP (port {ports}) both ways",
            )


def _nodes(daemon: DaemonStatus) -> dict[int, list[str]]:
    """The nodelist that the daemon goes by: addresses by node id."""
    return {int(node): addresses for node, addresses in daemon.get("nodelist", {}).items()}


def _is_from(complaint: RejectionStatus, node: int, addresses: Sequence[str]) -> bool:
    address = complaint["source"].rpartition(":")[0].strip("[]")
    return complaint.get("node") == node or address in addresses


def _about_links(transport: TransportStatus) -> Iterator[Finding]:
    """Links that are down beside others that work, and paths that carry less than the device."""
    devices = {int(link): size for link, size in transport.get("device_bytes", {}).items()}
    for peer in transport.get("peers", ()):
        if peer.get("gone") or not any(link["up"] for link in peer["links"]):
            continue
        for link in peer["links"]:
            where = f"Link {link['link']} to node {peer['node']}"
            if not link["up"]:
                yield Finding(
                    f"{where} is down; the others carry everything",
                    "Check cable, switch and firewall of that network",
                )
            elif link["max_payload"] < devices.get(link["link"], 0):
                yield Finding(
                    f"{where} carries packets of {link['mtu']} bytes at most, and the devices here "
                    "take more",
                    "Set one MTU on all devices and switches of that network: `ip link`",
                )


def _about_clocks(transport: TransportStatus) -> Iterator[Finding]:
    """Wall clocks that differ: the ring does not mind, but people and Pacemaker read them."""
    apart = {
        peer["node"]: ahead
        for peer in transport.get("peers", ())
        if not peer.get("gone") and abs(ahead := peer.get("clock_ahead_ms") or 0) >= CLOCKS_APART_MS
    }
    if apart:
        clocks = ", ".join(
            f"that of node {node} is {abs(ms) / 1000:,.0f} s {'ahead' if ms > 0 else 'behind'}"
            for node, ms in apart.items()
        )
        yield Finding(
            f"The clocks of the nodes differ: seen from here, {clocks}",
            "`timedatectl` on each node says which is wrong; `timedatectl set-ntp true` sets it",
        )


def _about_quorum(status: Status) -> Iterator[Finding]:
    if status.get("quorate", True):
        return
    why = status.get("quorum_shortage") or "too few votes"
    remedy = "Bring back the nodes that are missing"
    if _WAITS in why:
        remedy += (
            "; if you are sure that they are off, `unisono cmapctl -s quorum.cancel_wait_for_all "
            "u8 1`"
        )
    yield Finding(f"No quorum: {why}", remedy)


def _about_device(status: Status) -> Iterator[Finding]:
    """One that does not speak, and one whose arbiter may take this cluster for another."""
    if status.get("quorum_device") in ("absent", "silent"):
        yield Finding(
            "A quorum device is configured, but its program does not speak to this daemon",
            "`systemctl restart corosync-qdevice`; then `corosync-qdevice-tool -s` says more",
        )
    daemon = status.get("daemon", {})
    if status.get("quorum_device") == "abstains" and _nodes(daemon).keys() <= {*status["members"]}:
        yield Finding(
            "The quorum device gives no vote, though all nodes are there",
            "`corosync-qdevice-tool -s` says whether it reaches its arbiter",
        )
    name = daemon.get("cluster_name")
    if daemon.get("quorum_device") and name in STOCK_CLUSTER_NAMES:
        yield Finding(
            f"The cluster is still called {name}, and has a quorum device: if its arbiter serves "
            "another cluster of that name, a node can go without its vote",
            "Stop all nodes, give each cluster a totem.cluster_name of its own, and make the "
            "certificates of the device anew",
        )
