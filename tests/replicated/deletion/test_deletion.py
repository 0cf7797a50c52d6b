"""What deleting an object does to its users."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.replicated.keys.lab import Members, run_alone, simulate
from unisono import Compacted, Counter, Dict, LeaseLost, ObjectDeleted, Queue, Set
from unisono._base.limits import KIB, MIB
from unisono.replicated import _limits as limits
from unisono.replicated._client import auditor
from unisono.replicated._log import pacing
from unisono.replicated._server import hosts


class Total(unisono.Replicated):
    total = 0

    @unisono.command
    def add(self, amount: int = 1, _padding: bytes = b"") -> int:
        self.total += amount
        return self.total

    @unisono.query
    def get(self) -> int:
        return self.total


def test_every_type_is_deleted_at_the_quota(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OBJECT_PAGE_ROWS", 2)

    async def work(members: Members) -> None:
        node = members.running[1]
        async with members.connect() as client:
            await (await client.open("counter", Counter)).add()
            await (await client.open("dict", Dict)).set("a", bytes(600 * KIB), ttl=100)
            await (await node.open("hosted", Total)).add()
            await (await client.open("queue", Queue)).put(bytes(600 * KIB))
            await (await client.open("set", Set)).add(1)
            async with await client.mirror("unhosted", Total) as mirror:
                await mirror.add()
            await asyncio.sleep(0.5)
            quota, listed = await node.admin.set_quota(MIB), await client.admin.objects()
            assert sum(each.size for each in listed) == quota.used_bytes > MIB
            assert len(listed) == 6
            for each in sorted(listed, key=lambda each: each.size):
                assert (await client.delete(each.name), await client.delete(each.name)) == (1, 0)
            await asyncio.sleep(0.5)
            assert (await node.admin.objects(), (await node.admin.quota()).used_bytes) == ((), 0)
            assert not node._member.key_expiry._clocks
            assert await (await client.open("hosted", Counter)).add() == 1
            assert await (await client.mirror("dict", Total)).add() == 1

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


def test_reservation_is_lost_and_consumer_keeps_waiting() -> None:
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
        with pytest.raises(LeaseLost):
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


def test_mirrors_end_and_only_a_call_brings_a_hosted_object_back() -> None:
    async def work(members: Members) -> None:
        for each in members.running.values():
            each._member.hosts.add_class(Total)
        async with members.connect() as client:
            proxy = await client.open("total", Total)
            for is_replaced in True, False:
                mirrors = [
                    await each.mirror("total", Total) for each in (client, members.running[2])
                ]
                await proxy.add(5)
                await client.delete("total")
                assert not is_replaced or await proxy.add() == 1
                for mirror in mirrors:
                    with pytest.raises(ObjectDeleted):
                        await mirror.latest()
            await asyncio.gather(proxy.add(), client.delete("total"), return_exceptions=True)
            await asyncio.sleep(1.5)  # the members were still opening it
            assert await client.admin.objects() == ()
            assert not any(each._member.hosts.failures for each in members.running.values())
            assert await proxy.get() == 0

    simulate(work)


def test_deleting_repairs_an_object_whose_class_does_not_fit() -> None:
    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        await items.set("a", 1)
        await cluster._member.hosts.pin(b"items", Total)
        assert (await cluster.admin.objects())[0].failure
        await cluster.delete("items")
        await asyncio.sleep(0.1)
        (found,) = await cluster.admin.objects()
        assert (found.class_name, found.failure) == ("Total", "")

    run_alone(work)


def test_stale_proxy_does_not_fail_the_next_object_of_its_name() -> None:
    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        proxy = await cluster.open("items", Total)
        await cluster.delete("items")
        await items.set("a", 1)
        with pytest.raises(unisono.UsageError, match="built-in Dict"):
            await proxy.add()
        await asyncio.sleep(0.1)
        assert not cluster._member.hosts.failures

    run_alone(work)


def test_deleted_names_are_not_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosts, "DELETED_KEPT_MAX", 1)

    async def work(_items: Dict, cluster: unisono.Cluster) -> None:
        for name in "abc":
            await (await cluster.open(f"name-{name}", Total)).add()
            await cluster.delete(f"name-{name}")
        assert b"name-" not in b"".join(cluster._member.catalog.snapshot())
        assert [*cluster._member.hosts._kept] == [b"name-c"]

    run_alone(work)


def test_history_of_a_class_gives_way(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(auditor, "IDLE_SECONDS", 0.5)

    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        total = await cluster.open("total", Total)
        await total.add(1, bytes(500 * KIB))
        await asyncio.sleep(1.5)
        assert (await cluster.admin.set_quota(MIB)).used_bytes < 32 * KIB
        for number in range(20):
            await total.add(1, bytes(100 * KIB))
            await items.set(number, number)

    run_alone(work)


def test_members_leave_all_of_many_objects(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OBJECTS_PER_STEP_MAX", 1)
    monkeypatch.setattr(pacing, "STEPS_PER_SLICE_MAX", 1)

    async def work(members: Members) -> None:
        for name in "abcd":
            await members.running[3].open(name, Total)
        members.kill(3)
        await asyncio.sleep(2)
        assert [each.holders for each in await members.running[1].admin.objects()] == [0] * 4

    simulate(work)


def test_mergeable_object_is_erased_on_every_member(tmp_path: Path) -> None:
    def list_files() -> list[Path]:
        return [*tmp_path.glob("*/object-*")]

    async def work(members: Members) -> None:
        async def open_on(*nodes: int) -> list[Any]:
            return [await members.running[n].mirror("tags", Set, writes="always") for n in nodes]

        is_open, closed = await open_on(2, 3)
        await closed.add("old")
        await closed.close_mirror()
        members.kill(3)
        await asyncio.sleep(1)
        with pytest.raises(unisono.Unavailable, match="wait for node3"):
            await members.running[1].delete("tags", writes="always")
        members.start(3)
        await members.wait_until_synced()
        for existed in True, False:
            assert await members.running[1].delete("tags", writes="always") == existed
        assert not list_files()
        with pytest.raises(ObjectDeleted):
            len(is_open)
        await (await open_on(3))[0].add("new")
        members.kill(3)  # it replays the deletions
        members.start(3)
        await members.wait_until_synced()
        assert [{*await each.latest()} for each in await open_on(3, 2)] == [{"new"}] * 2

    simulate(work, directory=tmp_path)
