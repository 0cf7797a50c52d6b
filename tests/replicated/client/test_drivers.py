"""The client under threads, greenlets, forks, signals and changing event loops; dialling."""

import asyncio
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.replicated.server.gateway.test_authentication import Site
from tests.replicated.support.real_members import members
from unisono import Counter, blocking

PROGRAMS = Path(__file__).with_name("blocking_programs.py")


@pytest.mark.long
@pytest.mark.parametrize(
    "program",
    [
        "stays_light",
        "shares_its_connection",
        "shares_its_connection gevent",
        "renews_while_computing gevent",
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
