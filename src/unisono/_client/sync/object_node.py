"""The blocking `Node`, which adds replicated objects and locks to the generated base class.

The background thread and its event loop are started only when one of those is first used.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from unisono._base.errors import ConnectionLost
from unisono._base.limits import GRACE_SECONDS
from unisono._client.member_options import (
    DEFAULT_NAMESPACE,
    MemberOptions,
    parse_member_options,
    reject_file_argument,
)
from unisono._client.sync import node
from unisono._client.sync.node import TIMEOUT_SECONDS

if TYPE_CHECKING:
    from unisono._client.aio.node import Node as AsyncioNode
    from unisono._client.sync.locks import Barrier, Lock
    from unisono._client.sync.loop_thread import LoopThread
    from unisono._client.sync.store import StoreAdmin
    from unisono.replicated._aio.events import Watch
    from unisono.replicated._aio.locks import Leadership
    from unisono.replicated._aio.objects import Writes
    from unisono.replicated._core.replicated_object import Replicated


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
                loop.close()

    # -- objects -----------------------------------------------------------------------------------

    def replicated(
        self,
        name: str | bytes,
        kind: type[Replicated],
        *,
        writes: Writes = "majority",
        watch: Watch | None = None,
        verify_replay: bool = True,
        file: None = None,
    ) -> Any:
        """Open a replicated object, creating it if it does not exist.

        This blocks until the local replica is in sync. The object stays open until the node is
        closed or, if it is used as a context manager, until the end of the `with` block.

        Args:
            name: The name of the object. A string is encoded as UTF-8.
            kind: A class from `unisono.replicated`, or your own subclass of `Replicated`.
            writes: With "majority", committed writes survive as long as a majority of the voters
                does. With "always", every partition accepts writes, and the class must define a
                `merge` method. The two modes have separate objects, even under the same name.
            watch: Called with each `View`, `Ring`, `Gap`, `Synced` and `Waiting` event. It runs in
                the node's background thread and must return quickly.
            verify_replay: Whether to raise `Diverged` if replaying stored commands has other
                effects than they had originally. Pass False once to accept the new effects.
            file: No longer supported. Pass `data_dir` when creating the node.

        Returns:
            A thread-safe proxy with the methods and attributes of the class. Commands block until
            they are committed, and reads return copies.

        Raises:
            ClusterTimeout: If an enclosing `timeout` block expires.
            UsageError: If an argument is invalid, the node is not open, the object is already open
                on this node, or the class is incompatible with the object.
            Diverged: If the replay fails as described above.
            StorageError: If the data directory cannot be used.
        """
        from unisono._client.sync.objects import open_proxy

        if file is not None:
            reject_file_argument()
        loop, node = self._open_async_node()
        return loop.run(
            lambda: open_proxy(
                loop, node, name, kind, writes=writes, watch=watch, verify_replay=verify_replay
            )
        )

    def lock(
        self,
        name: str,
        *,
        ttl: float | None = None,
        lease: float | None = None,
        grace: float = GRACE_SECONDS,
    ) -> Lock:
        """Create a cluster-wide lock, to be acquired with `with`.

        Args:
            name: The name of the lock.
            ttl: Maximum time for which the lock may be held, in seconds. None means no limit.
            lease: How long the holder continues without a committed renewal, in seconds. The
                default, derived from the ring's timeouts, outlasts the failure of another member.
            grace: The time that a holder has to stop after it has lost the lock, in seconds.

        Returns:
            The lock, not yet acquired.

        Raises:
            UsageError: If a duration is out of range, or the node is not open.
        """
        from unisono._client.sync.locks import Lock

        loop, node = self._open_async_node()
        return Lock(loop, node.lock(name, ttl=ttl, lease=lease, grace=grace))

    def leader(
        self, name: str, *, lease: float | None = None, grace: float = GRACE_SECONDS
    ) -> Iterator[Leadership]:
        """Create a leader election, to be entered with a `for` loop.

        Args:
            name: The name of the election.
            lease: How long the leader continues without a committed renewal, in seconds. The
                default, derived from the ring's timeouts, outlasts the failure of another member.
            grace: The time that a leader has to stop after it has lost the lease, in seconds.

        Returns:
            An iterator that yields the current leader and then blocks until each change.

        Raises:
            UsageError: If a duration is out of range, or the node is not open.
        """
        loop, node = self._open_async_node()
        return loop.iterate(aiter(node.leader(name, lease=lease, grace=grace)))

    def barrier(self, name: str, parties: int) -> Barrier:
        """Create a cluster-wide barrier.

        Args:
            name: The name of the barrier.
            parties: The number of callers that must be waiting before all of them proceed.

        Returns:
            The barrier. Call its `wait` method to wait for the other parties.

        Raises:
            UsageError: If the node is not open.
        """
        from unisono._client.sync.locks import Barrier

        loop, node = self._open_async_node()
        return Barrier(loop, node.barrier(name, parties))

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
