"""Cluster mode: the hosts answer as one, and "off" is said only when it is certain everywhere.

Interface:   `ClusterBackend` is a `Backend` around the local one; its `group` runs beside.
Invariants:  `unisono._fencing.core` decides everything. Before an answer one more message has gone round:
             this host had quorum, and had missed nothing.
"""

import asyncio
import secrets
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

from unisono._base.config.grammar import shown
from unisono._base.errors import CommitUnknown, UsageError
from unisono._fencing.core.backend import Backend, Inventory, Outcome, Result
from unisono._fencing.core.decision import Decision, Step
from unisono._fencing.core.inquiry import Inquiry
from unisono._fencing.core.operations import Pass
from unisono._fencing.daemon.host_group import HostGroup
from unisono._fencing.daemon.virtd_peer import VirtdPeer
from unisono._fencing.limits import FENCING_REQUESTS_REMEMBERED_MAX
from unisono._fencing.wire.protocol import DEVSTATUS, OFF, ON, REBOOT, STATUS

SAY_SECONDS_MAX: Final = 3.0
"""A host that has not answered a question by then does not answer it."""
ACT_SECONDS_MAX: Final = 20.0
"""A host that has not switched a machine off by then has failed."""
REQUEST_SECONDS_MAX: Final = 25.0
"""Less than agents wait for an answer, which is 30 s by default."""
PREVIEW_SECONDS_MAX: Final = 8.0
"""Then the agent's next repetition gets its chance: an old request is not carried out any more."""
RETRY_SECONDS: Final = 1.0
ABOUT_ONE: Final = (OFF, REBOOT, ON, STATUS)
"""Actions that are about one machine."""


