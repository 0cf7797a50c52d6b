"""Tests of replicated objects on a simulated cluster: commands, errors and state transfer."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from pathlib import Path
from typing import Any, cast

import pytest

import unisono
from tests.support.cases import fuzzed
from unisono import Counter, Dict
from unisono._base.errors import UsageError
from unisono._base.limits import MIB
from unisono.testing import Cluster, Process

Work = Callable[[unisono.Cluster, int], Awaitable[Any]]


def run_everywhere(work: Work, nodes: int = 3, seed: int = 1) -> list[Any]:
    """Run `work(node, node_id)` in one process per node and return the results."""
    cluster, everyone = Cluster(nodes, seed=seed), asyncio.Barrier(nodes)

    async def work_on_node(instance: Process) -> Any:
        async with instance.member(reconnect=True) as node:
            found = await work(node, instance.node)
            await node.barrier("done", nodes).wait()
            await everyone.wait()  # the last to learn that it has passed needs a majority for that
            return found

    async def main() -> list[Any]:
        programs = [cluster.spawn(node, work_on_node) for node in cluster.nodes]
        return [await program.wait() for program in programs]

    return cluster.run(main(), hours=0.1)


def test_failed_command_changes_nothing_and_raises_only_in_its_caller() -> None:
    async def work(node: unisono.Cluster, number: int) -> Any:
        shop = await node.open("shop", Dict)
        if number == 1:
            await shop.update({"apple": 3, "name": "corner"})
            calls = (
                shop.increment("apple", -2),
                shop.increment("name", 1),
                shop.increment("pear", 1),
            )
            first, error, last = await asyncio.gather(*calls, return_exceptions=True)
            assert (first, type(error), last) == (1, UsageError, 1)
        await node.barrier("written", 3).wait()
        return {key: value async for key, value in shop.items()}

    assert run_everywhere(work) == [{"apple": 1, "name": "corner", "pear": 1}] * 3


def test_unsendable_command_fails_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("unisono.store.client.aio.session.COMMANDS_WAITING_MAX", 5)

    async def work(node: unisono.Cluster, _: int) -> None:
        shop = await node.open("shop", Dict)
        with pytest.raises(UsageError, match="bytearray cannot be replicated"):
            await shop.set("what", bytearray(2))
        done = shop.increment("apple", 1)
        with pytest.raises(unisono.ClusterError, match="large"):
            await shop.set("what", "a" * MIB)
        with pytest.raises(unisono.ClusterError, match="large"):
            await asyncio.gather(shop.increment("pear", 1), shop.set("what", "a" * MIB))
        assert await done == 1
        waiting: list[Any] = []
        with pytest.raises(unisono.ClusterError, match="await some"):
            waiting.extend(
                shop.increment("plum", 1) for _ in range(7)
            )  # the first may be sent at once
        assert await asyncio.gather(*waiting) == [*range(1, len(waiting) + 1)]
        found = {key: value async for key, value in shop.items()}
        assert found == {"apple": 1, "pear": 1, "plum": len(waiting)}

    run_everywhere(work, nodes=1)


def test_api_misuse_raises_helpful_errors() -> None:
    async def work(node: unisono.Cluster, _: int) -> None:
        carts = await node.open("carts", Dict)
        with pytest.raises(UsageError, match="expected"):
            await node.open("tags", cast("Any", "Set"))
        with pytest.raises(UsageError, match="max_staleness must be"):
            await carts.mirror(max_staleness=0)
        with pytest.raises(UsageError, match="must not be empty"):
            await (await node.open("", Dict)).set("a", 1)
        with pytest.raises(UsageError, match="voters must be between 1"):
            unisono.embedded("daemon:", voters=0)
        with pytest.raises(UsageError, match="without a slash"):
            unisono.connect(namespace="a/b")
        with pytest.raises(UsageError, match="set cannot be replicated"):
            await carts.set("a", {"tea"})

    run_everywhere(work, nodes=1)


def test_write_is_never_sent_after_its_caller_gave_up() -> None:
    cluster = Cluster(2)

    async def main() -> None:
        cluster.start_members()
        async with unisono.connect(cluster.url) as client:
            seats = await client.open("seats", Counter)
            with client.fenced(7), pytest.raises(unisono.LeaseLost):
                await seats.add()
            cluster.partition([1], [2])
            await asyncio.sleep(10)
            for call in seats.add, seats.get:
                with unisono.timeout(1), pytest.raises(unisono.Unavailable):
                    await call()
            asyncio.ensure_future(seats.add()).cancel()
            cluster.heal()
            assert await seats.add() == 1

    cluster.run(main(), hours=0.1)


@pytest.mark.long
@pytest.mark.parametrize("seed", fuzzed([1]))
def test_each_call_runs_once_while_members_crash(tmp_path: Path, seed: int) -> None:
    cluster = Cluster(3, seed=seed)

    async def main() -> None:
        cluster.start_members(data_dir=tmp_path)
        async with unisono.connect(cluster.url) as one, unisono.connect(cluster.url) as two:
            counters = [await each.open("seats", Counter) for each in (one, two)]
            numbers: list[int] = []
            for node in cluster.nodes:
                calls = asyncio.gather(*(each.add() for each in counters for _ in range(150)))
                await asyncio.sleep(0.0005 * (seed % 8 + node))
                cluster.start_members(node)[node].kill()
                numbers += await calls
                cluster.start_members(node)
                await asyncio.sleep(1)
            assert sorted(numbers) == [*range(1, 901)]
            assert [await each.get() for each in counters] == [900, 900]

    cluster.run(main(), hours=0.1)


@pytest.mark.long
@pytest.mark.usefixtures("small_chunks")
def test_writes_continue_during_large_state_transfer(tmp_path: Path) -> None:
    cluster = Cluster(3)
    copies: dict[str, Dict] = {}
    received_bytes: dict[str, int] = {}
    written = count()

    async def serve(instance: Process) -> None:
        async with instance.member(
            reconnect=True, data_dir=tmp_path / str(instance).replace(":", "-")
        ) as node:
            await node.ready()
            carts = await node.open("carts", Dict)
            received_bytes[str(instance)] = node._route.member.driver.core.counters[
                "received_bytes"
            ]
            copies[str(instance)] = carts
            while True:
                number = next(written) % 500
                await asyncio.gather(*(carts.set(f"{number} {each}", "x" * 20) for each in "abcd"))

    async def main() -> None:
        programs = [cluster.spawn(node, serve) for node in cluster.nodes]
        while str(programs[1]) not in copies or await copies[str(programs[1])].count() <= 600:
            await asyncio.sleep(0.01)
        programs[0].kill()
        await asyncio.sleep(0.02)
        before = next(written)
        newcomer = str(cluster.spawn(1, serve))
        while newcomer not in copies:
            await asyncio.sleep(0.001)
        assert next(written) - before > 10
        assert received_bytes[newcomer] > 20_000
        assert await copies[newcomer].count() > 600

    cluster.run(main(), hours=0.1)


def test_waiting_for_missing_nodes_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with cluster.member(1) as one, cluster.member(2) as two:
            opening = [asyncio.ensure_future(each.ready()) for each in (one, two)]
            await asyncio.sleep(6)
            async with cluster.member(3) as three:
                await three.ready()
                await asyncio.gather(*opening)

    cluster.run(main(), hours=0.1)
    texts = {record.getMessage() for record in caplog.records}
    reason = "a new cluster needs all 3 members, but has only node1, node2: start the others"
    assert texts
    assert all(text.startswith("Waiting for") and text.endswith(reason) for text in texts)
