"""The two ways to become a client: `connect` and `shared`."""

from __future__ import annotations

import os
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Unpack

from unisono._base.errors import UsageError
from unisono._client.aio.cluster import Cluster
from unisono._client.aio.route import Route
from unisono._client.destination import TIMEOUT_SECONDS, Destination
from unisono._client.url import CREDENTIALS_VARIABLE, TEST_URL_VARIABLE, Options, parse_url
from unisono.replicated._client.member_options import (
    DEFAULT_NAMESPACE,
    IDLE_SECONDS,
    check_storage,
    parse_member_options,
)

if TYPE_CHECKING:
    from ssl import SSLContext


def connect(
    url: str | os.PathLike[str] | None = None,
    *,
    credentials: str | os.PathLike[str] | SSLContext | None = None,
    timeout: float | None = TIMEOUT_SECONDS,
    lease: float | None = None,
    **options: Unpack[Options],
) -> Cluster:
    """Create a client of a cluster. It holds no data and has no vote.

    The URL has one of three forms:

    * `tls://HOST:PORT,HOST:PORT[/NAMESPACE]` names some or all of the members.
    * `unix:PATH[,unix:PATH]` names members on this host. Without a path, it is the socket of the
      current user's `unisono member`.
    * `daemon:[INSTANCE]` is the local daemon, by default that of `UNISONO_INSTANCE` or else the
      system-wide one. It also offers process groups. Objects and locks come from `unisono member
      --daemon`. If the host has no such member, their first use starts one that keeps its data in
      memory, and exits a minute after the last client on any node. That member is meant for
      locks: opening an object on it logs a warning.

    Args:
        url: The cluster's URL, or the path of a daemon's instance directory. The default is the
            environment variable `UNISONO_URL`, or else `daemon:`.
        credentials: For TLS, the file from `unisono auth credentials`, or an `ssl.SSLContext` for
            your own PKI. The default is the file that `UNISONO_CREDENTIALS` names.
        timeout: The deadline of each call, in seconds, except for calls whose purpose is to wait.
            None lets calls on objects wait indefinitely.
        lease: The time within which the locks, ephemeral keys and jobs of this client move on if it
            fails, in seconds. The default is 10, or more on a ring that fails over slowly.
        **options: Settings that may also be given as the URL's query. `namespace` is the one that
            the members must serve, and `member_uid` the user that must own a Unix socket. The rest
            apply to a daemon. `protocol` is "stream", "qb" or "auto". With `reconnect=True`, groups
            rejoin after the daemon restarts and deliver a `Gap`. `start=False` never starts a
            member. One that is started waits for `voters` nodes to form a new cluster (default:
            all), and admits only peers with the key in `key_file` (default: `UNISONO_KEY`, or
            `/etc/unisono-member.key` if it is readable).

    Returns:
        The connection. This function performs no I/O.

    Raises:
        UsageError: If an argument is invalid, or the URL needs credentials and there are none.

    Example:
        >>> async with unisono.connect() as local:
        ...     print(local.admin.node_id, local.admin.protocol)
        1 stream
    """
    target = parse_url(url, options)
    to = Destination(timeout, lease, target.namespace, target.addresses, None, target.member_uid)
    if target.addresses:
        credentials = credentials or os.environ.get(CREDENTIALS_VARIABLE) or None
        return Cluster(Route(to._replace(credentials=credentials)))
    from unisono._client.aio.node import Node
    from unisono._client.daemon_member import DaemonMember

    seconds = timeout or TIMEOUT_SECONDS
    node = Node(
        target.instance, protocol=target.protocol, reconnect=target.reconnect, timeout=seconds
    )
    member = DaemonMember(target)
    to = to._replace(find=member.find, daemon=target, on_open=member.on_open)
    return Cluster(Route(to, node))


