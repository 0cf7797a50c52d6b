# Generated from ../aio/connect.py by tools/generate_blocking.py.
"""`connect`, which creates a client of the members or of a daemon."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Unpack

from unisono._client.destination import TIMEOUT_SECONDS, Destination
from unisono._client.sync.cluster import Cluster
from unisono._client.sync.route import Route
from unisono._client.url import CREDENTIALS_VARIABLE, Options, parse_url
from unisono.replicated._client.member_options import DEFAULT_NAMESPACE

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
      --daemon`.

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
            rejoin after the daemon restarts and deliver a `Gap`.

    Returns:
        The connection. This function performs no I/O.

    Raises:
        UsageError: If an argument is invalid, or the URL needs credentials and there are none.

    Example:
        >>> with blocking.connect() as local:
        ...     print(local.admin.node_id, local.admin.protocol)
        1 stream
    """
    target = parse_url(url, options)
    to = Destination(timeout, lease, target.namespace, target.addresses, None, target.member_uid)
    if target.addresses:
        credentials = credentials or os.environ.get(CREDENTIALS_VARIABLE) or None
        return Cluster(Route(to._replace(credentials=credentials)))
    from unisono._client.discovery import find_instance, member_socket
    from unisono._client.sync.node import Node

    seconds = timeout or TIMEOUT_SECONDS
    node = Node(
        target.instance, protocol=target.protocol, reconnect=target.reconnect, timeout=seconds
    )
    path = member_socket(find_instance(target.instance), target.namespace or DEFAULT_NAMESPACE)
    to = to._replace(addresses=(f"unix:{path.absolute()}",), daemon=target)
    return Cluster(Route(to, node))
