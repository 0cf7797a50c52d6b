"""What a program has through its connections, by its own numbers: it outlives each of them.

Interface:   `Holdings`: `heard` gets the answers to `LASTING` requests; `to_daemon` and
             `to_program` translate numbers; `lose` when a connection has ended, `move` when there
             is another one, then `renew` for what was opened again.
Invariants:  a number means one thing as long as the program has it. Locks do not come back: until
             the program has let go of those that it has lost, `check` refuses all else.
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
"""Requests that begin or end something that the connection has."""
REPEATABLE: Final = LASTING | {
    ckpt.GetCheckpointStatus, ckpt.Iterate, ckpt.NextSection, ckpt.Read, ckpt.Synchronize, clm.GetNode,
    msg.GetQueueStatus, objects.GetLimits, objects.ListObjects, objects.GetOutcome, objects.CheckAccess,
}  # fmt: skip
"""Requests that do nothing more if they come again on another connection."""
_NUMBERS: Final = ("handle", "lock")
"""Fields of requests and notices with a number that the daemon gives."""
_CHANGES: Final = clm.Track.CHANGES | clm.Track.CHANGES_ONLY
_LOST: Final = "a lock of this program has ended with it: leave its `with`, and take it again"


class Holdings:
    """Of one program."""

    def __init__(self) -> None:
        self.openings: dict[int, Any] = {}
        """What it has open, with the requests that opened it."""
        self.notices: dict[Key, Any] = {}
        """Requests after which it is told something."""
        self.locks: dict[int, int] = {}
        """Each with the opening that it ends with."""
        self.lost: set[int] = set()
        """Locks that have ended, and it has not let go of them."""
        self._reason = ""
        self._has_moved = False
        """Whether this is not the first connection: then the daemon has other numbers."""
        self._theirs: dict[int, int] = {}
        """The daemon's number for the program's."""
        self._ours: dict[int, int] = {}
        self._numbers = count(-1, -1)
        self._ended: dict[int, str] = {}
        """Why the program does not have something any more."""

    def check(self) -> None:
        """ConnectionLost while the program relies on a lock that it has lost."""
        if self.lost:
            raise ConnectionLost(f"{self._reason}; {_LOST}")

    # -- as long as a connection stands ------------------------------------------------------------

    def heard(self, request: Any, result: Any) -> Any:
        """The result as the program gets it."""
        match result:
            case objects.Opened(handle):
                number = self._name(handle)
                if isinstance(request, msg.OpenQueue):  # what comes from now on is not thrown away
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
            case objects.Close(number) | lck.Unlock(number):  # forgotten when it was sent
                self._ours.pop(self._theirs.pop(number, 0), None)
        return result

    def _track(self, key: Key, request: Any) -> None:
        self.notices.pop(key, None)
        if request is not None:
            self.notices[key] = request

    def forget(self, number: int) -> None:
        """The program does not want it any more."""
        self.openings.pop(number, None)
        self.locks.pop(number, None)
        self._ended.pop(number, None)
        for key in [each for each in self.notices if handle_of(each) == number != CLUSTER]:
            del self.notices[key]

    def end(self, number: int, reason: ClusterError) -> None:
        """It has ended, or cannot be had again; with it all that was locked through it."""
        if ended := [lock for lock, opening in self.locks.items() if opening == number]:
            self._lose(ended, str(reason))
        self.forget(number)
        self._ended[number] = str(reason)

    def let_go(self, lock: int) -> bool:
        """The program does not rely on this lock any more; whether it was lost."""
        was_lost = lock in self.lost
        self.lost.discard(lock)
        self.locks.pop(lock, None)
        return was_lost

    def to_daemon(self, request: Any) -> Any:
        """The request with the daemon's numbers."""
        if self._has_moved:
            for field in _NUMBERS:
                if number := getattr(request, field, 0):
                    if number not in self._theirs:
                        raise ClusterError(CsError.BAD_HANDLE, self._ended.get(number, ""))
                    return request._replace(**{field: self._theirs[number]})
        return request

    def to_program(self, notice: Any) -> Any:
        """The notice with the program's numbers."""
        if self._has_moved:
            for field in _NUMBERS:
                if ours := self._ours.get(getattr(notice, field, 0)):
                    return notice._replace(**{field: ours})
        return notice

    def _name(self, theirs: int) -> int:
        if not self._has_moved:
            return theirs
        taken = self.openings, self.locks, self.lost, self._ended  # a new state counts from 1000 on
        is_free = not any(theirs in each for each in taken)
        number = theirs if is_free else next(self._numbers)
        self._theirs[number], self._ours[theirs] = theirs, number
        return number

    # -- from one connection to the next -----------------------------------------------------------

    def lose(self, reason: ClusterError) -> None:
        """The connection has ended."""
        self._lose(list(self.locks), str(reason))

    def _lose(self, locks: list[int], reason: str) -> None:
        self._reason = reason
        self.lost.update(locks)
        for lock in locks:
            del self.locks[lock]

    def move(self) -> None:
        """There is another one: the former daemon's numbers mean nothing any more."""
        self._has_moved = True
        self._theirs.clear()
        self._ours.clear()

    def renew(self, number: int, opened: int) -> None:
        """What the program knows as `number` was opened again, as `opened`."""
        self.openings[number] = self.openings.pop(opened)
        theirs = self._theirs[number] = self._theirs.pop(opened)
        self._ours[theirs] = number


def handle_of(key: Key) -> int:
    """The opening or lock that notices are about."""
    return key[0] if isinstance(key, tuple) else key
