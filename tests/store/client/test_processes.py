"""Clients of members that run in processes of their own."""

import asyncio
import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import unisono
from tests.rigs.processes.members import MemberCluster
from unisono import Counter


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[MemberCluster]:
    with MemberCluster(tmp_path, 3) as cluster:
        cluster.start(*cluster.numbers)
        yield cluster


@pytest.mark.long
async def test_each_command_counts_once_while_members_hang_and_die(cluster: MemberCluster) -> None:
    results: list[int] = []
    is_over = False

    async def work() -> None:
        while not is_over:
            results.append(await visits.add())

    async def wait_for_progress() -> None:
        target = len(results) + 200
        while len(results) < target:
            await asyncio.sleep(0.01)

    async with unisono.connect(
        cluster.url, credentials=cluster.issue("web"), timeout=100
    ) as client:
        visits = await client.open("visits", Counter)
        session = client._session
        async with asyncio.TaskGroup() as tasks:
            for _ in range(8):
                tasks.create_task(work())
            for number in (signal.SIGSTOP, signal.SIGKILL):
                await wait_for_progress()
                victim = cluster.members[cluster.tls.index(session.address)].process
                victim.send_signal(number)
                await wait_for_progress()
                victim.send_signal(signal.SIGCONT)
            is_over = True
        assert sorted(results) == [*range(1, await visits.get() + 1)]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_crowds_and_attacks_do_not_disturb_the_ring(
    record_property: Callable[[str, object], None],
) -> None:
    command = [sys.executable, "-m", "tests.store.client.crowds", "--json"]
    rows = json.loads(subprocess.check_output(command, cwd=Path(__file__).parents[3]))
    record_property("rows", rows)
    assert rows["crowd"]["up_to_date"] == 1_000
    assert [label for label, row in rows.items() if row["has_new_ring"]] == []
