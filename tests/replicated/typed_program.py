"""An application's view of the API, which `make check` passes to mypy in strict mode.

Each `type: ignore` marks a mistake that mypy must report, since it rejects an unused one.
"""

import asyncio
from dataclasses import dataclass
from typing import Any, assert_type

import unisono
from unisono import Dict, Entry, KeyEvent, Queue, Replicated, Set, blocking, command, query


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

    @query
    def count_free(self) -> int:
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

    @query
    def count_sold(self) -> int:
        return self.sold


async def use_asyncio(cluster: unisono.Cluster) -> None:
    sessions = await cluster.open("sessions", Dict[str, Session])
    assert_type(sessions, Dict[str, Session])
    assert_type(await sessions.get("a"), Session | None)
    assert_type(await asyncio.create_task(sessions.pop("a")), Session | None)
    assert_type(await anext(sessions.watch()), KeyEvent[str, Session])
    assert_type((await sessions.mirror())["a"], Session)
    assert_type(await cluster.open("untyped", Dict), Dict[Any, Any])
    await sessions.set("a", "ann")  # type: ignore[arg-type]  # not a Session
    sessions.set("a", Session("ann"))  # type: ignore[unused-coroutine]  # await is missing

    jobs = await cluster.open("jobs", Queue[Session])
    async with jobs.reserve() as job:
        assert_type(job.value, Session)
    seen = await cluster.open("seen", Set[int])
    async for member in seen.members():
        assert_type(member, int)

    seats = await cluster.open("seats", Seats)
    assert_type(await seats.book(Session("ann")), int)
    assert_type(await seats.count_free(), int)
    seats.book(Session("ann"))  # type: ignore[unused-coroutine]  # await is missing
    async with await cluster.mirror("seats", Seats) as mirror:
        assert_type((await mirror.latest()).free, int)


def use_blocking(cluster: blocking.Cluster) -> None:
    sessions = cluster.open("sessions", blocking.Dict[str, Session])
    assert_type(sessions, blocking.Dict[str, Session])
    sessions.set("a", Session("ann"), ttl=5)
    assert_type(sessions.mirror().latest()["a"], Session)
    assert_type(sessions.pop("a", 0), Session | int)
    assert_type(sessions.entry("a"), Entry[str, Session] | None)
    assert_type(next(sessions.watch()), KeyEvent[str, Session])
    with cluster.grant_lease(5) as lease:
        assert_type(lease.id, int)
    sessions.set("a", "ann")  # type: ignore[arg-type]  # not a Session
    sessions.put("a")  # type: ignore[attr-defined]  # no such method

    with cluster.open("jobs", blocking.Queue[Session]).reserve() as job:
        assert_type(job.value, Session)
    assert_type(cluster.open("seen", blocking.Set[int]).add(1), bool)
    assert_type(cluster.open("visits", blocking.Counter).add(), int)

    assert_type(cluster.open("tickets", Tickets).count_sold(), int)
    with cluster.mirror("tickets", Tickets) as tickets:
        assert_type(tickets.sell(4), int)
        assert_type(tickets.latest().sold, int)
        tickets.sell("4")  # type: ignore[arg-type]  # not an int
        tickets.buy(4)  # type: ignore[attr-defined]  # no such method


def use_names() -> None:
    assert_type(unisono.__version__, str)
    assert_type(unisono.LeaseLost("lost"), unisono.LeaseLost)
    assert_type(unisono.ConfigError("invalid"), unisono.ConfigError)
    unisono.dial()  # type: ignore[attr-defined]  # no such name
    blocking.dial()  # type: ignore[attr-defined]  # no such name
