"""Real coordinators and lock tables on a model of the log, whose links the test controls.

Unlike a ring, the model can delay each direction of each link by any amount.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple, NoReturn, cast

from unisono._os.lease_host import LeaseHost, ProcessIdentity, lease_host
from unisono.replicated._client.lock_client import LockClient
from unisono.replicated._client.object_api import ObjectApi
from unisono.replicated._log.protocol.client import CommitCallback
from unisono.replicated._log.protocol.configuration import TOKEN_GAP
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._server.lease_expiry import LeaseExpiry
from unisono.replicated._state.lock_messages import Notification
from unisono.replicated._state.lock_table import LockTable
from unisono.replicated._state.operations import Locking, decode_operation
from unisono.replicated._state.remote_clients import REMOTE_ID_BYTES

LEASE = 10.0
LATENCY = 0.001


class Operation(NamedTuple):
    """An entry of the model log. One without a client is a forced view."""

    client: bytes = b""
    data: bytes = b""
    callback: CommitCallback | None = None
    token_base: int = 0


def forced_view(cluster: bytes = b"cluster") -> Any:
    return SimpleNamespace(is_forced=True, configuration=SimpleNamespace(cluster=cluster))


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
        self.entries = [Operation()]
        self.members: list[ModelMember] = []
        self.process_count = self._token_base = 0

    def append(self, operation: Operation) -> None:
        self.entries.append(operation)
        for member in self.members:
            member.receiving.schedule()

    def lose_entries(self, survivor: "ModelMember") -> None:
        """Force a view on the survivor's log. Members that know more are partitioned for good."""
        kept = survivor.executed
        for member in self.members:
            member.is_connected &= member.executed <= kept
            for process in member.processes.values():
                process.sent = 0
                process.sending.schedule()
        del self.entries[kept:]
        self._token_base += TOKEN_GAP  # the real protocol takes it from the wall clock
        self.append(Operation(token_base=self._token_base))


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


class ModelProcess(ObjectApi):
    """A user of locks. It is also its own `Session`, as far as locks need one."""

    error = None
    is_stopping = lacks_majority = may_outlive_locks = False
    node_id = 1

    def __init__(self, member: "ModelMember", log: ModelLog, host: SkewedHost, size: int) -> None:
        super().__init__()
        log.process_count += 1
        self.client = log.process_count.to_bytes(size)
        self.host = host
        self.member = member
        self.sent = 0
        self.sending = Link(self._send)
        self.on_synced: list[object] = []
        self.on_ended: list[object] = []
        self.pending: deque[Operation] = deque()
        self._log = log
        self._context = copy_context()
        self._context.run(lease_host.set, host)
        self._locks = self._context.run(LockClient, cast(Any, self), self._query_timeout)
        self.coordinator = self._locks._coordinator
        member.processes[self.client] = self

    async def _query_timeout(self) -> float:
        return (LEASE - 2) / 2

    async def _lock_client(self) -> LockClient:
        return self._locks

    async def _shared_session(self, *_: object, **__: object) -> NoReturn:
        raise NotImplementedError

    _mergeable_session = _shared_session

    def subscribe(self, _subscriber: object) -> None:
        pass

    def explain_unavailability(self) -> str:
        return "the link is stalled"

    def listen_to_locks(self, listener: Callable[[Notification], object]) -> None:
        self.member.table.listeners[self.client] = lambda each: self.deliver(
            partial(listener, each)
        )

    def deliver(self, event: Callable[[], object]) -> None:
        event()

    def submit(self, operations: tuple[bytes, ...], callback: CommitCallback) -> None:
        self.pending.append(Operation(self.client, operations[0], callback))
        self.sending.schedule()

    def _send(self) -> None:
        if self.member.is_connected:
            logged = {id(each) for each in self._log.entries[self.member.executed :]}
            for operation in [*self.pending][self.sent :]:
                if id(operation) not in logged:
                    self._log.append(operation)
            self.sent = len(self.pending)


class ModelMember(ModelProcess):
    """A member that starts by replaying the log."""

    def __init__(self, log: ModelLog, rate: float = 1.0, offset: float = 0.0) -> None:
        self.is_connected = True
        self.executed = self._token_base = 0
        self.table = LockTable()
        self.catalog = SimpleNamespace(locks=self.table)
        self.processes: dict[bytes, ModelProcess] = {}
        self.receiving = Link(self._receive)
        super().__init__(self, log, SkewedHost(rate, offset), 16)
        self.expiry = self._context.run(LeaseExpiry, cast(Any, self), self._locks.query_lease)
        self._receive()
        log.members.append(self)

    def _receive(self) -> None:
        for client, data, callback, token_base in (
            self._log.entries[self.executed :] if self.is_connected else ()
        ):
            self.executed += 1
            if not client:
                self._token_base = token_base
                self.table.start_view(self.executed, forced_view(), self.table.accounts)
                continue
            entry = Entry(self.executed, b"", client, 0, (1, 1), data)
            self.table.apply(
                entry, cast(Locking, decode_operation(data)).commands, self._token_base
            )
            if callback is not None and (process := self.processes.get(client)):
                process.pending.popleft()
                process.sent = max(process.sent - 1, 0)
                process.deliver(partial(callback, None))


class ModelClient(ModelProcess):
    """A remote client, which has its own clock and hears from its member with a delay."""

    def __init__(self, member: ModelMember, rate: float = 1.0, offset: float = 0.0) -> None:
        self.receiving = Link(self._receive)
        self._inbox: deque[Callable[[], object]] = deque()
        super().__init__(member, member._log, SkewedHost(rate, offset), REMOTE_ID_BYTES)
        member.table.report_standing(self.client)

    def deliver(self, event: Callable[[], object]) -> None:
        self._inbox.append(event)
        self.receiving.schedule()

    def _receive(self) -> None:
        while self._inbox:
            self._inbox.popleft()()


class Exclusion:
    """A resource that records holders that must not overlap, and fencing tokens out of order."""

    def __init__(self, permits: int = 1) -> None:
        self.tokens: list[int] = []
        self.violations: list[str] = []
        self.most_inside = 0
        self._permits = permits
        self._inside: dict[int, bool] = {}
        self._last_exclusive = 0

    async def hold(
        self, token: int, seconds: float, clean_up_seconds: float, *, shared: bool = False
    ) -> None:
        """Use the resource. If cancelled, keep using it for `clean_up_seconds`."""
        if shared:
            is_valid = all(self._inside.values()) and token > self._last_exclusive
        elif self._permits > 1:  # simultaneous holders may hear of their grants in any order
            is_valid = len(self._inside) < self._permits
        else:
            is_valid = not self._inside and token > max(self.tokens, default=0)
            self._last_exclusive = token
        if not is_valid or token in self.tokens:
            now = asyncio.get_running_loop().time()
            self.violations.append(f"{token} at {now}: {self._inside} inside, after {self.tokens}")
        self.tokens.append(token)
        self._inside[token] = shared
        self.most_inside = max(self.most_inside, len(self._inside))
        try:
            await asyncio.sleep(seconds)
        except asyncio.CancelledError:
            await asyncio.sleep(clean_up_seconds)
            raise
        finally:
            self._inside.pop(token, None)
