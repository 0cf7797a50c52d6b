"""Warnings about keys that are set more than once in a section.

As in Corosync, the last value wins. Corosync does not report this, so an edit of the first line
appears to have no effect.
"""

from typing import Final

from unisono._base.config.directive import describe_repeat
from unisono._base.config.grammar import Diagnostics, Entry, Section, printable
from unisono.engine.config.schema import find

_ACCUMULATING: Final = frozenset(("uidgid", "totem.interface.member"))
"""The sections in which each line adds an item."""
_SELECTORS: Final = frozenset(("linknumber", "subsys"))
"""Keys that say which instance a section describes, and so appear in each of its occurrences."""


class RepeatedKeys:
    """The keys that a file has set so far, by section."""

    __slots__ = ("_entries", "_report")

    def __init__(self, report: Diagnostics) -> None:
        self._report = report
        self._entries: dict[tuple[str, str], Entry] = {}

    def check(self, section: Section, merged_name: str) -> None:
        """Warn about each key of `section` that overrides an earlier line.

        Occurrences of a section that have the same `merged_name` count as one section.
        """
        if section.path in _ACCUMULATING:
            return
        for entry in section.entries:
            scope = str(section.location) if entry.key in _SELECTORS else merged_name
            earlier = self._entries.get((scope, entry.key))
            self._entries[scope, entry.key] = entry
            if earlier is not None:
                row = find(entry.path, entry.key)
                value = None if row is None or row.is_secret else entry.value
                reason = describe_repeat(earlier.location, entry.location, value)
                self._report.warning(entry.location, f"{entry.path}.{printable(entry.key)}", reason)
