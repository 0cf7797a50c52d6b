"""What is wrong with a node's quorum device and its watchdog, in the words of all commands.

A description is empty if there is nothing to report.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from unisono.cli.health import Names

if TYPE_CHECKING:
    from unisono.engine.status import Status


def list_device_faults(status: Status) -> list[str]:
    """Return the faults of both devices, and of the other members' quorum devices."""
    faults = [describe_vote(status), describe_heuristics(status), describe_watchdog(status)]
    peers = status.get("peer_quorum_devices", {})
    if nodes := [int(node) for node, state in peers.items() if state != "votes"]:
        faults.append(f"the quorum device is not voting on {Names(status).join(nodes)}")
    return [fault for fault in faults if fault]


def describe_vote(status: Status) -> str:
    """Say why the quorum device does not vote, or votes without its arbiter."""
    state, arbiter = status.get("quorum_device"), status.get("daemon", {}).get("arbiter")
    reason = ""
    if state in ("absent", "silent"):
        reason = "corosync-qdevice is not communicating with this daemon"
    elif arbiter and not arbiter["connected"]:
        reason = f"corosync-qdevice is not connected to the arbiter at {arbiter['address']}"
    elif arbiter and state == "abstains":
        reason = f"the arbiter at {arbiter['address']} has not given its vote to this partition"
    if state in (None, "votes"):
        return reason and f"the quorum device is only keeping its last vote: {reason}"
    text = "the quorum device is not voting"
    if status.get("quorum_device_is_decisive"):
        text += ", although its vote would restore quorum"
    return f"{text}: {reason}" if reason else text


def describe_heuristics(status: Status) -> str:
    """Say that the quorum device's heuristics fail."""
    arbiter = status.get("daemon", {}).get("arbiter")
    if arbiter and arbiter["heuristics_pass"] is False:
        return "the quorum device's heuristics fail on this node, which can cost it the vote"
    return ""


def describe_watchdog(status: Status) -> str:
    """Say why the configured watchdog does not protect the node, or is about to reset it."""
    watchdog = status.get("daemon", {}).get("watchdog")
    if not (watchdog and watchdog["error"]):
        return ""
    if watchdog["armed"]:
        problem = "cannot be fed, so it will reset this host"
    else:
        problem = "is not armed, so nothing resets this host if the daemon hangs"
    return f"the watchdog {watchdog['device']} {problem}: {watchdog['error']}"
