"""Replicated objects for asyncio programs: commands go out in batches, results come back.

Interface:   `Opening`, which `Node.replicated` returns; the `Driver` of an open object.
Invariants:  the commands of one turn of the loop travel together; while enough batches are on their
             way, the next one grows; who waits for a command hears its result, its error, or that
             nobody knows.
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
from unisono.replicated._aio.replica import Replica, Watch, count_nodes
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

if TYPE_CHECKING:
    from unisono._client.aio.node import Node

S = TypeVar("S", bound=Replicated)
Writes: TypeAlias = Literal["majority", "always"]

SEED_BYTES: Final = 6
PATIENCE_SECONDS: Final = 5.0
"""Until a program that waits for others says so."""
LOG: Final = logging.getLogger("unisono")
_OTHER_LOOP: Final = (
    "the object belongs to another event loop: from other threads, use "
    "`asyncio.run_coroutine_threadsafe(..., loop)` with the loop in which it was opened"
)


class ObjectDriver(Generic[S]):
    """What connects one open object with its copies."""

    def __init__(
        self,
        node: Node,
        name: bytes,
        kind: type[S],
        *,
        writes: Writes,
        file: str | os.PathLike[str] | None,
    ) -> None:
        given: object = kind
        if not (isinstance(given, type) and issubclass(given, Replicated)):
            what = "write a class of unisono.replicated, or your own subclass of Replicated"
            raise UsageError(f"found {kind!r}: {what}")
        if writes not in ("majority", "always"):
            raise UsageError(f"writes={writes!r}: possible are 'majority' and 'always'")
        if writes == "always" and not hasattr(kind, "merge"):
            what = "needs a method merge(self, other), for when partitions meet again"
            raise UsageError(f"writes='always': {kind.__name__} {what}")
        self._node = node
        self._name = name
        self._kind = kind
        self._writes = writes
        self._file = file
        self._loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self._machine: CommandMachine[S]
        self.writer_name = ""
        """Of this copy; another one after the object was opened again."""
        self._replica: Replica | None = None
        self._error: BaseException | None = None
        """Why it has ended."""
        self._batches: deque[CommandBatch] = deque()
        """Not written yet."""
        self._count = 0
        """Commands in them."""
        self._barriers: list[asyncio.Future[Any]] = []
        """Who waits until the next batch is certain, whatever it has."""
        self._is_due = False
        self._nodes_missing = 0
        """So many more must have the object before it can begin."""
        self._number = self._received = self._uncertain = self._finished = 0
        """Batches: the last one, the last whose results were taken, those on their way and not."""
        self._conditions: list[tuple[Callable[[], Any], asyncio.Future[Any]]] = []
        self._readers: WeakSet[Changes] = WeakSet()
        self._stop = asyncio.Event()

    # -- life --------------------------------------------------------------------------------------

    async def run(self, opened: asyncio.Future[S], nodes: int | None, watch: Watch | None) -> None:
        """Take part in the group until `stop`. `opened` gets the object when it is in step."""

        def hear(event: Any) -> None:
            if watch is not None:
                watch(event)
            if isinstance(event, Waiting):
                self._nodes_missing = event.nodes
            elif isinstance(event, Synced):
                self._nodes_missing = 0
                if not opened.done():
                    opened.set_result(self._machine.object)
            self._on_applied()  # a condition can be about events, too
            self._pump_soon()

        nodes = await count_nodes(self._node) if nodes is None else nodes
        explaining = asyncio.create_task(self._explain(opened))
        try:
            await self._take_part(opened, nodes, hear)
        finally:
            explaining.cancel()

    async def _explain(self, opened: asyncio.Future[S]) -> None:
        """Whoever waits for long wonders why nothing happens: tell each reason once."""
        told, on_its_way = "", -1
        is_unasked = self._name == GROUP.encode()  # whoever opens an object shares the locks
        name = "locks" if is_unasked else self._name.decode(errors="replace")
        while True:
            await asyncio.sleep(PATIENCE_SECONDS)
            text = ""
            if not opened.done():
                text = "" if is_unasked else self._find_obstacle()
            elif self._uncertain:
                text = self._find_obstacle() if on_its_way == self._finished else ""
            on_its_way = self._finished if self._uncertain else -1
            if text and text != told:
                LOG.warning("Waiting for %s: %s", name, text)
            told = text

    def _find_obstacle(self) -> str:
        if self._nodes_missing:
            return f"a new object begins when it is open on {self._nodes_missing} more nodes"
        if not self.is_synced:
            return "there is no majority, or the copy is still on its way"
        if self._file is not None:
            return "too few nodes have it on disk: open it with `file` everywhere"
        return "another program does not answer"

    async def _take_part(
        self, opened: asyncio.Future[S], nodes: int, hear: Callable[[Any], None]
    ) -> None:
        async with self._node.group(self._name, rings=True) as group:
            name = random_bytes(NAME_BYTES)
            self.writer_name = name.hex()
            self._machine = machine = CommandMachine(
                self._kind, encode_writer(name, *group.me), is_merged=self._writes == "always"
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
            self._replica = Replica(
                group,
                core,
                hear,
                is_live=True,
                needs_quorum=self._writes == "majority",
            )
            machine.doubted = self._replica.verify
            group.on_lost = self._replica.lose
            async with self._keep(core, self._replica), self._replica.run():
                waits = [
                    asyncio.ensure_future(each.wait()) for each in (self._stop, self._replica.ended)
                ]
                try:
                    await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
                finally:
                    for each in waits:
                        each.cancel()
                with suppress(ClusterError):  # nobody shall wait for us while the file is written
                    await group.leave()

    @asynccontextmanager
    async def _keep(self, core: ReplicaCore, replica: Replica) -> AsyncGenerator[None, None]:
        """Have the object in its file meanwhile, if it has one."""
        if self._file is None:
            yield
            return
        from unisono.replicated._aio.object_file import (  # most programs need no SQLite
            Keeper,
            ObjectFile,
        )

        keeper = Keeper(ObjectFile(self._file, self._name), core, self._machine)
        try:
            await keeper.restore()
            async with asyncio.TaskGroup() as tasks:
                writing = tasks.create_task(keeper.run(replica.heard, replica.look))
                yield
                writing.cancel()
            await keeper.finish()
        except BaseExceptionGroup as reasons:
            raise reasons.exceptions[0] from None
        finally:
            keeper.close()

    def stop(self) -> None:
        """Leave the group soon."""
        self._stop.set()

    def disown(self) -> None:
        """This process was forked: take no more commands."""
        self._error = UsageError(
            "the object belongs to the parent process: open a node after fork()"
        )

    def end(self, error: BaseException) -> None:
        """It has ended: everybody who waits hears why."""
        self._error = error
        waiting = [*self._barriers, *(done for batch in self._batches for done in batch.waiting)]
        waiting += [done for _, done in self._conditions]
        self._batches.clear()
        for done in waiting:
            _fail(done, error)
        for reader in self._readers:
            reader.end(error)

    def _check(self) -> None:
        if self._error is not None:
            raise self._error.with_traceback(None)

    @property
    def is_synced(self) -> bool:
        """As `Replicated.is_synced`."""
        return self._replica is not None and self._replica.is_synced

    # -- commands ----------------------------------------------------------------------------------

    def submit(self, name: str, arguments: tuple[Any, ...]) -> Awaitable[Any]:
        """Send a command. UsageError if an argument is not plain; QUEUE_FULL, TOO_BIG."""
        if self._error is not None:
            self._check()
        if get_ident() != self._thread:  # to ask for the running loop takes longer
            raise UsageError(_OTHER_LOOP)
        if self._count >= COMMANDS_WAITING_MAX:
            what = f"{COMMANDS_WAITING_MAX} commands wait already: await some before you send more"
            raise ClusterError(CsError.QUEUE_FULL, what)
        batches = self._batches
        batch = batches[-1] if batches else CommandBatch()
        if batch.size > BATCH_BYTES or len(batch.waiting) >= COMMANDS_PER_BATCH_MAX:
            batch = CommandBatch()
        batch.add(name, arguments)
        done: asyncio.Future[Any] = asyncio.Future(loop=self._loop)
        batch.waiting.append(done)
        if len(batch.waiting) == 1:
            batches.append(batch)
        self._count += 1
        if not self._is_due:
            if self._count == 1 and not self._uncertain:
                self._pump()  # at once; those that follow in this turn of the loop travel together
            else:
                self._pump_soon()
        return done

    def _pump_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._pump)

    def _pump(self) -> None:
        """Send what waits, unless enough is on its way."""
        self._is_due = False
        replica = self._replica
        while (
            (self._batches or self._barriers)
            and replica is not None
            and self._uncertain < BATCHES_UNCERTAIN_MAX
            and not replica.is_full
            and self._error is None
        ):
            barriers, self._barriers = self._barriers, []
            batch = self._batches.popleft() if self._batches else CommandBatch()
            self._count -= len(batch.waiting)
            try:
                self._send(replica, batch.runs, batch.waiting, barriers)
            except (ClusterError, UsageError) as error:
                if batch.runs:  # one of them is to blame: each goes alone
                    self._send_alone(batch, replica)
                    self._barriers += barriers
                    continue
                for done in barriers:
                    _fail(done, error)

    def _send_alone(self, batch: CommandBatch, replica: Replica) -> None:
        for runs, done in batch.divide():
            try:
                self._send(replica, runs, [done], [])
            except (ClusterError, UsageError) as error:
                _fail(done, error)

    def _send(
        self,
        replica: Replica,
        runs: list[Run],
        waiting: list[asyncio.Future[Any]],
        barriers: list[asyncio.Future[Any]],
    ) -> None:
        """Send a batch, perhaps an empty one. ClusterError, UsageError: it cannot be sent."""
        operation, number = b"", 0
        if runs:
            self._number = number = self._number + 1
            seed = int.from_bytes(b"\1" + random_bytes(SEED_BYTES))
            operation = self._machine.encode_batch(runs, number, self._received, wall_time(), seed)
        replica.follow((operation,), partial(self._tell, number, waiting, barriers))
        self._uncertain += 1

    def _tell(
        self,
        number: int,
        waiting: list[asyncio.Future[Any]],
        barriers: list[asyncio.Future[Any]],
        unknown: CommitUnknown | None,
    ) -> None:
        """Tell everybody what came of a batch."""
        self._uncertain -= 1
        self._finished += 1
        self._pump_soon()
        results = None
        if number and unknown is None:
            try:
                results = self._machine.take_results(number)
            except CommitUnknown as forgotten:
                unknown = forgotten
        if unknown is not None:
            for done in (*barriers, *waiting):
                _fail(done, unknown)
            return
        self._received = number or self._received
        for done in barriers if results is not None else (*barriers, *waiting):
            if not done.done():
                done.set_result(None)
        for done, result in zip(waiting, results or (), strict=False):
            _finish(done, result)

    # -- reading -----------------------------------------------------------------------------------

    async def catch_up(self) -> None:
        """As `Replicated.latest`."""
        if asyncio.get_running_loop() is not self._loop:
            raise UsageError(_OTHER_LOOP)
        while True:
            self._check()
            barrier = self._loop.create_future()
            self._barriers.append(barrier)
            self._pump_soon()
            await barrier
            if self.is_synced:  # else the ring has broken meanwhile, and something may be uncertain
                return

    async def wait_until(self, condition: Callable[[], Any]) -> Any:
        """As `Replicated.until`."""
        self._check()
        if found := condition():
            return found
        done = self._loop.create_future()
        entry = condition, done
        self._conditions.append(entry)
        self._machine.applied = self._on_applied
        try:
            return await done
        finally:
            with suppress(ValueError):
                self._conditions.remove(entry)

    def _on_applied(self) -> None:
        for condition, done in self._conditions:
            if done.done():
                continue
            try:
                if found := condition():
                    done.set_result(found)
            except Exception as error:  # noqa: BLE001  # it belongs to who waits
                _raise(done, error)
        if not self._conditions:
            self._machine.applied = None

    def changes(self) -> Changes:
        """As `Replicated.changes`."""
        self._check()
        reader = Changes()
        self._readers.add(reader)
        self._machine.changed = self._on_changes
        return reader

    def _on_changes(self, changes: list[Change]) -> None:
        for reader in self._readers:
            reader.add(changes)
        if not self._readers:
            self._machine.changed = None


def _finish(done: asyncio.Future[Any], result: Any) -> None:
    if not done.done():
        if type(result) is Failure:
            _raise(done, result.error)
        else:  # the machine keeps it for newcomers, whatever the caller does with it
            done.set_result(result if type(result) in ATOMS else copy_plain(result))


def _raise(done: asyncio.Future[Any], error: Exception) -> None:
    """Let who waits have an error of the program's own code."""
    if isinstance(error, StopIteration):  # a coroutine cannot raise it (PEP 479)
        error = RuntimeError(f"raised {error!r}")
    done.set_exception(error)


