"""Tests of replicated objects on a simulated cluster: commands, errors, replicas and versions."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from itertools import count
from typing import Any, cast

import pytest

import unisono
from unisono._base.errors import UsageError
from unisono._base.limits import MIB
from unisono.replicated import Change, Counter, Dict, Diverged, Queue, Replicated, Set, command
from unisono.replicated._client import batcher, change_stream
from unisono.replicated._client.handle import Handle
from unisono.testing import Cluster, Process

Work = Callable[[unisono.Node, int], Awaitable[Any]]


def run_everywhere(work: Work, nodes: int = 3, seed: int = 1) -> list[Any]:
    """Run `work(node, node_id)` in one process per node and return the results."""
    cluster = Cluster(nodes, seed=seed)

    async def work_on_node(instance: Process) -> Any:
        async with unisono.connect(instance, reconnect=True) as node:
            found = await work(node, instance.node)
            await node.barrier("done", nodes).wait()
            return found

    async def main() -> list[Any]:
        programs = [cluster.spawn(node, work_on_node) for node in cluster.nodes]
        return [await program.wait() for program in programs]

    return cluster.run(main(), hours=0.1)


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
    async def work(node: unisono.Node, number: int) -> Any:
        shop = await node.replicated("shop", Shop)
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
            cluster.connect(1) as one,
            cluster.connect(2) as two,
            cluster.connect(1) as three,
        ):
            shops = await asyncio.gather(*(each.replicated("shop", Shop) for each in (one, two)))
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
            newcomer = await three.replicated("shop", Shop)
            assert newcomer.items == shops[1].items == {"apple": 10**6_000}
            assert len(newcomer.orders) == 4

    cluster.run(main(), hours=0.05)


def test_unsendable_command_fails_immediately(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(batcher, "COMMANDS_WAITING_MAX", 5)

    async def work(node: unisono.Node, _: int) -> None:
        shop = await node.replicated("shop", Shop)
        with pytest.raises(unisono.UsageError, match="bytearray cannot be replicated"):
            await shop.keep(bytearray(2))
        done = shop.add("apple")
        with pytest.raises(unisono.ClusterError, match="large"):
            await shop.keep("a" * MIB)
        with pytest.raises(unisono.ClusterError, match="large"):
            await asyncio.gather(shop.add("pear"), shop.keep("a" * MIB))
        assert await done == 1
        waiting = [shop.add("apple") for _ in range(5)]
        with pytest.raises(unisono.ClusterError, match="await some"):
            shop.add("apple")
        assert await asyncio.gather(*waiting) == [2, 3, 4, 5, 6]
        reading = asyncio.ensure_future(shop.latest())
        done = shop.add("apple")
        with pytest.raises(unisono.ClusterError, match="large"):
            await shop.keep("a" * MIB)  # batched with the read barrier
        assert await reading is shop
        assert await done == 7
        assert shop.items["pear"] == 1
        assert repr(shop) == "Shop(items={'apple': 7, 'pear': 1}, orders=[])"
        with pytest.raises(unisono.UsageError, match="outside a command"):
            shop.items["apple"] = 1
        with pytest.raises(unisono.UsageError, match="outside a command"):
            shop.total = 1  # type: ignore[attr-defined]  # deliberate misuse
        with pytest.raises(unisono.UsageError, match="only inside a command"):
            assert shop.now

    run_everywhere(work, nodes=1)


def test_time_and_randomness_are_equal_in_all_replicas() -> None:
    async def work(node: unisono.Node, number: int) -> Any:
        shop = await node.replicated("shop", Shop)
        await asyncio.gather(shop.note(), shop.note())
        await shop.until(lambda: len(shop.orders) == 12)
        return [*shop.orders]

    one, *others = run_everywhere(work)
    assert others == [one, one]
    assert {writer[0] for _, _, writer in one[::2]} == {1, 2, 3}
    assert len({number for _, number, _ in one[::2]}) == 6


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
    async def work(node: unisono.Node, _: int) -> Any:
        dated = await node.replicated("dated", ProcessSpecific)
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
        async with unisono.connect(instance) as node:
            tickets = await node.replicated("tickets", make_release(release))
            await cast("Any", tickets).sell()
            await asyncio.sleep(3600)

    async def main() -> None:
        programs = [cluster.spawn(node, sell, 1) for node in cluster.nodes]
        for node, program in enumerate(programs, 1):
            await asyncio.sleep(1)
            program.kill()
            cluster.spawn(node, sell, 2)
            await asyncio.sleep(1)
            async with cluster.connect(1) as here:
                tickets = cast("Any", await here.replicated("tickets", make_release(2)))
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
        async with unisono.connect(instance, reconnect=True) as node:
            tally = await node.replicated("careless", Nondeterministic)
            try:
                for number in range(5, 9):
                    await tally.add(number)
                    await asyncio.sleep(0.1)
                events[instance.node] = (await tally.latest()).total
            except Diverged as error:
                events[instance.node] = str(error)

    async def main() -> None:
        for program in [cluster.spawn(node, serve) for node in cluster.nodes]:
            await program.wait()

    cluster.run(main(), hours=0.1)
    assert "this replica of Nondeterministic diverged at the command add(7)" in events[2]
    assert events[1] == events[3] >= 2 * sum(range(5, 9))


def test_partitions_merge_with_writes_always() -> None:
    cluster = Cluster(3)
    copies: dict[int, tuple[Dict, Counter, Set]] = {}

    async def serve(instance: Process) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            carts = await node.replicated("carts", Dict, writes="always")
            visits = await node.replicated("visits", Counter, writes="always")
            tags = await node.replicated("tags", Set, writes="always")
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
    async def work(node: unisono.Node, _: int) -> None:
        with pytest.raises(unisono.UsageError, match="requires Stock to define merge"):
            await node.replicated("stock", Stock, writes="always")

    run_everywhere(work, nodes=1)


def test_object_that_is_opened_twice_stays_open_until_its_last_user_leaves() -> None:
    async def work(node: unisono.Node, _: int) -> None:
        async def request(key: str) -> None:
            async with node.replicated("carts", Dict) as carts:
                await carts.set(key, 1)

        abandoned, *others = (asyncio.create_task(request(key)) for key in "abc")
        await asyncio.sleep(0)
        abandoned.cancel()
        await asyncio.gather(*others)
        async with node.replicated("carts", Dict) as carts:
            assert await node.replicated("carts", Dict) is carts
        await request("d")
        await carts.set("e", 1)
        assert sorted(carts) == [*"bcde"]

    run_everywhere(work, nodes=1)


def test_api_misuse_raises_helpful_errors() -> None:
    async def work(node: unisono.Node, _: int) -> None:
        opening = node.replicated("carts", Dict)
        with pytest.raises(AttributeError, match="use `await node"):
            opening.set("a", 1)  # type: ignore[attr-defined]  # deliberate misuse
        carts = await opening
        with pytest.raises(unisono.UsageError, match="'carts' is already open"):
            await node.replicated("carts", Set)
        with pytest.raises(unisono.UsageError, match="expected a subclass"):
            node.replicated("tags", "Set")  # type: ignore[arg-type]  # deliberate misuse
        with pytest.raises(unisono.UsageError, match="voters must be between 1"):
            unisono.connect(voters=0)
        with pytest.raises(unisono.UsageError, match="without a slash"):
            unisono.connect(namespace="a/b")
        with pytest.raises(unisono.UsageError, match="set cannot be replicated"):
            await carts.set("a", {"tea"})
        with pytest.raises(unisono.UsageError, match=r"use `set\(key, value\)`"):
            carts["a"] = "tea"  # type: ignore[index]  # deliberate misuse
        with pytest.raises(unisono.UsageError, match=r"use `delete\(key\)`"):
            del carts["a"]  # type: ignore[attr-defined]  # deliberate misuse
        await carts.set("a", {"seen": 1})
        carts["a"]["seen"] = 2  # changes a copy
        assert carts["a"] == {"seen": 1}

    run_everywhere(work, nodes=1)


def test_slow_change_reader_gets_overflow_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(change_stream, "CHANGES_UNREAD_MAX", 2)

    async def work(node: unisono.Node, _: int) -> None:
        tags = await node.replicated("tags", Set)
        changes = tags.changes()
        for tag in range(3):
            await tags.add(tag)
        assert (await anext(changes)).arguments == (0,)
        await tags.add(3)
        assert (await anext(changes)).arguments == (1,)
        with pytest.raises(unisono.UsageError, match="unread"):
            await anext(changes)

    run_everywhere(work, nodes=1)


def test_changes_yields_applied_commands() -> None:
    async def work(node: unisono.Node, number: int) -> Any:
        carts = await node.replicated("carts", Dict)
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


def test_queue_delivers_each_item_once() -> None:
    async def work(node: unisono.Node, number: int) -> list[Any]:
        queue = await node.replicated("queue", Queue)
        if number == 1:
            for item in range(8):
                await queue.put([item])
            for _ in range(2):
                await queue.put(None)
            return []
        taken = []
        while (item := await queue.get()) is not None:
            taken += item
        return taken

    _, one, two = run_everywhere(work)
    assert sorted(one + two) == [*range(8)]
    assert one == sorted(one)
    assert two == sorted(two)


def test_interrupted_get_requeues_its_item() -> None:
    cluster = Cluster(3)

    async def take_stalled(instance: Process) -> None:
        """Reserve an item and never finish it."""
        async with unisono.connect(instance) as node:
            queue = await node.replicated("queue", Queue)
            await queue.until(lambda: len(queue) == 3)
            queue._reserve(1)
            await asyncio.sleep(1_000)

    async def main() -> None:
        program = cluster.spawn(2, take_stalled)
        third = unisono.connect(cluster.process(3), voters=3)
        async with cluster.connect(1) as node, third:
            queue = await node.replicated("queue", Queue)
            await asyncio.gather(*map(queue.put, "abc"))
            await queue.until(lambda: len(queue) < 3)
            getting = asyncio.ensure_future(queue.get())
            await asyncio.sleep(0)
            getting.cancel()
            program.kill()
            await asyncio.sleep(1)
            assert [*queue] in (["a", "b", "c"], ["b", "a", "c"])
            assert {await queue.get() for _ in range(3)} == {*"abc"}
            assert not len(await queue.latest())

    cluster.run(main(), hours=0.1)


def test_partitioned_consumers_item_is_requeued() -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with (
            cluster.connect(1, reconnect=True) as one,
            cluster.connect(2) as two,
            cluster.connect(3) as three,
        ):
            queues = await asyncio.gather(
                *(node.replicated("queue", Queue) for node in (one, two, three))
            )
            await asyncio.gather(*map(queues[0].put, "ab"))
            tickets = [await queues[0].reserve() for _ in range(2)]
            assert [item for _, item in tickets] == ["a", "b"]
            assert await queues[0].finish(tickets[0][0])
            cluster.partition([1], [2, 3])
            ticket, item = await queues[1].reserve()
            assert item == "b"
            cluster.heal()
            assert not await queues[0].finish(tickets[1][0])
            await queues[1].release(ticket)
            assert [*await queues[2].latest()] == ["b"]

    cluster.run(main(), hours=0.05)


def test_cancelled_get_stays_cancelled_when_object_closes() -> None:
    async def work(node: unisono.Node, _: int) -> None:
        async with node.replicated("queue", Queue) as queue:
            getting = asyncio.ensure_future(queue.get())
            await asyncio.sleep(0)
            getting.cancel()
            cast(Handle[Queue], queue._link.driver).end()
            await asyncio.wait([getting])
            assert getting.cancelled()

    run_everywhere(work, nodes=1)


@pytest.mark.slow
@pytest.mark.usefixtures("small_chunks")
def test_writes_continue_during_large_state_transfer() -> None:
    cluster = Cluster(3)
    copies: dict[str, Dict] = {}
    events_seen: list[Any] = []
    written = count()

    async def serve(instance: Process, watch: Any = None) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            carts = await node.replicated("carts", Dict, watch=watch)
            copies[str(instance)] = carts
            while True:
                number = next(written) % 500
                await asyncio.gather(*(carts.set(f"{number} {each}", "x" * 20) for each in "abcd"))

    async def main() -> None:
        programs = [cluster.spawn(node, serve) for node in cluster.nodes]
        await asyncio.sleep(0.4)
        programs[0].kill()
        await asyncio.sleep(0.1)
        before = next(written)
        cluster.spawn(1, serve, events_seen.append)
        while "1:1002" not in copies:
            await asyncio.sleep(0.001)
        during = next(written) - before
        synced = next(event for event in events_seen if isinstance(event, unisono.Synced))
        assert synced.received_bytes > 20_000
        assert during > 10
        for program in programs[1:]:
            program.kill()
        assert len(copies["1:1002"]) > 500

    cluster.run(main(), hours=0.1)


def test_closed_object_raises_usage_error() -> None:
    async def work(node: unisono.Node, _: int) -> None:
        async with node.replicated("carts", Dict) as carts:
            changes = carts.changes()
            waiting = asyncio.ensure_future(carts.until(lambda: "a" in carts))
            await asyncio.sleep(0)
        with pytest.raises(unisono.UsageError, match="closed"):
            await waiting
        with pytest.raises(unisono.UsageError, match="closed"):
            await anext(changes)
        with pytest.raises(unisono.UsageError, match="closed"):
            carts.set("a", 1)
        async with node.replicated("carts", Dict) as again:
            assert isinstance(again, Dict)
            assert Change("set") != Change("delete")

    run_everywhere(work, nodes=1)


def test_waiting_for_missing_nodes_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with cluster.connect(1) as one, cluster.connect(2) as two:
            opening = [asyncio.ensure_future(open_dict(each)) for each in (one, two)]
            await asyncio.sleep(6)
            async with cluster.connect(3) as three:
                await open_dict(three)
                await asyncio.gather(*opening)

    cluster.run(main(), hours=0.1)
    texts = {record.getMessage() for record in caplog.records}
    reason = "a new cluster needs all 3 members, but has only node1, node2: start the others"
    assert texts == {f"Waiting for the replicas of unisono/default: {reason}"}


async def open_dict(node: unisono.Node) -> Dict:
    return await node.replicated("carts", Dict)


def test_hung_holder_delays_linearizable_reads_only_briefly() -> None:
    cluster = Cluster(2)

    async def main() -> None:
        async with cluster.connect(1) as one, cluster.connect(2) as two:
            shop, hung = await asyncio.gather(
                *(each.replicated("shop", Shop) for each in (one, two))
            )
            auditor = cast(Handle[Shop], hung._link.driver)._auditor
            assert auditor is not None
            auditor.stop()
            await shop.add("apple")
            start = cluster.now
            assert (await shop.latest()).items == {"apple": 1}
            assert 0.5 < cluster.now - start < 3

    cluster.run(main(), hours=0.1)


def test_latest_from_another_event_loop_is_rejected() -> None:
    async def work(node: unisono.Node, _: int) -> None:
        carts = await node.replicated("carts", Dict)

        async def read() -> None:
            await carts.latest()

        with ThreadPoolExecutor(1) as other_thread:
            with pytest.raises(unisono.UsageError, match="another event loop"):
                other_thread.submit(asyncio.run, read()).result()
        await carts.set("a", 2)
        assert carts["a"] == 2

    run_everywhere(work, nodes=1)
