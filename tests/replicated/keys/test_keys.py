"""Expiry, leases, watches and limits of `Dict`, through the public API in a simulated cluster."""

import asyncio
import math
import re
from collections.abc import Awaitable, Callable
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.client.remote.lab import members
from tests.replicated.aio.test_documentation import run_async_code
from unisono import blocking
from unisono.replicated import Change, Compacted, Dict, LeaseExpired, Put, QuotaExceeded
from unisono.replicated._state.keys import commands, history, table
from unisono.testing import Cluster, Process


def run_alone(work: Callable[[Dict, unisono.Node], Awaitable[None]], **options: Any) -> None:
    cluster = Cluster(1)

    async def program(instance: Process) -> None:
        async with unisono.connect(instance) as node:
            await work(await node.replicated("items", Dict, **options), node)

    async def main() -> None:
        await cluster.spawn(1, program).wait()

    cluster.run(main())


def test_update_keeps_the_expiry_unless_told_otherwise() -> None:
    async def work(items: Dict, _node: unisono.Node) -> None:
        lease = await items.grant_lease(2)
        await items.transaction(put={"ttl": Put(0, ttl=2), "lease": Put(0, lease=lease)})
        await items.set("saved", 0, lease=lease)
        await asyncio.sleep(1)
        assert items.ttl("ttl") == items.ttl("lease") == pytest.approx(1, abs=0.1)
        for entry in items.prefix(""):
            assert await items.compare_and_set(entry.key, 1, revision=entry.revision)
        await items.set("saved", 2, ttl=math.inf)
        await asyncio.sleep(1.5)
        assert (dict(items), items.ttl("saved")) == ({"saved": 2}, None)

    run_alone(work)


def test_expiry_is_one_deletion_for_all_calls_and_watchers() -> None:
    async def work(items: Dict, _node: unisono.Node) -> None:
        lease = await items.grant_lease(1)
        await items.transaction(put={key: Put(0, lease=lease) for key in "ab"})
        events, changes = items.watch(), items.changes()
        first, second = await anext(events), await anext(events)
        assert (first, second) == tuple(("expire", key, None, items.revision) for key in "ab")
        assert await anext(changes) == Change("expired", ("a", "b"))
        assert (items.get("a"), items.entry("a"), [*items], items.prefix("")) == (
            None,
            None,
            [],
            [],
        )
        assert await items.compare_and_set("a", 1, revision=0)
        assert not await items.renew_lease(lease)
        with pytest.raises(LeaseExpired):
            await items.transaction(put={"a": 2, "b": Put(2, lease=lease)})
        assert dict(items) == {"a": 1}

    run_alone(work)


def test_revision_detects_deletion_and_recreation() -> None:
    async def work(items: Dict, _node: unisono.Node) -> None:
        for remove in (lambda: items.delete("leader"), items.clear):
            old = await items.compare_and_set("leader", "ann", revision=0)
            assert old is not None
            await remove()
            await items.set("leader", "ann")
            assert await items.compare_and_set("leader", "bob", revision=old) is None
            assert not await items.delete("leader", revision=old)
            assert await items.delete("leader", revision=items.revision)

    run_alone(work)


def test_reads_deletions_and_watches_share_one_prefix_rule() -> None:
    async def work(items: Dict, _node: unisono.Node) -> None:
        keys = ["/jobs/", "/jobs/a", "/jobs0", "jobs", "jobs/", "jobs/\U0010ffff", "jobs0", 7]
        for prefix in ("jobs/", "/jobs/", "obs", ""):
            events = items.watch(prefix)
            await items.update(dict.fromkeys(keys))
            await items.set(prefix + "end", None)
            found = [entry.key for entry in items.prefix(prefix)]
            assert {(await anext(events)).key for _ in found} == {*found}
            assert len(found) == {"obs": 1, "": len(keys) + 1}.get(prefix, 3)
            assert await items.delete_prefix(prefix) == len(found)
            assert {(await anext(events))[:2] for _ in found} == {("delete", key) for key in found}

    run_alone(work)


def test_waiting_watch_outlasts_the_history(monkeypatch: pytest.MonkeyPatch) -> None:
    """A watch that is not read falls behind, whereas one that waits follows other keys' changes."""
    monkeypatch.setattr(history, "WATCH_HISTORY_BYTES_MAX", 500)

    async def work(items: Dict, _node: unisono.Node) -> None:
        unread, waiting = items.watch("rare"), items.watch("rare")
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


def test_closing_ends_watches() -> None:
    async def work(_items: Dict, node: unisono.Node) -> None:
        async with node.replicated("other", Dict) as other:
            task = asyncio.ensure_future(anext(other.watch()))
            await asyncio.sleep(0.1)
        with pytest.raises(unisono.UsageError, match="closed"):
            await task

    run_alone(work)


def test_keep_alive_renews_and_then_revokes() -> None:
    async def work(items: Dict, _node: unisono.Node) -> None:
        async with items.keep_alive(1) as lease:
            await items.set("worker", "up", lease=lease)
            await asyncio.sleep(4)
            assert "worker" in items
        assert "worker" not in items

    run_alone(work)


