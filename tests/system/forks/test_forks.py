"""A forked child works on its own, and leaves alone what its parent holds."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.ais.client.threaded import in_thread
from tests.engine.client.fake_daemon import daemon_in_thread
from tests.engine.ipc.local_cpg import LocalCpg, make_servers
from tests.store.support.real_members import members

PROGRAMS = Path(__file__).with_name("programs.py")
GROUPS = ["groups", "groups_asyncio", "groups_collected"]

pytestmark = [pytest.mark.long, pytest.mark.parametrize("forker", ["python", "c"])]


def run(program: str, forker: str, *arguments: object) -> None:
    """Run a program in a new interpreter, whose exit handlers are only its own."""
    command = [sys.executable, "-W", "ignore::DeprecationWarning", str(PROGRAMS), program, forker]
    done = subprocess.run(
        [*command, *map(str, arguments)],
        env={**os.environ, "PYTHONPATH": str(PROGRAMS.parents[3])},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stderr


@pytest.mark.parametrize(
    "program", ["store_workers", "store_holds", "store_lease", "store_at_exit", "store_asyncio"]
)
async def test_store(tmp_path: Path, program: str, forker: str) -> None:
    async with members(tmp_path) as cluster:
        await asyncio.to_thread(run, program, forker, cluster.url)


def test_embedded_member(tmp_path: Path, forker: str) -> None:
    run("embedded_member", forker, tmp_path)


@pytest.mark.parametrize("is_durable", [False, True])
def test_replica(tmp_path: Path, is_durable: bool, forker: str) -> None:
    run("replica", forker, tmp_path if is_durable else "")


@pytest.mark.parametrize("program", GROUPS)
def test_groups(tmp_path: Path, program: str, forker: str) -> None:
    with daemon_in_thread(tmp_path, distinct_pids=True) as daemon:
        run(program, forker, tmp_path)
        assert b"child" not in daemon.run(lambda fake: fake.messages)


@pytest.mark.root
@pytest.mark.parametrize("transport", ["shm", "socket"])
@pytest.mark.parametrize("program", GROUPS)
async def test_groups_over_libqb(tmp_path: Path, program: str, transport: str, forker: str) -> None:
    handler = LocalCpg(frozenset([0]))
    make_servers(handler, transport, tmp_path)
    try:
        await asyncio.to_thread(run, program, forker, tmp_path)
    finally:
        for server in handler.servers.values():
            server.close()


@pytest.mark.parametrize("program", ["ais_session", "ais_asyncio", "ais_standard_functions"])
def test_ais(tmp_path: Path, program: str, forker: str) -> None:
    with in_thread({tmp_path / "alice": (1, 1001)}):
        run(program, forker, tmp_path / "alice")


def test_child_cannot_report_for_supervised_parent(forker: str) -> None:
    run("sam_worker", forker)


def test_blackbox(tmp_path: Path, forker: str) -> None:
    run("blackbox", forker)
    run("blackbox_file", forker, tmp_path)


@pytest.mark.parametrize(
    "program", ["disowns_each_once", "descendant_with_the_same_pid", "kernel_without_wiped_pages"]
)
def test_detection(program: str, forker: str) -> None:
    run(program, forker)
