"""What deleting an object does to its users."""

import asyncio

import pytest

import unisono
from tests.store.support.lab import Members, run_alone, simulate
from unisono import Compacted, Counter, Dict, LeaseLost, Queue, Set
from unisono._base.limits import KIB, MIB
from unisono.store import limits


def test_every_type_is_deleted_at_the_quota(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OBJECT_PAGE_ROWS", 2)

    async def work(members: Members) -> None:
        node = members.running[1]
        async with members.connect() as client:
            await (await client.open("counter", Counter)).add()
            await (await client.open("dict", Dict)).set("a", bytes(600 * KIB), ttl=100)
            await (await client.open("queue", Queue)).put(bytes(600 * KIB))
            await (await client.open("set", Set)).add(1)
            await asyncio.sleep(0.5)
            quota, listed = await node.admin.set_quota(MIB), await client.admin.objects()
            assert sum(each.size for each in listed) == quota.used_bytes > MIB
            assert len(listed) == 4
            for each in sorted(listed, key=lambda each: each.size):
                assert (await client.delete(each.name), await client.delete(each.name)) == (1, 0)
            await asyncio.sleep(0.5)
            assert (await node.admin.objects(), (await node.admin.quota()).used_bytes) == ((), 0)
            assert not node._route.member.key_expiry.tickers
            assert await (await client.open("dict", Counter)).add() == 1
            assert await (await client.open("counter", Set)).add(1)

    simulate(work, size=1)


def test_dict_starts_again_with_new_revisions() -> None:
    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        lease = await cluster.grant_lease(100)
        old = await items.set("a", 1, lease=lease)
        unread, mirror = await items.watch(), await items.mirror()
        waiting = asyncio.ensure_future(anext(items.watch()))
        await asyncio.sleep(0.1)
        await cluster.delete("items")
        with pytest.raises(Compacted):
            await waiting
        assert not await mirror.latest()
        fresh = await items.watch()
        assert await items.set("a", 2) > old
        assert not await items.set("a", 3, if_revision=old)
        with pytest.raises(Compacted):
            await anext(unread)
        await lease.revoke()
        assert ((await anext(fresh)).value, dict(await mirror.latest())) == (2, {"a": 2})

    run_alone(work)


def test_block_completes_and_consumer_keeps_waiting() -> None:
    async def work(_items: Dict, cluster: unisono.Cluster) -> None:
        jobs = await cluster.open("jobs", Queue)

        async def consume() -> int:
            async with jobs.reserve() as job:
                return job.id

        await jobs.put("old")
        reservation = jobs.reserve()
        old = await reservation.__aenter__()
        waiting = asyncio.create_task(consume())
        await asyncio.sleep(0.1)
        await cluster.delete("jobs")
        await jobs.put("new")
        await reservation.__aexit__(None, None, None)
        assert await waiting > old.id

    run_alone(work)


def test_deletion_is_fenced() -> None:
    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        async with cluster.lock("lock") as lock:
            await items.set("a", token := lock.token)
        with cluster.fenced(token), pytest.raises(LeaseLost):
            await cluster.delete("items")
        assert await items.count() == 1

    run_alone(work)


def test_stale_handle_does_not_harm_the_next_object_of_its_name() -> None:
    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        counter = await cluster.open("items", Counter)
        await counter.add()
        await cluster.delete("items")
        await items.set("a", 1)
        with pytest.raises(unisono.UsageError, match="used for a Dict"):
            await counter.add()
        assert await items.get("a") == 1

    run_alone(work)


def test_deleted_names_are_not_remembered() -> None:
    async def work(_items: Dict, cluster: unisono.Cluster) -> None:
        for name in "abc":
            await (await cluster.open(f"name-{name}", Dict)).set("a", 1, ephemeral=True)
            await cluster.delete(f"name-{name}")
        assert b"name-" not in b"".join(cluster._route.member.catalog.snapshot())

    run_alone(work)
