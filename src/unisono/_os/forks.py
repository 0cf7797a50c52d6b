"""Close inherited connections in the child process after a fork.

The child closes its copies of the descriptors without sending anything, so the parent's connections
are unaffected. Using such a connection in the child raises an error. If closing one connection
fails, the others are still closed.
"""

import os
from contextlib import ExitStack
from typing import Final, Protocol
from weakref import WeakSet


class Connection(Protocol):
    """A connection that a forked child must not use."""

    def disown(self) -> None:
        """Close this process's descriptors without I/O or locking, as locks may be held forever."""


_connections: Final[WeakSet[Connection]] = WeakSet()
_lasting: Final[WeakSet[Connection]] = WeakSet()


def watch(connection: Connection, *, is_lasting: bool = False) -> None:
    """Register `connection` to be disowned in any child that is forked later.

    A lasting one reconnects in the child, and so is disowned in that process's children too.
    """
    (_lasting if is_lasting else _connections).add(connection)


def _disown_all() -> None:
    with ExitStack() as stack:
        for connection in [*_connections, *_lasting]:
            stack.callback(connection.disown)
        _connections.clear()


if hasattr(os, "register_at_fork"):  # Windows cannot fork
    os.register_at_fork(after_in_child=_disown_all)
