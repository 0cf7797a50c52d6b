"""Expiry, leases, watches and limits of `Dict`, through the public API in a simulated cluster."""

import ast
import asyncio
import math
import re
from collections.abc import Awaitable, Callable
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.store.support.lab import (
    Members,
    open_items,
    read_all,
    run_alone,
    simulate,
)
from unisono import Compacted, Dict, LeaseLost, Put, QuotaExceeded, UsageError, blocking
from unisono.store.server import watches
from unisono.store.state import dict_table, dictionary, tables, timers, watch_history
from unisono.testing import Store


def test_update_keeps_the_expiry_unless_told_otherwise() -> None:
    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        lease = await cluster.grant_lease(2)
        await items.transaction(put={"ttl": Put(0, ttl=2), "lease": Put(0, lease=lease)})
        await items.set("saved", 0, lease=lease)
        await asyncio.sleep(1)
        entries = [each async for each in items.entries()]
        expected = [(lease.id, None), (lease.id, None), (None, pytest.approx(1, abs=0.1))]
        assert [(each.lease, each.ttl) for each in entries] == expected
        for entry in entries:
            assert await items.set(entry.key, 1, if_revision=entry.revision)
        await items.set("saved", 2, ttl=math.inf)
        await asyncio.sleep(1.5)
        assert await read_all(items) == {"saved": 2}

    run_alone(work)


def test_expiry_is_one_deletion_for_all_calls_and_watchers() -> None:
    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        lease = await cluster.grant_lease(1)
        await items.transaction(put={key: Put(0, lease=lease) for key in "ab"})
        events = items.watch()
        first, second, revision = await anext(events), await anext(events), await items.revision()
        assert (first, second) == tuple(("expire", key, None, revision) for key in "ab")
        assert (await items.get("a"), await items.entry("a"), await items.count()) == (
            None,
            None,
            0,
        )
        assert await items.set("a", 1, if_revision=0)
        with pytest.raises(LeaseLost):
            await lease.renew()
        with pytest.raises(LeaseLost):
            await items.transaction(put={"a": 2, "b": Put(2, lease=lease)})
        assert await read_all(items) == {"a": 1}

    run_alone(work)


def test_watch_of_one_key_reports_only_that_key() -> None:
    keys = ["", "a", "ab", b"a", None, 1, True, (1, "a")]

    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        start = await items.revision()
        waiting = [asyncio.ensure_future(anext(items.watch(key=key))) for key in keys]
        await asyncio.sleep(1)
        for number, key in enumerate(keys):
            revision = await items.set(key, number, ttl=60)
            assert await waiting[number] == ("put", key, number, revision)
            assert not any(each.done() for each in waiting[number + 1 :])
        await asyncio.sleep(61)
        for number, key in enumerate(keys):
            events = await items.watch(key=key, after=start).poll()
            assert [each[:3] for each in events] == [("put", key, number), ("expire", key, None)]
        with pytest.raises(UsageError, match="a prefix or a key"):
            items.watch("a", key="a")

    run_alone(work)


def test_watch_of_one_key_continues_on_another_member() -> None:
    async def work(members: Members) -> None:
        async with open_items(members) as items:
            events = await items.watch(key=7)
            for node in members.cluster.nodes:
                waiting = asyncio.ensure_future(anext(events))
                members.kill(node)
                await items.update({7: node, 8: 0})
                assert (await waiting)[:3] == ("put", 7, node)
                members.start(node)
                await members.wait_until_synced()

    simulate(work)


def test_revision_detects_deletion_and_recreation() -> None:
    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        for remove in (lambda: items.delete("leader"), items.clear):
            old = await items.set("leader", "ann", if_revision=0)
            assert old is not None
            await remove()
            await items.set("leader", "ann")
            assert await items.set("leader", "bob", if_revision=old) is None
            assert not await items.delete("leader", if_revision=old)
            assert await items.delete("leader", if_revision=await items.revision())

    run_alone(work)


def test_reads_deletions_and_watches_share_one_prefix_rule() -> None:
    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        keys = ["/jobs/", "/jobs/a", "/jobs0", "jobs", "jobs/", "jobs/\U0010ffff", "jobs0", 7]
        for prefix in ("jobs/", "/jobs/", "obs", ""):
            events = await items.watch(prefix)
            await items.update(dict.fromkeys(keys))
            await items.set(prefix + "end", None)
            found = [entry.key async for entry in items.entries(prefix)]
            assert await items.count(prefix) == len(found)
            assert {(await anext(events)).key for _ in found} == {*found}
            assert len(found) == {"obs": 1, "": len(keys) + 1}.get(prefix, 3)
            assert await items.delete_prefix(prefix) == len(found)
            assert {(await anext(events))[:2] for _ in found} == {("delete", key) for key in found}

    run_alone(work)


