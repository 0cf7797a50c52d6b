"""Every client keeps the same promises under threads, forks, signals, gevent and cancellation."""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.ais.client.threaded import in_thread
from tests.engine.client.fake_daemon import daemon_in_thread
from tests.engine.ipc.local_cpg import LocalCpg, make_servers
from tests.store.support.real_members import members

PROGRAMS = Path(__file__).with_name("programs.py")
SECONDS_MAX = 50


@asynccontextmanager
async def serve(protocol: str, directory: Path) -> AsyncIterator[tuple[str, str]]:
    """Run a server, and yield the kind of its client and its address."""
    if protocol == "store":
        async with members(directory) as cluster:
            yield "store", cluster.url
    elif protocol == "ais":
        with in_thread({directory / "alice": (1, 1001)}):
            yield "ais", str(directory / "alice")
    elif protocol == "stream":
        with daemon_in_thread(directory, distinct_pids=True):
            yield "group", str(directory)
    else:
        handler = LocalCpg(frozenset([0]))
        make_servers(handler, "shm", directory)
        try:
            yield "group", str(directory)
        finally:
            for server in handler.servers.values():
                server.close()


@pytest.mark.long
@pytest.mark.parametrize(
    "protocol", ["store", "ais", "stream", pytest.param("libqb", marks=pytest.mark.root)]
)
@pytest.mark.parametrize(
    "program",
    [
        "threads",
        "forks",
        pytest.param("greenlets before-import", marks=pytest.mark.slow),
        "greenlets after-import",
        "greenlets after-open",
        pytest.param("interrupted_calls", marks=pytest.mark.slow),
        "interrupted_calls TimeoutError",
        "interrupted_wait",
        "calls_from_a_handler",
        "handler_ends_a_wait",
        "cancellation",
    ],
)
async def test_client(tmp_path: Path, protocol: str, program: str) -> None:
    name, *options = program.split()
    async with serve(protocol, tmp_path) as client:
        command = sys.executable, "-W", "ignore::DeprecationWarning", PROGRAMS, name
        process = await asyncio.create_subprocess_exec(
            *command, *client, *options, stderr=asyncio.subprocess.PIPE
        )
        # A program that hangs prints its stacks.
        timer = asyncio.get_running_loop().call_later(SECONDS_MAX, process.terminate)
        errors = (await process.communicate())[1].decode()
        timer.cancel()
    assert (process.returncode, errors) == (0, ""), errors
