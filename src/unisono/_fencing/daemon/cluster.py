"""The backend for cluster mode, which coordinates each request with all hosts.

The decisions are made in `unisono._fencing.core`. Before a response is sent, one more commit
confirms that this host still has quorum and has missed no operation.
"""

import asyncio
import secrets
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

from unisono._base.config.grammar import printable
from unisono._base.errors import CommitUnknown, UsageError
from unisono._fencing.core.backend import Backend, Inventory, Outcome, Result
from unisono._fencing.core.decision import Decision, Step
from unisono._fencing.core.inquiry import Inquiry
from unisono._fencing.core.operations import ReleaseRequest
from unisono._fencing.daemon.host_group import HostGroup
from unisono._fencing.daemon.virtd_peer import VirtdPeer
from unisono._fencing.limits import FENCING_TRACKED_REQUESTS_MAX
from unisono._fencing.wire.protocol import DEVSTATUS, OFF, ON, REBOOT, STATUS

QUERY_SECONDS_MAX: Final = 3.0
"""Timeout for the hosts' replies to a status query."""
COMMAND_SECONDS_MAX: Final = 20.0
"""Timeout for a host to execute a power command."""
REQUEST_SECONDS_MAX: Final = 25.0
"""Timeout for a whole request. It is shorter than the agents' default of 30 s."""
PREVIEW_SECONDS_MAX: Final = 8.0
"""Timeout for a preview. The agent's next retransmission then starts again with a fresh request."""
RETRY_SECONDS: Final = 1.0
VM_ACTIONS: Final = (OFF, REBOOT, ON, STATUS)
"""The actions that target a single VM."""


