"""The blocking `Node`, which adds replicated objects and locks to the generated base class.

The background thread and its event loop are started only when one of those is first used.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from unisono._base.errors import ConnectionLost
from unisono._client.sync import node
from unisono._client.sync.node import TIMEOUT_SECONDS

if TYPE_CHECKING:
    from unisono._client.aio.node import Node as AsyncioNode
    from unisono._client.sync.locks import Barrier, Lock
    from unisono._client.sync.loop_thread import LoopThread
    from unisono.replicated._aio.locks import Leadership
    from unisono.replicated._aio.objects import Writes
    from unisono.replicated._aio.replica import Watch
    from unisono.replicated._core.replicated_object import Replicated


def connect(
    instance: str | os.PathLike[str] | None = None,
    *,
    protocol: str = "auto",
    reconnect: bool = False,
    timeout: float = TIMEOUT_SECONDS,
) -> Node:
    """Create a node that connects to the local daemon when it is opened with `with`.

    Args:
        instance: The daemon's instance directory. Defaults to the environment variable
            `UNISONO_INSTANCE`, or else to the system-wide daemon.
        protocol: "stream" (unisonod only), "qb" (unisonod or Corosync), or "auto" to try them in
            that order.
        reconnect: Whether to reconnect automatically if the daemon is lost. Groups then rejoin and
            deliver a `Gap` instead of raising `ConnectionLost`.
        timeout: Maximum time for connecting, joining, leaving and queries, in seconds.

    Returns:
        A node that is not yet open.

    Raises:
        UsageError: If `protocol` is not one of the values above.

    Example:
        >>> with blocking.connect() as node:
        ...     print(node.node_id, node.protocol)
        1 stream
    """
    return Node(instance, protocol=protocol, reconnect=reconnect, timeout=timeout)


class Node(node.Node):
    """A connection to the local daemon, through which groups and replicated objects are opened.

    Create a node with `connect` or `embedded`, and open it with `with`. Leaving the block closes
    everything that was opened through the node. This class is thread-safe.

    Example:
        >>> with blocking.connect() as node, node.group("workers") as group:
        ...     members = node.members("workers")
        >>> members == (group.me,)
        True
    """

    __slots__ = ("_start_lock", "_background")

    def __init__(
        self,
        instance: str | os.PathLike[str] | None,
        *,
        protocol: str,
        reconnect: bool,
        timeout: float,
    ) -> None:
        super().__init__(instance, protocol=protocol, reconnect=reconnect, timeout=timeout)
        self._start_lock = threading.Lock()
        self._background: tuple[LoopThread, AsyncioNode] | None = None
        """The background loop and the asyncio node that hosts the objects, created on first use."""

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
                loop.close()

    # -- objects -----------------------------------------------------------------------------------

    def replicated(
        self,
        name: str | bytes,
        kind: type[Replicated],
        *,
        writes: Writes = "majority",
        nodes: int | None = None,
        file: str | os.PathLike[str] | None = None,
        watch: Watch | None = None,
    ) -> Any:
        """Open an object that is replicated in every process that opens it under this name.

        This blocks until the local replica is in sync. The object stays open until the node is
        closed or, if it is used as a context manager, until the end of the `with` block.

        Args:
            name: The name of the object. A string is encoded as UTF-8.
            kind: A class from `unisono.replicated`, or your own subclass of `Replicated`.
            writes: With "majority", committed writes survive as long as a majority of the nodes
                does. With "always", every partition accepts writes, and the class must define a
                `merge` method.
            nodes: The number of nodes that hold a replica. Defaults to all configured nodes. A new
                object becomes available once all of them have opened it.
            file: The file in which this process persists its replica.
            watch: Called with each `View`, `Ring`, `Gap`, `Synced` and `Waiting` event. It runs in
                the node's background thread and must return quickly.

        Returns:
            A thread-safe proxy with the methods and attributes of the class. Commands block until
            they are committed, and reads return copies.

        Raises:
            ClusterTimeout: If an enclosing `timeout` block expires.
            UsageError: If an argument is invalid, the node is not open, the object is already open
                on this node, or other replicas run a different version of the class.
        """
        from unisono._client.sync.objects import open_proxy

        loop, node = self._open_async_node()
        return loop.run(
            lambda: open_proxy(
                loop, node, name, kind, writes=writes, nodes=nodes, file=file, watch=watch
            )
        )

    def lock(self, name: str, *, ttl: float | None = None, nodes: int | None = None) -> Lock:
        """Create a cluster-wide lock, to be acquired with `with`.

        Args:
            name: The name of the lock.
            ttl: Maximum time for which the lock may be held, in seconds. None means no limit.
            nodes: The number of participating nodes. Defaults to all configured nodes.

        Returns:
            The lock, not yet acquired.

        Raises:
            UsageError: If the node is not open.
        """
        from unisono._client.sync.locks import Lock

        loop, node = self._open_async_node()
        return Lock(loop, node.lock(name, ttl=ttl, nodes=nodes))

    def leader(self, name: str, *, nodes: int | None = None) -> Iterator[Leadership]:
        """Create a leader election, to be entered with a `for` loop.

        Args:
            name: The name of the election.
            nodes: The number of participating nodes. Defaults to all configured nodes.

        Returns:
            An iterator that yields the current leader and then blocks until each change.

        Raises:
            UsageError: If the node is not open.
        """
        loop, node = self._open_async_node()
        return loop.iterate(aiter(node.leader(name, nodes=nodes)))

    def barrier(self, name: str, parties: int, *, nodes: int | None = None) -> Barrier:
        """Create a cluster-wide barrier.

        Args:
            name: The name of the barrier.
            parties: The number of callers that must be waiting before all of them proceed.
            nodes: The number of participating nodes. Defaults to all configured nodes.

        Returns:
            The barrier. Call its `wait` method to wait for the other parties.

        Raises:
            UsageError: If the node is not open.
        """
        from unisono._client.sync.locks import Barrier

        loop, node = self._open_async_node()
        return Barrier(loop, node.barrier(name, parties, nodes=nodes))

    # -- the background node -----------------------------------------------------------------------

    def _create_async_node(self) -> AsyncioNode:
        """Create an unopened asyncio node with the same settings."""
        from unisono._client.aio.node import connect

        _ = self._control_connection  # raises UsageError if this node is not open
        return connect(
            self._directory,
            protocol=self.protocol,
            reconnect=self._reconnect,
            timeout=self._timeout,
        )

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
