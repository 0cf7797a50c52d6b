"""The entry type and damage report shared by the Unisono and libqb dump formats.

Entries mirror struct qb_log_callsite in libqb's include/qb/qblog.h.
"""

from typing import Final

from unisono._base.event import event
from unisono.blackbox.limits import BLACKBOX_DEFECTS_MAX

PRIORITIES: Final = (
    "emerg", "alert", "crit", "error", "warning", "notice", "info", "debug", "trace",
)  # fmt: skip
"""libqb's priority names, indexed by priority."""


@event
class Entry:
    """One line of a dump. `when_ns` is Unix time; `priority` is as in syslog(3), 8 for trace."""

    when_ns: int
    priority: int
    function: str
    line: int
    tag: int
    text: str


class DamageReport:
    """The defects found in a dump. The first few are described and the rest only counted."""

    __slots__ = ("defects", "omitted")

    def __init__(self) -> None:
        self.defects: list[str] = []
        self.omitted = 0

    def add(self, defect: str) -> None:
        """Record a defect."""
        if len(self.defects) < BLACKBOX_DEFECTS_MAX:
            self.defects.append(defect)
        else:
            self.omitted += 1

    def __bool__(self) -> bool:
        return bool(self.defects)

    def lines(self) -> list[str]:
        """Return one line per defect, followed by the number of omitted ones, if any."""
        more = [f"and {self.omitted} more"] if self.omitted else []
        return [*self.defects, *more]
