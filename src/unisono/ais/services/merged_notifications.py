"""Merging of the notifications for a client that has fallen behind.

Other users can trigger any number of these, for example by requesting a lock again and again. If
they accumulated, the client would be disconnected, and would lose its locks.
"""

from typing import Any

from unisono.ais.wire.ckpt import SectionsChanged
from unisono.ais.wire.lck import LockWanted
from unisono.ais.wire.msg import GroupMembers, MessageArrived


class MergedNotifications:
    """At most one notification of each type for each handle or lock."""

    __slots__ = ("_latest",)

    def __init__(self) -> None:
        self._latest: dict[tuple[type[Any], int], Any] = {}

    def __bool__(self) -> bool:
        return bool(self._latest)

    def add(self, notification: Any) -> bool:
        """Replace the previous notification of this kind. Return False if that would lose news."""
        match notification:
            case SectionsChanged(number):
                notification = SectionsChanged(number, ())
            case LockWanted(number) | MessageArrived(number):
                pass
            case GroupMembers(number, members) if (
                len(members) > 1 or (GroupMembers, number) in self._latest
            ):
                pass  # this tracker gets the whole list every time, not only the change
            case _:
                return False
        self._latest[type(notification), number] = notification
        return True

    def take(self) -> Any:
        """Remove and return the oldest notification, or None if there is none."""
        return self._latest.pop(next(iter(self._latest))) if self._latest else None
