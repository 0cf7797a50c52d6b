"""The responder: an admitted request in, the answer out, a line in the log and a count.

Corosync:    fence-agents agents/virt/server/mcast.c, do_fence_request and what the others share.
Invariants:  every request leaves one line: who, what, which machine, the result and why.
"""

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from unisono._base.config.grammar import shown
from unisono._base.ids import SECOND
from unisono._fencing.core.access import Access, Source
from unisono._fencing.core.answers import encode_machines, encode_result
from unisono._fencing.core.backend import Backend, Machine, Outcome, Result, find
from unisono._fencing.core.replays import SWITCHING
from unisono._fencing.daemon.statistics import Statistics
from unisono._fencing.limits import FENCING_AGE_SECONDS_MAX, FENCING_ANSWERING_SECONDS_MAX
from unisono._fencing.wire.protocol import (
    DEVSTATUS,
    HOST_LIST,
    HOSTLIST,
    NULL,
    OFF,
    ON,
    REBOOT,
    STATUS,
    Request,
)
from unisono._runtime.logs.daemon_log import DaemonLog
from unisono._runtime.logs.log_messages import Level

SUBSYSTEM: Final = "FENCE"
ACTION_NAMES: Final = {
    NULL: "null", OFF: "off", REBOOT: "reboot", ON: "on", STATUS: "status", DEVSTATUS: "monitor",
    HOSTLIST: "list",
}  # fmt: skip


class Answer(NamedTuple):
    """What an agent gets; without a result it gets nothing."""

    result: int | None
    machines: bytes = b""


class Responder:
    """Asks the backend for everybody who may."""

    def __init__(
        self,
        backend: Backend,
        access: Access,
        unknown: str,
        log: DaemonLog,
        statistics: Statistics,
        clock: Callable[[], int],
    ) -> None:
        """`unknown` is fence_virtd.unknown; `clock` gives nanoseconds."""
        self.backend = backend
        self.access = access
        self.unknown = unknown
        self._log = log
        self._statistics = statistics
        self._clock = clock

    async def is_for_us(self, request: Request) -> bool:
        """Whether this host may answer what others have got, too; the log has why nobody may."""
        name = _name(request)
        outcome, reason, _ = await self.backend.preview(request.action, request.domain, name)
        if outcome is Outcome.SILENT and reason:
            text = f"No answer to {_describe(request)}: {reason}"
            self._log.write(Level.NOTICE, SUBSYSTEM, text)
        if self.unknown == "silent":
            return outcome not in (Outcome.SILENT, Outcome.UNKNOWN, Outcome.FAILED)
        return outcome is not Outcome.SILENT

    async def pass_on(self, request: Request) -> None:
        """Its agent cannot be reached from here."""
        await self.backend.pass_on(_name(request))

    async def answer(self, request: Request, source: Source, listener: str, time: int) -> Answer:
        """Carry out a request that came at `time`; when cancelled, only what has begun."""
        begun = self._clock()
        try:
            result, machines = await self._serve(request, source, begun - time)
        except asyncio.CancelledError:
            result = Result(Outcome.SILENT, "nobody waits for the answer any more")
            self._tell(request, source, listener, result, self._clock() - begun)
            raise
        self._tell(request, source, listener, result, self._clock() - begun)
        if request.action == HOSTLIST and result.outcome is Outcome.DONE:
            return Answer(HOST_LIST, encode_machines(machines))
        return Answer(encode_result(result.outcome, request.action, self.unknown))

    async def _serve(
        self, request: Request, source: Source, age: int
    ) -> tuple[Result, list[Machine]]:
        if age > FENCING_AGE_SECONDS_MAX * SECOND:
            return Result(Outcome.FAILED, "the request is too old: its agent has given up"), []
        try:
            async with asyncio.timeout(FENCING_ANSWERING_SECONDS_MAX):
                if request.action == HOSTLIST:
                    return await self._list(source)
                return await self._act(request, source), []
        except TimeoutError:
            text = f"it is not done after {FENCING_ANSWERING_SECONDS_MAX} s"
            return Result(Outcome.FAILED, f"{text}: see the log of the hypervisor"), []

    async def _list(self, source: Source) -> tuple[Result, list[Machine]]:
        machines, gaps = await self.backend.inventory()
        if gaps and not machines:
            return Result(Outcome.FAILED, "; ".join(gaps)), []
        reason = f"it may lack machines: {'; '.join(gaps)}" if gaps else ""
        return Result(Outcome.DONE, reason), self.access.visible(source, machines)

    async def _act(self, request: Request, source: Source) -> Result:
        action, target, name = request.action, request.domain, _name(request)
        if action == DEVSTATUS:
            return await self.backend.act(action, "", name)
        if action not in (OFF, REBOOT, ON, STATUS):
            return Result(Outcome.FAILED, "there is nothing to do for it")
        if not target:
            return Result(Outcome.FAILED, "it names no machine")
        if not self.access.is_open:
            found = find(await self.backend.inventory(), target)
            machine = found if isinstance(found, Machine) else None
            if not self.access.may_switch(source, target, machine):
                if isinstance(found, Result) and found.outcome is Outcome.FAILED:
                    return found  # it may be one that is in a group by its other name
                return Result(Outcome.DENIED, "no group has both (groups)")
        return await self.backend.act(action, target, name)

    def _tell(
        self, request: Request, source: Source, listener: str, result: Result, nanoseconds: int
    ) -> None:
        action = ACTION_NAMES.get(request.action, f"action {request.action}")
        self._statistics.answered(action, result.outcome, nanoseconds)
        if result.outcome in (Outcome.DONE, Outcome.IS_OFF, Outcome.SILENT):
            level = Level.NOTICE if request.action in SWITCHING else Level.INFO
        else:
            level = Level.WARNING
        what = _describe(request)
        why = f": {result.reason}" if result.reason else ""
        took = f"{nanoseconds / SECOND:.3f} s"
        text = f"{source} asked over {listener} for {what}: {result.outcome.value}{why} ({took})"
        self._log.write(level, SUBSYSTEM, text)


def _describe(request: Request) -> str:
    action = ACTION_NAMES.get(request.action, f"action {request.action}")
    return f"{action} of {shown(request.domain)}" if request.domain else action


def _name(request: Request) -> str:
    """The same on all hosts that have got a multicast request, whichever datagram it was."""
    if not request.address:
        return ""  # it came over a connection, and no other host has it
    return f"{request.seqno}/{request.action}/{request.domain.lower()}"
