"""`unisono.blocking.embedded`: a member of the ring in a thread of its own, for any program.

Interface:   `embedded`, whose node is the same as that of `unisono.blocking.connect`.
Invariants:  the member lives in the loop that has the objects; groups reach it through a socket.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress

from unisono._base.errors import ClusterError, UsageError
from unisono._client.sync.backend import StreamConnection
from unisono._client.sync.node import TIMEOUT_SECONDS
from unisono._client.sync.object_node import Node
from unisono._client.sync.session import greet
from unisono._engine.embedded import node


def embedded(
    name: str,
    *,
    listen: str | None = None,
    peers: Iterable[str] = (),
    size: int | None = None,
    key_file: str | os.PathLike[str] | None = None,
    reconnect: bool = False,
    timeout: float = TIMEOUT_SECONDS,
) -> Node:
    """A member of the cluster `name` within this program, to be opened by `with`.

    It runs in a thread of its own, so that the program may block. The parameters are those of
    `unisono.embedded`.
    """
    made = node.embedded(
        name,
        listen=listen,
        peers=peers,
        size=size,
        key_file=key_file,
        reconnect=reconnect,
        timeout=timeout,
    )
    assert isinstance(made, node.EmbeddedNode)
    return EmbeddedNode(made)


class EmbeddedNode(Node):
    """A node with its own member."""

    __slots__ = ("_is_opening", "_made")

    def __init__(self, made: node.EmbeddedNode) -> None:
        super().__init__(None, protocol="stream", reconnect=made.reconnect, timeout=made.timeout)
        self._made = made
        self._is_opening = False

    def open(self) -> None:
        """Start the member. UsageError, ConfigError when its address or key cannot be used."""
        if self._twin is not None:
            raise UsageError("open already")
        self._is_opening = True
        try:
            super().open()
        except BaseException:
            self.close()
            raise
        finally:
            self._is_opening = False

    def close(self) -> None:
        """Leave all groups and the ring; the other members see no failure."""
        for group in sorted(self.groups, key=lambda group: group.name):
            with suppress(ClusterError):
                group.leave()
        super().close()

    def open_connection(self, deadline: float) -> StreamConnection:
        """A further connection to the own member, greeted: one for each group."""
        loop, _ = self._open_twin()
        connection = StreamConnection(loop.run(self._made.open_socket))
        try:
            greet(connection, deadline)
        except BaseException:
            connection.close()
            raise
        return connection

    def _make_twin(self) -> node.EmbeddedNode:
        if not self._is_opening:
            _ = self._opened  # UsageError if it is not
        return self._made
