"""Wording of the members' releases and the ring level, for `status`, `view` and `doctor`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from unisono.engine.status import ReleaseStatus, Status


def release_name(member: ReleaseStatus) -> str:
    """Return the release number of a member, or "Corosync"."""
    return "Corosync" if member["software"] == "corosync" else member["release"]


def nodes_by_release(status: Status) -> dict[str, list[int]]:
    """Group the members by the name of their release."""
    groups: dict[str, list[int]] = {}
    for member in status.get("releases", ()):
        groups.setdefault(release_name(member), []).append(member["node"])
    return groups


def describe_releases(status: Status, name: Callable[[int], str]) -> str:
    """Describe who runs what, as in `0.3.0 on a, b; Corosync on c`, or return "" if unknown."""
    groups = nodes_by_release(status)
    if len(groups) == 1:
        return f"{next(iter(groups))} on all members"
    return "; ".join(f"{text} on {', '.join(map(name, nodes))}" for text, nodes in groups.items())


def describe_level(status: Status) -> str:
    """Describe the ring level in use."""
    level = status.get("ring_level")
    return f"ring level {level}" if level else "ring level 0 (Corosync's protocol only)"