def test_large_removals_take_bounded_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commands, "KEYS_PER_STEP_MAX", 4)
    monkeypatch.setattr(table, "KEYS_PER_COMMAND_MAX", 4)

    async def work(items: Dict, _node: unisono.Node) -> None:
        async def fill(ttl: float) -> int:
            await asyncio.gather(*(items.set(f"k{number}", 0, ttl=ttl) for number in range(10)))
            return items.revision

        start = await fill(1)
        await items.until(lambda: not items)
        assert items.revision >= start + 3

        start = await fill(math.inf)
        deleting = items.delete_prefix("k")
        await items.set("k9", "later")
        assert (await deleting, dict(items)) == (9, {"k9": "later"})
        assert items.revision == start + 4

        start = await fill(math.inf)
        await items.set_limits(keys_max=1, evict=True)
        assert (len(items), items.revision) == (1, start + 3)

        await items.set_limits()
        start = await fill(math.inf)
        await items.clear()
        with pytest.raises(Compacted):
            await anext(items.watch(after=start))

    run_alone(work)


def test_limits_refuse_a_whole_write_or_evict_the_oldest_keys() -> None:
    async def work(items: Dict, _node: unisono.Node) -> None:
        await items.set_limits(keys_max=2, bytes_max=1_000)
        await items.set("a", 0)
        for refused in ({"a": 1, "b": 1, "c": 1}, {"b": 1, "a": "x" * 1_000}):
            with pytest.raises(QuotaExceeded, match="the Dict would hold"):
                await items.update(refused)
        assert dict(items) == {"a": 0}
        await items.set_limits(keys_max=2, evict=True)
        await asyncio.gather(*(items.set(key, 1) for key in "bacd"))
        assert [*items] == ["c", "d"]

    run_alone(work)


def test_bad_argument_changes_nothing() -> None:
    async def work(items: Dict, _node: unisono.Node) -> None:
        await items.set("a", "text")
        calls: dict[str, Callable[[], Awaitable[object]]] = {
            "cannot be replicated": lambda: items.update({"a": 1, "b": object()}),
            "NaN": lambda: items.update({"a": 1, math.nan: 1}),
            "key too long": lambda: items.update({"a": 1, "b" * 5_000: 1}),
            "too many keys": lambda: items.update(dict.fromkeys(range(10_001))),
            "ttl must be": lambda: items.set("a", 1, ttl=-1),
            "not both": lambda: items.set("a", 1, ttl=1, lease=1),
            "both put and delete": lambda: items.transaction(put={"a": 1}, delete=["a"]),
            "collection of keys": lambda: items.transaction(delete="a"),
            "not an int": lambda: items.increment("a"),
            "positive and finite": lambda: items.grant_lease(0),
        }
        for message, call in calls.items():
            with pytest.raises(unisono.UsageError, match=message):
                await call()
        assert dict(items) == {"a": "text"}

    run_alone(work)


def test_replace_compares_values_and_changes_are_decoded() -> None:
    async def work(items: Dict, _node: unisono.Node) -> None:
        changes = items.changes()
        await items.set("a", {"x": 1, "y": 2})
        assert (await anext(changes)).arguments == ("a", {"x": 1, "y": 2})
        assert await items.replace("a", {"y": 2.0, "x": 1}, 5)
        assert not await items.replace("a", None, 6)
        assert (await items.setdefault("a", 7), await items.pop("a")) == (5, 5)
        seen = [await anext(changes) for _ in range(5)]
        assert [(each.command, each.result) for each in seen] == [
            *(("replace", result) for result in (False, True, False)),
            ("setdefault", 5),
            ("pop", 5),
        ]

    run_alone(work)


async def test_blocking_client_uses_leases_and_watches(tmp_path: Path) -> None:
    def use(address: str) -> list[tuple[str, Any]]:
        with blocking.client(address) as client:
            items = client.replicated("items", Dict[str, int])
            events = items.watch("a")
            with items.keep_alive(60) as lease:
                items.set("a", 1, lease=lease)
                assert (items.increment("a"), dict(items.items())) == (2, {"a": 2})
            items.set("a", 3, ttl=0)
            return [(event.kind, event.value) for event in islice(events, 5)]

    async with members(tmp_path) as cluster:
        seen = await asyncio.to_thread(use, cluster.addresses[0])
    assert seen == [("put", 1), ("put", 2), ("delete", None), ("put", 3), ("expire", None)]


def test_how_to_samples_work() -> None:
    page = Path(__file__).parents[3] / "docs" / "how-to" / "keys-and-leases.md"
    code = "".join(re.findall(r"```python\n(.*?)```", page.read_text(), re.DOTALL))

    async def work(_items: Dict, node: unisono.Node) -> None:
        names = await run_async_code(code.replace('"items"', '"samples"'), {"node": node})
        shown: list[list[str]] = []
        items = names["items"]
        task = asyncio.create_task(names["follow"](items, lambda keys: shown.append([*keys])))
        await items.set("workers/bob", "", ttl=1)
        await asyncio.sleep(2)
        task.cancel()
        assert shown == [["workers/bob"], []]

    run_alone(work)


def test_mergeable_dict_refuses_what_needs_one_order() -> None:
    async def work(items: Dict, _node: unisono.Node) -> None:
        await items.transaction(put={"a/1": 1, "a/2": 2, "b": 3})
        calls: list[Callable[[], object]] = [
            items.watch,
            items.set_limits,
            lambda: items.set("b", 1, ttl=1),
            lambda: items.grant_lease(1),
            lambda: items.increment("b"),
            lambda: items.compare_and_set("b", 1, revision=0),
        ]
        for call in calls:
            with pytest.raises(unisono.UsageError, match="writes='always'"):
                call()
        assert (await items.delete_prefix("a/"), dict(items)) == (2, {"b": 3})

    run_alone(work, writes="always")