def test_waiting_watch_outlasts_the_history(monkeypatch: pytest.MonkeyPatch) -> None:
    """A watch that is not read falls behind, whereas one that waits follows other keys' changes."""
    monkeypatch.setattr(watch_history, "WATCH_HISTORY_BYTES_MAX", 800)
    monkeypatch.setattr(watches, "WATCH_HISTORY_BYTES_MIN", 800)

    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        unread, waiting = await items.watch("rare"), await items.watch("rare")
        task = asyncio.ensure_future(anext(waiting))
        for number in range(10):
            await items.set("busy", number)
        task.cancel()
        await asyncio.wait([task])
        await items.set("rare", 1)
        assert (await anext(waiting)).value == 1
        with pytest.raises(Compacted, match="no longer available"):
            await anext(unread)

    run_alone(work)


def test_closing_ends_only_that_clients_watches() -> None:
    async def work(members: Members) -> None:
        other = await members.running[1].open("items", Dict)
        async with open_items(members) as items:
            task = asyncio.ensure_future(anext(items.watch()))
            await asyncio.sleep(0.1)
            later = asyncio.ensure_future(anext(other.watch()))
            await asyncio.sleep(0.1)
        await asyncio.sleep(0.1)
        await other.set("a", 1)
        assert (await asyncio.wait_for(later, 1)).key == "a"
        with pytest.raises(unisono.UsageError, match="closed"):
            await task
        await asyncio.sleep(0.1)
        assert not members.running[1]._route.member.key_watches

    simulate(work, size=1)


def test_lease_covers_keys_of_several_dicts() -> None:
    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        other, unrelated = await cluster.open("other", Dict), await cluster.grant_lease(60)
        async with await cluster.grant_lease(1) as lease:
            await items.set("worker", "up", lease=lease)
            await other.transaction(put={"a": Put(1, lease=lease.id), "b": Put(1, lease=unrelated)})
            await unrelated.revoke()
            await asyncio.sleep(4)
            assert (await items.contains("worker"), await read_all(other)) == (True, {"a": 1})
        assert await items.count() == await other.count() == 0

    run_alone(work)


def test_increment_sets_the_ttl_only_of_a_new_key() -> None:
    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        for pause, total in (0, 1), (9.9, 2), (0.2, 1):
            await asyncio.sleep(pause)
            assert await items.increment("hits", ttl=10) == total

    run_alone(work)


def test_pages_neither_miss_nor_repeat_anything(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in dictionary, tables, watches:
        monkeypatch.setattr(module, "KEY_PAGE_BYTES", 50)

    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        values = dict.fromkeys(["", *(each * 30 for each in "abcd"), *range(4)], bytes(20))
        events, elements = await items.watch(), await cluster.open("elements", unisono.Set)
        await asyncio.gather(items.update(values), *map(elements.add, values))
        assert await items.get_many(["absent", *values]) == values
        assert (await anext(events)).revision - 1 == events.revision
        assert [each.key for each in await events.poll()] == [*values][1:]
        assert events.revision == await items.revision()
        assert [key async for key, _ in items.items() if await items.delete(key)] == [*values]
        assert [key async for key in elements.members() if await elements.discard(key)] == [*values]

    run_alone(work)


def test_value_of_another_type_fails_only_its_own_event() -> None:
    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        events = await (await cluster.open("items", Dict[str, int])).watch()
        await items.update({"a": 1, "b": "text", "c": 3})
        with pytest.raises(unisono.UsageError, match="not a valid int"):
            await events.poll()
        assert [each.key for each in await events.poll()] == ["a", "c"]

    run_alone(work)


def test_large_removals_take_bounded_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timers, "TIMERS_PER_STEP_MAX", 4)
    monkeypatch.setattr(dictionary, "KEYS_PER_STEP_MAX", 4)
    monkeypatch.setattr(dict_table, "KEYS_PER_STEP_MAX", 4)
    monkeypatch.setattr(dictionary, "KEYS_PER_COMMAND_MAX", 4)
    monkeypatch.setattr(dict_table, "KEYS_PER_COMMAND_MAX", 4)

    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        async def fill(ttl: float) -> int:
            await asyncio.gather(*(items.set(f"k{number}", 0, ttl=ttl) for number in range(10)))
            return await items.revision()

        start = await fill(1)
        await asyncio.sleep(2)
        assert not await items.count()
        assert await items.revision() >= start + 3

        start = await fill(math.inf)
        deleting = items.delete_prefix("k")
        await items.set("k9", "later")
        assert (await deleting, await read_all(items)) == (9, {"k9": "later"})
        assert await items.revision() == start + 4

        start = await fill(math.inf)
        await items.set_limits(keys_max=1, evict=True)
        assert (await items.count(), await items.revision()) == (1, start + 3)

        await items.set_limits()
        start = await fill(math.inf)
        await items.clear()
        with pytest.raises(Compacted):
            await anext(items.watch(after=start))

    run_alone(work)


