"""Directories, a backup and a key that the pinned release has written serve this release."""

import asyncio
import subprocess
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from uuid import UUID

import pytest

import unisono
from tests.upgrade import write_every_type
from tests.upgrade.releases import Release
from tests.upgrade.write_every_type import VALUES, Login, Stock, start_members
from unisono import admin
from unisono._cli.local_cluster import free_network

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


async def check_objects(cluster: unisono.Cluster, part: str) -> None:
    values = await cluster.open(f"{part}/dict", unisono.Dict)
    assert {key: value async for key, value in values.items()} == VALUES
    login = await (await cluster.open(f"{part}/logins", unisono.Dict[str, Login])).entry("ann")
    assert login is not None and login.ttl is not None
    assert login.value == Login(UUID(int=2), {"admin"}) and 3000 < login.ttl <= 7200
    assert not await (await cluster.open(f"{part}/set", unisono.Set)).add(("x", 1))
    assert await (await cluster.open(f"{part}/counter", unisono.Counter)).add() == 6
    assert await (await cluster.open(f"{part}/stock", Stock)).add("tea", 1) == 4
    assert dict(await cluster.mirror(f"{part}/merged", unisono.Dict, writes="always")) == {"a": 1}
    jobs, done = await cluster.open(f"{part}/queue", unisono.Queue), []
    while await jobs.count():
        async with jobs.reserve() as job:
            done.append(job.value)
    assert done == ["reserved", "ready"]


async def check_cluster(peers: list[str], prefix: str, token: int) -> None:
    async with AsyncExitStack() as stack:
        cluster = await start_members(stack, peers, prefix)
        for part in ("closed", "crashed"):
            await check_objects(cluster, part)
        async with cluster.lock("report") as lock:
            assert lock.token > token
    assert admin.inspect_store(f"{prefix}0").problems == ()
    assert admin.read_object(f"{prefix}0", "crashed/counter") == 6


def test_every_type_is_carried_over(
    release: Callable[[str], Release], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Half of the objects were checkpointed at a clean stop, and half are only in the log."""
    monkeypatch.chdir(tmp_path)
    network = free_network(3)
    peers = [f"{network}{n}:7000" for n in (1, 2, 3)]
    command = [release("pinned").command("python"), "-P", write_every_type.__file__, *peers]
    token = int(subprocess.check_output(command, timeout=200))
    asyncio.run(check_cluster(peers, "data", token))
    admin.restore_backup("backup", "restored0")
    asyncio.run(check_cluster(peers, "restored", token))
