"""`Node`, the application's handle on the local daemon."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, TypeAlias
from weakref import WeakSet

from unisono._base.errors import ConnectionLost, CsError, UsageError, WireError, error_from_code
from unisono._base.ids import NodeId
from unisono._base.values import Member
from unisono._client.aio.backend import Connection, now
from unisono._client.aio.backend import Lock as Mutex
from unisono._client.aio.group import Group
from unisono._client.aio.session import open_session, wait_until
from unisono._client.core import Core, Response, cs_error
from unisono._client.discovery import find_instance, parse_protocol
from unisono._client.sharing.access import ReplicaAccess  # only with an event loop
from unisono.replicated._client.member_options import (
    DEFAULT_NAMESPACE,
    MemberOptions,
    parse_member_options,
)
from unisono.replicated._client.object_api import ObjectApi
from unisono.replicated._server.serve_options import ServeOptions

if TYPE_CHECKING:
    from ssl import SSLContext

    from unisono.replicated._client.lock_client import LockClient
    from unisono.replicated._client.remote.client import Client
    from unisono.replicated._client.session import Session
    from unisono.replicated._log.interfaces import MemberHost
    from unisono.replicated._server.admin.live import StoreAdmin
    from unisono.replicated._server.gateway.server import Gateway
    from unisono.replicated._server.member import Member as ClusterMember
    from unisono.replicated._state.replicated_object import Replicated

TIMEOUT_SECONDS: Final = 15.0
Query: TypeAlias = Callable[[Core], int]


# -- only with an event loop -----------------------------------------------------------------------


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
    """Create a node that connects to the local daemon when it is opened with `async with`.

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
        >>> async with unisono.connect() as node:
        ...     print(node.node_id, node.protocol)
        1 stream
    """
    node = Node(instance, protocol=protocol, reconnect=reconnect, timeout=timeout)
    node._member_options = parse_member_options(data_dir, namespace, voters)
    return node


# -- the node --------------------------------------------------------------------------------------


class Node(ObjectApi):
    """A connection to the local daemon, through which groups and replicated objects are opened.

    Create a node with `connect` or `embedded`, and open it with `async with`. Leaving the block
    closes everything that was opened through the node.

    This class is not thread-safe. Use it only from the event loop that opened it.

    Example:
        >>> async with unisono.connect() as node, node.group("orders") as group:
        ...     members = await node.members("orders")
        >>> members == (group.me,)
        True
    """

    __slots__ = (
        "_access",  # only with an event loop
        "_cluster_member",  # only with an event loop
        "_connection",
        "_directory",
        "_protocol",
        "_reconnect_lock",
        "_groups",
        "_member_host",  # only with an event loop
        "_member_lock",  # only with an event loop
        "_member_options",  # only with an event loop
        "_reconnect",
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
        self._member_options = MemberOptions()  # only with an event loop
        self._member_host: MemberHost | None = None  # only with an event loop
        self._member_lock = Mutex()  # only with an event loop
        self._cluster_member: ClusterMember | None = None  # only with an event loop
        self._access = ReplicaAccess(self)  # only with an event loop
        super().__init__()  # only with an event loop

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._close_objects()  # only with an event loop
        self.close()

    async def open(self) -> None:
        """Connect to the daemon, waiting while it is starting up.

        Raises:
            ConnectionLost: If the daemon is not running.
            ClusterTimeout: If the daemon does not respond within the node's timeout.
            ClusterError: With code ACCESS, SECURITY or VERSION if the handshake fails, or TRY_AGAIN
                if the daemon is still not ready when the timeout expires.
            StorageError: If the node has a data directory that cannot be used.
            UsageError: If the node is already open.
        """
        if self._connection is not None:
            raise UsageError("the node is already open")
        self._connection = await self._open_connection(now() + self._timeout)
        await self._join_if_configured()  # only with an event loop

    def close(self) -> None:
        """Close the connection and every group that is still joined. This is idempotent."""
        self._access.abort()  # only with an event loop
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
            The group. Join it with `async with` or `Group.join`.
        """
        return Group(self, name.encode() if isinstance(name, str) else name, rings=rings)

    # -- only with an event loop -------------------------------------------------------------------

    def serve(
        self,
        *addresses: str,
        users: Iterable[str | int] = (),
        groups: Iterable[str | int] = (),
        key_file: str | os.PathLike[str] | None = None,
        revoked_file: str | os.PathLike[str] | None = None,
        tls: SSLContext | None = None,
    ) -> AbstractAsyncContextManager[Gateway]:
        """Accept remote clients for the duration of an `async with` block.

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
            An asynchronous context manager.

        Raises:
            UsageError: On entering the block, if an argument is invalid, a TCP address has no key,
                or the node is not open or already serves clients.
            ConfigError: On entering the block, if an address or a file cannot be used.
        """
        return self._serve(ServeOptions(addresses, users, groups, key_file, revoked_file, tls))

    @asynccontextmanager
    async def _serve(self, options: ServeOptions) -> AsyncGenerator[Gateway, None]:
        from unisono.replicated._server.gateway.listeners import serve

        async with serve(await self._member(), await self._cluster_name(), options) as gateway:
            yield gateway

    async def _cluster_name(self) -> str:
        """Return the name of the cluster, or an empty string if it is unknown."""
        return "" if self.protocol == "qb" else str((await self.status()).get("cluster_name", ""))

    @property
    def store(self) -> StoreAdmin:
        """The interface for managing the members and backups of the replicated data."""
        from unisono.replicated._server.admin.live import StoreAdmin

        return StoreAdmin(self._member)

    async def _member(self) -> ClusterMember:
        """Return this process's member, starting it if necessary. It may be out of sync."""
        return await (await self._access.find_owner())._start_member()

    async def _find_client(self) -> Client | None:
        """Return the client through which this node uses another's replica, if it does."""
        return await self._access.find_client()

    async def _start_member(self) -> ClusterMember:
        from unisono.replicated._server.member import Member as ClusterMember

        async with self._member_lock:
            member, options = self._cluster_member, self._member_options
            if member is None or member.session.is_stopping:
                if member is not None:
                    await member.session.close()
                member = ClusterMember(
                    self._member_host or self, options.data_dir, options.namespace
                )
                await member.start(options.voters)
                self._cluster_member = member
            return member

    async def _shared_session(self) -> Session:
        if client := await self._find_client():
            return await client._shared_session()
        return (await self._member()).session

    async def _mergeable_session(
        self, name: bytes, cls: type[Replicated], *, verify_replay: bool
    ) -> Session:
        from unisono.replicated._server.member import Member as ClusterMember

        options = self._member_options
        if options.data_dir is None and await self._find_client():
            member = ClusterMember(self, None, options.namespace)
        else:
            member = await self._member()
        return await member.open_mergeable(name, cls, verify_replay=verify_replay)

    async def _lock_client(self) -> LockClient:
        if client := await self._find_client():
            return await client._lock_client()
        return (await self._member()).locks

    def _create_successor(self) -> Node:
        """Move the connection and the member to a new node, which outlives this one."""
        node = Node(
            self._directory,
            protocol=self.protocol,
            reconnect=self._reconnect,
            timeout=self._timeout,
        )
        node._member_options = self._member_options
        node._connection, self._connection = self._connection, None
        node._cluster_member, self._cluster_member = self._cluster_member, None
        for group in [group for group in self._groups if group._is_replica]:
            self._groups.remove(group)
            node._groups.add(group)
            group._node = node
        if node._cluster_member is not None:
            node._cluster_member.change_host(node)
        return node

    async def _join_if_configured(self) -> None:
        if self._member_options.joins_on_open:
            try:
                await self._shared_session()
            except BaseException:
                self.close()
                raise

    async def _member_name(self) -> str:
        """Return the name under which replicas on this node appear in the list of voters."""
        return f"node{self.node_id}"

    async def _count_nodes(self) -> int:
        """Return the number of configured nodes."""
        if self.protocol != "qb":
            return len((await self.status())["nodes"])
        from unisono._client.cmap_settings import count_configured_nodes

        return await asyncio.to_thread(count_configured_nodes, self._directory)

    async def _failure_detection_seconds(self) -> float:
        """Return the time after which the ring removes a silent node, or 0 if it is unknown."""
        if self.protocol != "qb":
            return int((await self.status()).get("failure_detection_ms", 0)) / 1_000
        from unisono._client.cmap_settings import read_failure_detection_ms

        return await asyncio.to_thread(read_failure_detection_ms, self._directory) / 1_000

    async def _exclusion_seconds(self) -> float:
        """Return the failover timeout that is in force, or else the failure detection time."""
        if self.protocol != "qb":
            timeout_ms = int((await self.status()).get("failover_timeout_ms", 0))
        else:
            from unisono._client.cmap_settings import read_failover_timeout_ms

            timeout_ms = await asyncio.to_thread(read_failover_timeout_ms, self._directory)
        return timeout_ms / 1_000 or await self._failure_detection_seconds()

    async def _close_objects(self) -> None:
        """Release all locks, close all replicated objects, and then close the member."""
        try:
            if self._access.client is not None:  # holders may need objects while they clean up
                await (await self._access.client._lock_client()).close()
            if self._cluster_member is not None:
                await self._cluster_member.locks.close()
            await self._close_each_object()
            await self._access.close_client()
            await self._access.leave()
        finally:
            member, self._cluster_member = self._cluster_member, None
            if member is not None:
                await member.close()

    # -- queries -----------------------------------------------------------------------------------

    async def members(self, group: str | bytes) -> tuple[Member, ...]:
        """Return the current members of a group, as known to the local daemon.

        Args:
            group: The name of the group, which this process need not have joined.

        Raises:
            ClusterTimeout: If the daemon does not respond within the node's timeout.
            ConnectionLost: If the daemon is lost and cannot be reached again.
            UsageError: If the node is not open.
        """
        name = group.encode() if isinstance(group, str) else group
        connection, response = await self._query(lambda core: core.request_members(name))
        return connection.core.decode_members(response.body)

    async def status(self, *, diagnosis: bool = False) -> dict[str, Any]:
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
        _, response = await self._query(lambda core: core.request_status(diagnosis=diagnosis))
        try:
            status = json.loads(response.body)
        except ValueError as reason:
            raise WireError(f"the daemon's status is not valid JSON: {reason}") from reason
        return dict(status)

    async def metrics(self) -> str:
        """Return the daemon's metrics in the Prometheus text format.

        Raises:
            ClusterError: For the same reasons as `status`.
            UsageError: If the node is not open, or the prometheus-client package is not installed.
        """
        try:
            from unisono._client.metrics.exposition import expose
        except ImportError:
            raise UsageError(
                "metrics() requires the prometheus-client package: install it with pip"
            ) from None
        from unisono._client.metrics.metric_table import measure_status

        return expose(measure_status(await self.status()))[0].decode()

    async def _open_connection(self, deadline: float) -> Connection:
        """Open another connection to the daemon and complete the handshake. Each group has one."""
        connection, self._protocol = await open_session(self._directory, self._protocol, deadline)
        return connection

    @property
    def _control_connection(self) -> Connection:
        if self._connection is None:
            raise UsageError("the node is not open: use `async with` or call open() first")
        return self._connection

    async def _query(self, query: Query) -> tuple[Connection, Response]:
        deadline = now() + self._timeout
        connection = self._control_connection
        try:
            return connection, await _query_once(connection, query, deadline)
        except ConnectionLost:
            if not self._reconnect:
                raise
        async with self._reconnect_lock:  # concurrent callers share one reconnect
            if self._connection is connection:
                replacement = await self._open_connection(deadline)
                connection.close()
                if self._connection is connection:
                    self._connection = replacement
                else:  # the node was closed in the meantime
                    replacement.close()
        connection = self._control_connection
        return connection, await _query_once(connection, query, deadline)


async def _query_once(connection: Connection, query: Query, deadline: float) -> Response:
    core = connection.core
    core.check()
    request_id = connection.run_locked(lambda: query(core), deadline)
    try:
        await connection.flush(deadline)
        await wait_until(connection, lambda: core.has_response(request_id), deadline)
    finally:
        response = core.pop_response(request_id)
    assert response is not None
    if response.error != CsError.OK:
        raise error_from_code(cs_error(response.error))
    return response
