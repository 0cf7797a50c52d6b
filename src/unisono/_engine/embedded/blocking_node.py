"""The implementation of `unisono.blocking.embedded`.

The member runs on the same background event loop as the node's replicated objects. Each group
connects to it through a socket pair.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress

from unisono._base.errors import ClusterError, UsageError
from unisono._client.sync.backend import StreamConnection
from unisono._client.sync.node import TIMEOUT_SECONDS
from unisono._client.sync.object_node import Node
from unisono._client.sync.session import handshake
from unisono._engine.embedded import node
from unisono.replicated._client.member_options import (
    DEFAULT_NAMESPACE,
)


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
    """Create a blocking node that runs its own cluster member inside this process.

    This is the blocking version of `unisono.embedded`. The member runs in a background thread, so
    the application is free to block. It starts when the `with` block is entered and leaves the
    cluster when the block exits. Entering the block raises the same exceptions as for
    `unisono.embedded`.

    Args:
        name: The cluster name, which must be the same on all members.
        listen: This member's address, as `"HOST:PORT"`. It may be omitted if exactly one of `peers`
            is an address of this host. With no address at all, the member is a cluster of its own
            and does not use the network.
        advertise: The address at which the other members reach this one, if that is a published
            port or a translated address. It stands for this member in `peers`. `listen` is then
            only bound, and defaults to the same port on all interfaces.
        peers: The addresses of all members, including this one, as `"HOST:PORT"`. All members must
            use the same list, unless `size` is given.
        size: The maximum number of simultaneous members, for a cluster whose members change.
            `peers` then only needs to name some of them.
        key_file: The file that holds the cluster's shared key. It is created if it does not exist,
            and is required if the cluster has more than one member.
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
        reconnect: Ignored; accepted for compatibility with `connect`.
        timeout: Maximum time for starting the member, and for joining, leaving and queries, in
            seconds.

    Returns:
        A node that is not yet open.

    Raises:
        UsageError: If an argument is invalid, or a required one is missing.

    Example:
        >>> with blocking.embedded("shop", listen="127.0.0.1:17402") as member:
        ...     counts = member.replicated("counts", replicated.Dict)
        ...     counts.set("apples", 3)
        ...     counts.get("apples")
        3
    """
    async_node = node.embedded(
        name,
        listen=listen,
        advertise=advertise,
        peers=peers,
        size=size,
        key_file=key_file,
        key=key,
        data_dir=data_dir,
        namespace=namespace,
        failover_timeout=failover_timeout,
        reconnect=reconnect,
        timeout=timeout,
    )
    assert isinstance(async_node, node.EmbeddedNode)
    return EmbeddedNode(async_node)


class EmbeddedNode(Node):
    """A blocking node backed by a member in this process."""

    __slots__ = ("_is_opening", "_async_node")

    def __init__(self, async_node: node.EmbeddedNode) -> None:
        super().__init__(
            None, protocol="stream", reconnect=async_node._reconnect, timeout=async_node._timeout
        )
        self._async_node = async_node
        self._is_opening = False

    def open(self) -> None:
        """Start the member and wait until it has formed a ring.

        Raises:
            UsageError: If the node is already open or its own address cannot be determined.
            ConfigError: If the address or the key file cannot be used.
            StorageError: If the data directory cannot be used.
        """
        if self._background is not None:
            raise UsageError("the node is already open")
        self._is_opening = True
        try:
            super().open()
        except BaseException:
            self.close()
            raise
        finally:
            self._is_opening = False

    def close(self) -> None:
        """Leave all groups and then the ring, so that the other members see a clean departure."""
        for group in sorted(self._groups, key=lambda group: group.name):
            with suppress(ClusterError):
                group.leave()
        super().close()

    def _open_connection(self, deadline: float) -> StreamConnection:
        """Open a connection to the member and complete its handshake. Each group has its own."""
        loop, _ = self._open_async_node()
        connection = StreamConnection(loop.run(self._async_node._open_socket))
        handshake(connection, deadline)
        return connection

    def _create_async_node(self) -> node.EmbeddedNode:
        if not self._is_opening:
            _ = self._control_connection  # raises UsageError unless the node is open
        return self._async_node
