"""The requests and wake-ups that common workloads take."""

import asyncio
from unittest.mock import Mock

import pytest

from tests.client.remote.simulation import locks_in_memory  # noqa: F401  # a fixture
from tests.client.remote.test_calls import Site, simulated
from unisono import Queue
from unisono.replicated._client.remote import wire
from unisono.replicated._server.gateway.pipe import PipeEnd

pytestmark = pytest.mark.usefixtures("locks_in_memory")


@simulated
async def test_concurrent_jobs_share_writes(site: Site) -> None:
    jobs = await site.client.open("jobs", Queue[int])

    async def work() -> None:
        for number in range(3):
            await jobs.put(number)
            async with jobs.reserve():
                pass

    await asyncio.gather(*(work() for _ in range(100)))
    assert site.count(wire.Write) <= 45
    assert not site.count(wire.Read)


@simulated
async def test_hand_over_takes_one_write_and_one_read(site: Site) -> None:
    async def work() -> None:
        async with site.client.lock("report"):
            pass

    site.seen.clear()
    await asyncio.gather(*(work() for _ in range(20)))
    assert (site.count(wire.Write), site.count(wire.Read)) == (2 + 20, 19)


@simulated
async def test_lone_release_is_sent_without_yielding(site: Site) -> None:
    await (lock := site.client.lock("report")).acquire()
    waiting = asyncio.create_task(site.client.lock("report").acquire())
    await asyncio.sleep(0.1)
    lock.release()
    assert site.client._session.core.writer.sent
    assert await waiting


def test_message_within_a_loop_takes_one_callback(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = Mock(spec=["call_soon"])
    monkeypatch.setattr(asyncio, "_get_running_loop", lambda: loop)
    ours, theirs, buffer = PipeEnd(loop), PipeEnd(loop), bytearray(2)
    ours.peer, theirs.peer = theirs, ours

    def read() -> None:
        theirs.recv_into(memoryview(buffer))

    theirs.watch_readable(read)
    ours.sendmsg([b"hi"], (), 0)
    loop.call_soon.call_args.args[0]()
    assert (bytes(buffer), loop.call_soon.call_count) == (b"hi", 1)
