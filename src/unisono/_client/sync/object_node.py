"""The blocking `Node`, which adds replicated objects and locks to the generated base class.

The background thread and its event loop are started only when one of those is first used.
"""

from __future__ import annotations

import os
import threading
from typing import TYPE_CHECKING

from unisono._base.errors import ConnectionLost
from unisono._client.member_options import (
    DEFAULT_NAMESPACE,
    MemberOptions,
    parse_member_options,
)
from unisono._client.sync import node
from unisono._client.sync.node import TIMEOUT_SECONDS
from unisono._client.sync.object_api import ObjectApi

if TYPE_CHECKING:
    from unisono._client.aio.node import Node as AsyncioNode
    from unisono._client.sync.loop_thread import LoopThread
    from unisono._client.sync.store import StoreAdmin


def connect(
    instance: str | os.PathLike[str] | None = None,
    *,
    protocol: str = "auto",
    reconnect: bool = False,
    timeout: float = TIMEOUT_SECONDS,
    data_dir: str | os.PathLike[str] | None = None,
    namespace: str = DEFAULT_NAMESPACE,
    voters: int | None = None,
) -> Node:
    """Create a node that connects to the local daemon when it is opened with `with`.

    If `unisono member --daemon` serves the namespace on this host, and neither `data_dir` nor
    `voters` is given, the node uses objects and locks as a client of that member. Otherwise the
    process runs a replica itself, which all its nodes share.

    Args:
        instance: The daemon's instance directory. Defaults to the environment variable
            `UNISONO_INSTANCE`, or else to the system-wide daemon.
        protocol: "stream" (unisonod only), "qb" (unisonod or Corosync), or "auto" to try them in
            that order.
        reconnect: Whether to reconnect automatically if the daemon is lost. Groups then rejoin and
            deliver a `Gap` instead of raising `ConnectionLost`.
        timeout: Maximum time for connecting, joining, leaving and queries, in seconds.
        data_dir: The directory in which this process stores all replicated objects and locks. It
            is created if necessary. With None, the cluster keeps them in memory only.
        namespace: Separates applications that share a cluster. Each has its own objects and locks.
        voters: The number of nodes on which the application runs. Defaults to all configured
            nodes. A new cluster starts once all of them are present; afterwards a majority is
            enough. With `data_dir` or `voters`, the process joins as soon as the node is opened,
            and otherwise when it first uses an object or a lock.

    Returns:
        A node that is not yet open.

    Raises:
        UsageError: If `protocol`, `namespace` or `voters` is invalid.

    Example:
        >>> with blocking.connect() as node:
        ...     print(node.node_id, node.protocol)
        1 stream
    """
    options = parse_member_options(data_dir, namespace, voters)
    return Node(instance, protocol=protocol, reconnect=reconnect, timeout=timeout, options=options)


class Node(node.Node, ObjectApi):
    """A connection to the local daemon, through which groups and replicated objects are opened.

    Create a node with `connect` or `embedded`, and open it with `with`. Leaving the block closes
    everything that was opened through the node. This class is thread-safe.

    Example:
        >>> with blocking.connect() as node, node.group("workers") as group:
        ...     members = node.members("workers")
        >>> members == (group.me,)
        True
    """

    __slots__ = ("_background", "_member_options", "_start_lock")

    def __init__(
        self,
        instance: str | os.PathLike[str] | None,
        *,
        protocol: str,
        reconnect: bool,
        timeout: float,
        options: MemberOptions | None = None,
    ) -> None:
        super().__init__(instance, protocol=protocol, reconnect=reconnect, timeout=timeout)
        self._member_options = options or MemberOptions()
        self._start_lock = threading.Lock()
        self._background: tuple[LoopThread, AsyncioNode] | None = None
        """The background loop and the asyncio node that hosts the objects, created on first use."""

    def open(self) -> None:
        """Connect to the daemon, waiting while it is starting up.

        Raises:
            ConnectionLost: If the daemon is not running.
            ClusterTimeout: If the daemon does not respond within the node's timeout.
            ClusterError: With code ACCESS, SECURITY or VERSION if the handshake fails, or TRY_AGAIN
                if the daemon is still not ready when the timeout expires.
            StorageError: If the node has a data directory that cannot be used.
            UsageError: If the node is already open.
        """
        super().open()
        if self._member_options.joins_on_open:
            try:
                self._open_async_node()
            except BaseException:
                self.close()
                raise

    def close(self) -> None:
        """Close the connection, its groups and its replicated objects. This is idempotent."""
        super().close()
        with self._start_lock:
            background, self._background = self._background, None
        if background is not None:
            loop, node = background
            try:
                loop.run(node.__aexit__, None, None, None)
            except ConnectionLost:  # in a forked child there is nothing to close
                return
            finally:
                if not node._access.defer(loop.close):  # other nodes may still use its replica
                    loop.close()

    # -- the store ---------------------------------------------------------------------------------

    @property
    def store(self) -> StoreAdmin:
        """The interface for managing the members and backups of the replicated data.

        Raises `UsageError` if the node is not open.
        """
        from unisono._client.sync.store import StoreAdmin

        loop, node = self._open_async_node()
        return StoreAdmin(loop, node.store)

    # -- the background node -----------------------------------------------------------------------

    def _create_async_node(self) -> AsyncioNode:
        """Create an unopened asyncio node with the same settings."""
        from unisono._client.aio.node import connect

        _ = self._control_connection  # raises UsageError if this node is not open
        async_node = connect(
            self._directory,
            protocol=self.protocol,
            reconnect=self._reconnect,
            timeout=self._timeout,
        )
        async_node._member_options = self._member_options
        return async_node

    def _open_async_node(self) -> tuple[LoopThread, AsyncioNode]:
        from unisono._client.sync.loop_thread import LoopThread

        with self._start_lock:
            if self._background is None:
                node, loop = self._create_async_node(), LoopThread()
                try:
                    loop.run(node.open)
                except BaseException:
                    loop.close()
                    raise
                self._background = loop, node
            return self._background
