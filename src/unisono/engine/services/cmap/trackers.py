"""Change notifications for CMAP keys.

Changes are detected by comparing snapshots, so `notify_changes` must be called after anything that
may have changed a key. A key that changes and reverts between two calls produces no event.

Trackers of an exact key are notified first, then prefix trackers from longest to shortest, and the
newest first among equals. See icmap_notify and icmap_track_add in Corosync's exec/icmap.c.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import count
from typing import Final, NamedTuple

from unisono.engine.limits import CMAP_TRACKERS_PER_CLIENT_MAX, CMAP_TRACKERS_PER_USER_MAX
from unisono.engine.services.cmap.client import CmapClient
from unisono.engine.services.cmap.written import Value
from unisono.engine.wire.ipc.cmap import Change, Track, encode_notify, encode_value

MapReader = Callable[[], Mapping[str, Value]]
"""A function that returns the current contents of a map."""
_ABSENT: Final = (0, b"")
_ALL: Final = Track.ADD | Track.MODIFY | Track.DELETE


class Tracker(NamedTuple):
    """A client's subscription to a key or prefix. Duplicates are rejected."""

    client: CmapClient
    name: str
    flags: Track
    token: int
    """An opaque value that is returned to the client in each event."""

    def matches(self, name: str, event: Track) -> bool:
        """Return True if this tracker subscribes to `event` on the key `name`."""
        if not self.flags & event:
            return False
        return name.startswith(self.name) if self.flags & Track.PREFIX else name == self.name


class Trackers:
    """The trackers registered on one map."""

    __slots__ = ("_by_handle", "_handles", "_read", "_snapshot")

    def __init__(self, read: MapReader) -> None:
        self._read = read
        self._by_handle: dict[int, Tracker] = {}
        self._handles = count(1)
        self._snapshot: dict[str, tuple[int, bytes]] = {}
        """The snapshot taken at the last notification. It is maintained only while there are
        trackers.
        """

    def __bool__(self) -> bool:
        return bool(self._by_handle)

    def handles_of(self, client: CmapClient) -> list[int]:
        """Return the handles of a client's trackers."""
        return [handle for handle, tracker in self._by_handle.items() if tracker.client is client]

    def is_full(self, client: CmapClient, *, extra: int) -> bool:
        """Return True if the client or its user has reached the tracker limit.

        The client's limit is raised by `extra`, and the user's in proportion.
        """
        uid = client.credentials.uid
        of_user = sum(tracker.client.credentials.uid == uid for tracker in self._by_handle.values())
        of_client = len(self.handles_of(client))
        client_max = CMAP_TRACKERS_PER_CLIENT_MAX + extra
        user_max = CMAP_TRACKERS_PER_USER_MAX * client_max // CMAP_TRACKERS_PER_CLIENT_MAX
        return of_client >= client_max or of_user >= user_max

    def add(self, tracker: Tracker) -> int | None:
        """Register a tracker and return its handle, or None if it is a duplicate."""
        if tracker in self._by_handle.values():
            return None
        if not self._by_handle:
            self._snapshot = self._values()
        handle = next(self._handles)
        self._by_handle[handle] = tracker
        return handle

    def remove(self, handle: int) -> Tracker | None:
        """Remove and return a tracker, or return None if the handle is unknown."""
        return self._by_handle.pop(handle, None)

    def notify_changes(self, kinds: Track = _ALL) -> None:
        """Send an event for each changed key, deferring changes that are not among `kinds`."""
        if not self._by_handle:
            return
        previous, current = self._snapshot, self._values()
        self._snapshot = current
        exact: dict[str, list[Tracker]] = {}
        prefixes: list[Tracker] = []
        for handle in sorted(self._by_handle, key=self._rank):
            tracker = self._by_handle[handle]
            group = prefixes if tracker.flags & Track.PREFIX else exact.setdefault(tracker.name, [])
            group.append(tracker)
        for change in _changes(previous, current):
            name = change.key.decode()
            if not change.event & kinds:
                current[name] = previous[name]
                continue
            for tracker in (*exact.get(name, ()), *prefixes):
                if tracker.matches(name, change.event):
                    event = encode_notify(tracker.token, change)
                    tracker.client.service.context.notify(tracker.client.client, event)

    def _rank(self, handle: int) -> tuple[int, int]:
        """Return the sort key that determines the notification order."""
        tracker = self._by_handle[handle]
        return -len(tracker.name), -handle

    def _values(self) -> dict[str, tuple[int, bytes]]:
        return {name: (value[0], encode_value(*value)) for name, value in self._read().items()}


def _changes(
    previous: Mapping[str, tuple[int, bytes]], current: Mapping[str, tuple[int, bytes]]
) -> Iterable[Change]:
    for name in sorted(previous.keys() | current.keys()):
        old, new = previous.get(name, _ABSENT), current.get(name, _ABSENT)
        if old != new:
            event = Track.MODIFY if old[0] and new[0] else Track.ADD if new[0] else Track.DELETE
            yield Change(name.encode(), event, new, old)
