"""Listing and breaking locks."""

from __future__ import annotations

from typing import Literal, NamedTuple

from unisono._base.ids import NodeId, Pid
from unisono._base.values import Member
from unisono.replicated._client.lock_checks import check_name
from unisono.replicated._client.locks import GetClient
from unisono.replicated._state.lock_messages import LOCKS, Break, Holder, LockRow


class LockHolder(NamedTuple):
    """A holder of a lock, as listed in a `LockInfo`.

    Example:
        >>> async with node.lock("report") as lock:
        ...     (info,) = await node.locks()
        ...     print(info.holders[0].token == lock.token)
        True
    """

    member: Member
    """The holder's process. A remote client appears with the node ID of the member that it used."""
    token: int
    """The holder's fencing token."""
    is_client: bool
    """Whether the holder is a remote client, whose process may be on another host."""
    is_broken: bool
    """Whether `break_lock` has told the holder to stop."""


class LockInfo(NamedTuple):
    """A lock or semaphore that is held or awaited, as returned by `Node.locks`.

    Example:
        >>> async with node.lock("prices", shared=True), node.lock("prices", shared=True):
        ...     for info in await node.locks():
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


async def list_locks(get_client: GetClient, prefix: str) -> list[LockInfo]:
    """Return the locks whose names start with `prefix`, reading one page at a time."""
    key = LOCKS + check_name(prefix)
    coordinator = await (await get_client()).open()
    start: str | None = key
    found: list[LockInfo] = []
    while start is not None:
        page = await coordinator.query(key, start, is_exact=False)
        found += map(_to_info, page.rows)
        start = page.next
    return found


async def break_lock(get_client: GetClient, name: str, *, force: bool) -> bool:
    """Break the grants that exist now, but no later one. Return False if there is none."""
    key = LOCKS + check_name(name)
    coordinator = await (await get_client()).open()
    page = await coordinator.query(key, key, is_exact=True)
    is_held = any(row.holders for row in page.rows)
    if is_held:
        await coordinator.commit(Break(key, page.token, bool(force)))
    return is_held


def _to_info(row: LockRow) -> LockInfo:
    holders = tuple(map(_to_holder, row.holders))
    info = LockInfo(row.name.removeprefix(LOCKS), "exclusive", row.permits, holders, row.waiters)
    if row.permits > 1:
        return info._replace(mode="semaphore")
    return info._replace(mode="shared") if row.is_shared else info


def _to_holder(holder: Holder) -> LockHolder:
    node, pid = holder.process
    return LockHolder(
        Member(NodeId(node), Pid(pid)), holder.token, holder.is_remote, holder.is_broken
    )
