"""Connections across fork(): a child gets copies of its parent's descriptors, and gives them up.

Invariants:  the child says nothing to the daemon: to it, the parent goes on as before. Whoever uses
             such a connection in the child is told to connect again. One that fails to be given up
             does not keep the others.
"""

import os
from contextlib import ExitStack
from typing import Final, Protocol
from weakref import WeakSet


class Connection(Protocol):
    """A connection that was opened before the fork."""

    def disown(self) -> None:
        """Close this process's descriptors, and nothing else; locks may be held for ever."""


_connections: Final[WeakSet[Connection]] = WeakSet()


def watch(connection: Connection) -> None:
    """From now on a forked child disowns the connection."""
    _connections.add(connection)


def _disown_all() -> None:
    with ExitStack() as disowning:
        for connection in list(_connections):
            disowning.callback(connection.disown)
        _connections.clear()


os.register_at_fork(after_in_child=_disown_all)
