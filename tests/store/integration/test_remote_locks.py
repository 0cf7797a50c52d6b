"""Locks of remote clients, with real and simulated members."""

import asyncio
import sys
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

import unisono
from tests.store.support.lease_model import Exclusion
from tests.store.support.real_members import members
from tests.store.support.simulated_members import Members
from unisono import LeaseLost, blocking
from unisono.testing import Cluster

HOLDER = """
import sys
from unisono import blocking
with blocking.connect(sys.argv[1], lease=250) as client, client.lock("job"):
    print(flush=True)
    sys.stdin.read()
"""


@pytest.mark.long
async def test_lock_calls_survive_a_cut_at_each_stage(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster, unisono.connect(cluster.url) as client:
        node = cluster.nodes[0]
        for stage in range(0, 12, 2):
            lock = client.lock("job")
            calls = asyncio.gather(
                lock.acquire(), client.barrier("loaded", 2).wait(), lock.holders()
            )
            party = asyncio.create_task(node.barrier("loaded", 2).wait())
            for _ in range(stage):
                await asyncio.sleep(0)
            cluster.disconnect_clients()
            (held, *_), _ = await asyncio.gather(calls, party)
            (info,) = await client.admin.locks()
            assert ([each.token for each in info.holders], info.waiters) == ([held.token], 0)
            held.release()


async def test_client_hears_of_a_break_after_reconnecting(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster, unisono.connect(cluster.url) as client:
        for force in (False, True):
            held = await client.lock("job").acquire()
            cluster.disconnect_clients()
            assert await cluster.nodes[0].admin.break_lock("job", force=force)
            with pytest.raises(LeaseLost, match="broken"):
                await held.check()
            held.release()


@pytest.mark.long
async def test_killed_local_client_frees_its_lock_long_before_its_lease_ends(
    tmp_path: Path,
) -> None:
    async with members(tmp_path) as cluster:
        pipe = asyncio.subprocess.PIPE
        holder = await asyncio.create_subprocess_exec(
            sys.executable, "-c", HOLDER, *cluster.addresses, stdin=pipe, stdout=pipe
        )
        try:
            assert holder.stdout is not None
            assert await holder.stdout.readline()
            cluster.disconnect_clients()
            await asyncio.sleep(0.1)
            assert not await cluster.nodes[0].lock("job").acquire(wait=False), "it is still running"
            while not any(each.writes.lease for each in cluster.gateways[0].connections):
                await asyncio.sleep(0.01)
        finally:
            holder.kill()
            await holder.communicate()
        await cluster.nodes[0].lock("job").acquire()


@pytest.mark.long
async def test_waiter_holds_back_after_the_cluster_has_lost_its_data(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with (
        members(tmp_path) as cluster,
        unisono.connect(cluster.url, lease=60) as first,
        unisono.connect(cluster.url, lease=60) as second,
    ):
        held = await first.lock("job").acquire()
        token, waiter = held.token, second.lock("job")
        waiting = asyncio.create_task(waiter.acquire())
        while not (await second.admin.locks())[0].waiters:
            pass
        await cluster.restart_forgetful()
        assert "replaced by a recovery" in await held.lost()
        held.release()
        await first.close()
        while not (locks := await second.admin.locks()):
            pass
        assert locks[0].holders[0].token > token
        await second.admin.locks()
        assert not waiting.done(), "the old holder is in its grace period"
        waiting.cancel()
    assert any("may already hold the lock" in each for each in caplog.messages)


@pytest.mark.long
def test_client_keeps_its_lock_when_its_member_loses_power() -> None:
    cluster = Cluster(3)
    servers = Members(cluster)

    async def main() -> None:
        servers.start()
        await servers.wait_until_synced()
        async with unisono.connect(servers.url) as client, client.lock("job") as lock:
            cluster.power_off(node := client._session.status.node_id)
            await asyncio.sleep(30)
            await lock.check()
            assert not await servers.nodes[node % 3 + 1].lock("job").acquire(wait=False)

    cluster.run(main(), hours=0.05)


@pytest.mark.long
@pytest.mark.parametrize("seed", [1])
def test_readers_and_writers_never_conflict_under_random_faults(seed: int) -> None:
    cluster, random, resource = Cluster(3, seed=seed), Random(seed), Exclusion()
    servers = Members(cluster)

    async def contend(address: str) -> None:
        async with unisono.connect(
            random.choice((f"tls://{address}", servers.url)), lease=5
        ) as client:
            while True:
                shared = random.random() < 0.5
                with suppress(LeaseLost, unisono.Unavailable, unisono.CommitUnknown):
                    async with client.lock("job", shared=shared, grace=1) as lock:
                        await resource.hold(
                            lock.token, random.choice((0.2, 6)), 0.99, shared=shared
                        )
                    if random.random() < 0.2:
                        await asyncio.sleep(0.1)
                        await client.admin.break_lock("job")

    async def main() -> None:
        servers.start()
        await servers.wait_until_synced()
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(contend(each)) for each in servers.addresses]
            for _ in range(4):
                await asyncio.sleep(random.uniform(1, 3))
                node, *others = random.sample(cluster.nodes, 3)
                cluster.break_client_connections()
                if random.random() < 0.5:
                    servers.kill(node)
                    servers.start(node)
                else:
                    cluster.partition([node], others)
                await asyncio.sleep(random.uniform(0, 8))
                cluster.heal()
                await servers.wait_until_synced()
            grants = len(resource.tokens)
            while len(resource.tokens) < grants + 3:
                await asyncio.sleep(0.5)
            for task in tasks:
                task.cancel()

    cluster.run(main(), hours=0.1)
    assert not resource.violations


@pytest.mark.long
async def test_blocking_client_has_the_same_calls(tmp_path: Path) -> None:
    def use(address: str) -> None:
        with blocking.connect(address, lease=4) as client:
            with client.lock("job", shared=True), client.lock("gpu", permits=2):
                assert [each.mode for each in client.admin.locks()] == ["semaphore", "shared"]
                with pytest.raises(unisono.Unavailable):
                    client.lock("job").acquire(timeout=0.01)
            with pytest.raises(LeaseLost, match="broken"), client.lock("job") as lock:
                assert client.admin.break_lock("job") == ("broken" in lock.lost())
            with client.lock("boss", value="here") as elected:
                assert client.lock("boss").holders()[0].value == "here"
                assert next(client.lock("boss").watch())[0].token == elected.token
            client.barrier("loaded", 1).wait()

    async with members(tmp_path) as cluster:
        await asyncio.to_thread(use, cluster.addresses[0])
