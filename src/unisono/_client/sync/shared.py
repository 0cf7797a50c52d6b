"""The implementation of `unisono.blocking.shared`."""

from __future__ import annotations

import os
from collections.abc import Iterable

from unisono._client.sync.remote import Client
from unisono.replicated._client.member_options import DEFAULT_NAMESPACE
from unisono.replicated._client.remote.client import TIMEOUT_SECONDS
from unisono.replicated._client.shared import client as aio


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
    namespace: str = DEFAULT_NAMESPACE,
    failover_timeout: float | None = None,
    generation: int = 0,
    idle_timeout: float = aio.IDLE_SECONDS,
    timeout: float = TIMEOUT_SECONDS,
) -> Client:
    """Create a blocking client of the member that this user's processes on this host share.

    Opening the client starts the member as a detached process, unless it is already running. The
    member outlives restarts of the application, is restarted by its clients if it dies, and exits
    some time after the last of them. With only a name, it is a single node that keeps its data in
    memory and does not use the network.

    Create the client once, at module level. It works in threads, greenlets and forked children.
    Opening raises ConfigError if the member cannot start, or is running with other settings.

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
        data_dir: The directory in which the member stores the data. None keeps it in memory.
        namespace: Separates applications that share a cluster.
        failover_timeout: How long a member may be silent before the others continue without it, in
            seconds. See `embedded`.
        generation: Raise this to roll out other settings or a new release of Unisono. A client
            replaces a member of a lower generation, and accepts one of a higher generation
            whatever its settings.
        idle_timeout: How long the member keeps running without clients, in seconds.
        timeout: How long opening waits for the member to start, in seconds.

    Returns:
        A client, which connects when it is opened or first used.

    Raises:
        UsageError: If an argument is invalid. The member checks the addresses and the key.

    Example::

        node = blocking.shared("shop")
        visits = node.replicated("visits", replicated.Counter)
        visits.add()
    """
    template = aio.shared(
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
        generation=generation,
        idle_timeout=idle_timeout,
        timeout=timeout,
    )
    return Client(template)
