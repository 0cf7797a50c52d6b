"""Trackers: who wants to hear of which keys, and what has changed since they heard last.

Interface:   `add`, `remove`; `tell` after anything that may have changed a key.
Corosync:    corosync exec/icmap.c (icmap_notify, icmap_track_add).
Invariants:  a key that changes and changes back between two calls of `tell` has not changed.
             Trackers of the key itself hear before those of a prefix, long prefixes before short
             ones, and of equals the newest first.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import count
from typing import Final, NamedTuple

from unisono._base.wire.ipc.cmap import Change, Track, encode_notify, encode_value
from unisono._engine.limits import CMAP_TRACKERS_PER_CLIENT_MAX, CMAP_TRACKERS_PER_USER_MAX
from unisono._engine.services.cmap.client import CmapClient
from unisono._engine.services.cmap.written import Value

Read = Callable[[], Mapping[str, Value]]
"""Every key of one map as it is now."""
_NOTHING: Final = (0, b"")
_ALL: Final = Track.ADD | Track.MODIFY | Track.DELETE


class Tracker(NamedTuple):
    """One request to hear of keys; equal ones of a client are one."""

    client: CmapClient
    name: str
    flags: Track
    token: int
    """What the client gets back in each event."""

    def wants(self, name: str, event: Track) -> bool:
        """Whether this change is for it."""
        if not self.flags & event:
            return False
        return name.startswith(self.name) if self.flags & Track.PREFIX else name == self.name


class Trackers:
    """Those of one map."""

    __slots__ = ("_by_handle", "_handles", "_known", "_read")

    def __init__(self, read: Read) -> None:
        self._read = read
        self._by_handle: dict[int, Tracker] = {}
        self._handles = count(1)
        self._known: dict[str, tuple[int, bytes]] = {}
        """Every key as it was told last; nothing while nobody tracks."""

    def __bool__(self) -> bool:
        return bool(self._by_handle)

    def of(self, client: CmapClient) -> list[int]:
        """Handles of one client's trackers."""
        return [handle for handle, one in self._by_handle.items() if one.client is client]

    def is_full(self, client: CmapClient) -> bool:
        """Whether the client, or its user with all clients, has as many as it may have."""
        uid = client.credentials.uid
        of_user = sum(one.client.credentials.uid == uid for one in self._by_handle.values())
        of_client = len(self.of(client))
        return of_client >= CMAP_TRACKERS_PER_CLIENT_MAX or of_user >= CMAP_TRACKERS_PER_USER_MAX

    def add(self, tracker: Tracker) -> int | None:
        """The handle of a new tracker; None when the client has the same one already."""
        if tracker in self._by_handle.values():
            return None
        if not self._by_handle:
            self._known = self._values()
        handle = next(self._handles)
        self._by_handle[handle] = tracker
        return handle

    def remove(self, handle: int) -> Tracker | None:
        """Forget a tracker; None if there is none with this handle."""
        return self._by_handle.pop(handle, None)

    def tell(self, kinds: Track = _ALL) -> None:
        """Send an event for each key that is not as it was; changes of other `kinds` wait."""
        if not self._by_handle:
            return
        before, now = self._known, self._values()
        self._known = now
        ordered = [self._by_handle[handle] for handle in sorted(self._by_handle, key=self._rank)]
        for change in _changes(before, now):
            name = change.key.decode()
            if not change.event & kinds:
                now[name] = before[name]
                continue
            for tracker in ordered:
                if tracker.wants(name, change.event):
                    event = encode_notify(tracker.token, change)
                    tracker.client.service.context.notify(tracker.client.client, event)

    def _rank(self, handle: int) -> tuple[bool, int, int]:
        """Lower ones hear first."""
        tracker = self._by_handle[handle]
        return bool(tracker.flags & Track.PREFIX), -len(tracker.name), -handle

    def _values(self) -> dict[str, tuple[int, bytes]]:
        return {name: (value[0], encode_value(*value)) for name, value in self._read().items()}


def _changes(
    before: Mapping[str, tuple[int, bytes]], now: Mapping[str, tuple[int, bytes]]
) -> Iterable[Change]:
    for name in sorted(before.keys() | now.keys()):
        old, new = before.get(name, _NOTHING), now.get(name, _NOTHING)
        if old != new:
            event = Track.MODIFY if old[0] and new[0] else Track.ADD if new[0] else Track.DELETE
            yield Change(name.encode(), event, new, old)