def test_limits_refuse_a_whole_write_or_evict_the_oldest_keys() -> None:
    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        await items.set_limits(keys_max=2, bytes_max=1_000)
        await items.set("a", 0)
        for refused in ({"a": 1, "b": 1, "c": 1}, {"b": 1, "a": "x" * 1_000}):
            with pytest.raises(QuotaExceeded, match="the Dict would hold"):
                await items.update(refused)
        assert await read_all(items) == {"a": 0}
        await items.set_limits(keys_max=2, evict=True)
        await asyncio.gather(*(items.set(key, 1) for key in "bacd"))
        assert [*await read_all(items)] == ["c", "d"]

    run_alone(work)


def test_bad_argument_changes_nothing() -> None:
    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        await items.set("a", "text")
        calls: dict[str, Callable[[], Awaitable[object]]] = {
            "cannot be replicated": lambda: items.update({"a": 1, "b": object()}),
            "NaN": lambda: items.update({"a": 1, math.nan: 1}),
            "key too long": lambda: items.update({"a": 1, "b" * 5_000: 1}),
            "too many keys": lambda: items.update(dict.fromkeys(range(10_001))),
            "ttl must be": lambda: items.set("a", 1, ttl=-1),
            "only one of": lambda: items.set("a", 1, ttl=1, lease=1),
            "both put and delete": lambda: items.transaction(put={"a": 1}, delete=["a"]),
            "collection of keys": lambda: items.transaction(delete="a"),
            "not an int": lambda: items.increment("a"),
            "ID of the lease": lambda: items.set("a", 1, lease=0),
        }
        for message, call in calls.items():
            with pytest.raises(unisono.UsageError, match=message):
                await call()
        assert await read_all(items) == {"a": "text"}

    run_alone(work)


def test_blocking_client_uses_leases_and_watches() -> None:
    with Store() as store, store.connect_blocking() as cluster:
        items = cluster.open("items", blocking.Dict[str, int])
        events = items.watch("a")
        with cluster.grant_lease(60) as lease:
            items.set("a", 1, lease=lease)
            assert (items.increment("a"), dict(items.items())) == (2, {"a": 2})
        items.set("a", 3, ttl=0)
        seen = [(event.kind, event.value) for event in islice(events, 5)]
        assert (items.delete_prefix("a"), events.poll()) == (0, [])
    assert seen == [("put", 1), ("put", 2), ("expire", None), ("put", 3), ("expire", None)]


def test_how_to_samples_work() -> None:
    page = Path(__file__).parents[3] / "docs" / "how-to" / "share-objects.md"
    text = page.read_text().split("## Use keys, leases")[1].split("## Store typed values")[0]
    code = "".join(re.findall(r"```python\n(.*?)```", text, re.DOTALL))

    async def work(_items: Dict, cluster: unisono.Cluster) -> None:
        names: dict[str, Any] = {"cluster": cluster}
        await eval(compile(code, page, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)  # noqa: S307  # the manual
        shown: list[list[str]] = []
        items = names["items"]
        task = asyncio.create_task(names["follow"](items, lambda keys: shown.append([*keys])))
        await asyncio.sleep(0.1)
        await items.set("workers/bob", "", ttl=1)
        await asyncio.sleep(2)
        worker = asyncio.create_task(names["register"]("ann", ""))
        await asyncio.sleep(1)
        await cluster.lease.revoke()
        await asyncio.sleep(1)
        task.cancel()
        worker.cancel()
        assert shown == [["workers/bob"], [], ["workers/ann"], [], ["workers/ann"]]

    run_alone(work)
