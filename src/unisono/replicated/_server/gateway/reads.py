"""One connection's reads: waiting for their barrier, waiting for their turn, or long polls."""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from types import CoroutineType
from typing import Any

from unisono._base.errors import ClusterError, CommitUnknown, CsError, UsageError, WireError
from unisono.replicated._client.remote import wire
from unisono.replicated._limits import RESULT_BYTES_MAX
from unisono.replicated._server.changes import Waiters, complete
from unisono.replicated._server.gateway import limits
from unisono.replicated._server.gateway.host import Peer
from unisono.replicated._server.queries import find_handler
from unisono.replicated._state.decoding_cost import check_client_batch
from unisono.replicated._state.outcomes import encode_error, encode_value
from unisono.replicated._state.plain_values import decode_unchecked


class Reads:
    """Answers are computed only as fast as the client reads them."""

    def __init__(self, peer: Peer) -> None:
        self.count = self.size = 0
        """The number of reads whose handlers have not run yet, and the size of their arguments."""
        self.ready: deque[wire.Read] = deque()
        """Those of them that have passed their barrier."""
        self._peer = peer
        self._host = peer.host
        self._loop = asyncio.get_running_loop()
        self._open: dict[int, wire.Read | asyncio.Task[Any]] = {}
        self._woken: OrderedDict[int, Waiters] = OrderedDict()
        self._step_started_at = 0.0

    def start(self, read: wire.Read) -> None:
        """Accept a read. Raises WireError if its ID is in use."""
        if read.id in self._open:
            raise WireError(f"request ID {read.id} is already in use")
        try:
            handler = find_handler(read.kind, read.method)
        except UsageError as error:
            self._fail(read.id, error)
            return
        self._open[read.id] = read
        self.count += 1
        self.size += len(read.arguments)
        self._peer.identity.add_in_flight(len(read.arguments) + limits.READ_OVERHEAD_BYTES)
        if handler.needs_majority:
            self._host.member.submitter.read(partial(self._on_confirmed, read))
        else:
            self._on_confirmed(read, None)

    def _on_confirmed(self, read: wire.Read, unknown: CommitUnknown | None) -> None:
        self._peer.identity.add_in_flight(-len(read.arguments) - limits.READ_OVERHEAD_BYTES)
        if unknown is not None:
            self._peer.refuse(CsError.TRY_AGAIN, "the read was not confirmed")
        elif self._peer.is_open:
            self.ready.append(read)
            self._host.expedite(self._peer)

    def answer_ready(self) -> None:
        """Run handlers for one turn."""
        ends_at = self._host.cpu_time() + limits.TURN_SECONDS
        while self.ready and not self._peer.is_congested:
            read = self.ready.popleft()
            self.count -= 1
            self.size -= len(read.arguments)
            if self._open.get(read.id) is read:
                del self._open[read.id]
                self._run(read)
            if self.ready and self._host.cpu_time() > ends_at:
                return

    def _run(self, read: wire.Read) -> None:
        try:
            arguments = self._decode_arguments(read.arguments)
            query = self._peer.create_query(read.kind, read.name)
            value = find_handler(read.kind, read.method).function(query, *arguments)
            if type(value) is CoroutineType:
                self._start_poll(read, value)
            else:
                self._answer(read.id, value)
        except Exception as error:  # noqa: BLE001  # re-raised in the client
            self._fail(read.id, error)

    def _decode_arguments(self, data: bytes) -> list[Any]:
        try:
            check_client_batch(data)
            return [*decode_unchecked(data)]
        except (WireError, TypeError) as error:
            self._host.counters["malformed_messages"] += 1
            raise UsageError(f"invalid arguments: {error}") from None

    def _answer(self, request: int, value: Any) -> None:
        data = encode_value(value)
        if len(data) > RESULT_BYTES_MAX:
            text = f"result too large: {len(data)} bytes (maximum {RESULT_BYTES_MAX})"
            raise ClusterError(CsError.TOO_BIG, f"{text}; read less at a time")
        self._peer.reply(request, data)

    def _fail(self, request: int, error: Exception) -> None:
        self._peer.send(wire.Failed(request, encode_error(error)))

    def cancel(self, request: int) -> None:
        """Withdraw a read, if it is still open."""
        if isinstance(task := self._open.pop(request, None), asyncio.Task):
            task.cancel()

    def close(self) -> None:
        """Withdraw all reads, over several loop iterations if there are many."""
        self.ready.clear()
        self._woken.clear()
        self._host.fan_out.cancel(self._wake_next, self._peer.identity)
        for _ in range(min(len(self._open), limits.CANCELS_PER_TURN_MAX)):
            if isinstance(task := self._open.popitem()[1], asyncio.Task):
                task.cancel()
        if self._open:
            self._loop.call_soon(self.close)

    # -- long polls --------------------------------------------------------------------------------

    def _start_poll(self, read: wire.Read, poll: Coroutine[Any, Any, Any]) -> None:
        identity = self._peer.identity
        size = limits.POLL_OVERHEAD_BYTES + limits.DECODED_BYTES_PER_BYTE * len(read.arguments)
        if identity.poll_bytes + size > limits.IDENTITY_POLL_BYTES_MAX:
            poll.close()
            self._host.counters["refused_polls"] += 1
            raise ClusterError(CsError.NO_RESOURCES, f"{identity.name} has too many waiting calls")
        identity.poll_bytes += size
        with self._measure_step(self._peer.charge):
            task = self._open[read.id] = self._loop.create_task(self._poll(read.id, poll))
        task.add_done_callback(partial(self._on_poll_done, poll, size))

    async def _poll(self, request: int, poll: Coroutine[Any, Any, Any]) -> None:
        try:
            self._answer(request, await poll)
        except Exception as error:  # noqa: BLE001  # re-raised in the client
            self._fail(request, error)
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
        self._loop.call_soon(lambda: charge(self._host.cpu_time() - self._step_started_at))

    def _start_step(self) -> None:
        self._step_started_at = self._host.cpu_time()

    def release(self, waiters: Waiters) -> None:
        """Queue long polls whose topic has changed."""
        if self._peer.is_open:
            self._woken[id(waiters)] = waiters
            self.schedule_wakeups()

    def schedule_wakeups(self) -> None:
        """Ask for a turn if long polls are waiting for one."""
        if self._woken and not self._peer.is_congested:
            self._host.fan_out.wait(self._wake_next, self._peer.identity)

    def _wake_next(self) -> None:
        key, waiters = self._woken.popitem(last=False)
        if waiters:
            with self._measure_step(self._host.fan_out.charge):
                complete(waiters.popitem(last=False)[0])
        if waiters:
            self._woken[key] = waiters
        self.schedule_wakeups()
