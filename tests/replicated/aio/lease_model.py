"""Real coordinators and lock tables on a model of the log, whose links the test controls.

Unlike a ring, the model can delay each direction of each member's link by any amount.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from inspect import unwrap
from itertools import count
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

from unisono._linux.lease_host import LeaseHost, ProcessIdentity
from unisono.replicated import Lock
from unisono.replicated._aio.leases import Coordinator
from unisono.replicated._core.coordination import Coordination
from unisono.replicated._protocol.configuration import TOKEN_GAP

LEASE = 10.0
LATENCY = 0.001


class Operation(NamedTuple):
    client: str
    name: str
    arguments: tuple[Any, ...]
    result: asyncio.Future[Any] | None = None


def forced_view(index: int) -> Operation:
    view = SimpleNamespace(is_forced=True)
    return Operation("", "_on_view", (index, view))


def execute(table: Coordination, index: int, operation: Operation, token_base: int = 0) -> Any:
    """Run a command or hook as the entry at `index`."""
    link = cast(Any, table._link)
    link.context = SimpleNamespace(
        writer=(1, 1), writer_name=operation.client, index=index, token_base=token_base
    )
    link.journal.open()
    try:
        return unwrap(getattr(Coordination, operation.name))(table, *operation.arguments)
    finally:
        link.journal.close()
        link.context = None


class SkewedHost(LeaseHost):
    """A host whose clock has its own rate and origin, and on which no other member runs."""

    def __init__(self, rate: float, offset: float = 0.0) -> None:
        self.rate = rate
        self.offset = offset

    def now(self) -> float:
        return asyncio.get_running_loop().time() * self.rate + self.offset

    def identify(self) -> ProcessIdentity:
        return ProcessIdentity("", 1, 0)


class ModelLog:
    def __init__(self) -> None:
        self.entries = [forced_view(1)]
        self.members: list[ModelMember] = []

    def append(self, operation: Operation) -> None:
        self.entries.append(operation)
        for member in self.members:
            member.receiving.schedule()

    def lose_entries(self, survivor: "ModelMember") -> None:
        """Force a view on the survivor's log. Members that know more are partitioned for good."""
        kept = survivor.executed
        for member in self.members:
            member.is_connected &= member.executed <= kept
            member.sent = 0
            member.sending.schedule()
        del self.entries[kept:]
        self.append(forced_view(kept + 1))


class Link:
    """One direction between a member and the log."""

    def __init__(self, deliver: Callable[[], None]) -> None:
        self._deliver = deliver
        self._timer: asyncio.TimerHandle | None = None

    def schedule(self) -> None:
        if self._timer is None:
            self.stall(LATENCY)

    def stall(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(seconds, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._deliver()


class ModelMember:
    """A member that starts by replaying the log."""

    def __init__(self, log: ModelLog, rate: float = 1.0, offset: float = 0.0) -> None:
        self.client = f"{len(log.members):04}"
        self.host = SkewedHost(rate, offset)
        self.is_connected = True
        self.lacks_majority = False
        self.executed = self.sent = self._token_base = 0
        self.sending, self.receiving = Link(self._send), Link(self._receive)
        self.table = Coordination()
        self.table._link.driver = cast(Any, self)
        self._log = log
        self._pending: deque[Operation] = deque()
        self._receive()
        log.members.append(self)
        self.coordinator = Coordinator(self.table, self, self.host, self.client, 1, LEASE, count(1))

    def lock(self, name: str = "job", *, grace: float = 2.0, ttl: float | None = None) -> Lock:
        async def get_client() -> Any:
            return self

        return Lock(get_client, name, ttl=ttl, lease=None, grace=grace)

    async def open(self) -> Coordinator:
        return self.coordinator

    async def try_open(self) -> Coordinator:
        return self.coordinator

    def is_present(self, client: str) -> bool:
        return True

    def submit(self, name: str, arguments: tuple[Any, ...]) -> asyncio.Future[Any]:
        result = asyncio.get_running_loop().create_future()
        self._pending.append(Operation(self.client, name, arguments, result))
        self.sending.schedule()
        return result

    def _send(self) -> None:
        if self.is_connected:
            logged = {id(each) for each in self._log.entries[self.executed :]}
            for operation in [*self._pending][self.sent :]:
                if id(operation) not in logged:
                    self._log.append(operation)
            self.sent = len(self._pending)

    def _receive(self) -> None:
        for operation in self._log.entries[self.executed :] if self.is_connected else ():
            self.executed += 1
            self._token_base += TOKEN_GAP * (operation.name == "_on_view")
            result = execute(self.table, self.executed, operation, self._token_base)
            if operation.client == self.client and operation.result is not None:
                self._pending.popleft()
                self.sent = max(self.sent - 1, 0)
                operation.result.set_result(result)


class Exclusion:
    """A resource that records overlapping holders, and fencing tokens that fail to increase."""

    def __init__(self) -> None:
        self.tokens: list[int] = []
        self.violations: list[str] = []
        self._inside: set[int] = set()

    async def hold(self, token: int, seconds: float, clean_up_seconds: float) -> None:
        """Use the resource. If cancelled, keep using it for `clean_up_seconds`."""
        if self._inside or token <= max(self.tokens, default=0):
            now = asyncio.get_running_loop().time()
            self.violations.append(f"{token} at {now}: {self._inside} inside, after {self.tokens}")
        self.tokens.append(token)
        self._inside.add(token)
        try:
            await asyncio.sleep(seconds)
        except asyncio.CancelledError:
            await asyncio.sleep(clean_up_seconds)
            raise
        finally:
            self._inside.discard(token)
