"""The implementation of `unisono.blocking.embedded`.

The member runs on a background event loop. The client and each group reach it through socket pairs.
"""

from __future__ import annotations

import atexit
import os
import socket
from collections.abc import Callable, Generator, Iterable
from contextlib import closing, contextmanager, suppress
from datetime import timedelta
from typing import Any

from unisono._base.errors import ClusterError, ConnectionLost, UsageError
from unisono._os import forks, native
from unisono._os.socket_driver import RawSocket
from unisono.engine.client.sync.backend import StreamConnection
from unisono.engine.client.sync.node import Node
from unisono.engine.client.sync.session import handshake
from unisono.store.client.destination import TIMEOUT_SECONDS
from unisono.store.client.member_options import DEFAULT_NAMESPACE
from unisono.store.client.remote.dial import BackgroundCall, Dialer, PlainStream, Steps
from unisono.store.client.sync import driver
from unisono.store.client.sync.cluster import Cluster
from unisono.store.client.sync.route import Route
from unisono.store.embedded import api
from unisono.store.embedded.loop_thread import LoopThread
from unisono.store.embedded.node import EmbeddedNode
from unisono.store.embedded.route import EmbeddedRoute
from unisono.store.embedded.running_member import open_thread_socket
from unisono.store.server.clients import ServeOptions
from unisono.store.server.member import Member


def embedded(
    name: str | os.PathLike[str],
    *,
    listen: str | None = None,
    advertise: str | None = None,
    peers: Iterable[str] = (),
    size: int | None = None,
    key_file: str | os.PathLike[str] | None = None,
    key: bytes | str | None = None,
    data_dir: str | os.PathLike[str] | None = None,
    voters: int | None = None,
    serve: Iterable[str] = (),
    namespace: str = DEFAULT_NAMESPACE,
    failover_timeout: float | timedelta | None = None,
    reconnect: bool = True,
    timeout: float | timedelta | None = TIMEOUT_SECONDS,
    lease: float | timedelta | None = None,
) -> Cluster:
    """Run a member inside this process, and create a client of it.

    An embedded member needs no daemon, root privileges or configuration file. It starts when the
    `with` block is entered and leaves the cluster when the block exits. It runs in a background
    thread, so the application is free to block.

    Entering the block waits until the member is in a ring, which need not have a majority yet. It
    raises UsageError if the local address cannot be determined, ConfigError if the address or key
    file cannot be used, StorageError if `data_dir` cannot be used, and UnisonoError if no ring
    forms within `timeout`.

    Args:
        name: The cluster name, which must be the same on all members. With a `daemon:` URL or the
            path of an instance directory, the member uses that daemon's ring instead of its own,
            and a key is optional. A process can run one such member for each namespace.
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
            is created if necessary. Without one, only process groups and `replicate` are available,
            and the first use of an object or a lock raises UsageError.
        voters: The number of members that vote, by default one for each node. A new cluster starts
            once all of them are present; afterwards a majority is enough.
        serve: Where to accept other clients: `"unix:PATH"`, or `"HOST:PORT"` for TLS. `Admin.serve`
            has further options.
        namespace: Separates applications that share a cluster. Each has its own objects and locks.
        failover_timeout: How long a member may be silent before the others continue without it,
            in seconds, from 0.2 to 3. It rejoins as soon as it responds again. None selects 0.4,
            plus 0.07 or more per member over five. 0 tolerates pauses of up to 6.6 seconds, and
            stalls the cluster for as long. If the members differ, the most tolerant value applies.
            Beyond five members, the limits of 3 and 6.6 seconds grow by 0.65 and 1.43 for each.
        reconnect: Whether the member and the groups survive a restart of their daemon, if any.
        timeout: The deadline of each call, and for starting the member, in seconds.
        lease: The time within which this process's locks, ephemeral keys and jobs move on if it
            fails, in seconds. See `connect`.

    Returns:
        The connection, whose member is not running yet.

    Raises:
        UsageError: If an argument is invalid, or a required one is missing.

    Example:
        >>> with blocking.embedded("shop", data_dir="shop-data") as member:
        ...     counts = member.open("counts", blocking.Dict[str, int])
        ...     print(counts.increment("apples", 3))
        3
    """
    cluster = api.embedded(
        name,
        listen=listen,
        advertise=advertise,
        peers=peers,
        size=size,
        key_file=key_file,
        key=key,
        data_dir=data_dir,
        voters=voters,
        serve=serve,
        namespace=namespace,
        failover_timeout=failover_timeout,
        reconnect=reconnect,
        timeout=timeout,
        lease=lease,
    )
    assert isinstance(cluster._route, EmbeddedRoute)
    return Cluster(_ThreadRoute(cluster._route))