class ClusterBackend:
    """A `Backend` that answers for the VMs of all hosts in the cluster."""

    def __init__(self, local: Backend, group: HostGroup, virtd: VirtdPeer | None = None) -> None:
        """Wrap the `local` backend; `virtd`, if given, reaches hosts that run fence_virtd."""
        self.unknown_is_off = False
        """Whether to report unknown VMs as off, as fence_virtd does."""
        self.start_on_reboot = False
        """Whether a reboot starts a VM that is off."""
        self._local = local
        self._virtd = virtd
        self._group = group
        self._released: dict[str, int] = {}
        """Released requests, with the number of retransmissions still left to other hosts."""

    async def inventory(self) -> Inventory:
        """Return the VMs of all hosts, after catching up with the group."""
        try:
            async with asyncio.timeout(QUERY_SECONDS_MAX):
                await self._group.commit()
        except (TimeoutError, CommitUnknown, UsageError):
            return Inventory(
                (), (self._group.unavailable_reason or "the other hosts are not responding",)
            )
        return Inventory(self._group.cluster.records.list_machines())

    async def preview(self, action: int, target: str, request: str = "") -> Result:
        """Return SILENT if another host coordinates the request or no response is possible yet."""
        if remaining := self._released.pop(request, 0):
            self._released[request] = remaining - 1
            return Result(Outcome.SILENT)
        return await self._serve(action, target, request, is_preview=True)

    async def execute(self, action: int, target: str, request: str = "") -> Result:
        """Query all hosts, execute the action where the VM runs, and return the verified result."""
        return await self._serve(action, target, request)

    async def release(self, request: str) -> None:
        """Release the request and ignore one retransmission for each other host."""
        self._released[request] = len(self._group.cluster.members) - 1
        if len(self._released) > FENCING_TRACKED_REQUESTS_MAX:
            del self._released[next(iter(self._released))]
        with suppress(TimeoutError, CommitUnknown, UsageError):
            async with asyncio.timeout(QUERY_SECONDS_MAX):
                await self._group.commit(ReleaseRequest(request))

    def watch(self, changed: Callable[[], None]) -> None:
        """Register a callback for changes to the cluster's inventory."""
        self._group.watch(changed)

    async def close(self) -> None:
        """Leave the group, which makes `HostGroup.run` return."""
        self._group.stop()

    @property
    def unavailable_reason(self) -> str:
        """The reason why requests cannot be answered now, or "" if they can."""
        return self._group.unavailable_reason

    # -- Request coordination ----------------------------------------------------------------------

    async def _serve(
        self, action: int, target: str, request: str, *, is_preview: bool = False
    ) -> Result:
        key = request or secrets.token_hex(16)
        inquiry = Inquiry(key, action, target, unknown_is_off=self.unknown_is_off)
        try:
            async with asyncio.timeout(PREVIEW_SECONDS_MAX if is_preview else REQUEST_SECONDS_MAX):
                return await self._coordinate(inquiry, is_preview=is_preview)
        except TimeoutError:
            reason = self._group.unavailable_reason or inquiry.wait_reason
            return Result(Outcome.SILENT, "" if is_preview else reason)  # already logged
        except (CommitUnknown, UsageError) as reason:
            return Result(Outcome.SILENT, str(reason))
        finally:
            self._group.cluster.forget(inquiry)

    async def _coordinate(self, inquiry: Inquiry, *, is_preview: bool) -> Result:
        """Alternate between queries and commands until the outcome is known."""
        group, last_logged = self._group, ""
        while True:
            if not await self._query(inquiry):
                return Result(
                    Outcome.SILENT, "" if is_preview else "another host is handling the request"
                )
            if inquiry.action not in VM_ACTIONS:
                return await self._monitor_status(is_preview=is_preview)
            decision = self._decide(inquiry)
            owner = self._find_virtd(inquiry)
            if is_preview and (owner is not None or decision.step is not Step.WAIT):
                return Result(Outcome.DONE, "this host is handling the request")
            if owner is not None and self._virtd is not None:
                return await self._virtd.execute(owner, inquiry.action, inquiry.target)
            if decision.step is Step.RESPOND:
                await group.commit()
                decision = self._decide(inquiry)
                if decision.step is not Step.RESPOND:
                    continue
                is_off = decision.outcome is Outcome.DONE and not inquiry.is_running
                if not (inquiry.action == REBOOT and is_off and self.start_on_reboot):
                    return Result(decision.outcome, decision.reason)
                inquiry.action = ON
            elif decision.step is Step.EXECUTE:
                await self._send_commands(inquiry, decision)
                if inquiry.failure:
                    return Result(Outcome.FAILED, inquiry.failure)
            elif decision.step is Step.WAIT:
                if last_logged != decision.reason:
                    last_logged = decision.reason
                    group.log(
                        f"delaying the response for {printable(inquiry.target)}: {last_logged}"
                    )
                await group.next_change(RETRY_SECONDS)

    async def _monitor_status(self, *, is_preview: bool) -> Result:
        """Handle a request that targets no VM, using only the local backend."""
        if is_preview:
            return Result(Outcome.DONE, "this host is handling the request")
        return await self._local.execute(DEVSTATUS, "")

    async def _query(self, inquiry: Inquiry) -> bool:
        """Query all hosts and wait for replies; return False if another host is the coordinator."""
        cluster, targets_vm = self._group.cluster, inquiry.action in VM_ACTIONS
        await self._group.commit(cluster.start_query(inquiry))
        if targets_vm and cluster.records.is_coordinator(inquiry.key, cluster.node):
            await self._wait(inquiry.has_all_replies, QUERY_SECONDS_MAX)
        return cluster.records.is_coordinator(inquiry.key, cluster.node)

    async def _send_commands(self, inquiry: Inquiry, decision: Decision) -> None:
        """Send the decision's power commands and wait for their results."""
        await self._group.commit(*inquiry.start_commands(decision))
        if not await self._wait(inquiry.has_all_results, COMMAND_SECONDS_MAX):
            inquiry.failure = (
                f"a host did not report the result within {COMMAND_SECONDS_MAX:g} s: check its log"
            )

    async def _wait(self, is_done: Callable[[Collection[int]], bool], seconds: float) -> bool:
        """Wait until `is_done` holds for the current members; return False on timeout."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        while (
            not is_done(self._group.cluster.members) and (remaining := deadline - loop.time()) > 0
        ):
            await self._group.next_message(remaining)
        return is_done(self._group.cluster.members)

    def _find_virtd(self, inquiry: Inquiry) -> int | None:
        """Return the fence_virtd host to forward the request to, or None."""
        if self._virtd is None or self._group.unavailable_reason or inquiry.is_running:
            return None
        records, members = self._group.cluster.records, self._group.cluster.members
        clear = records.hosts if inquiry.is_off_everywhere(records, members) else None
        return self._virtd.find_owner(inquiry.target, members, clear)

    def _decide(self, inquiry: Inquiry) -> Decision:
        group = self._group
        is_quorate = not (group.unavailable_reason or any(group.cluster.find_losses()))
        members = group.cluster.members
        if self._virtd is not None:
            members |= self._virtd.nodes  # these never reply, so they count as unknown
        return inquiry.decide(group.cluster.records, members, is_quorate=is_quorate)
