"""The users of an application that is built from the five recipes, and what they may expect."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from itertools import count
from random import Random
from typing import Any

LIMIT = 3
POISON = "poison"
DOCUMENTED_ERRORS = ("Unavailable", "CommitUnknown", "LeaseLost", "TimeoutError")
CRASHED = "crashed"


class RequestError(Exception):
    """A request has failed. The argument is one of `DOCUMENTED_ERRORS`, or `CRASHED`."""


class Users:
    """Sends requests to the application's hosts, each of which also runs a worker and a scheduler.

    A request is `[id, function, arguments]`. Hosts pass their messages to `receive`.
    """

    def __init__(self, seed: int, pause_seconds: float) -> None:
        self.hosts: dict[int, Callable[[list[Any]], object]] = {}
        self.events: Counter[str] = Counter()
        self.errors: Counter[str] = Counter()
        self.runs: Counter[str] = Counter()
        self._random = Random(f"{seed}/users")
        self._pause_seconds = pause_seconds
        self._ids = count()
        self._pending: dict[int, tuple[int, asyncio.Future[Any]]] = {}
        self._numbers = {0}
        self._ticks: Counter[int] = Counter()
        self._submitted: set[str] = set()
        self._refused: set[str] = set()
        self._tasks = asyncio.TaskGroup()
        self._over = asyncio.Event()

    def receive(self, kind: str, key: Any, value: Any = None) -> None:
        assert kind != "exit", f"{key} has ended with {value}"
        if kind in ("jobs", "ticks"):
            (self.runs if kind == "jobs" else self._ticks)[key] += 1
            self.events[kind] += 1
        elif key in self._pending and not (reply := self._pending[key][1]).done():
            reply.set_result((kind, value))

    def on_crash(self, host: int) -> None:
        del self.hosts[host]
        for key, (target, _) in self._pending.items():
            if target == host:
                self.receive("error", key, CRASHED)

    async def call(self, function: str, *arguments: Any, host: int = 0) -> Any:
        host = host if host in self.hosts else self._random.choice([*self.hosts])
        key, reply = next(self._ids), asyncio.get_running_loop().create_future()
        self._pending[key] = host, reply
        self.hosts[host]([key, function, arguments])
        kind, value = await reply
        del self._pending[key]
        if kind == "error":
            name = value.partition("(")[0].replace("LockBusy", "Unavailable")  # its base class
            assert name in (*DOCUMENTED_ERRORS, CRASHED), f"{function} raised {value}"
            self.errors[f"{function}: {value}"] += 1
            raise RequestError(name)
        return value

    async def _visit(self, host: int) -> None:
        token = await self.call("log_in", user := f"user {next(self._ids)}")
        assert await self.call("find_user", token, host=host) == user, "a login was lost"
        await self._pause()
        await self.call("log_out", token)
        assert await self.call("find_user", token, host=host) is None, "a login after a logout"
        self.events["logouts"] += 1

    async def _hit(self, _host: int) -> None:
        async def send() -> bool | None:
            try:
                return bool(await self.call("is_allowed", address, LIMIT, 600))
            except RequestError as error:
                return None if error.args == ("Unavailable",) else doubts.append(error)

        address, doubts = f"address {next(self._ids)}", list[RequestError]()
        answers = await asyncio.gather(*(send() for _ in range(LIMIT + 1)))
        assert answers.count(True) <= LIMIT, "too many requests were admitted"
        if False in answers:
            assert answers.count(True) + len(doubts) >= LIMIT, "a request was counted twice"
            self.events["refusals"] += 1

    async def _order(self, host: int) -> None:
        highest = max(self._numbers)
        number = await self.call("next_invoice", host=host)
        assert number not in self._numbers, f"number {number} was issued twice (after {highest})"
        assert number > highest, f"number {number} was issued after {highest}"
        self._numbers.add(number)
        self.events["numbers"] += 1

    async def _submit(self, host: int) -> None:
        try:
            await self.call("submit", task := f"task {next(self._ids)}", host=host)
        except RequestError as error:
            if error.args == ("Unavailable",):
                self._refused.add(task)
            raise
        self._submitted.add(task)

    @property
    def _actions(self) -> list[Callable[[int], Awaitable[None]]]:
        return [self._order, self._visit, self._hit, self._submit]

    async def _pause(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(self._random.uniform(0, 2 * self._pause_seconds)):
                await self._over.wait()

    async def _try(self, action: Callable[[int], Awaitable[None]], host: int) -> None:
        with suppress(RequestError):
            await action(host)

    async def _repeat(self, action: Callable[[int], Awaitable[None]], host: int) -> None:
        while not self._over.is_set():
            await self._try(action, host)
            await self._pause()

    def rush(self, host: int) -> None:
        """Start a request of each kind on `host`, and let the others compete for its lock."""
        for action in self._actions:
            self._tasks.create_task(self._try(action, host))
        for each in self.hosts:
            self._tasks.create_task(self._try(self._order, each))

    async def order_from(self, hosts: list[int]) -> None:
        """Ask each of `hosts` for a number, and wait until all have answered or failed."""
        await asyncio.gather(*(self._try(self._order, host) for host in hosts))

    async def check_service(self) -> None:
        """Require that every host answers every kind of request."""
        for host in self.hosts:
            await asyncio.gather(*(action(host) for action in self._actions))

    @asynccontextmanager
    async def active(self) -> AsyncIterator[None]:
        """Send requests during a block, which must have repaired its faults when it ends."""
        await self.call("submit", POISON)
        await self.call("is_allowed", "brief", 1, 1)
        async with self._tasks:
            for host in self.hosts:
                for action in self._actions:
                    self._tasks.create_task(self._repeat(action, host))
            yield
            self._over.set()
        await self.check_service()
        await self._check_background_work()

    async def _check_background_work(self) -> None:
        ticks = len(self._ticks)
        for _ in range(600):
            if len(self._ticks) > ticks and self._submitted <= self.runs.keys():
                break
            await asyncio.sleep(0.1)
        assert self._submitted <= self.runs.keys(), "a job was lost"
        assert self._refused.isdisjoint(self.runs), "a job ran although `submit` was refused"
        assert 1 <= self.runs.pop(POISON, 0) <= 15, "the failing job has not backed off"
        assert len(self._ticks) > ticks, "the scheduler has stopped"
        assert max(self._ticks.values()) == 1, "a tick ran twice"
        assert await self.call("is_allowed", "brief", 1, 1), "a rate limit outlasted its window"

    def check_undisturbed(self) -> None:
        """Require that the application has not noticed any fault."""
        assert not self.errors, self.errors
        assert max(self.runs.values()) == 1, "a job ran twice"
        assert self._numbers == {*range(len(self._numbers))}, "a number was skipped"
