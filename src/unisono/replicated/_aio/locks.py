"""Locks, leaders and barriers of a cluster, for asyncio programs.

Interface:   `Lock`, `Leader`, `Barrier`; `Node.lock`, `Node.leader` and `Node.barrier` make them.
Invariants:  whoever may have lost a lock is told at once, and its block ends; a process that was
             stopped can learn it too late: therefore tokens.
See also:    `unisono.replicated._core.coordination` decides who has what.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self

from unisono._base.errors import LockLost, UnisonoError, UsageError
from unisono._base.ids import NodeId, Pid
from unisono._base.values import Gap, Member, View
from unisono.replicated._aio.objects import LOG, PATIENCE_SECONDS
from unisono.replicated._core.coordination import GROUP, Coordination
from unisono.replicated._core.state import Synced

if TYPE_CHECKING:
    from unisono._client.aio.node import Node

MARGIN_SECONDS: Final = 1.0
"""How much longer than its ttl others leave a lock to its holder, who may hear of it last."""
LOOKS_PER_HANG: Final = 20
"""How often the clock is read within the time that a process may hang: so exact is it."""
_tickets: Final = count(1)


class Coordinator:
    """The locks as one program sees them."""

    def __init__(self) -> None:
        self.table: Coordination
        self.is_connected = False
        """Whether this program is in step: the others know that it lives."""
        self.writer = ""
        """The name under which this program writes."""
        self._expiring: set[int] = set()
        """Tokens whose time runs."""

    async def open(self, node: Node, nodes: int | None) -> Self:
        """Have a copy; the node keeps it open."""
        opening = node.replicated(GROUP, Coordination, nodes=nodes, watch=self._hear)
        opening.on_end = lambda: _coordinators.pop(node, None)
        self.table = await opening
        self.writer = opening.writer_name
        return self

    @property
    def is_in_step(self) -> bool:
        """Whether what the table says here is true of the cluster."""
        return self.is_connected and self.table.is_synced

    def limit_holder(self, name: str) -> None:
        """Somebody wants the lock: let its holder have it for its ttl at most, from now on."""
        holder = self.table.find_holder(name)
        if holder is not None and holder.ttl is not None and holder.token not in self._expiring:
            self._expiring.add(holder.token)
            seconds = holder.ttl + MARGIN_SECONDS
            asyncio.get_running_loop().call_later(seconds, self._expire, name, holder.token)

    def _expire(self, name: str, token: int) -> None:
        self._expiring.discard(token)
        _send(partial(self.table.expire, name, token))

    def _hear(self, event: object) -> None:
        if isinstance(event, Synced):
            self.is_connected = True
        elif isinstance(event, Gap) or (isinstance(event, View) and event.quorate is False):
            self.is_connected = False


_coordinators: Final[dict[Node, asyncio.Task[Coordinator]]] = {}
"""Of all nodes that are open, and have used a lock."""


def begin_coordination(node: Node, name: str | bytes, nodes: int | None) -> None:
    """Whoever opens an object called `name` shares the locks as well, so that they can begin."""
    if name != GROUP:
        _start_coordinator(node, nodes)


def _start_coordinator(node: Node, nodes: int | None) -> asyncio.Task[Coordinator]:
    task = _coordinators.get(node)
    if task is None or (task.done() and (task.cancelled() or task.exception() is not None)):
        task = asyncio.create_task(Coordinator().open(node, nodes))
        _ignore_end(task)
        _coordinators[node] = task
    return task


async def open_coordinator(node: Node, nodes: int | None) -> Coordinator:
    """That of this node; all locks share it."""
    task = _start_coordinator(node, nodes)
    if not (await asyncio.wait([task], timeout=PATIENCE_SECONDS))[0]:
        LOG.warning("Waiting for locks: programs on all nodes must have used one, or any object")
    return await asyncio.shield(task)


def _send(command: Callable[[], Awaitable[None]]) -> None:
    """Without waiting for it: who is cut off must not be kept, and has lost its place anyway."""
    with suppress(UnisonoError):
        _ignore_end(asyncio.ensure_future(command()))


def _ignore_end(task: asyncio.Future[Any]) -> None:
    """Nobody waits for it, nor wants its error."""
    task.add_done_callback(lambda done: done.cancelled() or done.exception())


class Lock:
    """A lock that one task of the whole cluster has at a time; made by `Node.lock`.

    `async with node.lock("report") as lock:` waits for it. It ends when its process dies or leaves
    the cluster, and then the next one gets it. A process that is cut off from most of the nodes
    loses it, too: its block is cancelled, and ends with `LockLost`.

    Nothing can cancel a block while it computes, or its process is suspended: after that, call
    `await lock.check()`. It can be suspended just behind that as well. So give `lock.token` to what
    the lock protects, and let it refuse tokens smaller than the largest that it has seen.
    """

    def __init__(self, node: Node, name: str, *, ttl: float | None, nodes: int | None) -> None:
        if ttl is not None and ttl <= 0:
            raise UsageError(f"ttl={ttl}: seconds above 0, or None")
        self._node = node
        self._name = name
        self._ttl = ttl
        self._nodes = nodes
        self._coordinator: Coordinator | None = None
        self._ticket = 0
        self._token = 0
        self._begin = 0.0
        self._ending: _Ending | None = None

    @property
    def token(self) -> int:
        """Larger than that of everybody who had this lock before; 0 while it is not held."""
        return self._token

    async def acquire(self, *, wait: bool = True) -> bool:
        """Get the lock, and wait for it if `wait`; whether it is held. `release` it afterwards.

        `lost` tells when it is held no more; `async with` does all of this.
        """
        if self._ticket:
            raise UsageError("this Lock is in use: make one for each task by `node.lock(...)`")
        self._ticket = next(_tickets)
        try:
            self._coordinator = coordinator = await open_coordinator(self._node, self._nodes)
            self._begin = asyncio.get_running_loop().time()
            table = coordinator.table
            await table.enter(self._name, self._ticket, self._ttl, wait)
            if wait:
                self._token = await self._wait_for_turn(coordinator)
            else:  # what `enter` gave may be lost by now
                found = table.find_token(self._name, self._ticket, coordinator.writer)
                self._token = found or 0
        except BaseException:
            self.release()
            raise
        if not self._token:
            self._ticket = 0
            coordinator.limit_holder(self._name)
        return bool(self._token)

    async def _wait_for_turn(self, coordinator: Coordinator) -> int:
        """The token, once the lock is ours."""
        table = coordinator.table
        while True:
            self._begin = asyncio.get_running_loop().time()
            token = table.find_token(self._name, self._ticket, coordinator.writer)
            if token is None:  # we were cut off, and have lost our place
                await table.enter(self._name, self._ticket, self._ttl, True)
            elif token and coordinator.is_in_step:
                return token
            else:
                await self._wait_for_change(coordinator)

    async def _wait_for_change(self, coordinator: Coordinator) -> None:
        """Until somebody else has the lock, or may have it no longer, or we wait no more."""
        table = coordinator.table
        holder = table.find_holder(self._name)

        def is_over() -> bool:
            token = table.find_token(self._name, self._ticket, coordinator.writer)
            if token is None or (token and coordinator.is_in_step):
                return True
            return table.find_holder(self._name) != holder

        coordinator.limit_holder(self._name)
        await table.until(is_over)

    def release(self) -> None:
        """Give it back: the next one gets it soon. Harmless if it is lost."""
        ticket, self._ticket, self._token = self._ticket, 0, 0
        if ticket and self._coordinator is not None:
            _send(partial(self._coordinator.table.leave, self._name, ticket))

    async def lost(self) -> str:
        """Wait until the lock may be somebody else's; why."""
        coordinator = self._coordinator
        if coordinator is None or not self._token:
            raise UsageError("the lock is not held")
        find_reason = partial(self._find_loss, coordinator, self._ticket)
        try:
            async with asyncio.timeout_at(self._end):
                return await coordinator.table.until(find_reason)
        except TimeoutError:
            return self._too_long
        except UnisonoError as error:
            return str(error)

    async def check(self) -> None:
        """Ask the cluster; LockLost if the lock may be somebody else's by now."""
        coordinator = self._coordinator
        if coordinator is None or not self._token:
            raise UsageError("the lock is not held")
        loss = asyncio.ensure_future(self.lost())
        asking = asyncio.ensure_future(coordinator.table.latest())  # for ever, if we are cut off
        try:
            await asyncio.wait((loss, asking), return_when=asyncio.FIRST_COMPLETED)
            if not loss.done():
                asking.result()
            reason = loss.result() if loss.done() else self._find_loss(coordinator, self._ticket)
        finally:
            for each in (loss, asking):
                _ignore_end(each)
                each.cancel()
        if reason:
            raise LockLost(f"lock {self._name!r}: {reason}")

    def _find_loss(self, coordinator: Coordinator, ticket: int) -> str:
        """Why the lock with this ticket is lost, as far as it is known here."""
        if not coordinator.is_connected:
            return "this process is cut off from most of the cluster"
        if self._end is not None and asyncio.get_running_loop().time() > self._end:
            return self._too_long
        token = coordinator.table.find_token(self._name, ticket, coordinator.writer)
        return "" if token else "the cluster has given the lock to somebody else"

    @property
    def _end(self) -> float | None:
        """When it has been held for long enough, by the clock of the loop."""
        return None if self._ttl is None else self._begin + self._ttl

    @property
    def _too_long(self) -> str:
        return f"it was held for longer than its ttl of {self._ttl} seconds"

    async def __aenter__(self) -> Self:
        await self.acquire()
        self._ending = ending = _Ending(self.lost())
        if self._end is not None:
            ending.end_at(self._end, self._too_long)
        if self._node.hang_seconds_max is not None:
            ending.end_after_hang(self._node.hang_seconds_max)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        ending, self._ending = self._ending, None
        assert ending is not None
        self.release()
        ending.close(f"lock {self._name!r}", error)


