"""Makes this host current and acquires VMs for it; see `unisono.fencing.core.tenure`."""

import asyncio
from contextlib import suppress
from typing import Final

from unisono._base.errors import CommitUnknown, UsageError
from unisono.fencing.core.decision import PowerState, Presence
from unisono.fencing.core.operations import Standing, StoreRequest
from unisono.fencing.daemon.host_group import HostGroup

ACQUIRE_SECONDS_MAX: Final = 8.0
"""How long a VM's start may wait for the cluster, for example for a new ring."""
RETRY_SECONDS: Final = 1.0
_REMEDIES: Final = {
    Presence.MEMBER: "check the log of its unisono-fenced, and its state directory",
    Presence.NO_DAEMON: "start unisono-fenced there, with the same cluster.key_file",
}


class Acquisition:
    """One attempt to acquire a VM. Without one, it makes this host's report durable."""

    def __init__(self, group: HostGroup, identity: str = "") -> None:
        self._group = group
        self._identity = identity
        self._stored_by: set[int] = set()

    async def run(self) -> None:
        """Return once it has succeeded; raise UsageError with the reason, or CommitUnknown."""
        try:
            async with asyncio.timeout(ACQUIRE_SECONDS_MAX):
                while not await self._attempt():
                    await self._group.next_change(RETRY_SECONDS)
        except TimeoutError:
            raise UsageError(self._group.unavailable_reason or self._explain()) from None

    async def _attempt(self) -> bool:
        group, cluster, identity = self._group, self._group.cluster, self._identity
        await group.announce()
        if group.unavailable_reason:
            return False
        if cluster.is_sole_holder(identity):
            return True
        if cluster.find_missing(cluster.present, identity):
            return False
        wanted = {identity, *cluster.records.machines.find_held(cluster.node, [PowerState.OFF])}
        if not await self._write():
            return False
        wanted &= cluster.records.machines.find_held(cluster.node) - cluster.tenure.held
        cluster.tenure.held |= {
            each for each in wanted if not cluster.find_missing(self._stored_by, each)
        }
        cluster.tenure.standing = Standing.CURRENT
        group.local.is_stale.set()
        return True

    async def _write(self) -> bool:
        """Wait until enough hosts have stored the table; return False if the view changes first."""
        group, cluster = self._group, self._group.cluster
        request, view = StoreRequest(next(cluster.request_ids)), cluster.records.view
        self._stored_by = cluster.stored_by[request.request_id] = set()
        try:
            await group.commit(request)
            while cluster.records.view == view and not group.unavailable_reason:
                if not cluster.find_missing(self._stored_by, self._identity):
                    return True
                await group.next_message(RETRY_SECONDS)
        finally:
            del cluster.stored_by[request.request_id]
        return False

    def _explain(self) -> str:
        cluster = self._group.cluster
        for nodes in (cluster.present, self._stored_by or cluster.present):
            for host in cluster.find_missing(nodes, self._identity):
                confirm = f"run `unisono fence confirm {host.name}` if it is off"
                remedy = _REMEDIES.get(cluster.find_presence(host), confirm)
                return f"{host.name} has neither consented nor been fenced: {remedy}"
        return self._group.file.error or "the cluster daemon or the disk is not responding"


async def keep_current(group: HostGroup) -> None:
    """Make this host current, and acquire the VMs that it owns, whenever that is possible."""
    cluster = group.cluster
    while True:
        wanted = cluster.records.machines.find_held(cluster.node, [PowerState.OFF])
        wanted -= cluster.tenure.held
        if cluster.tenure.standing is not Standing.CURRENT:
            wanted.add("")
        missing = (cluster.find_missing(cluster.present, each) for each in wanted)
        if group.unavailable_reason or all(missing):
            await group.next_change(RETRY_SECONDS)
        else:
            with suppress(CommitUnknown, UsageError):
                await Acquisition(group).run()
            await asyncio.sleep(RETRY_SECONDS)
