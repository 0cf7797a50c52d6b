"""The local copy of a `Dict`."""

import asyncio
import math
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.store.support.lab import Members, open_items, read_all, run_alone, simulate
from tests.support.empty_backup import restore_empty
from unisono import Dict, Unavailable, UsageError
from unisono.store.client.aio.dictionary import DictMirror
from unisono.store.server import watches
from unisono.store.state import tables
from unisono.testing import Store


def test_download_is_consistent_although_keys_change(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each transaction writes all keys, and takes several pages."""
    monkeypatch.setattr(tables, "KEYS_PER_PAGE_MAX", 2)
    monkeypatch.setattr(watches, "KEY_PAGE_BYTES", 10)

    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        await items.update(dict.fromkeys("abcdefgh", 0))
        opening, seen = asyncio.create_task(items.mirror()), set[int]()
        while len(seen) < 5:
            await items.update(dict.fromkeys("abcdefgh", await items.revision() % 100))
            for _ in range(4):
                await items.count()
                if opening.done():
                    (value,) = {*opening.result().values()}
                    seen.add(value)
        async with await opening as local:
            assert dict(await local.latest()) == await read_all(items)
        with pytest.raises(UsageError, match="closed"):
            len(local)

    run_alone(work)


def test_stale_mirror_raises_and_resumes_without_a_download(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def work(members: Members) -> None:
        async with open_items(members) as items:
            await items.set("a", 1)
            local = await items.mirror(max_staleness=2)
            unbounded = await items.mirror(max_staleness=math.inf)
            monkeypatch.delattr(tables.KeyTable, "read_page")
            await asyncio.sleep(5)
            assert local["a"] == 1
            members.kill()
            await asyncio.sleep(2.1)
            for read in len, list, lambda each: each.get("a"), lambda each: "a" in each:
                with pytest.raises(Unavailable, match="max_staleness=2"):
                    read(local)
            assert unbounded["a"] == 1
            members.start()
            await items.delete("a")
            await asyncio.sleep(0.1)
            assert local == unbounded == {}

    simulate(work, size=1, directory=tmp_path)


def test_mirror_is_readable_after_latest_has_waited_out_an_outage() -> None:
    """The reply shows only that the copy was current when its request was sent."""

    async def work(members: Members) -> None:
        async with open_items(members, timeout=60) as items:
            await items.set("a", 1)
            local = await items.mirror(max_staleness=2)
            members.kill()
            asyncio.get_running_loop().call_later(3, members.start)
            assert (await local.latest())["a"] == 1

    simulate(work, size=1)


def test_mirror_is_readable_if_an_outage_delays_the_end_of_its_download(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    advance = DictMirror._advance

    async def work(members: Members) -> None:
        def interrupt(*arguments: Any) -> Any:
            monkeypatch.undo()
            members.kill()
            asyncio.get_running_loop().call_later(3, members.start)
            return advance(*arguments)

        async with open_items(members, timeout=60) as items:
            await items.set("a", 1)
            monkeypatch.setattr(DictMirror, "_advance", interrupt)
            assert (await items.mirror(max_staleness=2))["a"] == 1

    simulate(work, size=1)


def test_mirror_starts_again_after_a_restore(tmp_path: Path) -> None:
    async def work(members: Members) -> None:
        async with open_items(members) as items:
            await items.set("a", 1)
            local = await items.mirror()
            members.kill()
            await asyncio.sleep(1)
            restore_empty(tmp_path / "1")
            members.start()
            assert await local.latest() == {}
            await items.set("b", 2)
            await asyncio.sleep(0.1)
            assert local == {"b": 2}

    simulate(work, size=1, directory=tmp_path)


def test_each_lock_needs_a_catch_up() -> None:
    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        local = await items.mirror()
        for number in range(2):
            await items.set("a", number)
            async with cluster.lock("a"):
                with pytest.raises(UsageError, match="latest"):
                    local.get("a")
                assert (await local.latest())["a"] == number

    run_alone(work)


def test_blocking_mirror_catches_up_inside_a_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("unisono.store.client.sync.dictionary.spawn", lambda *_: None)
    with Store() as store, store.connect_blocking() as cluster:
        items = cluster.open("items", Dict)
        with items.mirror(max_staleness=math.inf) as local:
            items.set("a", 1)
            assert local == {}
            with cluster.lock("a"):
                assert local == {"a": 1}
