"""The handles, subscriptions and locks of a session, tracked across reconnections.

The application's handles stay stable: after a reconnection, objects are reopened and their handles
are translated to the new daemon's. Locks are not reacquired. Until the application has released its
lost locks, `check` fails all other requests.
"""

from itertools import count
from typing import Any, Final

from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono.ais._client.inbox import CLUSTER, Key
from unisono.ais._wire import ckpt, clm, evt, lck, msg, objects

_OPENING: Final = frozenset(
    (ckpt.OpenCheckpoint, evt.OpenChannel, msg.OpenQueue, msg.TrackGroup, lck.OpenResource)
)
LASTING: Final = _OPENING | {
    ckpt.TrackSections, clm.TrackCluster, clm.StopTracking, evt.Subscribe, evt.Unsubscribe,
    lck.Lock, lck.Unlock, objects.Close,
}  # fmt: skip
"""Requests that create or release per-connection state."""
REPEATABLE: Final = LASTING | {
    ckpt.GetCheckpointStatus, ckpt.Iterate, ckpt.NextSection, ckpt.Read, ckpt.Synchronize, clm.GetNode,
    msg.GetQueueStatus, objects.GetLimits, objects.ListObjects, objects.GetOutcome, objects.CheckAccess,
}  # fmt: skip
"""Requests that can safely be repeated on a new connection."""
_NUMBERS: Final = ("handle", "lock")
"""The fields of requests and notifications that hold daemon-assigned IDs."""
_CHANGES: Final = clm.Track.CHANGES | clm.Track.CHANGES_ONLY
_LOST: Final = "a lock was lost as a result: release it, then acquire it again"


class Holdings:
    """The state that a session needs in order to restore itself on a new connection."""

    def __init__(self) -> None:
        self.openings: dict[int, Any] = {}
        """The request that opened each object, by handle."""
        self.notices: dict[Key, Any] = {}
        """The request that started each notification stream, by inbox key."""
        self.locks: dict[int, int] = {}
        """The resource handle of each held lock."""
        self.lost: set[int] = set()
        """Locks that have been lost but not yet released by the application."""
        self._reason = ""
        self._has_moved = False
        """Whether the session has reconnected, so that IDs need translating."""
        self._theirs: dict[int, int] = {}
        """The daemon's ID for each of the application's IDs."""
        self._ours: dict[int, int] = {}
        self._numbers = count(-1, -1)
        self._ended: dict[int, str] = {}
        """The reason that each invalidated handle was closed."""

    def check(self) -> None:
        """Raise ConnectionLost if the application has not yet released a lost lock."""
        if self.lost:
            raise ConnectionLost(f"{self._reason}; {_LOST}")

    # -- while connected ---------------------------------------------------------------------------

    def heard(self, request: Any, result: Any) -> Any:
        """Record the effect of a successful request, and return its result with translated IDs."""
        match result:
            case objects.Opened(handle):
                number = self._name(handle)
                if isinstance(request, msg.OpenQueue):  # reopening must not discard messages
                    request = request._replace(flags=request.flags & ~msg.QueueFlag.EMPTY)
                self.openings[number] = request
                return objects.Opened(number)
            case msg.GroupMembers(handle) if handle:
                number = self._name(handle)
                self.openings[number] = request._replace(flags=request.flags | clm.Track.CURRENT)
                return result._replace(handle=number)
            case lck.Locked(lock, status) if lock:
                number = self._name(lock)
                self.locks[number] = request.handle
                return lck.Locked(number, status)
        match request:
            case evt.Subscribe(handle, ident):
                self.notices[handle, ident] = request
            case evt.Unsubscribe(handle, ident):
                self.notices.pop((handle, ident), None)
            case ckpt.TrackSections(handle, is_wanted):
                self._track(handle, request if is_wanted else None)
            case clm.TrackCluster(flags):
                wanted = request._replace(flags=flags | clm.Track.CURRENT)
                self._track(CLUSTER, wanted if flags & _CHANGES else None)
            case clm.StopTracking():
                self._track(CLUSTER, None)
            case objects.Close(number) | lck.Unlock(number):  # discarded when sent
                self._ours.pop(self._theirs.pop(number, 0), None)
        return result

    def _track(self, key: Key, request: Any) -> None:
        self.notices.pop(key, None)
        if request is not None:
            self.notices[key] = request

    def forget(self, number: int) -> None:
        """Stop tracking a handle or lock, along with its notification streams."""
        self.openings.pop(number, None)
        self.locks.pop(number, None)
        self._ended.pop(number, None)
        for key in [each for each in self.notices if handle_of(each) == number != CLUSTER]:
            del self.notices[key]

    def end(self, number: int, reason: ClusterError) -> None:
        """Invalidate a handle, and mark the locks acquired through it as lost."""
        if ended := [lock for lock, opening in self.locks.items() if opening == number]:
            self._lose(ended, str(reason))
        self.forget(number)
        self._ended[number] = str(reason)

    def let_go(self, lock: int) -> bool:
        """Stop tracking a lock, and return True if it had been lost."""
        was_lost = lock in self.lost
        self.lost.discard(lock)
        self.locks.pop(lock, None)
        return was_lost

    def to_daemon(self, request: Any) -> Any:
        """Return `request` with its IDs translated for the current daemon."""
        if self._has_moved:
            for field in _NUMBERS:
                if number := getattr(request, field, 0):
                    if number not in self._theirs:
                        raise ClusterError(CsError.BAD_HANDLE, self._ended.get(number, ""))
                    return request._replace(**{field: self._theirs[number]})
        return request

    def to_program(self, notice: Any) -> Any:
        """Return `notification` with its IDs translated for the application."""
        if self._has_moved:
            for field in _NUMBERS:
                if ours := self._ours.get(getattr(notice, field, 0)):
                    return notice._replace(**{field: ours})
        return notice

    def _name(self, theirs: int) -> int:
        if not self._has_moved:
            return theirs
        taken = self.openings, self.locks, self.lost, self._ended  # IDs restart with a new state
        is_free = not any(theirs in each for each in taken)
        number = theirs if is_free else next(self._numbers)
        self._theirs[number], self._ours[theirs] = theirs, number
        return number

    # -- reconnection ------------------------------------------------------------------------------

    def lose(self, reason: ClusterError) -> None:
        """Mark all held locks as lost because the connection has ended."""
        self._lose(list(self.locks), str(reason))

    def _lose(self, locks: list[int], reason: str) -> None:
        self._reason = reason
        self.lost.update(locks)
        for lock in locks:
            del self.locks[lock]

    def move(self) -> None:
        """Discard the previous daemon's IDs after a reconnection."""
        self._has_moved = True
        self._theirs.clear()
        self._ours.clear()

    def renew(self, number: int, opened: int) -> None:
        """Make the application's handle `number` refer to the newly opened handle `opened`."""
        self.openings[number] = self.openings.pop(opened)
        theirs = self._theirs[number] = self._theirs.pop(opened)
        self._ours[theirs] = number


def handle_of(key: Key) -> int:
    """Return the handle or lock ID in an inbox key."""
    return key[0] if isinstance(key, tuple) else key