def shared(
    name: str,
    *,
    listen: str | None = None,
    advertise: str | None = None,
    peers: Iterable[str] = (),
    size: int | None = None,
    key_file: str | os.PathLike[str] | None = None,
    key: bytes | str | None = None,
    data_dir: str | os.PathLike[str] | None = None,
    in_memory: bool = False,
    namespace: str = DEFAULT_NAMESPACE,
    failover_timeout: float | None = None,
    generation: int = 0,
    idle_timeout: float = IDLE_SECONDS,
    timeout: float | None = TIMEOUT_SECONDS,
    lease: float | None = None,
) -> Cluster:
    """Create a client of the one member that this user's processes on this host share.

    Connecting starts the member as a detached process, unless it is already running. The
    member outlives restarts of the application, is restarted by its clients if it dies, and exits
    some time after the last of them. With only a name, it is a single node that does not use the
    network.

    In a cluster of several hosts, the others need the member's vote even while this process makes
    no calls. It is then started immediately, and a background thread keeps it running.

    Connecting raises ConfigError if the member cannot start, or is running with other settings.

    Args:
        name: The cluster name, which must be the same on all hosts. All programs of this user on
            this host that pass the same name share their data.
        listen: The member's address, as `"HOST:PORT"`. It may be omitted if exactly one of `peers`
            is an address of this host.
        advertise: The address at which the other members reach this one, if it is not `listen`.
        peers: The addresses of all members, including this host's, as `"HOST:PORT"`.
        size: The number of members, if `peers` only names some of them.
        key_file: The file that holds the cluster's key. It is created if it does not exist; copy it
            to the other hosts. A cluster with several members needs this or `key`.
        key: The key itself: 64 hexadecimal digits, or 128 to 4096 bytes. If neither this nor
            `key_file` is given, the environment variable `UNISONO_KEY` is used.
        data_dir: The directory in which the member stores the data. A single node defaults to one
            in `~/.unisono`. Without a writable home, or with `UNISONO_RUNTIME_DIR`, it logs a
            warning and uses memory instead. Several members need this or `in_memory`.
        in_memory: Whether to keep the data in memory only. It is then at risk whenever a majority
            of the members restarts.
        namespace: Separates applications that share a cluster.
        failover_timeout: How long a member may be silent before the others continue without it, in
            seconds. See `embedded`.
        generation: Raise this to roll out other settings or a new release of Unisono. A client
            replaces a member of a lower generation, and accepts one of a higher generation
            whatever its settings.
        idle_timeout: How long the member keeps running without clients on any host, in seconds.
        timeout: The deadline of each call, in seconds, including any start of the member.
        lease: The time within which this process's locks, ephemeral keys and jobs move on if it
            fails, in seconds. See `connect`.

    Returns:
        The connection.

    Raises:
        UsageError: If an argument is invalid. The member checks the addresses and the key.

    Example::

        async with unisono.shared("shop") as cluster:
            visits = await cluster.open("visits", unisono.Counter)
            await visits.add()
    """
    from unisono.replicated._client.shared.launcher import Launcher, supervise
    from unisono.replicated._client.shared.settings import create_settings

    if isinstance(peers, str):
        raise UsageError(f"peers must be a list of addresses, got the string {peers!r}")
    peers = sorted(peers)
    directory = parse_member_options(data_dir, namespace, None).data_dir
    check_storage(size or len(peers), directory, in_memory=in_memory)
    given = {
        "listen": listen,
        "advertise": advertise,
        "peers": ",".join(peers) or None,
        "size": size,
        "key_file": None if key_file is None else Path(key_file).absolute(),
        "data_dir": directory,
        "in_memory": in_memory or None,
        "namespace": namespace,
        "failover_timeout": None if failover_timeout is None else float(failover_timeout),
    }
    settings = create_settings(name, given, key, generation, idle_timeout)
    if url := os.environ.get(TEST_URL_VARIABLE):
        return connect(url, timeout=timeout, lease=lease)
    to = Destination(timeout, lease, member_uid=os.geteuid(), find=Launcher(settings).find)
    if (size or len(peers)) > 1:
        to = to._replace(on_session=partial(supervise, settings))
    return Cluster(Route(to))
