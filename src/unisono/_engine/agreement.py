"""Agreement: all members of a ring report, and from one place of its order on all act alike.

Interface:   `Agreement`: somebody proposes, every member reports, and where the last report is
             delivered it is complete. `prevailing`, for members that come from different rings.
Invariants:  copies that have seen the same messages are equal; nothing counts before every member
             of the present ring has spoken; another ring begins anew.
Must not:    know what is agreed on: the services do that for settings, the rotation for authkeys.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Any, Generic, Protocol, TypeVar

from unisono._base.ids import NodeId

Report = TypeVar("Report")


class Agreement(Generic[Report]):
    """What the members of one ring have reported."""

    __slots__ = ("members", "reports")

    def __init__(self, members: Collection[NodeId] = ()) -> None:
        self.members = tuple(members)
        self.reports: dict[NodeId, Report] = {}
        """The last report of each."""

    @property
    def is_complete(self) -> bool:
        """Whether every member has reported."""
        return bool(self.members) and len(self.reports) == len(self.members)

    def begin(self, members: Collection[NodeId]) -> None:
        """These are the members from now on, and report anew."""
        self.members = tuple(members)
        self.reports.clear()

    def report(self, origin: NodeId, report: Report) -> bool:
        """Take a report; whether it counts: only a member's does."""
        if origin not in self.members:
            return False
        self.reports[origin] = report
        return True


class Held(Protocol):
    """Which version of something a member has, and which it had before."""

    @property
    def active(self) -> Any:
        """The present one."""

    @property
    def previous(self) -> Any:
        """The one before it, or None."""


def prevailing(held: Iterable[Held], outdated: Collection[Any] = ()) -> Any:
    """The version that all shall have, although rings that were apart may differ.

    One that is `outdated`, or that somebody had before its present one, is older than that. Of the
    others most members decide, and the larger one where they are equal. `held` is not empty.
    """
    held = list(held)
    count = Counter(each.active for each in held)
    older = {each.previous for each in held}.union(outdated)
    candidates = [version for version in count if version not in older] or list(count)
    return max(candidates, key=lambda version: (count[version], version))
