"""An application's view of the API, which `make check` passes to mypy in strict mode.

Each `type: ignore` marks a mistake that mypy must report, since it rejects an unused one.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, assert_type

import unisono
from unisono import blocking
from unisono.replicated import Counter, Dict, Entry, KeyEvent, Queue, Replicated, Set, command


@dataclass
class Session:
    user: str


class Seats(Replicated):
    def __init__(self) -> None:
        self.free = 10

    @command
    def book(self, session: Session, count: int = 1) -> int:
        self.free -= count
        return self.free


class Discounted(Seats):
    @command
    def book(self, session: Session, count: int = 1) -> int:
        return self.free - count


class Tickets(blocking.Replicated):
    sold = 0

    @command
    def sell(self, count: int) -> int:
        self.sold += count
        return self.sold


async def use_asyncio(node: unisono.Node | unisono.Client) -> None:
    sessions = await node.replicated("sessions", Dict[str, Session])
    assert_type(sessions, Dict[str, Session])
    assert_type(sessions.get("a"), Session | None)
    assert_type(await asyncio.create_task(sessions.pop("a")), Session | None)
    assert_type(await anext(sessions.watch()), KeyEvent[str, Session])
    assert_type(await node.replicated("untyped", Dict), Dict[Any, Any])
    await sessions.set("a", "ann")  # type: ignore[arg-type]  # not a Session
    sessions.set("a", Session("ann"))  # type: ignore[unused-coroutine]  # await is missing

    jobs = await node.replicated("jobs", Queue[Session])
    assert_type(await jobs.take(), list[Session])
    async with jobs.reserved() as job:
        assert_type(job, Session)
    seen = await node.replicated("seen", Set[int])
    assert_type(next(iter(seen)), int)

    seats = await node.replicated("seats", Seats)
    assert_type(await seats.book(Session("ann")), int)
    seats.book(Session("ann"))  # type: ignore[unused-coroutine]  # await is missing


def use_blocking(node: blocking.Node | blocking.Client) -> None:
    sessions = node.replicated("sessions", Dict[str, Session])
    assert_type(sessions, blocking.Dict[str, Session])
    sessions.set("a", Session("ann"), ttl=5)
    assert_type(sessions.latest()["a"], Session)
    assert_type(sessions.pop("a", 0), Session | int)
    assert_type(sessions.entry("a"), Entry[str, Session] | None)
    assert_type(sessions.watch(), Iterator[KeyEvent[str, Session]])
    with sessions.keep_alive(5) as lease:
        assert_type(lease, int)
    sessions.set("a", "ann")  # type: ignore[arg-type]  # not a Session
    sessions.put("a")  # type: ignore[attr-defined]  # no such method

    with node.replicated("jobs", Queue[Session]) as jobs, jobs.reserved() as job:
        assert_type(job, Session)
    assert_type(node.replicated("seen", Set[int]).add(1), bool)
    assert_type(node.replicated("visits", Counter).add(), int)

    seats = node.replicated("seats", Seats)
    assert_type(blocking.call(seats, Seats.book, Session("ann"), count=2), int)
    assert_type(blocking.read(seats, lambda local: local.free), int)
    blocking.call(seats, Seats.book, "ann")  # type: ignore[arg-type]  # not a Session

    with node.replicated("tickets", Tickets) as tickets:
        assert_type(tickets.sell(4), int)
        assert_type(tickets.latest().sold, int)
        tickets.sell("4")  # type: ignore[arg-type]  # not an int
        tickets.buy(4)  # type: ignore[attr-defined]  # no such method


def use_names() -> None:
    assert_type(unisono.__version__, str)
    assert_type(unisono.LockLost("lost"), unisono.LockLost)
    assert_type(unisono.ConfigError("invalid"), unisono.ConfigError)
    unisono.dial()  # type: ignore[attr-defined]  # no such name
    blocking.dial()  # type: ignore[attr-defined]  # no such name
