"""Queries of the lease table. They reveal neither a lease's owner nor what it holds."""

from unisono.replicated._server.queries import Need, Query, answers
from unisono.replicated._state.leases import ENDED


@answers("leases", "get", needs=Need.ANYONE)
def get_seconds(query: Query, lease: int) -> float | None:
    """Return the length of a lease, or None if it has ended."""
    record = query.catalog.leases.find(lease)
    return None if record is None else record.seconds


@answers("leases", "ended", needs=Need.ANYONE)
async def wait_for_end(query: Query, lease: int) -> None:
    """Wait until a lease has ended."""
    while query.catalog.leases.find(lease):
        await query.changed((ENDED, lease))


@answers("leases", "sync", needs=Need.ANYONE)
def pass_barrier(_query: Query) -> None:
    """Do nothing besides the read barrier."""
