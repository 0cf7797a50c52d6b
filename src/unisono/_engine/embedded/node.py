"""The implementation of `unisono.embedded`."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING

from unisono._base.errors import ClusterError, ConnectionLost, UsageError
from unisono._client.aio.backend import Connection, now
from unisono._client.aio.node import TIMEOUT_SECONDS, Node
from unisono._client.aio.session import handshake
from unisono._client.aio.stream import StreamConnection
from unisono._engine.embedded.direct import DirectChannel
from unisono._engine.embedded.peer_table import PeerTable
from unisono._engine.embedded.preload import (
    GATEWAY_MODULES,
    MEMBER_MODULES,
    METRICS_MODULES,
    STORAGE_MODULES,
    preload,
)
from unisono._engine.embedded.running_member import (
    NO_KEY_FILE,
    MemberSpec,
    RunningMember,
    start_member,
    starter,
)
from unisono._engine.embedded.settings import parse_failover
from unisono._engine.embedded.thread_socket import open_thread_socket
from unisono._linux.cluster_key import choose_key
from unisono.replicated._client.member_options import (
    DEFAULT_NAMESPACE,
    parse_member_options,
)
from unisono.replicated._server.serve_options import ServeOptions

if TYPE_CHECKING:
    from unisono.replicated._server.gateway.server import Gateway
    from unisono.replicated._server.member import Member as ClusterMember


def embedded(
    name: str,
    *,
    listen: str | None = None,
    advertise: str | None = None,
    peers: Iterable[str] = (),
    size: int | None = None,
    key_file: str | os.PathLike[str] | None = None,
    key: bytes | str | None = None,
    data_dir: str | os.PathLike[str] | None = None,
    namespace: str = DEFAULT_NAMESPACE,
    failover_timeout: float | None = None,
    reconnect: bool = False,
    timeout: float = TIMEOUT_SECONDS,
) -> Node:
    """Create a node that runs its own cluster member inside this process.

    An embedded member needs no daemon, root privileges or configuration file, and the node has the
    same interface as one from `connect`. The member starts when the `async with` block is entered
    and leaves the cluster when the block exits. It runs on the current event loop, which the
    application must not block. The node is not thread-safe.

    Entering the block waits until the member is in a ring, which need not have a majority yet. It
    raises UsageError if the local address cannot be determined, ConfigError if the address or key
    file cannot be used, StorageError if `data_dir` cannot be used, and UnisonoError if no ring
    forms within `timeout`. If entering is cancelled, the member is stopped.

    Args:
        name: The cluster name, which must be the same on all members.
        listen: This member's address, as `"HOST:PORT"`. It may be omitted if exactly one of `peers`
            is an address of this host. With no address at all, the member is a cluster of its own
            and does not use the network.
        advertise: The address at which the other members reach this one, if that is a published
            port or a translated address. It stands for this member in `peers`. `listen` is then
            only bound, and defaults to the same port on all interfaces.
        peers: The addresses of all members, including this one, as `"HOST:PORT"`. If it is empty,
            `listen` is the only peer. The members' lists may differ during a rolling update.
        size: The number of members, if they have no stable addresses or names. `peers` then only
            needs to name some members, or a DNS name that resolves to them.
        key_file: The file that holds the cluster's shared key. It is created if it does not exist;
            copy it to the other hosts, because members with a different key are rejected. Required
            if the cluster has more than one member.
        key: The key itself, in place of `key_file`: 64 hexadecimal digits, or 128 to 4096 bytes.
            If neither is given, the environment variable `UNISONO_KEY` is used.
        data_dir: The directory in which this process stores all replicated objects and locks. It
            is created if necessary. With None, the cluster keeps them in memory only.
        namespace: Separates applications that share a cluster. Each has its own objects and locks.
        failover_timeout: How long a member may be silent before the others continue without it,
            in seconds, from 0.2 to 3. It rejoins as soon as it responds again. None selects 0.4,
            plus 0.07 or more per member over five. 0 tolerates pauses of up to 6.6 seconds, and
            stalls the cluster for as long. If the members differ, the most tolerant value applies.
            Beyond five members, the limits of 3 and 6.6 seconds grow by 0.65 and 1.43 for each.
        reconnect: Ignored; accepted for compatibility with `connect`. A member rejoins its peers
            automatically, and one that has failed is not restarted.
        timeout: Maximum time for starting the member, and for joining, leaving and queries, in
            seconds.

    Returns:
        A node that is not yet open.

    Raises:
        UsageError: If an argument is invalid, or a required one is missing.

    Example:
        >>> async with unisono.embedded("shop", listen="127.0.0.1:17401") as member:
        ...     counts = await member.replicated("counts", replicated.Dict)
        ...     await counts.set("apples", 3)
        ...     print(counts.get("apples"))
        3
    """
    del reconnect
    members = PeerTable.parse(peers, listen, advertise, size)
    secret = choose_key(key, key_file)
    if key_file is None and not secret and members.count > 1:
        raise UsageError(
            f"a cluster with several members requires a key: pass key_file='{name}.key' (the "
            "file is created if it does not exist)"
        )
    file = NO_KEY_FILE if key_file is None else Path(key_file)
    spec = MemberSpec(name, members, file, secret, parse_failover(failover_timeout, members.count))
    node = EmbeddedNode(spec, timeout=timeout)
    options = parse_member_options(data_dir, namespace, None)
    node._member_options = options._replace(joins_on_open=True)
    return node


class EmbeddedNode(Node):
    """A node backed by a member in this process."""

    __slots__ = ("_owner_pid", "_ring_member", "_spec", "_stop_task")

    def __init__(self, spec: MemberSpec, *, timeout: float) -> None:
        super().__init__(None, protocol="stream", reconnect=False, timeout=timeout)
        self._spec = spec
        self._ring_member: RunningMember | None = None
        self._owner_pid = 0
        self._stop_task: asyncio.Task[None] | None = None

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._stop()

    async def open(self) -> None:
        """Start the member and wait until it has formed a ring.

        Raises:
            UsageError: If the node is already open or its own address cannot be determined.
            ConfigError: If the address or the key file cannot be used.
            StorageError: If the data directory cannot be used.
            UnisonoError: If no ring forms in time.
        """
        if self._ring_member is not None:
            raise UsageError("the node is already open")
        if self._stop_task is not None:  # the previous member still holds the address
            await self._stop_task
        await preload(*MEMBER_MODULES, *(STORAGE_MODULES if self._member_options.data_dir else ()))
        start = starter.get() or start_member
        self._ring_member = await start(self._spec, now() + self._timeout)
        self._owner_pid = os.getpid()
        try:
            await super().open()
        except BaseException:
            await self._stop()
            raise

    async def metrics(self) -> str:
        """Return the member's metrics in the Prometheus text format.

        Raises:
            ClusterError: For the same reasons as `status`.
            UsageError: If the node is not open, or the prometheus-client package is not installed.
        """
        await preload(*METRICS_MODULES)
        return await super().metrics()

    async def _stop(self) -> None:
        """Leave all groups and then the ring, so that the other members see a clean departure."""
        try:
            await self._close_objects()
            for group in sorted(self._groups, key=lambda group: group.name):
                with suppress(ClusterError):
                    await group.leave()
        finally:
            self.close()
            if self._stop_task is not None:
                await self._stop_task

    def close(self) -> None:
        """Close all groups. The member then leaves the ring in a background task."""
        super().close()
        member, self._ring_member = self._ring_member, None
        # After a fork, the member belongs to the parent, and the child has no event loop.
        if member is not None and self._owner_pid == os.getpid():
            self._stop_task = asyncio.ensure_future(member.stop())

    async def _member(self) -> ClusterMember:
        """Return the node's own member, since no other node uses its ring."""
        return await self._start_member()

    async def _find_client(self) -> None:
        return None

    @asynccontextmanager
    async def _serve(self, options: ServeOptions) -> AsyncGenerator[Gateway, None]:
        await preload(*GATEWAY_MODULES)
        spec = self._spec
        if options.key_file is None:
            file = None if spec.key_file == NO_KEY_FILE else spec.key_file
            options = options._replace(key_file=file, key=spec.key or None)
        async with super()._serve(options) as gateway:
            yield gateway

    async def _cluster_name(self) -> str:
        return self._spec.name

    async def _member_name(self) -> str:
        """Return this member's entry in the peer list, which outlasts changes of its address."""
        return self._spec.members.local_name or await super()._member_name()

    def _direct_channel(self) -> DirectChannel | None:
        """Return the channel through which replicas confirm their reads."""
        return self._running.direct

    async def _count_nodes(self) -> int:
        """Return the configured size of the cluster."""
        return self._spec.members.count

    async def _open_socket(self) -> socket.socket:
        """Open a socket through which another thread can reach the member."""
        return open_thread_socket(self._running.connect())

    async def _open_connection(self, deadline: float) -> Connection:
        """Open a connection to the member and complete its handshake. Each group has its own."""
        connection = StreamConnection(self._running.connect())
        await handshake(connection, deadline)
        return connection

    @property
    def _running(self) -> RunningMember:
        if self._ring_member is None:
            raise ConnectionLost(
                "the embedded member is not running: open the node with `async with`"
            )
        return self._ring_member
