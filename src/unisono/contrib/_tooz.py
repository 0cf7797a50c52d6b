"""The parts of the tooz driver that do not need tooz: its keys, and the watch on them.

tooz's IDs are percent-encoded in the keys of a `Dict`, so no two share a key and none is in the
prefix of another. `GroupWatch` turns the ordered changes of a group's keys into joins, leaves and
updates.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from unisono import blocking
from unisono.contrib._common import read_snapshot


class Change(NamedTuple):
    """A change in the membership of a group."""

    kind: Literal["join", "leave", "update"]
    key: str
    value: Any
    revision: int


class GroupWatch:
    """A cursor over the changes of the keys with a prefix, starting when it is created."""

    def __init__(self, entries: blocking.Dict[str, Any], prefix: str) -> None:
        self._entries = entries
        self._prefix = prefix
        self.values: dict[str, Any] = {}
        """The keys and their values as of the last poll."""
        self._restart()

    def _restart(self) -> list[blocking.Entry[str, Any]]:
        self._revision, present = read_snapshot(self._entries, self._prefix)
        self._events = self._entries.watch(self._prefix, after=self._revision)
        self.values = {key: entry.value for key, entry in present.items()}
        return [*present.values()]

    def poll(self) -> list[Change]:
        """Return the changes since the last call, in order. A call that fails loses none."""
        try:
            events = self._events.poll()
        except blocking.Compacted:
            return self._compare()
        changes = []
        for event in events:
            kind: Literal["join", "leave", "update"]
            if event.kind == "put":
                kind = "update" if event.key in self.values else "join"
                self.values[event.key] = event.value
            else:
                kind = "leave"
                self.values.pop(event.key, None)
            self._revision = event.revision
            changes.append(Change(kind, event.key, event.value, event.revision))
        return changes

    def _compare(self) -> list[Change]:
        """Return the net changes. A key's creation revision reveals that it was gone meanwhile."""
        seen, known = self._revision, self.values.keys()
        present = self._restart()
        stayed = {entry.key for entry in present if entry.created <= seen}
        changes = [Change("leave", key, None, seen) for key in sorted(known - stayed)]
        changes += [
            Change(
                "update" if entry.key in stayed else "join", entry.key, entry.value, entry.revision
            )
            for entry in present
            if entry.revision > seen
        ]
        return changes


def key_of(kind: str, *ids: str | bytes) -> str:
    """Return the key for a kind of record. If the last ID is empty, this is a prefix."""
    return "/".join([kind, *(quote(each, safe="") for each in ids)])


def last_id(key: str) -> bytes:
    """Return the last of the IDs that were passed to `key_of`."""
    return unquote_to_bytes(key.rpartition("/")[2])


def to_bytes(name: str | bytes) -> bytes:
    """Return an ID as bytes. tooz's callers pass strings as well."""
    return name.encode() if isinstance(name, str) else name