def _fail(done: asyncio.Future[Any], error: BaseException) -> None:
    """With an error that nobody has to look at: it is not the command's."""
    if not done.done():
        done.set_exception(error)
        done.exception()


class Changes:
    """Reads the commands that run."""

    def __init__(self) -> None:
        self._unread: deque[Change] = deque()
        self._wake = asyncio.Event()
        self._error: BaseException | None = None

    def add(self, changes: list[Change]) -> None:
        """These have run."""
        if self._error is not None:
            return  # none may come behind a gap
        if len(self._unread) < CHANGES_UNREAD_MAX:
            self._unread += changes
        else:
            what = f"more than {CHANGES_UNREAD_MAX} changes are unread: read them faster, or read"
            self._error = UsageError(f"{what} the object itself when it changes")
        self._wake.set()

    def end(self, error: BaseException) -> None:
        """Nothing more comes."""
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


class Opening(Generic[S]):
    """An object that is being opened: `await` it, or use it with `async with`.

    After `await`, it stays open as long as its node; at the end of `async with`, it is closed.
    """

    def __init__(
        self,
        node: Node,
        name: str | bytes,
        kind: type[S],
        *,
        writes: Writes,
        nodes: int | None,
        file: str | os.PathLike[str] | None,
        watch: Watch | None,
    ) -> None:
        if nodes is not None and not 0 < nodes <= NODES_MAX:
            raise UsageError(f"nodes={nodes}: write a number from 1 to {NODES_MAX}")
        name = name.encode() if isinstance(name, str) else name
        self.name = name
        self._node = node
        self._driver = ObjectDriver(node, name, kind, writes=writes, file=file)
        self._options = nodes, watch
        self.on_end: Callable[[], object] = lambda: None
        """Called when it is open no more."""
        self._task: asyncio.Task[None] | None = None

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            what = "the object is not open: write `await node.replicated(...)`, or `async with`"
            raise AttributeError(f"{name}: {what}")

    def __await__(self) -> Generator[Any, None, S]:
        return self._open().__await__()

    async def __aenter__(self) -> S:
        return await self._open()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    @property
    def writer_name(self) -> str:
        """Under which this copy writes, once it is open."""
        return self._driver.writer_name

    async def close(self) -> None:
        """Leave the group."""
        if self._task is not None:
            self._driver.stop()
            await asyncio.wait([self._task])

    def disown(self) -> None:
        """This process was forked: the object belongs to its parent."""
        self._task = None
        self._driver.disown()

    async def _open(self) -> S:
        if self._task is not None:
            raise UsageError("opened already")
        if any(each.name == self.name for each in self._node.objects):
            name = self.name.decode(errors="replace")
            raise UsageError(f"{name} is open already: use the object that you have")
        opened: asyncio.Future[S] = asyncio.get_running_loop().create_future()
        self._task = asyncio.create_task(self._run(opened))
        forks.watch(self)
        self._node.objects.add(self)
        try:
            return await opened
        except asyncio.CancelledError:
            await self.close()
            raise

    async def _run(self, opened: asyncio.Future[S]) -> None:
        error: BaseException = UsageError("the object was closed, or its node")
        try:
            await self._driver.run(opened, *self._options)
        except Exception as reason:  # noqa: BLE001  # whoever uses the object hears of it
            error = reason
        finally:
            _fail(opened, error)
            self._driver.end(error)
            self._node.objects.discard(self)
            self.on_end()