class ClusterBackend:
    """What listeners ask on each host."""

    def __init__(self, local: Backend, group: HostGroup, virtd: VirtdPeer | None = None) -> None:
        """`virtd`: hosts with fence_virtd that are asked, too."""
        self.unknown_is_off = False
        """Whether a machine that no host has ever had counts as off, as with fence_virtd."""
        self.start_on_reboot = False
        """Whether a machine that is off after a reboot is started."""
        self._local = local
        self._virtd = virtd
        self._group = group
        self._passed: dict[str, int] = {}
        """Requests that this host could not answer, and how often others still come first."""

    async def inventory(self) -> Inventory:
        """The machines of all hosts."""
        try:
            async with asyncio.timeout(SAY_SECONDS_MAX):
                await self._group.commit()
        except (TimeoutError, CommitUnknown, UsageError):
            return Inventory((), (self._group.lack or "the hosts do not answer",))
        return Inventory(self._group.cluster.records.list_machines())

    async def preview(self, action: int, target: str, request: str = "") -> Result:
        """SILENT if another host answers this request, or as long as nobody may."""
        if left := self._passed.pop(request, 0):
            self._passed[request] = left - 1
            return Result(Outcome.SILENT)
        return await self._serve(action, target, request, is_preview=True)

    async def act(self, action: int, target: str, request: str = "") -> Result:
        """Find out on all hosts, act where the machine runs, and answer once it is certain."""
        return await self._serve(action, target, request)

    async def pass_on(self, request: str) -> None:
        """Leave it to the others, as often as there are others, when the agent repeats it."""
        self._passed[request] = len(self._group.cluster.members) - 1
        if len(self._passed) > FENCING_REQUESTS_REMEMBERED_MAX:
            del self._passed[next(iter(self._passed))]
        with suppress(TimeoutError, CommitUnknown, UsageError):
            async with asyncio.timeout(SAY_SECONDS_MAX):
                await self._group.commit(Pass(request))

    def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed` when the list of machines may have changed."""
        self._group.watch(changed)

    async def close(self) -> None:
        """Say goodbye to the other hosts, which ends the group's `run`."""
        self._group.stop()

    @property
    def lack(self) -> str:
        """Why no request is answered at present; empty when they are."""
        return self._group.lack

    # -- a request ---------------------------------------------------------------------------------

    async def _serve(
        self, action: int, target: str, request: str, *, is_preview: bool = False
    ) -> Result:
        key = request or secrets.token_hex(16)
        inquiry = Inquiry(key, action, target, unknown_is_off=self.unknown_is_off)
        try:
            async with asyncio.timeout(PREVIEW_SECONDS_MAX if is_preview else REQUEST_SECONDS_MAX):
                return await self._answer(inquiry, is_preview=is_preview)
        except TimeoutError:
            reason = self._group.lack or inquiry.doubt
            return Result(Outcome.SILENT, "" if is_preview else reason)  # it was told already
        except (CommitUnknown, UsageError) as reason:
            return Result(Outcome.SILENT, str(reason))
        finally:
            self._group.cluster.forget(inquiry)

    async def _answer(self, inquiry: Inquiry, *, is_preview: bool) -> Result:
        """Ask, and do what is to be done, until something is certain."""
        group, told = self._group, ""
        while True:
            if not await self._ask(inquiry):
                return Result(Outcome.SILENT, "" if is_preview else "another host answers it")
            if inquiry.action not in ABOUT_ONE:
                return await self._find_status(is_preview=is_preview)
            decision = self._decide(inquiry)
            owner = self._find_virtd(inquiry)
            if is_preview and (owner is not None or decision.step is not Step.WAIT):
                return Result(Outcome.DONE, "this host answers the request")
            if owner is not None and self._virtd is not None:
                return await self._virtd.act(owner, inquiry.action, inquiry.target)
            if decision.step is Step.ANSWER:
                await group.commit()
                decision = self._decide(inquiry)
                if decision.step is not Step.ANSWER:
                    continue
                is_off = decision.outcome is Outcome.DONE and not inquiry.is_running
                if not (inquiry.action == REBOOT and is_off and self.start_on_reboot):
                    return Result(decision.outcome, decision.reason)
                inquiry.action = ON
            elif decision.step is Step.ACT:
                await self._order(inquiry, decision)
                if inquiry.failure:
                    return Result(Outcome.FAILED, inquiry.failure)
            elif decision.step is Step.WAIT:
                if told != decision.reason:
                    told = decision.reason
                    group.tell(f"no answer yet about {shown(inquiry.target)}: {told}")
                await group.next_change(RETRY_SECONDS)

    async def _find_status(self, *, is_preview: bool) -> Result:
        """What is about no machine is answered by one host, and not by a certain one."""
        if is_preview:
            return Result(Outcome.DONE, "this host answers the request")
        return await self._local.act(DEVSTATUS, "")

    async def _ask(self, inquiry: Inquiry) -> bool:
        """Ask all hosts, and wait for those that are there; False if another one answers."""
        cluster, is_about_one = self._group.cluster, inquiry.action in ABOUT_ONE
        await self._group.commit(cluster.ask(inquiry))
        if is_about_one and cluster.records.answers(inquiry.key, cluster.node):
            await self._wait(inquiry.is_answered, SAY_SECONDS_MAX)
        return cluster.records.answers(inquiry.key, cluster.node)

    async def _order(self, inquiry: Inquiry, decision: Decision) -> None:
        """Let hosts switch the machine, and wait for the outcome."""
        await self._group.commit(*inquiry.begin(decision))
        if not await self._wait(inquiry.is_carried_out, ACT_SECONDS_MAX):
            inquiry.failure = "a host does not say what became of it: see its log"

    async def _wait(self, is_done: Callable[[Collection[int]], bool], seconds: float) -> bool:
        """Whether it was done by all hosts that are there, in time."""
        loop = asyncio.get_running_loop()
        end = loop.time() + seconds
        while not is_done(self._group.cluster.members) and (left := end - loop.time()) > 0:
            await self._group.next_message(left)
        return is_done(self._group.cluster.members)

    def _find_virtd(self, inquiry: Inquiry) -> int | None:
        """The host with fence_virtd that has the machine, unless it runs on one of ours."""
        if self._virtd is None or self._group.lack or inquiry.is_running:
            return None
        records, members = self._group.cluster.records, self._group.cluster.members
        clear = records.hosts if inquiry.is_nowhere(records, members) else None
        return self._virtd.find_owner(inquiry.target, members, clear)

    def _decide(self, inquiry: Inquiry) -> Decision:
        group = self._group
        is_certain = not (group.lack or any(group.cluster.find_losses()))
        members = group.cluster.members
        if self._virtd is not None:
            members |= self._virtd.nodes  # they do not say what runs there when a host is lost
        return inquiry.decide(group.cluster.records, members, is_quorate=is_certain)
