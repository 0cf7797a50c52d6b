"""Clients of members that run in processes of their own."""

import asyncio
import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import unisono
from tests.support.loopback import LOOP
from unisono import Counter
from unisono.store.server.certificates import NEVER, Authority

KEY = bytes(range(256))
PEERS = [f"{LOOP}.75.{number}:17900" for number in (1, 2, 3)]
ADDRESSES = [f"{LOOP}.75.{number}:17901" for number in (1, 2, 3)]


@pytest.fixture
def members(tmp_path: Path) -> Iterator[list[subprocess.Popen[bytes]]]:
    (key_file := tmp_path / "key").write_bytes(KEY)
    key_file.chmod(0o400)
    (tmp_path / "web.pem").write_bytes(Authority(KEY).issue_client("web", NEVER))
    command = [sys.executable, "-m", "unisono", "member", "--key-file", key_file, "--peers", *PEERS]
    with ExitStack() as stack:
        processes = []
        for peer, address in zip(PEERS, ADDRESSES, strict=True):
            arguments = [*map(str, command), "--listen", peer, "--serve", address]
            arguments += ["--data-dir", str(tmp_path / peer)]
            processes.append(stack.enter_context(subprocess.Popen(arguments)))
            stack.callback(processes[-1].kill)
        yield processes


@pytest.mark.long
async def test_each_command_counts_once_while_members_hang_and_die(
    members: list[subprocess.Popen[bytes]], tmp_path: Path
) -> None:
    results: list[int] = []
    is_over = False

    async def work() -> None:
        while not is_over:
            results.append(await visits.add())

    async def wait_for_progress() -> None:
        target = len(results) + 200
        while len(results) < target:
            await asyncio.sleep(0.01)

    url = "tls://" + ",".join(ADDRESSES)
    async with unisono.connect(url, credentials=tmp_path / "web.pem", timeout=100) as client:
        visits = await client.open("visits", Counter)
        session = client._session
        async with asyncio.TaskGroup() as tasks:
            for _ in range(8):
                tasks.create_task(work())
            for number in (signal.SIGSTOP, signal.SIGKILL):
                await wait_for_progress()
                victim = members[ADDRESSES.index(session.address)]
                victim.send_signal(number)
                await wait_for_progress()
                victim.send_signal(signal.SIGCONT)
            is_over = True
        assert sorted(results) == [*range(1, await visits.get() + 1)]


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.alone
def test_crowds_and_attacks_do_not_disturb_the_ring(
    record_property: Callable[[str, object], None],
) -> None:
    command = [sys.executable, "-m", "tests.store.client.crowds", "--json"]
    rows = json.loads(subprocess.check_output(command, cwd=Path(__file__).parents[3]))
    record_property("rows", rows)
    assert rows["crowd"]["up_to_date"] == 1_000
    assert [label for label, row in rows.items() if row["has_new_ring"]] == []
