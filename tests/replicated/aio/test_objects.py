"""Tests of replicated objects on a simulated cluster: commands, errors, replicas and versions."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from itertools import count
from typing import Any, cast

import pytest

import unisono
from unisono import Counter, Dict, Diverged, Replicated, Set, command
from unisono._base.errors import UsageError
from unisono._base.limits import MIB
from unisono.replicated._client import change_stream
from unisono.replicated._client.handle import Handle
from unisono.testing import Cluster, Process

Work = Callable[[unisono.Cluster, int], Awaitable[Any]]


def run_everywhere(work: Work, nodes: int = 3, seed: int = 1) -> list[Any]:
    """Run `work(node, node_id)` in one process per node and return the results."""
    cluster = Cluster(nodes, seed=seed)

    async def work_on_node(instance: Process) -> Any:
        async with instance.member(reconnect=True) as node:
            found = await work(node, instance.node)
            await node.barrier("done", nodes).wait()
            return found

    async def main() -> list[Any]:
        programs = [cluster.spawn(node, work_on_node) for node in cluster.nodes]
        return [await program.wait() for program in programs]

    return cluster.run(main(), hours=0.1)


class Carts(Replicated):
    """A minimal mapping."""

    def __init__(self) -> None:
        self.items: dict[Any, Any] = {}

    def __iter__(self) -> Iterator[Any]:
        return iter(self.items)

    def __len__(self) -> int:
        return len(self.items)

    def __getitem__(self, key: Any) -> Any:
        return self.items[key]

    @command
    def set(self, key: Any, value: Any = None) -> None:
        self.items[key] = value

    @command
    def setdefault(self, key: Any, value: Any) -> Any:
        return self.items.setdefault(key, value)

    @command
    def pop(self, key: Any) -> Any:
        return self.items.pop(key)


class Stock(Replicated):
    """An inventory with a list of orders."""

    def __init__(self) -> None:
        self.items: dict[str, int] = {}
        self.orders: list[Any] = []

    @command
    def add(self, name: str, number: int = 1) -> int:
        self.items[name] = self.items.get(name, 0) + number
        return self.items[name]


class Shop(Stock):
    """An inventory with commands that can fail or misbehave."""

    @command
    def sell(self, name: str, number: int) -> list[Any]:
        self.orders.append([name, number])
        self.items[name] -= number
        if self.items[name] < 0:
            raise LookupError(name, "sold out")
        return self.orders

    @command
    def note(self) -> Any:
        self.orders.append([self.now, self.random.random(), self.writer])
        self.orders.append(self.random.randrange(1_000_000))
        return self.orders

    @command
    def find_first(self) -> str:
        return next(iter(self.items))

    @command
    def square(self, name: str) -> None:
        self.items[name] **= 2

    @command
    def keep(self, _value: Any = None) -> None:
        self.items["what"] = {1, 2}  # type: ignore[assignment]  # not a plain value

    @command
    def leak(self) -> object:
        self.items["leak"] = 1
        return object()

    @command
    def nest(self) -> None:
        self.add("apple")  # nested command


def test_failed_command_rolls_back_and_raises_in_caller() -> None:
    async def work(node: unisono.Cluster, number: int) -> Any:
        shop = await node.mirror("shop", Shop)
        if number == 1:
            assert await shop.add("apple", number=3) == 3
            assert await shop.sell("apple", 2) == [["apple", 2]]
            with pytest.raises(LookupError) as caught:
                await shop.sell("apple", 2)
            assert caught.value.args == ("apple", "sold out")
            with pytest.raises(KeyError):
                await shop.sell("pear", 1)
            with pytest.raises(TypeError):
                await shop.add(1, 2, 3)  # type: ignore[call-arg, arg-type]  # deliberate misuse
            with pytest.raises(unisono.UsageError, match="set cannot be replicated"):
                await shop.keep()
            with pytest.raises(unisono.UsageError, match="object cannot be replicated"):
                await shop.leak()
            with pytest.raises(unisono.UsageError, match="from another command"):
                await shop.nest()
            assert await shop.add("pear") == 1
        await shop.until(lambda: "pear" in shop.items)
        return shop.items.copy(), [*shop.orders]

    assert run_everywhere(work) == [({"apple": 1, "pear": 1}, [["apple", 2]])] * 3


def test_state_transfer_survives_misbehaving_callers() -> None:
    """A state that could not be serialised would stop each donor in turn."""
    cluster = Cluster(2)

    async def main() -> None:
        async with (
            cluster.member(1) as one,
            cluster.member(2) as two,
            cluster.member(1) as three,
        ):
            shops = await asyncio.gather(*(each.mirror("shop", Shop) for each in (one, two)))
            for shop in shops:
                changes = shop.changes()
                with pytest.raises(RuntimeError, match="StopIteration"):
                    await shop.find_first()
                waiting = asyncio.ensure_future(
                    shop.until(lambda shop=shop: shop.orders and next(iter(shop.items)))
                )
                await asyncio.sleep(0)
                orders = await shop.note()
                with pytest.raises(RuntimeError, match="StopIteration"):
                    await waiting
                for found in (orders, (await anext(changes)).result):
                    found.append(object())
            await shops[0].add("apple", 10**3_000)
            await shops[0].square("apple")
            newcomer = await three.mirror("shop", Shop)
            assert newcomer.items == shops[1].items == {"apple": 10**6_000}
            assert len(newcomer.orders) == 4

    cluster.run(main(), hours=0.05)


def test_unsendable_command_fails_immediately(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("unisono.replicated._client.aio.session.COMMANDS_WAITING_MAX", 5)

    async def work(node: unisono.Cluster, _: int) -> None:
        shop = await node.mirror("shop", Shop)
        with pytest.raises(unisono.UsageError, match="bytearray cannot be replicated"):
            await shop.keep(bytearray(2))
        done = shop.add("apple")
        with pytest.raises(unisono.ClusterError, match="large"):
            await shop.keep("a" * MIB)
        with pytest.raises(unisono.ClusterError, match="large"):
            await asyncio.gather(shop.add("pear"), shop.keep("a" * MIB))
        assert await done == 1
        waiting: list[Any] = []
        with pytest.raises(unisono.ClusterError, match="await some"):
            waiting.extend(shop.add("plum") for _ in range(7))  # the first may be sent at once
        assert await asyncio.gather(*waiting) == [*range(1, len(waiting) + 1)]
        reading = asyncio.ensure_future(shop.latest())
        done = shop.add("apple")
        with pytest.raises(unisono.ClusterError, match="large"):
            await shop.keep("a" * MIB)  # batched with the read barrier
        assert await reading is shop
        assert await done == 2
        assert shop.items["pear"] == 1
        assert (
            repr(shop)
            == f"Shop(items={ {'apple': 2, 'pear': 1, 'plum': len(waiting)} }, orders=[])"
        )
        with pytest.raises(unisono.UsageError, match="outside a command"):
            shop.items["apple"] = 1
        with pytest.raises(unisono.UsageError, match="outside a command"):
            shop.total = 1  # type: ignore[attr-defined]  # deliberate misuse
        with pytest.raises(unisono.UsageError, match="only inside a command"):
            assert shop.now

    run_everywhere(work, nodes=1)


def test_time_and_randomness_are_equal_in_all_replicas() -> None:
    async def work(node: unisono.Cluster, number: int) -> Any:
        shop = await node.mirror("shop", Shop)
        await asyncio.gather(shop.note(), shop.note())
        await shop.until(lambda: len(shop.orders) == 12)
        return [*shop.orders]

    one, *others = run_everywhere(work)
    assert others == [one, one]
    assert {writer[0] for _, _, writer in one[::2]} == {1, 2, 3}
    assert len({number for _, number, _ in one[::2]}) == 6


def test_large_batch_does_not_repeat_random_numbers() -> None:
    class Dice(Replicated):
        @command
        def roll(self) -> float:
            return self.random.random()

    async def work(node: unisono.Cluster, _: int) -> int:
        dice = await node.open("dice", Dice)
        return len({*await asyncio.gather(*(dice.roll() for _ in range(200)))})

    assert run_everywhere(work, nodes=1) == [200]


class ProcessSpecific(Replicated):
    """An object whose initial state differs in each process."""

    def __init__(self) -> None:
        self.begin = next(BEGINS)
        self.writes = 0

    @command
    def write(self) -> int:
        self.writes += 1
        return self.begin


BEGINS = count()


def test_replicas_agree_on_one_initial_state() -> None:
    async def work(node: unisono.Cluster, _: int) -> Any:
        dated = await node.mirror("dated", ProcessSpecific)
        found = await dated.write()
        await dated.until(lambda: dated.writes == 3)
        return found, dated.begin

    one, *others = run_everywhere(work)
    assert others == [one, one]
    assert one[0] == one[1]


def test_invalid_class_definitions_are_rejected() -> None:
    with pytest.raises(unisono.UsageError, match="use `def`"):

        @command
        async def wait(_: Stock) -> None: ...

    with pytest.raises(unisono.UsageError, match="keyword-only"):

        @command
        def order(_: Stock, **names: int) -> None: ...

    with pytest.raises(unisono.UsageError, match="choose another name"):
        Stock().now = 1  # type: ignore[misc]  # deliberate misuse
    with pytest.raises(unisono.UsageError, match="object is not open"):
        Stock().add("apple")


DEVIATION: ContextVar[int] = ContextVar("deviation", default=0)


def make_release(number: int) -> type[Replicated]:
    """Return release `number` of a class whose releases are compatible."""

    class Tickets(Replicated, version=1):
        def __init__(self) -> None:
            self.sold = 0
            if number > 1:
                self.returned: list[int] = []

        @command
        def sell(self) -> int:
            self.sold += 1
            return self.sold

        if number > 1:

            @command
            def give_back(self, ticket: int) -> list[int]:
                self.returned.append(ticket)
                return self.returned

    return Tickets


def test_rolling_upgrade_enables_new_commands_last() -> None:
    cluster = Cluster(3)

    async def sell(instance: Process, release: int) -> Any:
        async with instance.member() as node:
            tickets = await node.mirror("tickets", make_release(release))
            await cast("Any", tickets).sell()
            await asyncio.sleep(3600)

    async def main() -> None:
        programs = [cluster.spawn(node, sell, 1) for node in cluster.nodes]
        for node, program in enumerate(programs, 1):
            await asyncio.sleep(1)
            program.kill()
            cluster.spawn(node, sell, 2)
            await asyncio.sleep(1)
            async with cluster.member(1) as here:
                tickets = cast("Any", await here.mirror("tickets", make_release(2)))
                if node < 3:
                    with pytest.raises(UsageError, match="give_back is not available in all"):
                        await tickets.give_back(7)
                else:
                    assert await tickets.give_back(7) == [7]
                assert tickets.sold == 3 + node

    cluster.run(main(), hours=0.1)


class Nondeterministic(Replicated):
    """An object with a non-deterministic command."""

    def __init__(self) -> None:
        self.total = 0

    @command
    def add(self, number: int) -> int:
        self.total += number + (number == 7) * DEVIATION.get()
        return self.total


def test_diverged_replica_stops_and_names_the_command() -> None:
    cluster = Cluster(3)
    events: dict[int, Any] = {}

    async def serve(instance: Process) -> None:
        DEVIATION.set(instance.node == 2)
        async with instance.member(reconnect=True) as node:
            tally = await node.mirror("careless", Nondeterministic)
            try:
                for number in range(5, 9):
                    await tally.add(number)
                    await asyncio.sleep(0.1)
                events[instance.node] = (await tally.latest()).total
            except Diverged as error:
                events[instance.node] = str(error)
            await asyncio.sleep(2)  # the others still need this vote

    async def main() -> None:
        for program in [cluster.spawn(node, serve) for node in cluster.nodes]:
            await program.wait()

    cluster.run(main(), hours=0.1)
    assert "this replica of Nondeterministic diverged at the command add(7)" in events[2]
    assert events[1] == events[3] >= 2 * sum(range(5, 9))


def test_partitions_merge_with_writes_always() -> None:
    cluster = Cluster(3)
    copies: dict[int, tuple[Any, Any, Any]] = {}

    async def serve(instance: Process) -> None:
        async with instance.member(reconnect=True) as node:
            carts = await node.mirror("carts", Dict, writes="always")
            visits = await node.mirror("visits", Counter, writes="always")
            tags = await node.mirror("tags", Set, writes="always")
            copies[instance.node] = carts, visits, tags
            await asyncio.sleep(1_000)

    async def write(node: int) -> None:
        carts, visits, tags = copies[node]
        await carts.set(f"by {node}", node)
        await carts.set("common", node)
        await visits.add(node)
        await tags.add(node)

    async def main() -> None:
        for node in cluster.nodes:
            cluster.spawn(node, serve)
        await asyncio.sleep(1)
        await write(1)
        cluster.partition([1], [2, 3])
        await asyncio.sleep(5)
        await asyncio.gather(*map(write, cluster.nodes))
        cluster.heal()
        await asyncio.sleep(5)
        for carts, visits, tags in copies.values():
            assert {*(await carts.latest())} == {"by 1", "by 2", "by 3", "common"}
            assert visits.value == 1 + 1 + 2 + 3
            assert {*tags} == {1, 2, 3}
        assert len({carts["common"] for carts, _, _ in copies.values()}) == 1

    cluster.run(main(), hours=0.1)


def test_writes_always_requires_merge_method() -> None:
    async def work(node: unisono.Cluster, _: int) -> None:
        with pytest.raises(unisono.UsageError, match="requires Stock to define merge"):
            await node.mirror("stock", Stock, writes="always")

    run_everywhere(work, nodes=1)


def test_object_that_is_opened_twice_stays_open_until_its_last_user_leaves() -> None:
    async def work(node: unisono.Cluster, _: int) -> None:
        async def request(key: str) -> None:
            async with await node.mirror("carts", Carts) as carts:
                await carts.set(key, 1)

        abandoned, *others = (asyncio.create_task(request(key)) for key in "abc")
        await asyncio.sleep(0)
        abandoned.cancel()
        await asyncio.gather(*others)
        async with await node.mirror("carts", Carts) as carts:
            kept = await node.mirror("carts", Carts)
            assert kept.items is carts.items
        await request("d")
        await kept.set("e", 1)
        assert sorted(kept) == [*"bcde"]

    run_everywhere(work, nodes=1)


def test_api_misuse_raises_helpful_errors() -> None:
    async def work(node: unisono.Cluster, _: int) -> None:
        await node.mirror("carts", Carts)
        with pytest.raises(UsageError, match="'carts' is already open"):
            await node.mirror("carts", Stock)
        with pytest.raises(UsageError, match="expected a subclass"):
            await node.open("tags", cast("Any", "Set"))
        with pytest.raises(UsageError, match="max_staleness must be"):
            await node.mirror("carts", Carts, max_staleness=0)
        with pytest.raises(UsageError, match="must not be empty"):
            await node.open("", Carts)
        with pytest.raises(UsageError, match="voters must be between 1"):
            unisono.embedded("daemon:", voters=0)
        with pytest.raises(UsageError, match="without a slash"):
            unisono.connect(namespace="a/b")
        carts = await node.mirror("merged", Dict, writes="always")
        with pytest.raises(unisono.UsageError, match="set cannot be replicated"):
            await carts.set("a", {"tea"})
        with pytest.raises(unisono.UsageError, match=r"use `set\(key, value\)`"):
            carts["a"] = "tea"
        with pytest.raises(unisono.UsageError, match=r"use `delete\(key\)`"):
            del carts["a"]
        await carts.set("a", {"seen": 1})
        carts["a"]["seen"] = 2  # changes a copy
        assert carts["a"] == {"seen": 1}

    run_everywhere(work, nodes=1)


def test_slow_change_reader_gets_overflow_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(change_stream, "CHANGES_UNREAD_MAX", 2)

    async def work(node: unisono.Cluster, _: int) -> None:
        tags = await node.mirror("tags", Carts)
        changes = tags.changes()
        for tag in range(3):
            await tags.set(tag)
        assert (await anext(changes)).arguments == (0,)
        await tags.set(3)
        assert (await anext(changes)).arguments == (1,)
        with pytest.raises(unisono.UsageError, match="unread"):
            await anext(changes)

    run_everywhere(work, nodes=1)


def test_changes_yields_applied_commands() -> None:
    async def work(node: unisono.Cluster, number: int) -> Any:
        carts = await node.mirror("carts", Carts)
        changes = carts.changes()
        await node.barrier("reading", 3).wait()
        if number == 1:
            await carts.set("42", b"book")
            assert await carts.setdefault("42", b"pen") == b"book"
            assert await carts.pop("42") == b"book"
        seen = [await anext(changes) for _ in range(3)]
        return [(each.command, each.arguments, each.result) for each in seen]

    expected = [
        ("set", ("42", b"book"), None),
        ("setdefault", ("42", b"pen"), b"book"),
        ("pop", ("42",), b"book"),
    ]
    assert run_everywhere(work) == [expected] * 3


@pytest.mark.slow
@pytest.mark.usefixtures("small_chunks")
def test_writes_continue_during_large_state_transfer() -> None:
    cluster = Cluster(3)
    copies: dict[str, Carts] = {}
    received_bytes: dict[str, int] = {}
    written = count()

    async def serve(instance: Process) -> None:
        async with instance.member(reconnect=True) as node:
            carts = await node.mirror("carts", Carts)
            synced = cast("Any", node._member).session._progress
            received_bytes[str(instance)] = synced.received_bytes
            copies[str(instance)] = carts
            while True:
                number = next(written) % 500
                await asyncio.gather(*(carts.set(f"{number} {each}", "x" * 20) for each in "abcd"))

    async def main() -> None:
        programs = [cluster.spawn(node, serve) for node in cluster.nodes]
        while len(copies.get(str(programs[0]), ())) <= 600:
            await asyncio.sleep(0.01)
        programs[0].kill()
        await asyncio.sleep(0.02)
        before = next(written)
        cluster.spawn(1, serve)
        while "1:1002" not in copies:
            await asyncio.sleep(0.001)
        during = next(written) - before
        assert received_bytes["1:1002"] > 20_000
        assert during > 10
        for program in programs[1:]:
            program.kill()
        assert len(copies["1:1002"]) > 500

    cluster.run(main(), hours=0.1)


def test_closed_object_raises_usage_error() -> None:
    async def work(node: unisono.Cluster, _: int) -> None:
        async with await node.mirror("carts", Carts) as carts:
            changes = carts.changes()
            waiting = asyncio.ensure_future(carts.until(lambda: "a" in carts))
            await asyncio.sleep(0)
        with pytest.raises(unisono.UsageError, match="closed"):
            await waiting
        with pytest.raises(unisono.UsageError, match="closed"):
            await anext(changes)
        with pytest.raises(unisono.UsageError, match="closed"):
            carts.set("a", 1)
        async with await node.mirror("carts", Carts) as again:
            assert not again.items

    run_everywhere(work, nodes=1)


def test_waiting_for_missing_nodes_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with cluster.member(1) as one, cluster.member(2) as two:
            opening = [asyncio.ensure_future(open_carts(each)) for each in (one, two)]
            await asyncio.sleep(6)
            async with cluster.member(3) as three:
                await open_carts(three)
                await asyncio.gather(*opening)

    cluster.run(main(), hours=0.1)
    texts = {record.getMessage() for record in caplog.records}
    reason = "a new cluster needs all 3 members, but has only node1, node2: start the others"
    assert texts
    assert all(text.startswith("Waiting for") and text.endswith(reason) for text in texts)


async def open_carts(node: unisono.Cluster) -> Carts:
    return await node.mirror("carts", Carts)


def test_hung_holder_delays_linearizable_reads_only_briefly() -> None:
    cluster = Cluster(2)

    async def main() -> None:
        async with cluster.member(1) as one, cluster.member(2) as two:
            shop, hung = await asyncio.gather(*(each.mirror("shop", Shop) for each in (one, two)))
            auditor = cast(Handle[Shop], hung._link.driver)._auditor
            assert auditor is not None
            auditor.stop()
            await shop.add("apple")
            start = cluster.now
            assert (await shop.latest()).items == {"apple": 1}
            assert 0.5 < cluster.now - start < 3

    cluster.run(main(), hours=0.1)


def test_latest_from_another_event_loop_is_rejected() -> None:
    async def work(node: unisono.Cluster, _: int) -> None:
        carts = await node.mirror("carts", Carts)

        async def read() -> None:
            await carts.latest()

        with ThreadPoolExecutor(1) as other_thread:
            with pytest.raises(unisono.UsageError, match="another event loop"):
                other_thread.submit(asyncio.run, read()).result()
        await carts.set("a", 2)
        assert carts["a"] == 2

    run_everywhere(work, nodes=1)
