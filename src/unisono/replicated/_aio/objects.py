"""The asyncio driver for replicated objects: batches commands and delivers their results.

Commands submitted in the same event loop iteration are sent together. While the maximum number of
batches is in flight, the next batch keeps growing. Each command's future receives its result, its
exception, or CommitUnknown.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import asynccontextmanager, suppress
from functools import partial
from threading import get_ident
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Generic, Literal, Self, TypeAlias, TypeVar
from weakref import WeakSet

from unisono._base.errors import ClusterError, CommitUnknown, CsError, UsageError
from unisono._base.limits import NODES_MAX
from unisono._linux import forks
from unisono._linux.entropy import random_bytes
from unisono._linux.wall_clock import wall_time
from unisono.replicated._aio.interfaces import ObjectHost
from unisono.replicated._aio.old_replica import ReplicaDriver, Watch, count_nodes
from unisono.replicated._core.command_batch import CommandBatch, Run
from unisono.replicated._core.command_machine import CommandMachine, Failure, encode_writer
from unisono.replicated._core.coordination import GROUP
from unisono.replicated._core.plain_values import ATOMS, copy_plain
from unisono.replicated._core.replica import ReplicaCore
from unisono.replicated._core.replicated_object import Change, Replicated
from unisono.replicated._core.round_messages import NAME_BYTES
from unisono.replicated._core.state import Synced, Waiting
from unisono.replicated._limits import (
    BATCH_BYTES,
    BATCHES_UNCERTAIN_MAX,
    CHANGES_UNREAD_MAX,
    COMMANDS_PER_BATCH_MAX,
    COMMANDS_WAITING_MAX,
)

S = TypeVar("S", bound=Replicated)
Writes: TypeAlias = Literal["majority", "always"]

SEED_BYTES: Final = 6
STALL_WARNING_SECONDS: Final = 5.0
"""How long a client waits for other replicas before it logs a warning."""
LOG: Final = logging.getLogger("unisono")
_OTHER_LOOP: Final = (
    "the object belongs to another event loop: from other threads, use "
    "`asyncio.run_coroutine_threadsafe()` with the loop that opened it"
)


class ObjectDriver(Generic[S]):
    """Connects one open object to its replica group."""

    def __init__(
        self,
        node: ObjectHost,
        name: bytes,
        cls: type[S],
        *,
        writes: Writes,
        file: str | os.PathLike[str] | None,
    ) -> None:
        candidate: object = cls
        if not (isinstance(candidate, type) and issubclass(candidate, Replicated)):
            message = "expected a subclass of unisono.replicated.Replicated"
            raise UsageError(f"{message}, got {cls!r}")
        if writes not in ("majority", "always"):
            raise UsageError(f"writes must be 'majority' or 'always', got {writes!r}")
        if writes == "always" and not hasattr(cls, "merge"):
            message = "merge(self, other), which reconciles partitions"
            raise UsageError(f"writes='always' requires {cls.__name__} to define {message}")
        self._node = node
        self._name = name
        self._object_class = cls
        self._writes = writes
        self._file = file
        self._loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self._machine: CommandMachine[S]
        self.writer_name = ""
        """This replica's unique name. It changes each time the object is opened."""
        self._replica: ReplicaDriver | None = None
        self._error: BaseException | None = None
        """The reason that the driver has stopped, if it has."""
        self._batches: deque[CommandBatch] = deque()
        """Batches that have not been sent yet."""
        self._count = 0
        """The number of commands in those batches."""
        self._barriers: list[asyncio.Future[Any]] = []
        """Read barriers, which complete when the next batch commits."""
        self._flush_scheduled = False
        self._nodes_missing = 0
        """The number of additional nodes that must open a new object before it can start."""
        self._number = self._received = self._in_flight = self._finished = 0
        """Batch counters: last sent, last with results collected, in flight, and completed."""
        self._conditions: list[tuple[Callable[[], Any], asyncio.Future[Any]]] = []
        self._readers: WeakSet[ChangeStream] = WeakSet()
        self._stop = asyncio.Event()

    # -- lifecycle ---------------------------------------------------------------------------------

    async def run(self, ready: asyncio.Future[S], nodes: int | None, watch: Watch | None) -> None:
        """Run the replica until `stop` is called. Resolve `ready` once the object is in sync."""

        def on_event(event: Any) -> None:
            if watch is not None:
                watch(event)
            if isinstance(event, Waiting):
                self._nodes_missing = event.nodes
            elif isinstance(event, Synced):
                self._nodes_missing = 0
                if not ready.done():
                    ready.set_result(self._machine.object)
            self._on_applied()  # conditions may also depend on events
            self._schedule_flush()

        nodes = await count_nodes(self._node) if nodes is None else nodes
        warning_task = asyncio.create_task(self._warn_if_stalled(ready))
        try:
            await self._replicate(ready, nodes, on_event)
        finally:
            warning_task.cancel()

    async def _warn_if_stalled(self, ready: asyncio.Future[S]) -> None:
        """Log why opening or committing is stalled, once per distinct reason."""
        logged_reason, finished_before = "", -1
        is_lock_table = self._name == GROUP.encode()  # the lock table is opened implicitly
        name = "locks" if is_lock_table else self._name.decode(errors="replace")
        while True:
            await asyncio.sleep(STALL_WARNING_SECONDS)
            text = ""
            if not ready.done():
                text = "" if is_lock_table else self._stall_reason()
            elif self._in_flight:
                text = self._stall_reason() if finished_before == self._finished else ""
            finished_before = self._finished if self._in_flight else -1
            if text and text != logged_reason:
                LOG.warning("Waiting for %s: %s", name, text)
            logged_reason = text

    def _stall_reason(self) -> str:
        if self._nodes_missing:
            return (
                f"a new object must be opened on {self._nodes_missing} more nodes before it starts"
            )
        if not self.is_synced:
            return "there is no majority, or a state transfer is in progress"
        if self._file is not None:
            return "too few nodes have stored it on disk: pass `file` on every node"
        return "another replica is not responding"

    async def _replicate(
        self, ready: asyncio.Future[S], nodes: int, on_event: Callable[[Any], None]
    ) -> None:
        async with self._node.group(self._name, rings=True) as group:
            name = random_bytes(NAME_BYTES)
            self.writer_name = name.hex()
            self._machine = machine = CommandMachine(
                self._object_class,
                encode_writer(name, *group.me),
                is_merged=self._writes == "always",
            )
            machine.object._link.driver = self
            merge = machine.merge if self._writes == "always" else None
            core = ReplicaCore(
                group.me,
                name,
                machine,
                merge,
                nodes_needed=nodes,
                live=machine,
                has_worth=self._node.protocol != "qb",
                keeps_log=self._file is not None,
            )
            self._replica = ReplicaDriver(
                group,
                core,
                on_event,
                is_live=True,
                needs_quorum=self._writes == "majority",
            )
            machine.doubted = self._replica.verify
            group._on_lost = self._replica.on_daemon_lost
            async with self._persist(core, self._replica), self._replica.run():
                waiters = [
                    asyncio.ensure_future(each.wait())
                    for each in (self._stop, self._replica.stopped)
                ]
                try:
                    await asyncio.wait(waiters, return_when=asyncio.FIRST_COMPLETED)
                finally:
                    for each in waiters:
                        each.cancel()
                with suppress(ClusterError):  # leave first: peers must not wait for our disk
                    await group.leave()

    @asynccontextmanager
    async def _persist(
        self, core: ReplicaCore, replica: ReplicaDriver
    ) -> AsyncGenerator[None, None]:
        """Restore the object from its file, if it has one, and persist it during the block."""
        if self._file is None:
            yield
            return
        from unisono.replicated._aio.object_file import (  # lazy: avoids loading SQLite
            LogWriter,
            ObjectFile,
        )

        log_writer = LogWriter(ObjectFile(self._file, self._name), core, self._machine)
        try:
            await log_writer.restore()
            async with asyncio.TaskGroup() as tasks:
                writing = tasks.create_task(log_writer.run(replica.state_changed, replica.poll))
                yield
                writing.cancel()
            await log_writer.finish()
        except BaseExceptionGroup as errors:
            raise errors.exceptions[0] from None
        finally:
            log_writer.close()

    def stop(self) -> None:
        """Ask `run` to leave the group and return."""
        self._stop.set()

    def disown(self) -> None:
        """Reject further commands in a forked child."""
        self._error = UsageError(
            "the object belongs to the parent process: open a new node after fork()"
        )

    def end(self, error: BaseException) -> None:
        """Fail all pending and future calls with `error`."""
        self._error = error
        waiting = [
            *self._barriers,
            *(future for batch in self._batches for future in batch.waiting),
        ]
        waiting += [future for _, future in self._conditions]
        self._batches.clear()
        for future in waiting:
            _fail(future, error)
        for reader in self._readers:
            reader.end(error)

    def _raise_if_stopped(self) -> None:
        if self._error is not None:
            raise self._error.with_traceback(None)

    @property
    def is_synced(self) -> bool:
        """Whether the replica is in sync and quorate."""
        return self._replica is not None and self._replica.core.is_synced

    # -- commands ----------------------------------------------------------------------------------

    def submit(self, name: str, arguments: tuple[Any, ...]) -> Awaitable[Any]:
        """Queue a command and return a future for its result.

        Raises UsageError if an argument cannot be serialised, and ClusterError if the queue is
        full.
        """
        if self._error is not None:
            self._raise_if_stopped()
        if get_ident() != self._thread:  # cheaper than get_running_loop()
            raise UsageError(_OTHER_LOOP)
        if self._count >= COMMANDS_WAITING_MAX:
            message = (
                f"too many queued commands (maximum {COMMANDS_WAITING_MAX}): await some "
                "before sending more"
            )
            raise ClusterError(CsError.QUEUE_FULL, message)
        batches = self._batches
        batch = batches[-1] if batches else CommandBatch()
        if batch.size > BATCH_BYTES or len(batch.waiting) >= COMMANDS_PER_BATCH_MAX:
            batch = CommandBatch()
        batch.add(name, arguments)
        future: asyncio.Future[Any] = asyncio.Future(loop=self._loop)
        batch.waiting.append(future)
        if len(batch.waiting) == 1:
            batches.append(batch)
        self._count += 1
        if not self._flush_scheduled:
            if self._count == 1 and not self._in_flight:
                self._flush()  # send now; later commands in this iteration are batched
            else:
                self._schedule_flush()
        return future

    def _schedule_flush(self) -> None:
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Send queued batches until the in-flight limit is reached."""
        self._flush_scheduled = False
        replica = self._replica
        while (
            (self._batches or self._barriers)
            and replica is not None
            and self._in_flight < BATCHES_UNCERTAIN_MAX
            and not replica.core.is_full
            and self._error is None
        ):
            barriers, self._barriers = self._barriers, []
            batch = self._batches.popleft() if self._batches else CommandBatch()
            self._count -= len(batch.waiting)
            try:
                self._send(replica, batch.runs, batch.waiting, barriers)
            except (ClusterError, UsageError) as error:
                if batch.runs:  # isolate the offending command by sending each one separately
                    self._send_individually(batch, replica)
                    self._barriers += barriers
                    continue
                for future in barriers:
                    _fail(future, error)

    def _send_individually(self, batch: CommandBatch, replica: ReplicaDriver) -> None:
        for runs, future in batch.divide():
            try:
                self._send(replica, runs, [future], [])
            except (ClusterError, UsageError) as error:
                _fail(future, error)

    def _send(
        self,
        replica: ReplicaDriver,
        runs: list[Run],
        waiting: list[asyncio.Future[Any]],
        barriers: list[asyncio.Future[Any]],
    ) -> None:
        """Send a batch, which may be empty. Raises ClusterError or UsageError if it is rejected."""
        operation, number = b"", 0
        if runs:
            self._number = number = self._number + 1
            seed = int.from_bytes(b"\1" + random_bytes(SEED_BYTES))
            operation = self._machine.encode_batch(runs, number, self._received, wall_time(), seed)
        replica.submit_operations(
            (operation,), partial(self._on_batch_done, number, waiting, barriers)
        )
        self._in_flight += 1

    def _on_batch_done(
        self,
        number: int,
        waiting: list[asyncio.Future[Any]],
        barriers: list[asyncio.Future[Any]],
        unknown: CommitUnknown | None,
    ) -> None:
        """Resolve the futures of a batch that has committed or whose outcome is unknown."""
        self._in_flight -= 1
        self._finished += 1
        self._schedule_flush()
        results = None
        if number and unknown is None:
            try:
                results = self._machine.take_results(number)
            except CommitUnknown as expired:
                unknown = expired
        if unknown is not None:
            for future in (*barriers, *waiting):
                _fail(future, unknown)
            return
        self._received = number or self._received
        for future in barriers if results is not None else (*barriers, *waiting):
            if not future.done():
                future.set_result(None)
        for future, result in zip(waiting, results or (), strict=False):
            _finish(future, result)

    # -- reading -----------------------------------------------------------------------------------

    async def catch_up(self) -> None:
        """Wait until the replica has applied every command committed before this call."""
        if asyncio.get_running_loop() is not self._loop:
            raise UsageError(_OTHER_LOOP)
        while True:
            self._raise_if_stopped()
            barrier = self._loop.create_future()
            self._barriers.append(barrier)
            self._schedule_flush()
            await barrier
            if self.is_synced:  # otherwise the view has changed, and commands may be pending
                return

    async def wait_until(self, condition: Callable[[], Any]) -> Any:
        """Wait until `condition()` is true for the local replica, and return its value."""
        self._raise_if_stopped()
        if found := condition():
            return found
        future = self._loop.create_future()
        entry = condition, future
        self._conditions.append(entry)
        self._machine.applied = self._on_applied
        try:
            return await future
        finally:
            with suppress(ValueError):
                self._conditions.remove(entry)

    def _on_applied(self) -> None:
        for condition, future in self._conditions:
            if future.done():
                continue
            try:
                if found := condition():
                    future.set_result(found)
            except Exception as error:  # noqa: BLE001  # re-raised in the waiter
                _raise(future, error)
        if not self._conditions:
            self._machine.applied = None

    def changes(self) -> ChangeStream:
        """Return an iterator over the commands applied from now on."""
        self._raise_if_stopped()
        reader = ChangeStream()
        self._readers.add(reader)
        self._machine.changed = self._on_changes
        return reader

    def _on_changes(self, changes: list[Change]) -> None:
        for reader in self._readers:
            reader.add(changes)
        if not self._readers:
            self._machine.changed = None


def _finish(future: asyncio.Future[Any], result: Any) -> None:
    if not future.done():
        if type(result) is Failure:
            _raise(future, result.error)
        else:  # copy it: the state machine keeps the original for state transfers
            future.set_result(result if type(result) in ATOMS else copy_plain(result))


def _raise(future: asyncio.Future[Any], error: Exception) -> None:
    """Fail `future` with an exception raised by user code."""
    if isinstance(error, StopIteration):  # coroutines cannot raise it (PEP 479)
        error = RuntimeError(f"user code raised {error!r}")
    future.set_exception(error)


def _fail(future: asyncio.Future[Any], error: BaseException) -> None:
    """Fail `future` with a replication error, without a warning if it is never awaited."""
    if not future.done():
        future.set_exception(error)
        future.exception()


class ChangeStream:
    """A bounded queue of applied commands, read with `async for`."""

    def __init__(self) -> None:
        self._unread: deque[Change] = deque()
        self._wake = asyncio.Event()
        self._error: BaseException | None = None

    def add(self, changes: list[Change]) -> None:
        """Queue `changes`, or end the iteration with an error if the reader is too far behind."""
        if self._error is not None:
            return  # never deliver changes after a gap
        if len(self._unread) < CHANGES_UNREAD_MAX:
            self._unread += changes
        else:
            message = f"more than {CHANGES_UNREAD_MAX} changes are unread"
            self._error = UsageError(f"{message}: consume them faster, or read the object directly")
        self._wake.set()

    def end(self, error: BaseException) -> None:
        """Raise `error` in the reader once it has consumed the queued changes."""
        self._error = self._error or error
        self._wake.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        while not self._unread:
            if self._error is not None:
                raise self._error
            self._wake.clear()
            await self._wake.wait()
        return self._unread.popleft()


class ReplicatedContextManager(Generic[S]):
    """The result of `Node.replicated`: an awaitable that is also an async context manager.

    If awaited, the object stays open until its node is closed. With `async with`, it is closed at
    the end of the block.
    """

    def __init__(
        self,
        node: ObjectHost,
        name: str | bytes,
        cls: type[S],
        *,
        writes: Writes,
        nodes: int | None,
        file: str | os.PathLike[str] | None,
        watch: Watch | None,
    ) -> None:
        if nodes is not None and not 0 < nodes <= NODES_MAX:
            raise UsageError(f"nodes must be between 1 and {NODES_MAX}, got {nodes}")
        name = name.encode() if isinstance(name, str) else name
        self.name = name
        self._node = node
        self._driver = ObjectDriver(node, name, cls, writes=writes, file=file)
        self._options = nodes, watch
        self.on_end: Callable[[], object] = lambda: None
        """Called when the object has been closed."""
        self._task: asyncio.Task[None] | None = None

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            message = "the object is not open; use `await node.replicated(...)` or `async with`"
            raise AttributeError(f"cannot access {name!r}: {message}")

    def __await__(self) -> Generator[Any, None, S]:
        return self._open().__await__()

    async def __aenter__(self) -> S:
        return await self._open()

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()

    @property
    def writer_name(self) -> str:
        """The replica's writer name, available once the object is open."""
        return self._driver.writer_name

    async def close(self) -> None:
        """Leave the replica group and wait until the object is closed."""
        if self._task is not None:
            self._driver.stop()
            await asyncio.wait([self._task])

    def disown(self) -> None:
        """Detach from the object in a forked child, leaving it to the parent."""
        self._task = None
        self._driver.disown()

    async def _open(self) -> S:
        if self._task is not None:
            raise UsageError(f"cannot open {self.name!r} twice: call node.replicated() again")
        if any(each.name == self.name for each in self._node._objects):
            name = self.name.decode(errors="replace")
            raise UsageError(
                f"object {name!r} is already open on this node: reuse the existing object"
            )
        ready: asyncio.Future[S] = asyncio.get_running_loop().create_future()
        self._task = asyncio.create_task(self._run(ready))
        forks.watch(self)
        self._node._objects.add(self)
        try:
            return await ready
        except asyncio.CancelledError:
            await self.close()
            raise

    async def _run(self, ready: asyncio.Future[S]) -> None:
        error: BaseException = UsageError("the object or its node was closed")
        try:
            await self._driver.run(ready, *self._options)
        except Exception as reason:  # noqa: BLE001  # re-raised in the object's callers
            error = reason
        finally:
            _fail(ready, error)
            self._driver.end(error)
            self._node._objects.discard(self)
            self.on_end()