class _Ending:
    """Cancels the task that made it when something is lost, as `asyncio.timeout` does.

    What is known by the clock alone has timers of its own: when a process goes on after a pause,
    they come before the next step of the task, and what the network has to say comes later.
    """

    def __init__(self, loss: Awaitable[str]) -> None:
        """`loss` gives the reason."""
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._cancelling = task.cancelling()
        self._reason = ""
        self._loop = asyncio.get_running_loop()
        self._timers: list[asyncio.TimerHandle] = []
        self._watch = asyncio.ensure_future(loss)
        self._watch.add_done_callback(self._on_loss)

    def end_at(self, when: float, reason: str) -> None:
        """It is lost by then, by the clock of the loop."""
        self._timers.append(self._loop.call_at(when, self._end, reason))

    def end_after_hang(self, seconds_max: float) -> None:
        """It is lost when the loop has stood still for longer."""
        before = self._loop.time()

        def look() -> None:
            if self._loop.time() - before > seconds_max:
                self._end("this process hung, and the others went on without it")
            else:
                self._timers.remove(timer)
                self.end_after_hang(seconds_max)

        timer = self._loop.call_later(seconds_max / LOOKS_PER_HANG, look)
        self._timers.append(timer)

    def _on_loss(self, watch: asyncio.Future[str]) -> None:
        if not watch.cancelled():
            self._end(watch.result())

    def _end(self, reason: str) -> None:
        if not self._reason:
            self._reason = reason
            self._task.cancel()

    def close(self, what: str, error: BaseException | None) -> None:
        """The block has ended with `error`; LockLost if that was our doing."""
        self._watch.remove_done_callback(self._on_loss)
        self._watch.cancel()
        for timer in self._timers:
            timer.cancel()
        if self._reason and self._task.uncancel() <= self._cancelling:
            if error is None or isinstance(error, asyncio.CancelledError):
                raise LockLost(f"{what}: {self._reason}") from error


