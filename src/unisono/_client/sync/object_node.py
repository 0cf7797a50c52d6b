"""The blocking `Node`, which adds replicated objects and locks to the generated base class.

The background thread and its event loop are started only when one of those is first used.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Generator, Iterable
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import TYPE_CHECKING

from unisono._base.errors import ConnectionLost
from unisono._client.sync import node
from unisono._client.sync.node import TIMEOUT_SECONDS
from unisono._client.sync.object_api import ObjectApi
from unisono.replicated._client.member_options import (
    DEFAULT_NAMESPACE,
    MemberOptions,
    parse_member_options,
)
from unisono.replicated._server.serve_options import ServeOptions

if TYPE_CHECKING:
    from ssl import SSLContext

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

    def serve(
        self,
        *addresses: str,
        users: Iterable[str | int] = (),
        groups: Iterable[str | int] = (),
        key_file: str | os.PathLike[str] | None = None,
        revoked_file: str | os.PathLike[str] | None = None,
        tls: SSLContext | None = None,
    ) -> AbstractContextManager[None]:
        """Accept remote clients for the duration of a `with` block.

        Clients, which `unisono.client` creates, use this member's objects and locks without voting.
        Each may read and write all data of the namespace.

        Args:
            *addresses: Where to listen: `"unix:PATH"`, or `"HOST:PORT"` for TLS.
            users: The names or IDs of the users that a Unix socket admits besides this one and
                root.
            groups: The names or IDs of the groups whose members it admits too.
            key_file: The cluster key from which the TLS certificates are derived. An embedded
                member defaults to its own key.
            revoked_file: A file with one client name per line. Those clients are refused, and
                changes apply within seconds. The default is the key file's name plus `.revoked`.
            tls: A server context for your own PKI, in place of `key_file`. It must require client
                certificates, whose common name identifies the client.

        Returns:
            A context manager.

        Raises:
            UsageError: On entering the block, if an argument is invalid, a TCP address has no key,
                or the node is not open or already serves clients.
            ConfigError: On entering the block, if an address or a file cannot be used.
        """
        return self._serve(ServeOptions(addresses, users, groups, key_file, revoked_file, tls))

    @contextmanager
    def _serve(self, options: ServeOptions) -> Generator[None, None, None]:
        loop, node = self._open_async_node()
        serving = node._serve(options)
        loop.run(serving.__aenter__)
        try:
            yield
        finally:
            with suppress(ConnectionLost):  # the node has been closed, or this is a forked child
                loop.run(serving.__aexit__, None, None, None)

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
                node = self._create_async_node()
                loop = LoopThread(lambda: node.__aexit__(None, None, None))
                try:
                    loop.run(node.open)
                except BaseException:
                    loop.close()
                    raise
                self._background = loop, node
            return self._background
