# Generated from ../aio/node.py by tools/generate_blocking.py.
"""`Node`, a process's connection to the ring."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from types import TracebackType
from typing import Any, Final, Self, TypeAlias
from weakref import WeakSet

from unisono._base.errors import ConnectionLost, UsageError, WireError
from unisono._base.ids import NodeId
from unisono._os import forks
from unisono.engine.client.core import Core, Response
from unisono.engine.client.discovery import parse_protocol
from unisono.engine.client.instance import find_instance
from unisono.engine.client.sync.backend import Connection, now
from unisono.engine.client.sync.backend import Lock as Mutex
from unisono.engine.client.sync.group import Group
from unisono.engine.client.sync.session import open_session, query_once
from unisono.engine.values import GroupMember

TIMEOUT_SECONDS: Final = 15.0
Query: TypeAlias = Callable[[Core], int]


def connect(
    instance: str | os.PathLike[str] | None = None,
    *,
    protocol: str = "auto",
    reconnect: bool = False,
    timeout: float = TIMEOUT_SECONDS,
) -> Node:
    """Create a node for the local daemon. Unlike `unisono.connect`, it has no store client."""
    return Node(instance, protocol=protocol, reconnect=reconnect, timeout=timeout)


class Node:
    """A connection to the local daemon, through which groups are joined.

    Leaving its `with` block closes those groups too.

    This class is thread-safe.
    """

    __slots__ = (
        "__weakref__",
        "_connection",
        "_directory",
        "_groups",
        "_protocol",
        "_reconnect",
        "_reconnect_lock",
        "_timeout",
    )

    def __init__(
        self,
        instance: str | os.PathLike[str] | None,
        *,
        protocol: str,
        reconnect: bool,
        timeout: float,
    ) -> None:
        self._directory = find_instance(instance)
        self._protocol = parse_protocol(protocol)
        self._connection: Connection | None = None
        self._reconnect_lock = Mutex()
        self._reconnect = reconnect
        self._timeout = timeout
        self._groups: WeakSet[Group] = WeakSet()
        """The groups that are joined through this node."""
        forks.watch(self, is_lasting=True)

    def disown(self) -> None:
        """Replace the lock in a forked child, whose first query opens a connection of its own."""
        self._reconnect_lock = Mutex()

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def open(self) -> None:
        """Connect to the daemon, waiting while it is starting up.

        Raises:
            ConnectionLost: If the daemon is not running.
            ClusterTimeout: If the daemon does not respond within the node's timeout.
            ClusterError: With code ACCESS, SECURITY or VERSION if the handshake fails, or TRY_AGAIN
                if the daemon is still not ready when the timeout expires.
            UsageError: If the node is already open.
        """
        if self._connection is not None:
            raise UsageError("the node is already open")
        self._connection = self._open_connection(now() + self._timeout)

    def ensure_open(self) -> None:
        """Open the node, unless it is open already."""
        forks.check()
        with self._reconnect_lock:
            if self._connection is None:
                self.open()

    def close(self) -> None:
        """Close the connection and every group that is still joined. This is idempotent."""
        # Sort the set, so that simulations are deterministic.
        for group in sorted(self._groups, key=lambda group: group.name):
            group.close()
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    @property
    def node_id(self) -> NodeId:
        """The ID of the local node. Raises `UsageError` if the node is not open."""
        return self._control_connection.core.me.node_id

    @property
    def protocol(self) -> str:
        """The IPC protocol in use, "stream" or "qb". It may be "auto" until the node is opened."""
        return self._protocol.value

    def group(self, name: str | bytes, *, rings: bool = False) -> Group:
        """Create a handle on a process group, without joining it yet.

        Args:
            name: The name of the group, at most 128 bytes long. A string is encoded as UTF-8.
            rings: Whether the group also delivers a `Ring` event when the set of nodes changes.

        Returns:
            The group. Join it with `with` or `Group.join`.
        """
        return Group(self, name.encode() if isinstance(name, str) else name, rings=rings)

    # -- queries -----------------------------------------------------------------------------------

    def members(self, group: str | bytes) -> tuple[GroupMember, ...]:
        """Return the current members of a group, as known to the local daemon.

        Args:
            group: The name of the group, which this process need not have joined.

        Raises:
            ClusterTimeout: If the daemon does not respond within the node's timeout.
            ConnectionLost: If the daemon is lost and cannot be reached again.
            UsageError: If the node is not open.
        """
        name = group.encode() if isinstance(group, str) else group
        connection, response = self._query(lambda core: core.request_members(name))
        return connection.core.decode_members(response.body)

    def status(self, *, diagnosis: bool = False) -> dict[str, Any]:
        """Return the daemon's status, in the format of `unisono status --json`.

        Args:
            diagnosis: Whether to include the incident history, the link matrix and the time series
                under the key "diagnosis". The daemon then also asks its peers for their latest
                reports, which a later call returns.

        Raises:
            ClusterError: With code NOT_SUPPORTED, if the node uses libqb.
            ClusterTimeout: If the daemon does not respond within the node's timeout.
            ConnectionLost: If the daemon is lost and cannot be reached again.
            UsageError: If the node is not open.
        """
        _, response = self._query(lambda core: core.request_status(diagnosis=diagnosis))
        try:
            status = json.loads(response.body)
        except ValueError as reason:
            raise WireError(f"the daemon's status is not valid JSON: {reason}") from reason
        return dict(status)

    def _open_connection(self, deadline: float) -> Connection:
        """Open another connection to the daemon and complete the handshake. Each group has one."""
        connection, self._protocol = open_session(self._directory, self._protocol, deadline)
        return connection

    @property
    def _control_connection(self) -> Connection:
        if self._connection is None:
            raise UsageError("the connection is not open: use it in an `with` block")
        return self._connection

    def _query(self, query: Query) -> tuple[Connection, Response]:
        forks.check()
        deadline = now() + self._timeout
        connection = self._control_connection
        try:
            if not connection.core.is_inherited:
                return connection, query_once(connection, query, deadline)
        except ConnectionLost:
            if not self._reconnect:
                raise
        with self._reconnect_lock:  # concurrent callers share one reconnect
            if self._connection is connection:
                replacement = self._open_connection(deadline)
                connection.close()
                if self._connection is connection:
                    self._connection = replacement
                else:  # the node was closed in the meantime
                    replacement.close()
        connection = self._control_connection
        return connection, query_once(connection, query, deadline)
