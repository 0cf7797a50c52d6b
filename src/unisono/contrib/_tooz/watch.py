"""Turns the ordered changes of a group's keys into joins, leaves and updates."""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

from unisono import replicated


class Change(NamedTuple):
    """A change in the membership of a group."""

    kind: Literal["join", "leave", "update"]
    key: str
    value: Any
    revision: int


class GroupWatch:
    """A cursor over the changes of the keys with a prefix, starting when it is created."""

    def __init__(self, entries: Any, prefix: str) -> None:
        self._entries = entries
        self._prefix = prefix
        self._revision, present = self._snapshot()
        self._keys = {entry.key for entry in present}

    def poll(self) -> list[Change]:
        """Return the changes that the local replica has applied since the last call, in order."""
        entries = self._entries
        try:
            self._revision, events = entries.until(  # evaluated between two commands
                lambda: (entries.revision, entries.history(self._prefix, after=self._revision))
            )
        except replicated.Compacted:
            return self._compare()
        changes = []
        for event in events:
            kind: Literal["join", "leave", "update"]
            if event.kind == "put":
                kind = "update" if event.key in self._keys else "join"
                self._keys.add(event.key)
            else:
                kind = "leave"
                self._keys.discard(event.key)
            changes.append(Change(kind, event.key, event.value, event.revision))
        return changes

    def _compare(self) -> list[Change]:
        """Return the net changes. A key's creation revision reveals that it was gone meanwhile."""
        seen = self._revision
        self._revision, present = self._snapshot()
        stayed = {entry.key for entry in present if entry.created <= seen}
        changes = [Change("leave", key, None, seen) for key in sorted(self._keys - stayed)]
        changes += [
            Change(
                "update" if entry.key in stayed else "join", entry.key, entry.value, entry.revision
            )
            for entry in present
            if entry.revision > seen
        ]
        self._keys = {entry.key for entry in present}
        return changes

    def _snapshot(self) -> tuple[int, list[replicated.Entry[str, Any]]]:
        entries = self._entries
        revision, present = entries.until(lambda: (entries.revision, entries.prefix(self._prefix)))
        return revision, present
