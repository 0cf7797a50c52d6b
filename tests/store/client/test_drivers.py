"""The client under threads, greenlets, forks, signals and changing event loops; dialling."""

import asyncio
import gc
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.store.server.gateway.test_authentication import Site
from tests.store.support.real_members import members
from unisono import Counter, blocking
from unisono.testing import Store

PROGRAMS = Path(__file__).with_name("blocking_programs.py")


@pytest.mark.long
@pytest.mark.parametrize(
    "program",
    [
        "stays_light",
        "shares_its_connection",
        "shares_its_connection gevent",
        "renews_while_computing gevent",
        "keeps_a_polled_socket_open gevent",
        "survives_forks",
        "survives_forks gevent",
        "survives_interruptions",
        "serves_a_signal_handler",
        "transfers_large_values",
    ],
)
async def test_blocking_client(tmp_path: Path, program: str) -> None:
    name, *options = program.split()
    async with members(tmp_path) as cluster:
        command = [sys.executable, PROGRAMS, name, cluster.url, *options]
        await asyncio.to_thread(subprocess.run, command, check=True, timeout=55)
        assert not cluster.gateways[0].member.catalog.leases.sessions


@pytest.mark.long
async def test_idle_blocking_client_notices_a_restart_before_it_writes(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster:
        client = blocking.connect(cluster.url)
        visits = client.open("visits", blocking.Counter)
        assert await asyncio.to_thread(visits.add) == 1
        await cluster.stop()
        await cluster.start(0)
        assert await asyncio.to_thread(visits.add) == 2
        await asyncio.to_thread(client.close)


async def test_client_moves_to_the_next_event_loop(tmp_path: Path) -> None:
    async def add() -> int:
        return await (await client.open("visits", Counter)).add()

    async with members(tmp_path) as cluster:
        client = unisono.connect(cluster.url)
        assert [await asyncio.to_thread(asyncio.run, add()) for _ in range(2)] == [1, 2]
        await client.close()


@pytest.mark.long
async def test_dialling_needs_neither_the_executor_nor_the_resolver_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The name has two addresses, of which one is dead, and resolves only once."""
    site = await asyncio.to_thread(Site, tmp_path)
    host, port = site.address.split(":")
    answers = [[(socket.AF_INET, 0, 0, "", (host, each)) for each in (1, int(port))]]

    def resolve(*_arguments: Any, **_options: Any) -> Any:
        if not answers:
            raise socket.gaierror("the resolver is down")
        return answers.pop()

    async def use() -> None:
        (executor := ThreadPoolExecutor()).shutdown()
        asyncio.get_running_loop().set_default_executor(executor)
        async with unisono.connect(f"tls://shop:{port}", credentials=site.pem) as client:
            visits, session = await client.open("visits", Counter), client._session
            assert await visits.add() == 1
            assert len(session.core.roster.list_targets()) == 2
            session.step(session.core.channel.on_failure, OSError("cut by the test"))
            assert await visits.add() == 2

    async with site.serve():
        monkeypatch.setattr(socket, "getaddrinfo", resolve)
        await asyncio.to_thread(asyncio.run, use())


def test_threads_with_a_loop_per_request_share_one_connection() -> None:
    async def view(_: int) -> int:
        async with lock as held:
            numbers = await held.open("numbers", unisono.Dict[str, int])
            await numbers.set("last", number := await numbers.get("last", 0) + 1)
            if number % 10 == 0:
                client._session.step(client._session.core.channel.on_failure, OSError("cut"))
        leases.add(client.lease.id)
        return number

    with Store() as store, ThreadPoolExecutor(4) as pool:
        client, leases = unisono.connect(store.url, lease=60), set[int]()
        lock = client.lock("invoice", timeout=50)
        assert sorted(pool.map(asyncio.run, map(view, range(40)))) == [*range(1, 41)]
        assert len(leases) == 1
        asyncio.run(client.close())
        assert not client._session._transports


def test_stopped_loop_can_resume_or_be_collected() -> None:
    with Store() as store:
        client, loop = unisono.connect(store.url), asyncio.new_event_loop()
        jobs = asyncio.run(client.open("jobs", unisono.Queue[int]))
        taking = loop.create_task(jobs.take())
        assert loop.run_until_complete(jobs.count()) == 0
        asyncio.run(jobs.put(1, delay=60))
        store.advance(61)
        assert len(loop.run_until_complete(taking)) == 1
        assert asyncio.run(jobs.count()) == 1
        with pytest.warns(ResourceWarning, match="unclosed"):  # noqa: PT031  # either may free it
            del loop, taking
            gc.collect()
        asyncio.run(client.close())


async def test_call_from_a_plain_thread_can_be_awaited_once() -> None:
    """Whether or not it has been answered by then."""
    with Store() as store:
        async with unisono.connect(store.url) as client:
            numbers = await client.open("numbers", unisono.Dict[str, int])
            answered = await asyncio.to_thread(numbers.get, "a", 7)
            failed = await asyncio.to_thread(lambda: numbers.increment("a", create=False))
            assert await (await asyncio.to_thread(numbers.increment, "a", 2)) == 2
            assert await answered == 7
            with pytest.raises(KeyError):
                await failed
            with pytest.raises(RuntimeError, match="twice"):
                await answered


async def test_call_that_is_awaited_outside_asyncio_is_not_repeated() -> None:
    def drive_like_trio() -> None:
        with pytest.raises(unisono.UsageError, match="only in an asyncio event loop"):
            visits.add().send(None)

    with Store() as store:
        async with unisono.connect(store.url) as client:
            visits = await client.open("visits", Counter)
            assert await visits.add() == 1
            await asyncio.to_thread(drive_like_trio)
            assert await visits.add() == 3


async def test_call_does_not_depend_on_the_loop_that_connected() -> None:
    with Store() as store, ThreadPoolExecutor(1) as pool:
        async with unisono.connect(store.url) as client:
            visits = await client.open("visits", Counter)
            assert await visits.add() == 1
            ours = visits.add()
            assert pool.submit(lambda: asyncio.run(visits.add())).result() == 3
            assert await ours == 2


@pytest.mark.long
async def test_blocked_loop_keeps_its_lease_across_a_reconnection() -> None:
    def block_until_renewed() -> None:
        began_at = session.now()
        while lock.is_held and lock._claim.hold.state.confirmed_at < began_at:
            time.sleep(0.05)

    with Store() as store:
        async with unisono.connect(store.url) as client, client.lock("report") as lock:
            session = client._session
            block_until_renewed()
            for channel in (session.core.channel, session.core.keeper.channel):
                session.step(channel.on_failure, OSError("cut by the test"))
            block_until_renewed()
            assert await (await lock.open("visits", Counter)).add() == 1


@pytest.mark.long
def test_mirror_outlives_the_loop_that_created_it() -> None:
    async def wait_for_change() -> None:
        await flags.set("beta", True)
        while "beta" not in mirror:
            await asyncio.sleep(0.01)

    with Store() as store:
        client = unisono.connect(store.url)
        flags = asyncio.run(client.open("flags", unisono.Dict[str, bool]))
        mirror = asyncio.run(flags.mirror(max_staleness=30))
        asyncio.run(wait_for_change())
        asyncio.run(client.close())
