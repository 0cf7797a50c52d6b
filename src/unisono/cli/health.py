"""Node names and the health monitor's verdicts, worded for `unisono status` and the live views."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from unisono._os.command import printable

if TYPE_CHECKING:
    from unisono.engine.status import PeerHealthStatus, Status

NAMES_LISTED_MAX: Final = 3
CAUSES: Final = {
    "silent": "it does not answer",
    "one_way": "its packets get through in only one direction",
    "narrow": "its path MTU is too small",
    "partition": "some members cannot reach it",
    "slow": "its round-trip time is too long",
    "lossy": "it loses too many packets",
    "stuttering": "it pauses repeatedly",
    "joining": "its admission is under way",
}


class Names:
    """The printable names of a cluster's nodes."""

    def __init__(self, status: Status) -> None:
        self._names = status.get("names", {})

    def short(self, node: int) -> str:
        """Return the node's name, or `node 3` if it has none."""
        return printable(self._names.get(str(node)) or f"node {node}")

    def full(self, node: int) -> str:
        """Return the node's name and ID, as in `host3 (node 3)`."""
        return self.short(node) + (f" (node {node})" if self._names.get(str(node)) else "")

    def join(self, nodes: Collection[int]) -> str:
        """Return an English list of the nodes' names, which is abbreviated if it is long."""
        names = [self.short(node) for node in sorted(nodes)]
        if len(names) > NAMES_LISTED_MAX:
            names[NAMES_LISTED_MAX - 1 :] = [f"{len(names) - NAMES_LISTED_MAX + 1} others"]
        *others, last = names
        return f"{', '.join(others)} and {last}" if others else last


def describe_cause(cause: str) -> str:
    """Explain a cause. One that a later version has added is returned as it is."""
    return CAUSES.get(cause) or printable(cause)


def is_unhealthy(health: PeerHealthStatus) -> bool:
    """Return True if a running peer has a fault, also in a state that only another release has."""
    return health["state"] not in ("healthy", "absent")


def describe_health(health: PeerHealthStatus) -> str:
    """Explain why a peer is unhealthy."""
    parts = [describe_cause(health["cause"])]
    if health["exclusions"] > 1:
        parts.append(f"excluded {health['exclusions']} times")
    return "; ".join(filter(None, parts))


def describe_own_exclusion(status: Status) -> str:
    """Return why the other nodes have excluded the local one, or "" if they have not."""
    return describe_cause(status.get("daemon", {}).get("transport", {}).get("excluded_because", ""))


def format_duration(seconds: float) -> str:
    """Format a duration in the largest unit that keeps it meaningful."""
    for unit, length in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length:.0f} {unit}"
    return f"{seconds:.2g} s" if seconds < 10 else f"{seconds:.0f} s"