# Handlers run in reverse order, and clients must leave before the members in this process do.
atexit.register(driver._say_goodbye)


class _PairDialer(Dialer):
    def __init__(self, accept: Callable[[socket.socket], None]) -> None:
        super().__init__(None, None)
        self._accept = accept

    def connect(
        self, address: str, turn: int, opened: list[socket.socket], *, renews: bool
    ) -> Steps[RawSocket]:
        ours, theirs = socket.socketpair()
        opened.append(ours)
        for end in (ours, theirs):
            end.setblocking(False)  # gevent's sockets ignore SOCK_NONBLOCK

        def hand_over() -> None:
            with theirs:
                self._accept(theirs)

        yield from BackgroundCall(hand_over).wait()
        return PlainStream(ours)


class _ThreadRoute(Route):
    node: Node

    def __init__(self, inner: EmbeddedRoute) -> None:
        ring = inner.node
        if isinstance(ring, EmbeddedNode):
            node: Node = _ThreadNode(ring, self)
        else:
            node = Node(
                ring._directory,
                protocol=ring.protocol,
                reconnect=ring._reconnect,
                timeout=ring._timeout,
            )
        super().__init__(inner.destination, node)
        self._inner = inner
        self._loop: LoopThread | None = None
        self._loop_lock = native.new_rlock()
        forks.watch(self)

    def _connect(self) -> None:
        loop = self._loop = LoopThread(self._inner.close)
        self.session.before_call = loop.check_may_wait
        loop.run(self._inner.open)
        self.member = self._inner.member
        self.node.ensure_open()

    def close(self) -> None:
        """Close the client, and then stop the member and its event loop."""
        try:
            super().close()
        finally:
            self._stop_loop()

    def _stop_loop(self) -> None:
        forks.check()
        with self._loop_lock:
            loop, self._loop, self.member = self._loop, None, None
        if loop is not None:
            with closing(loop), suppress(ConnectionLost):  # a forked child has nothing to close
                loop.run(self._inner.close)

    def disown(self) -> None:
        """Replace the lock in a forked child, where the thread that holds it does not exist."""
        self._loop_lock = native.new_rlock()

    def _get_loop(self) -> LoopThread:
        if self._loop is None:
            raise UsageError(self.destination.explain_missing_member())
        return self._loop

    def _create_dial(self) -> Dialer:
        return _PairDialer(lambda stream: self._get_loop().run(self._inner.accept, stream))

    def call_member(self, work: Callable[[Member], Any]) -> Any:
        return self._get_loop().run(self._inner.call_member, work)

    @contextmanager
    def serve(self, options: ServeOptions) -> Generator[None, None, None]:
        loop, serving = self._get_loop(), self._inner.serve(options)
        loop.run(serving.__aenter__)
        try:
            yield
        finally:
            with suppress(ConnectionLost):  # the member has stopped, or this is a forked child
                loop.run(serving.__aexit__, None, None, None)


class _ThreadNode(Node):
    def __init__(self, ring: EmbeddedNode, route: _ThreadRoute) -> None:
        super().__init__(None, protocol="stream", reconnect=False, timeout=ring._timeout)
        self._ring = ring
        self._route = route

    def close(self) -> None:
        """Leave all groups, so that the other members see a clean departure."""
        for group in sorted(self._groups, key=lambda group: group.name):
            with suppress(ClusterError):
                group.leave()
        super().close()

    def _open_connection(self, deadline: float) -> StreamConnection:
        async def dial() -> socket.socket:
            return open_thread_socket(self._ring._running)

        loop = self._route._get_loop()
        connection = StreamConnection(loop.run(dial, undo=socket.socket.close))
        handshake(connection, deadline)
        return connection
