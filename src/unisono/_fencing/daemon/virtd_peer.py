"""fence_virtd's hosts beside ours: this host in their process group, as long as they are replaced.

Interface:   `run` it; `find_owner` and `act` for machines that only they have; `nodes` are theirs.
Corosync:    fence-agents agents/virt/server/cpg-virt.c.
"""

import asyncio
from collections.abc import Callable, Collection, Coroutine
from contextlib import suppress
from typing import Any, Final

import unisono
from unisono._base.errors import ClusterError, UsageError
from unisono._fencing.core.backend import Backend, Outcome, Result
from unisono._fencing.core.virtd_hosts import Job, VirtdHosts

RETRY_SECONDS: Final = 1.0
LOOK_SECONDS: Final = 2.0
ACT_SECONDS_MAX: Final = 20.0


class VirtdPeer:
    """This host in the group `name`."""

    def __init__(self, local: Backend, name: str, tell: Callable[[str], None]) -> None:
        self._local = local
        self._name = name
        self._tell = tell
        self._hosts = VirtdHosts(0)
        self._group: unisono.Group | None = None
        self._tasks: asyncio.TaskGroup | None = None
        self._replied = asyncio.Event()

    @property
    def nodes(self) -> frozenset[int]:
        """All nodes of the group, ours included."""
        return self._hosts.members

    def find_owner(
        self, target: str, ours: frozenset[int], clear: Collection[int] | None
    ) -> int | None:
        """Which of fence_virtd's hosts has this machine, and can say whether it is off."""
        owner = self._hosts.find_owner(target, clear)
        return None if owner in ours else owner

    async def act(self, owner: int, action: int, target: str) -> Result:
        """Have it switched there."""
        number = self._hosts.order(owner, action, target)
        try:
            async with asyncio.timeout(ACT_SECONDS_MAX):
                await self._send()
                while (result := self._hosts.results.get(number)) is None:
                    await self._replied.wait()
                return result
        except TimeoutError:
            return Result(Outcome.SILENT, f"fence_virtd on node {owner} does not answer")
        finally:
            self._hosts.forget(number)

    async def run(self, instance: str | None) -> None:
        """Until cancelled; joins again whenever the cluster's daemon returns."""
        while True:
            with suppress(ClusterError):
                async with unisono.connect(instance, reconnect=True) as node:
                    self._hosts = VirtdHosts(node.node_id)
                    async with node.group(self._name) as self._group, asyncio.TaskGroup() as tasks:
                        self._tasks = tasks
                        self._spawn(self._look())
                        await self._receive(self._group)
            self._hosts.on_view(())
            await asyncio.sleep(RETRY_SECONDS)

    async def _receive(self, group: unisono.Group) -> None:
        async for event in group:
            match event:
                case unisono.View(members=members):
                    self._hosts.on_view({member.node_id for member in members})
                case unisono.Message(sender=sender, data=data):
                    self._hosts.receive(data, sender.node_id)
            while self._hosts.jobs:
                self._spawn(self._do(self._hosts.jobs.popleft()))
            await self._send()
            self._replied.set()
            self._replied.clear()

    async def _look(self) -> None:
        """Tell what runs here when it has changed."""
        while True:
            self._hosts.set_machines(await self._local.inventory())
            with suppress(ClusterError):  # then with the next request of one of theirs
                await self._send()
            await asyncio.sleep(LOOK_SECONDS)

    async def _do(self, job: Job) -> None:
        """fence_virtd on another host wants it."""
        result = await self._local.act(job.order.action, job.order.machine)
        self._tell(f"{job.order.machine} for fence_virtd on {job.node}: {result.outcome.value}")
        self._hosts.reply(job, result)
        await self._send()

    async def _send(self) -> None:
        if self._group is not None:
            await self._group.send_many(self._hosts.drain())

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        async def do() -> None:
            with suppress(ClusterError, UsageError):  # the group is joined again, and all told anew
                await work

        assert self._tasks is not None
        self._tasks.create_task(do())
