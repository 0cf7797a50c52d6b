"""Listing and breaking locks."""

from unisono.store.client.aio.session import Session
from unisono.store.client.lock_checks import KIND, check_name
from unisono.store.wire.lock_info import LockInfo, to_info


async def list_locks(session: Session, prefix: str) -> list[LockInfo]:
    """Return the locks whose names start with `prefix`, reading one page at a time."""
    start: bytes | None = b""
    found: list[LockInfo] = []
    while start is not None:
        rows, start = await session.read(KIND, check_name(prefix), "list", (start,))
        found += map(to_info, rows)
    return found


async def break_lock(session: Session, name: str, *, force: bool) -> bool:
    """Break the current grants of a lock. Return False if there is none."""
    return bool(await session.command(KIND, check_name(name), "break", (bool(force),), alone=True))
