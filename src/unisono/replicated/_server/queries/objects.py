"""The deletion of a `writes="always"` object. Any other is deleted by a write."""

from unisono.replicated._server.gateway.write_permissions import authorize_deletion
from unisono.replicated._server.queries import Need, Query, answers


@answers("objects", "can_discard", needs=Need.WRITE)
async def _check(query: Query) -> None:
    await query.member.discards.require_all_members()


@answers("objects", "discard", needs=Need.WRITE)
async def _discard(query: Query) -> bool:
    authorize_deletion(query)
    return await query.member.discards.delete(query.name)