class Leadership(NamedTuple):
    """Who leads from here on."""

    member: Member | None
    """None: nobody who could be known here, since this process is cut off."""
    token: int
    """Larger than that of every leader before."""
    is_me: bool


class Leader:
    """An election that never ends; made by `Node.leader`.

    `async for leader in node.leader("scheduler")` takes part in it, and gives the leader now and
    whenever it changes. Who came first leads, until its process ends or is cut off.
    """

    def __init__(self, node: Node, name: str, *, nodes: int | None) -> None:
        self._node = node
        self._name = f"leader/{name}"
        self._nodes = nodes

    def __aiter__(self) -> AsyncGenerator[Leadership, None]:
        return self._follow()

    async def _follow(self) -> AsyncGenerator[Leadership, None]:
        coordinator = await open_coordinator(self._node, self._nodes)
        table, ticket = coordinator.table, next(_tickets)
        told = None
        try:
            while True:
                if self._must_enter(coordinator, ticket):
                    await table.enter(self._name, ticket, None, True)
                found = self._find(coordinator, ticket)
                if found != told:
                    told = found
                    yield found
                    continue  # it may have changed meanwhile
                await table.until(partial(self._has_news, coordinator, ticket, found))
        finally:
            _send(partial(table.leave, self._name, ticket))

    def _must_enter(self, coordinator: Coordinator, ticket: int) -> bool:
        """Whether we have no place among the candidates, and are not cut off."""
        token = coordinator.table.find_token(self._name, ticket, coordinator.writer)
        return coordinator.is_in_step and token is None

    def _has_news(self, coordinator: Coordinator, ticket: int, told: Leadership) -> bool:
        return self._must_enter(coordinator, ticket) or self._find(coordinator, ticket) != told

    def _find(self, coordinator: Coordinator, ticket: int) -> Leadership:
        holder = coordinator.table.find_holder(self._name)
        if holder is None or not coordinator.is_connected:
            return Leadership(None, 0, False)
        node, process = holder.member
        own = coordinator.table.find_token(self._name, ticket, coordinator.writer)
        member = Member(NodeId(node), Pid(process))
        return Leadership(member, holder.token, own == holder.token)


class Barrier:
    """A place where tasks of the cluster wait for each other; made by `Node.barrier`."""

    def __init__(self, node: Node, name: str, parties: int, *, nodes: int | None) -> None:
        if parties < 1:
            raise UsageError(f"parties={parties}: a barrier is for at least 1")
        self._node = node
        self._name = name
        self._parties = parties
        self._nodes = nodes

    async def wait(self) -> None:
        """Wait until as many tasks wait here as there are parties; then all go on."""
        coordinator = await open_coordinator(self._node, self._nodes)
        table, ticket = coordinator.table, next(_tickets)
        try:
            while True:
                opened = await table.arrive(self._name, ticket, self._parties)
                end = await table.until(partial(self._find_end, coordinator, ticket, opened))
                if end == "open":
                    return
        except BaseException:
            _send(partial(table.depart, self._name, ticket))
            raise

    def _find_end(self, coordinator: Coordinator, ticket: int, opened: int) -> str:
        """What ends the wait: the barrier is open, or we were cut off and count no more."""
        table = coordinator.table
        if table.count_opened(self._name) >= opened:
            return "open"
        return "" if table.is_waiting(self._name, ticket, coordinator.writer) else "lost"
