"""Forks: a child of the daemon lets go of what only its parent may write to.

Interface:   `close_in_children`, for the blackbox and the crash dumper's orders.
Invariants:  registered once in a process: there is no way to take that back.
"""

import os
import weakref
from typing import Final, Protocol


class Closed(Protocol):
    """Something that a child must not use."""

    def close(self) -> None:
        """Let go of it, here alone."""


_all: Final["weakref.WeakSet[Closed]"] = weakref.WeakSet()


def close_in_children(one: Closed) -> None:
    """From now on a forked child begins by closing it."""
    _all.add(one)


def _close_all() -> None:
    for one in list(_all):
        one.close()


os.register_at_fork(after_in_child=_close_all)
