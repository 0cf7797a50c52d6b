"""What clients learn about the locks of others."""

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

from unisono.store.wire.values import decode_for_display


class LockHolder(NamedTuple):
    """A holder of a lock, as returned by `Lock.holders`.

    Example:
        >>> async with cluster.lock("api", value="10.0.0.1:8000") as lock:
        ...     (holder,) = await lock.holders()
        ...     print(holder.value, holder.token == lock.token)
        10.0.0.1:8000 True
    """

    token: int
    """The holder's fencing token."""
    value: Any
    """The `value` that the holder has passed to `Cluster.lock`, such as its address."""
    node_id: int
    """The node of the member through which it has asked for the lock."""
    pid: int
    """Its process ID on `host`. Over TCP, this is what the client has reported."""
    is_broken: bool
    """Whether `break_lock` has asked the holder to stop."""
    client: str
    """The name in its credentials, ``unix:USER``, or `(embedded)` in a member's own process."""
    host: str
    """The IP address from which it has connected, or else the name of its member's host."""


class LockInfo(NamedTuple):
    """A lock that is held or awaited, as returned by `cluster.admin.locks`.

    Example:
        >>> async with cluster.lock("prices", shared=True), cluster.lock("prices", shared=True):
        ...     for info in await cluster.admin.locks():
        ...         print(info.name, info.mode, len(info.holders), info.waiters)
        prices shared 2 0
    """

    name: str
    """The name of the lock."""
    mode: Literal["exclusive", "shared", "semaphore"]
    """How the lock is held or, if it has no holder, what its first waiter asks for."""
    permits: int
    """The number of permits of a semaphore, or 1 for a lock."""
    holders: tuple[LockHolder, ...]
    """The holders, oldest first. At most 4,096 are listed."""
    waiters: int
    """The number of requests that are waiting."""


def to_holders(rows: Sequence[Any]) -> list[LockHolder]:
    """Convert a member's answer. A malformed value is left as bytes."""
    return [LockHolder(token, decode_for_display(data), *rest) for token, data, *rest in rows]


def to_info(row: Sequence[Any]) -> LockInfo:
    """Convert a row of a member's list of locks."""
    name, permits, is_shared, holders, waiters = row
    return LockInfo(
        name.decode(errors="backslashreplace"),
        "shared" if is_shared else "semaphore" if permits > 1 else "exclusive",
        permits,
        tuple(to_holders(holders)),
        waiters,
    )
