"""One connection's reads: waiting for their barrier, waiting for their turn, or long polls."""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from types import CoroutineType
from typing import Any, Final, TypeAlias

from unisono._base.errors import (
    ClusterError,
    CommitUnknown,
    CsError,
    PermissionDenied,
    UsageError,
    WireError,
)
from unisono.replication.admin import describe_call
from unisono.store.limits import RESULT_BYTES_MAX
from unisono.store.server.changes import Waiters, complete
from unisono.store.server.gateway import limits
from unisono.store.server.gateway.host import Peer
from unisono.store.server.gateway.writes import Writes
from unisono.store.server.queries import Need, find_handler
from unisono.store.wire import messages
from unisono.store.wire.payloads import encode_error, encode_value
from unisono.store.wire.plain_values import check_client_batch, decode_unchecked

Accepted: TypeAlias = tuple[messages.Read, Callable[..., Any], int, float | None]
"""A read, its handler, the value of `Writes.finished` from which it may run, and when it arrived.

Administrative requests are not timed, so that monitoring does not measure itself.
"""
_READ: Final = Need.READ


class Reads:
    """Answers are computed only as fast as the client reads them."""

    def __init__(self, peer: Peer, writes: Writes) -> None:
        self.count = self.size = 0
        """The number of reads whose handlers have not run yet, and the size of their arguments."""
        self.batch: list[Accepted] | None = None
        """The reads that share the latest barrier. Input that arrives after it must not join."""
        self.behind_writes: deque[Accepted] = deque()
        """Those that have passed their barrier, and may have to wait for the client's writes."""
        self.ready: deque[Accepted] = deque()
        self._writes = writes
        self._peer = peer
        self._readable = peer.client.permissions.read
        self._host = peer.host
        self._loop = asyncio.get_running_loop()
        self._open: dict[int, messages.Read | asyncio.Task[Any]] = {}
        self.woken: OrderedDict[int, Waiters] = OrderedDict()
        self._step_started_at = 0.0

    def start(self, read: messages.Read) -> None:
        """Accept a read. Raises WireError if its ID is in use."""
        if read.id in self._open:
            raise WireError(f"request ID {read.id} is already in use")
        try:
            handler = find_handler(read.kind, read.method)
            if handler.needs is not _READ or not read.name.startswith(self._readable):
                self._authorize(read, handler.needs)
        except (PermissionDenied, UsageError) as error:
            self._fail(read.id, error)
            return
        self._open[read.id] = read
        self.count += 1
        self.size += len(read.arguments)
        if not handler.needs_majority:
            self.ready.append((read, handler.function, 0, None))
            self._peer.wake()
            return
        self._peer.identity.add_in_flight(len(read.arguments) + limits.READ_OVERHEAD_BYTES)
        position = self._writes.finished + self._writes.count
        accepted = read, handler.function, position, self._loop.time()
        if self.batch is None:
            self.batch = [accepted]
            self._host.member.read(partial(self._on_confirmed, self.batch))
        else:
            self.batch.append(accepted)

    def _authorize(self, read: messages.Read, need: Need) -> None:
        query = self._peer.create_query(read.kind, read.name)
        action = f"call {read.kind}.{read.method}"
        query.require(need, action)
        if need in (Need.ADMIN, Need.CLUSTER):
            action = describe_call(action, self._decode_arguments(read.arguments))
            query.administer(action, read.name if need is Need.ADMIN else None)

    def _on_confirmed(self, batch: list[Accepted], unknown: CommitUnknown | None) -> None:
        size, self.batch = limits.READ_OVERHEAD_BYTES * len(batch), None
        for read, _, _, _ in batch:
            size += len(read.arguments)
        self._peer.identity.add_in_flight(-size)
        if unknown is not None:
            self._peer.refuse(CsError.TRY_AGAIN, "the read was not confirmed")
        elif self._peer.stream.is_open:
            self.behind_writes += batch
            self.follow_writes()
            self._peer.wake()

    def follow_writes(self) -> None:
        """Release the reads that are no longer preceded by a write on this connection."""
        while self.behind_writes and self.behind_writes[0][2] <= self._writes.finished:
            self.ready.append(self.behind_writes.popleft())

    def answer_ready(self, ends_at: float) -> None:
        """Run handlers until the stopwatch has passed `ends_at`."""
        while self.ready and self._peer.stream.unsent_bytes <= limits.WRITE_BYTES:
            read, function, _, started_at = self.ready.popleft()
            self.count -= 1
            self.size -= len(read.arguments)
            if self._open.get(read.id) is read:
                del self._open[read.id]
                self._run(read, function)
                if started_at is not None:
                    self._host.member.read_latency.record(started_at, self._loop.time())
            if self.ready and self._host.stopwatch.start() > ends_at:
                return

    def _run(self, read: messages.Read, function: Callable[..., Any]) -> None:
        try:
            arguments = self._decode_arguments(read.arguments)
            query = self._peer.create_query(read.kind, read.name)
            value = function(query, *arguments)
            if type(value) is CoroutineType:
                self._start_poll(read, value, query.topics)
            else:
                self._peer.reply(read.id, _encode_answer(value))
        except Exception as error:  # noqa: BLE001  # re-raised in the client
            self._fail(read.id, error)

    def _decode_arguments(self, data: bytes) -> list[Any]:
        try:
            check_client_batch(data)
            return [*decode_unchecked(data)]
        except (WireError, TypeError) as error:
            self._host.counters["malformed_messages"] += 1
            raise UsageError(f"invalid arguments: {error}") from None

    def _fail(self, request: int, error: Exception) -> None:
        self._peer.send(messages.Failed(request, encode_error(error)))

    def cancel(self, request: int) -> None:
        """Withdraw a read, if it is still open."""
        if isinstance(task := self._open.pop(request, None), asyncio.Task):
            task.cancel()

    def close(self) -> None:
        """Withdraw all reads, over several loop iterations if there are many."""
        self.behind_writes.clear()
        self.ready.clear()
        self.woken.clear()
        self._host.fan_out.cancel(self._wake_next, self._peer.identity)
        for _ in range(min(len(self._open), limits.CANCELS_PER_TURN_MAX)):
            if isinstance(task := self._open.popitem()[1], asyncio.Task):
                task.cancel()
        if self._open:
            self._loop.call_soon(self.close)

    # -- long polls --------------------------------------------------------------------------------

    def _start_poll(self, read: messages.Read, poll: Coroutine[Any, Any, Any], topics: int) -> None:
        identity = self._peer.identity
        size = limits.POLL_OVERHEAD_BYTES * topics
        size += limits.DECODED_BYTES_PER_BYTE * len(read.arguments)
        if identity.poll_bytes + size > limits.IDENTITY_POLL_BYTES_MAX:
            poll.close()
            self._host.counters["refused_polls"] += 1
            raise ClusterError(CsError.NO_RESOURCES, f"{identity.name} has too many waiting calls")
        identity.poll_bytes += size
        with self._measure_step(self._peer.spend):
            task = self._open[read.id] = self._loop.create_task(self._poll(read.id, poll))
        task.add_done_callback(partial(self._on_poll_done, poll, size))

    async def _poll(self, request: int, poll: Coroutine[Any, Any, Any]) -> None:
        answer: messages.Reply | messages.Failed
        try:
            value = _encode_answer(await poll)
            answer = messages.Reply(request, self._host.member.driver.position.index, value)
        except Exception as error:  # noqa: BLE001  # re-raised in the client
            answer = messages.Failed(request, encode_error(error))
        self._peer.send(answer, may_serve=False)  # this step is being measured
        if self._open.get(request) is asyncio.current_task():
            del self._open[request]

    def _on_poll_done(self, poll: Coroutine[Any, Any, Any], size: int, _task: object) -> None:
        poll.close()  # the task may have been cancelled before it started
        self._peer.identity.poll_bytes -= size

    @contextmanager
    def _measure_step(self, charge: Callable[[float], object]) -> Iterator[None]:
        """Charge for the step of a task that the block schedules. Callbacks run in order."""
        self._loop.call_soon(self._start_step)
        yield
        self._loop.call_soon(lambda: charge(self._host.stopwatch.stop(self._step_started_at)))

    def _start_step(self) -> None:
        self._step_started_at = self._host.stopwatch.start()

    def release(self, waiters: Waiters) -> None:
        """Queue long polls whose topic has changed."""
        if self._peer.stream.is_open:
            self.woken[id(waiters)] = waiters
            self.schedule_wakeups()

    def schedule_wakeups(self) -> None:
        """Ask for a turn if long polls are waiting for one."""
        if self.woken and self._peer.stream.unsent_bytes <= limits.WRITE_BYTES:
            self._host.fan_out.wait(self._wake_next, self._peer.identity)

    def _wake_next(self) -> None:
        key, waiters = self.woken.popitem(last=False)
        if waiters:
            with self._measure_step(self._spend_on_wakeup):
                complete(waiters.popitem(last=False)[0])
        if waiters:
            self.woken[key] = waiters
        self.schedule_wakeups()

    def _spend_on_wakeup(self, seconds: float) -> None:
        self._host.fan_out.spend(seconds, self._loop.time())


def _encode_answer(value: Any) -> bytes:
    data = encode_value(value)
    if len(data) > RESULT_BYTES_MAX:
        text = f"result too large: {len(data)} bytes (maximum {RESULT_BYTES_MAX})"
        raise ClusterError(CsError.TOO_BIG, f"{text}; read less at a time")
    return data
