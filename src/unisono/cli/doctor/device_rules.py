"""Rules for the quorum device and for the daemon's own watchdog."""

from collections.abc import Iterator
from typing import Final

from unisono.cli.devices import describe_heuristics, describe_vote, describe_watchdog
from unisono.cli.doctor.evidence import Evidence
from unisono.cli.doctor.report import Cause, Finding, capitalize
from unisono.engine.config.load import DEFAULT_CLUSTER_NAMES

_UNRESPONSIVE: Final = ("absent", "silent")
_CHECK_CONNECTION: Final = "its connection to the arbiter with `corosync-qdevice-tool -s`"


def check_quorum_device(evidence: Evidence) -> Iterator[Finding]:
    """Report a device that does not vote, failing heuristics, and an ambiguous cluster name."""
    status = evidence.status
    if text := describe_vote(status):
        yield Finding(capitalize(text), _advise(evidence), Cause.QUORUM_DEVICE)
    if text := describe_heuristics(status):
        remedy = "Run the commands in quorum.device.heuristics by hand, and fix the one that fails"
        yield Finding(capitalize(text), remedy, Cause.HEURISTICS, evidence.local)
    yield from _check_peers(evidence)
    daemon = status.get("daemon", {})
    name = daemon.get("cluster_name")
    if daemon.get("quorum_device") and name in DEFAULT_CLUSTER_NAMES:
        yield Finding(
            f"The cluster uses a quorum device and still has the default name {name}: if the "
            "arbiter serves another cluster with that name, a node may be denied the device's "
            "vote",
            "Stop all nodes, give each cluster a unique totem.cluster_name, and regenerate the "
            "device's certificates",
            Cause.QUORUM_DEVICE,
        )


def _advise(evidence: Evidence) -> str:
    status = evidence.status
    arbiter = status.get("daemon", {}).get("arbiter")
    if status["quorum_device"] in _UNRESPONSIVE:
        return f"First {_restart(evidence)}"
    if not arbiter:
        return f"Check {_CHECK_CONNECTION}"
    if arbiter["connected"]:
        return (
            "Another partition may have it, so do not force quorum; `corosync-qnetd-tool -l` on "
            "the arbiter shows which"
        )
    if "votes" in status.get("peer_quorum_devices", {}).values():
        return (
            "Other nodes have its vote, so begin with this host: check its certificate and its TCP "
            "path to the arbiter; `corosync-qdevice-tool -s` shows the connection"
        )
    return (
        "Check that corosync-qnetd runs on the arbiter, and that this host can reach its TCP port; "
        "`corosync-qdevice-tool -s` shows the connection"
    )


def _check_peers(evidence: Evidence) -> Iterator[Finding]:
    status = evidence.status
    peers = {int(node): state for node, state in status.get("peer_quorum_devices", {}).items()}
    if nodes := [node for node, state in peers.items() if state in _UNRESPONSIVE]:
        yield Finding(
            f"corosync-qdevice is not communicating with the daemon on {evidence.names(nodes)}, "
            "where the device's vote would be missing if other nodes failed",
            f"There, first {_restart(evidence)}",
            Cause.QUORUM_DEVICE,
            tuple(nodes),
        )
    if nodes := [node for node, state in peers.items() if state == "abstains"]:
        text = f"the quorum device is not voting on {evidence.names(nodes)}"
        if status.get("quorum_device") == "abstains":  # a common cause, so no peer is at fault
            evidence.notes.append(f"{text} either")
        else:
            remedy = f"There, check {_CHECK_CONNECTION}"
            yield Finding(capitalize(text), remedy, Cause.QUORUM_DEVICE, tuple(nodes))


def _restart(evidence: Evidence) -> str:
    commands = evidence.commands._replace(name="corosync-qdevice", unit="corosync-qdevice")
    return f"{commands.restart}, then check `corosync-qdevice-tool -s`"


def check_watchdog(evidence: Evidence) -> Iterator[Finding]:
    """Report a watchdog that has failed, and note one whose timeout is not the configured one."""
    watchdog = evidence.status.get("daemon", {}).get("watchdog")
    if not watchdog:
        return
    actual, configured = watchdog["timeout_seconds"], watchdog["configured_seconds"]
    if text := describe_watchdog(evidence.status):
        remedy = (
            "Load its driver, such as softdog, and make sure that neither sbd nor systemd holds "
            f"the device; then take this node out of service and {evidence.commands.restart}"
        )
        if watchdog["armed"]:
            remedy = "Check the kernel's log with `dmesg`"
        yield Finding(capitalize(text), remedy, Cause.WATCHDOG, evidence.local)
    elif not watchdog["armed"]:
        evidence.notes.append("its watchdog is not armed until the node has first joined a ring")
    elif actual != configured:
        after = f"after {actual} s" if actual else "after a time that its driver does not reveal"
        evidence.notes.append(
            f"the watchdog {watchdog['device']} resets this host {after}, because its driver does "
            f"not accept the {configured} s of resources.watchdog_timeout"
        )
