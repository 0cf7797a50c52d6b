"""The implementation of `unisono.embedded`."""

from __future__ import annotations

import os
from collections.abc import Iterable
from datetime import timedelta

from unisono._base.durations import to_seconds
from unisono._base.errors import UsageError
from unisono.store.client.aio.cluster import Cluster
from unisono.store.client.member_options import DEFAULT_NAMESPACE
from unisono.store.client.url import TIMEOUT_SECONDS, Destination
from unisono.store.embedded.route import EmbeddedRoute
from unisono.store.embedded.server import Server


def embedded(
    name: str | os.PathLike[str],
    *,
    listen: str | None = None,
    advertise: str | None = None,
    peers: Iterable[str] = (),
    size: int | None = None,
    key_file: str | os.PathLike[str] | None = None,
    key: bytes | str | None = None,
    insecure: bool = False,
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
    `async with` block is entered and leaves the cluster when the block exits. It runs on the
    current event loop, which the application must not block.

    Entering the block waits until the member is in a ring, which need not have a majority yet. It
    raises UsageError if the local address cannot be determined, ConfigError if the address or key
    file cannot be used, StorageError if `data_dir` cannot be used, and UnisonoError if no ring
    forms within `timeout`. If entering is cancelled, the member is stopped.

    A member refuses to create a new store in two cases: its Unix socket has served another store,
    or a name in `peers` may cover several members and `size` is not set. The first call then
    raises StorageError.

    Args:
        name: The cluster name, which must be the same on all members. With a `daemon:` URL or the
            path of an instance directory, the member uses that daemon's ring instead of its own,
            and with `data_dir` it needs a key. A process can run one for each namespace.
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
        key_file: The file that holds the cluster's shared key. Required if the cluster has more
            than one member, and created if it does not exist, except on a daemon's ring. Copy it to
            the other hosts, because members with a different key are rejected.
        key: The key itself, in place of `key_file`: 64 hexadecimal digits, or 128 to 4096 bytes.
            If neither is given, the environment variable `UNISONO_KEY` is used.
        insecure: Whether to run on a daemon's ring without a key. Every user that any of the
            daemons admits can then read and change all objects and locks.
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
        >>> async with unisono.embedded("shop", data_dir="shop-data") as member:
        ...     counts = await member.open("counts", unisono.Dict[str, int])
        ...     print(await counts.increment("apples", 3))
        3
    """
    timeout, lease = to_seconds(timeout), to_seconds(lease)
    server = Server(
        name,
        listen=listen,
        advertise=advertise,
        peers=peers,
        size=size,
        key_file=key_file,
        key=key,
        insecure=insecure,
        data_dir=data_dir,
        voters=voters,
        namespace=namespace,
        failover_timeout=to_seconds(failover_timeout),
        reconnect=reconnect,
        timeout=timeout,
    )
    addresses = (serve,) if isinstance(serve, str) else tuple(serve)
    if addresses and data_dir is None:
        raise UsageError(
            "`serve` needs `data_dir`, the directory in which the member stores its data"
        )
    return Cluster(EmbeddedRoute(Destination(timeout, lease), server, addresses))
