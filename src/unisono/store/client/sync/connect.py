# Generated from ../aio/connect.py by tools/generate_blocking.py.
"""`connect`, which creates a client of the members or of a daemon."""

from __future__ import annotations

import os
from datetime import timedelta
from typing import TYPE_CHECKING, Unpack

from unisono._base.durations import to_seconds
from unisono.store.client.sync.cluster import Cluster
from unisono.store.client.sync.route import Route
from unisono.store.client.url import (
    CREDENTIALS_VARIABLE,
    DEFAULT_TIMEOUT,
    TIMEOUT_SECONDS,
    Destination,
    Options,
    resolve_url,
)

if TYPE_CHECKING:
    from ssl import SSLContext


def connect(
    url: str | os.PathLike[str] | None = None,
    *,
    credentials: str | os.PathLike[str] | SSLContext | None = None,
    timeout: float | timedelta | None = DEFAULT_TIMEOUT,
    lease: float | timedelta | None = None,
    **options: Unpack[Options],
) -> Cluster:
    """Create a client of a cluster. It holds no data and has no vote.

    The URL is the same as for the commands and the adapters, for example `unisono://HOST:PORT,...`
    or `unix:PATH`; docs/reference/urls.md lists all forms. The other arguments override its query.
    A client never starts a member, and never looks for another one if the URL's member is absent.

    Args:
        url: The cluster's URL, or the path of a daemon's instance directory. The default is the
            environment variable `UNISONO_URL`, or else the member in `UNISONO_MEMBER_DATA_DIR`, or
            else `daemon:`. In the last case, calls fail immediately on a host that has neither a
            daemon nor the system's member.
        credentials: For TLS, the file from `unisono auth credentials`, or an `ssl.SSLContext` for
            your own PKI. The default is the file that `UNISONO_CREDENTIALS` names.
        timeout: The deadline of each call, in seconds, except for calls whose purpose is to wait.
            Those have it only until a member has answered for the first time. None lets all calls
            on objects wait indefinitely.
        lease: The time within which the locks, ephemeral keys and jobs of this client move on if it
            fails, in seconds. The default is 10, or more on a ring that fails over slowly.
        **options: The other options of the URL's query: `reads`, `namespace` and `member_uid`, and
            for a daemon `protocol` and `reconnect`. With `reads="leased"`, the primary answers
            reads of objects alone while it has a lease. That saves a round trip, but a primary
            whose clock stands still can serve an old value. Reads under a lock are never leased.

    Returns:
        The connection. This function performs no I/O.

    Raises:
        UsageError: If an argument is invalid, or the URL needs credentials and there are none.

    Example:
        >>> with blocking.connect() as local:
        ...     print(local.admin.node_id, local.admin.protocol)
        1 stream
    """
    target = resolve_url(url, options)
    timeout = target.choose_timeout(to_seconds(timeout))
    lease = target.lease if lease is None else to_seconds(lease)
    credentials = credentials or target.credentials or os.environ.get(CREDENTIALS_VARIABLE) or None
    if not target.has_daemon:
        return Cluster(Route(Destination(timeout, lease, target, credentials)))
    from unisono.engine.client.sync.node import Node

    seconds = timeout or TIMEOUT_SECONDS
    node = Node(
        target.instance, protocol=target.protocol, reconnect=target.reconnect, timeout=seconds
    )
    return Cluster(Route(Destination(timeout, lease, target), node))
