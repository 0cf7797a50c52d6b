"""Unanimous decisions over the ring's total order.

Every member multicasts a report. The agreement is complete when the last member's report is
delivered, which happens at the same position in the order on all nodes, so they all reach the same
decision. A new ring restarts the agreement.

This module does not interpret the reports. Configuration reloads and key rotation both build on it.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Any, Generic, Protocol, TypeVar

from unisono._base.ids import NodeId

Report = TypeVar("Report")


class Agreement(Generic[Report]):
    """The reports collected from the members of one ring."""

    __slots__ = ("members", "reports")

    def __init__(self, members: Collection[NodeId] = ()) -> None:
        self.members = tuple(members)
        self.reports: dict[NodeId, Report] = {}
        """The latest report from each member."""

    @property
    def is_complete(self) -> bool:
        """Whether there is a ring and all of its members have reported."""
        return bool(self.members) and len(self.reports) == len(self.members)

    def begin(self, members: Collection[NodeId]) -> None:
        """Discard all reports and start over with a new set of members."""
        self.members = tuple(members)
        self.reports.clear()

    def report(self, origin: NodeId, report: Report) -> bool:
        """Record a member's report. Return False and ignore it if `origin` is not a member."""
        if origin not in self.members:
            return False
        self.reports[origin] = report
        return True


class Versioned(Protocol):
    """A member's current and previous version of a shared value."""

    @property
    def active(self) -> Any:
        """The version in use."""

    @property
    def previous(self) -> Any:
        """The version that `active` replaced, or None."""


def select_version(states: Iterable[Versioned], outdated: Collection[Any] = ()) -> Any:
    """Choose the version that all members should adopt after rings have merged.

    Versions that are in `outdated` or that some member has already replaced are considered only if
    there is no other. Among the candidates, the one with the most members wins, and ties go to the
    greater value. `states` must not be empty.
    """
    states = list(states)
    counts = Counter(state.active for state in states)
    superseded = {state.previous for state in states}.union(outdated)
    candidates = [version for version in counts if version not in superseded] or list(counts)
    return max(candidates, key=lambda version: (counts[version], version))
