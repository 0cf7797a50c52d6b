"""`Store`, and the fixture that provides it."""

import asyncio
import subprocess
import sys
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import pytest

import unisono
from unisono import blocking
from unisono.testing import Store

DAY = 86_400


@pytest.mark.long
async def test_advance_ends_ttls_and_granted_leases_but_not_the_connection(
    unisono_store: Store,
) -> None:
    async with unisono.connect() as cluster, cluster.lock("report") as lock:
        keys = await cluster.open("keys", unisono.Dict[str, int])
        await keys.set("ephemeral", 1, ephemeral=True)
        await keys.set("leased", 1, lease=await cluster.grant_lease(DAY))
        await keys.set("ttl", 1, ttl=DAY)
        unisono_store.advance(DAY - 100)
        assert await keys.count() == 3
        unisono_store.advance(100)
        assert [key async for key, _ in keys.items()] == ["ephemeral"]
        await lock.check()


def test_blocking_client_gets_delayed_jobs(unisono_store: Store) -> None:
    cluster = unisono_store.connect_blocking()
    jobs = cluster.open("jobs", blocking.Queue[str])
    jobs.put("later", delay=DAY)
    unisono_store.advance(DAY)
    with jobs.reserve(timeout=30) as job:
        assert job.value == "later"
    with pytest.raises(unisono.UsageError, match="cannot advance by -1"):
        unisono_store.advance(-1)


def test_advance_skips_the_back_off_of_a_block_that_has_failed(unisono_store: Store) -> None:
    jobs = unisono_store.connect_blocking(lease=300).open("jobs", blocking.Queue[str])
    jobs.put("mail", backoff=3600)
    for attempt in range(1, 10):
        with suppress(OSError), jobs.reserve(timeout=0) as job:
            raise OSError
        unisono_store.advance(3600)
        assert job.attempt == attempt


async def test_advance_does_not_overtake_a_failure_in_another_task(unisono_store: Store) -> None:
    async def handle(job: unisono.Job[int]) -> None:
        failed.append(job.id)
        has_run.set()
        raise unisono.Retry(delay=3600)

    async with unisono_store.connect(lease=300) as cluster:
        jobs, has_run = await cluster.open("jobs", unisono.Queue[int]), asyncio.Event()
        await asyncio.gather(*(jobs.put(n) for n in range(3)))
        for _ in range(5):
            has_run.clear()
            stop, failed = asyncio.Event(), list[int]()
            consumers = asyncio.gather(*(jobs.consume(handle, stop=stop) for _ in range(3)))
            await has_run.wait()
            stop.set()
            expected = {*failed}
            unisono_store.advance(3600)
            await consumers
            assert expected <= {job.id async for job in jobs.jobs("ready")}
            unisono_store.advance(3600)


@pytest.mark.long
def test_durations_may_be_timedeltas(unisono_store: Store) -> None:
    minute, day = timedelta(minutes=1), timedelta(days=1)
    cluster = unisono_store.connect_blocking(timeout=minute, lease=minute)
    cluster.ready(minute)
    keys, jobs = cluster.open("keys", blocking.Dict), cluster.open("jobs", blocking.Queue)
    with blocking.timeout(minute), cluster.lock("a", ttl=day, grace=minute / 10, timeout=minute):
        keys.set("short", 1, ttl=day)
        keys.set("leased", 1, lease=cluster.grant_lease(day))
        keys.transaction(put={"long": blocking.Put(1, ttl=2 * day)})
        jobs.put("later", delay=day, backoff=minute)
    assert not jobs.take(timeout=timedelta(0))
    unisono_store.advance(day)
    assert jobs.take(deadline=minute, timeout=minute)
    with keys.mirror(max_staleness=minute) as local:
        assert [*local] == ["long"]
    assert len(cluster.admin.objects(timeout=minute)) == 2
    with pytest.raises(unisono.UsageError, match="ttl must be from 0"):
        keys.expire("long", -day)


APPLICATION = """
import pytest
from unisono import blocking
from unisono.contrib._common import find_connection

cluster = blocking.connect(lease=200)
visits = cluster.open("visits", blocking.Counter)

@pytest.mark.parametrize("turn", range(3))
def test_visit(unisono_store, turn):
    with cluster.lock("visit", timeout=30):
        assert visits.add() == 1
    adapter = find_connection("tls://production.invalid:7400", credentials="/etc/shop.pem")
    assert adapter.open("visits", blocking.Counter).add() == 2

@pytest.mark.parametrize("turn", range(2))
def test_without_the_fixture(turn):
    for count in 1, 2:
        assert find_connection("unix:/production").open("visits", blocking.Counter).add() == count
"""


@pytest.mark.long
def test_adapters_and_connection_made_at_import_get_an_empty_store_in_each_test(
    tmp_path: Path,
) -> None:
    (tmp_path / "test_app.py").write_text(APPLICATION)
    options = "--disable-plugin-autoload -p unisono.testing.plugin -o unisono_url_at_import=true"
    subprocess.run([sys.executable, "-m", "pytest", *options.split()], cwd=tmp_path, check=True)
