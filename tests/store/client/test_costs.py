"""The requests and wake-ups that common workloads take."""

import asyncio
import sys
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any
from unittest.mock import Mock

import pytest

from tests.rigs.processes.programs import wait_until
from tests.store.client.test_calls import Site, simulated
from tests.support.tracing import collector_paused
from unisono import Queue, blocking
from unisono.store.client.sync.driver import Driver
from unisono.store.server.gateway.server import open_pipe
from unisono.store.wire import messages


@simulated
async def test_concurrent_jobs_share_writes(site: Site) -> None:
    jobs = await site.client.open("jobs", Queue[int])

    async def work() -> None:
        for number in range(3):
            await jobs.put(number)
            async with jobs.reserve():
                pass

    await asyncio.gather(*(work() for _ in range(100)))
    assert site.count(messages.Write) <= 45
    assert not site.count(messages.Read)


@simulated
async def test_hand_over_takes_one_write_and_one_read(site: Site) -> None:
    async def work() -> None:
        async with site.client.lock("report"):
            pass

    site.seen.clear()
    await asyncio.gather(*(work() for _ in range(20)))
    assert (site.count(messages.Write), site.count(messages.Read)) == (2 + 20, 19)


@simulated
async def test_lone_release_is_sent_without_yielding(site: Site) -> None:
    await (lock := site.client.lock("report")).acquire()
    waiting = asyncio.create_task(site.client.lock("report").acquire())
    await asyncio.sleep(0.1)
    lock.release()
    assert site.client._session.core.writer.sent
    assert await waiting


def test_round_trip_within_a_loop_takes_one_callback() -> None:
    loop = Mock(is_closed=lambda: False)
    (member, client), buffer = open_pipe(loop), bytearray(2)
    client.watch_readable(lambda: client.recv_into(memoryview(buffer)))
    member.watch_readable(
        lambda: member.recv_into(memoryview(buffer)) and member.sendmsg([buffer.upper()], (), 0)
    )
    for call in loop.call_soon.call_args_list:
        call.args[0]()
    loop.reset_mock()
    client.sendmsg([b"hi"], (), 0)
    loop.call_soon.call_args.args[0]()
    assert (bytes(buffer), loop.call_soon.call_count) == (b"HI", 1)


@simulated
async def test_uncontended_lock_takes_two_writes(site: Site) -> None:
    site.seen.clear()
    async with site.client.lock("report"):
        assert len(site.seen) == 1
    assert [type(message) for _, message in site.seen] == [messages.Write] * 2


@collector_paused()
def trace_calls(call: Callable[[], object]) -> list[str]:
    """Return the Python functions and the socket operations that the calling thread runs."""
    names: list[str] = []

    def record(frame: FrameType, event: str, function: Any) -> None:
        if event == "call":
            names.append(frame.f_code.co_name)
        elif event == "c_call" and function.__name__.startswith(("send", "recv")):
            names.append(function.__qualname__)

    sys.setprofile(record)
    try:
        call()
    finally:
        sys.setprofile(None)
    return names


def test_blocking_call_sends_and_receives_once(tmp_path: Path) -> None:
    """The cheapest of several calls is one during which no timer was due."""
    with blocking.embedded("costs", data_dir=tmp_path) as cluster:
        items = cluster.open("items", blocking.Dict)
        for call in (partial(items.set, "a", "b"), partial(items.get, "a")):
            names = min((trace_calls(call) for _ in range(20)), key=len)
            assert [each for each in names if "." in each] == ["socket.send", "socket.recv_into"]
            assert len(names) <= 2 + 35


def test_blocking_call_leaves_renewals_to_the_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The thread is kept in its wait. If it woke up during a call, it would read that reply too."""
    is_waiting, may_wake, plan = threading.Event(), threading.Event(), Driver._step_keeper

    def plan_long_wait(driver: Driver, token: object) -> Callable[[], object] | None:
        poll = plan(driver, token)
        return poll and (lambda: (is_waiting.set(), may_wake.wait(), poll()))

    with blocking.embedded("costs", data_dir=tmp_path) as cluster, cluster.lock("report") as lock:
        lock.check()  # opens the connection for renewals
        get = partial(cluster.open("items", blocking.Dict).get, "a")
        monkeypatch.setattr(Driver, "_step_keeper", plan_long_wait)
        try:
            assert is_waiting.wait(60)
            assert min(trace_calls(get).count("socket.recv_into") for _ in range(200)) == 1
        finally:
            may_wake.set()


def test_thread_answers_a_caller_that_is_held_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The caller is stopped between its request and its wait, until the thread has been there."""
    plan = Driver._plan_wait

    def plan_late_wait(driver: Driver, request: Any) -> tuple[Callable[[float], object], float]:
        wait, limit = plan(driver, request)
        return lambda _: (wait_until(lambda: request.is_done), wait(limit)), limit

    with blocking.embedded("costs", data_dir=tmp_path) as cluster, cluster.lock("report"):
        (items := cluster.open("items", blocking.Dict)).set("a", "b")
        found: list[str] = []
        with monkeypatch.context() as patch:
            patch.setattr(Driver, "_plan_wait", plan_late_wait)
            names = trace_calls(lambda: found.append(items.get("a")))
        assert found == ["b"] and "socket.recv_into" not in names[names.index("plan_late_wait") :]
