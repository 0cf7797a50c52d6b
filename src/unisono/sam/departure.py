"""Lets short-lived members leave without taking the majority away from those that still need it.

When the same job is started on three nodes, the last one needs the vote of a process whose own job
has already finished. Members publish their progress as parties of two barriers that never open,
because the lock table drops a party when its process leaves.
"""

import asyncio
import random
from contextlib import suppress
from typing import Final

from unisono._base.errors import UnisonoError
from unisono.replicated._client.coordinator import Coordinator
from unisono.replicated._client.leases import Request
from unisono.replicated._server.member import Member

_FINISHED: Final = "unisono.lock/finished"
_LEAVING: Final = "unisono.lock/leaving"
_PARTIES: Final = 2**31
_POLL_SECONDS: Final = 0.1


async def wait_until_dispensable(member: Member, timeout: float | None) -> None:
    """Return once no unfinished member depends on this one's vote. The caller must then leave.

    Args:
        member: The member that has finished its work.
        timeout: How long to wait for the cluster's first answer, in seconds. None means a lease.
    """
    with suppress(UnisonoError, TimeoutError):  # a member that cannot commit helps no other
        if member.driver.core.blocked is not None:
            return
        async with asyncio.timeout(timeout):
            coordinator = await member.locks.try_open()
        if coordinator is None:
            return
        async with asyncio.timeout(timeout or coordinator.lease):
            await _announce(member, coordinator, _FINISHED)
        while not member.locks.lacks_majority:
            async with asyncio.timeout(coordinator.lease):
                if await _try_to_leave(member, coordinator):
                    return
            # The jitter separates two members that keep trying to leave at the same time.
            await asyncio.sleep(random.uniform(1, 2) * _POLL_SECONDS)


async def _announce(member: Member, coordinator: Coordinator, name: str) -> Request:
    """Arrive at a barrier, and wait until that is committed or there is no majority."""
    request = coordinator.arrive(name, _PARTIES)
    while not (request.is_queued or request.end_reason or member.locks.lacks_majority):
        with suppress(TimeoutError):
            async with asyncio.timeout(_POLL_SECONDS):
                await request.wait()
    return request


async def _try_to_leave(member: Member, coordinator: Coordinator) -> bool:
    """Announce the departure and then check it, so that two members cannot rely on each other."""
    while member.driver.core.view is None:
        if member.locks.lacks_majority:
            return True
        await asyncio.sleep(_POLL_SECONDS)
    if _is_needed(member, coordinator):
        return False
    leaving = await _announce(member, coordinator, _LEAVING)
    if not _is_needed(member, coordinator):
        return True
    leaving.release()
    await coordinator.wait_for_release(leaving, coordinator.lease)
    return False


def _is_needed(member: Member, coordinator: Coordinator) -> bool:
    view, table = member.driver.core.view, member.catalog.locks
    if view is None:
        return True
    others = {each.client: each.member for each in view.record.participants}
    me = others.pop(coordinator.client, None)
    configuration = view.record.configuration
    if all(voter.id != me for voter in configuration.voters):
        return False
    staying = {each for key, each in others.items() if key not in table.list_parties(_LEAVING)}
    is_anyone_busy = bool(others.keys() - table.list_parties(_FINISHED))
    has_lagging = bool(view.record.lagging)  # it may be a member that is still joining
    return (is_anyone_busy or has_lagging) and not configuration.has_majority(staying)
