"""Objects of users' own classes on a simulated cluster: commands, errors, copies, versions."""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from itertools import count
from typing import Any, cast

import pytest

import unisono
from tests.engine.embedded.cluster import places
from tests.replicated.aio.workload import set_worth
from unisono._base.errors import UsageError
from unisono._base.limits import MIB
from unisono.replicated import Change, Counter, Dict, Diverged, Queue, Replicated, Set, command
from unisono.replicated._aio import objects
from unisono.replicated._aio.objects import ObjectDriver
from unisono.replicated._core import snapshot
from unisono.replicated._core.replica import ReplicaCore
from unisono.testing import Cluster, Process

Work = Callable[[unisono.Node, int], Awaitable[Any]]


def run_everywhere(work: Work, nodes: int = 3, seed: int = 1) -> list[Any]:
    """What `work(node, number)` gives in a program on each node; all wait for the last."""
    c = Cluster(nodes, seed=seed)

    async def work_there(instance: Process) -> Any:
        async with unisono.connect(instance, reconnect=True) as node:
            found = await work(node, instance.node)
            await node.barrier("done", nodes).wait()
            return found

    async def main() -> list[Any]:
        programs = [c.spawn(node, work_there) for node in c.nodes]
        return [await program.wait() for program in programs]

    return c.run(main(), hours=0.1)


class Stock(Replicated):
    """What there is, and what was ordered."""

    def __init__(self) -> None:
        self.items: dict[str, int] = {}
        self.orders: list[Any] = []

    @command
    def add(self, name: str, number: int = 1) -> int:
        self.items[name] = self.items.get(name, 0) + number
        return self.items[name]


class Shop(Stock):
    """It also sells."""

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
        self.items["what"] = {1, 2}  # type: ignore[assignment]  # a set cannot be replicated

    @command
    def leak(self) -> object:
        self.items["leak"] = 1
        return object()

    @command
    def nest(self) -> None:
        self.add("apple")  # a command within a command


def test_command_when_it_raises_then_only_its_caller_hears_and_nothing_has_changed() -> None:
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
                await shop.add(1, 2, 3)  # type: ignore[call-arg, arg-type]  # that is the point
            with pytest.raises(unisono.UsageError, match="set cannot be replicated"):
                await shop.keep()
            with pytest.raises(unisono.UsageError, match="object cannot be replicated"):
                await shop.leak()
            with pytest.raises(unisono.UsageError, match="cannot wait for another one"):
                await shop.nest()
            assert await shop.add("pear") == 1
        await shop.until(lambda: "pear" in shop.items)
        return shop.items.copy(), [*shop.orders]

    assert run_everywhere(work) == [({"apple": 1, "pear": 1}, [["apple", 2]])] * 3


def test_copy_when_programs_do_strange_things_then_newcomers_get_it_nevertheless() -> None:
    """A copy that cannot be copied would end, and so would the others, one after the other."""
    c = Cluster(2)

    async def main() -> None:
        async with c.connect(1) as one, c.connect(2) as two, c.connect(1) as three:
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

    c.run(main(), hours=0.05)


def test_command_when_it_cannot_be_sent_then_its_caller_hears_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(objects, "COMMANDS_WAITING_MAX", 5)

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
            await shop.keep("a" * MIB)  # it travels with the read
        assert await reading is shop
        assert await done == 7
        assert shop.items["pear"] == 1
        assert repr(shop) == "Shop(items={'apple': 7, 'pear': 1}, orders=[])"
        with pytest.raises(unisono.UsageError, match="only by its commands"):
            shop.items["apple"] = 1
        with pytest.raises(unisono.UsageError, match="only by its commands"):
            shop.total = 1  # type: ignore[attr-defined]  # that is the point
        with pytest.raises(unisono.UsageError, match="only in a command"):
            assert shop.now

    run_everywhere(work, nodes=1)


def test_command_when_it_needs_time_or_luck_then_all_copies_have_the_same() -> None:
    async def work(node: unisono.Node, number: int) -> Any:
        shop = await node.replicated("shop", Shop)
        await asyncio.gather(shop.note(), shop.note())
        await shop.until(lambda: len(shop.orders) == 12)
        return [*shop.orders]

    one, *others = run_everywhere(work)
    assert others == [one, one]
    assert {writer[0] for _, _, writer in one[::2]} == {1, 2, 3}
    assert len({number for _, number, _ in one[::2]}) == 6


class Dated(Replicated):
    """It begins with something else in each process."""

    def __init__(self) -> None:
        self.begin = next(BEGINS)
        self.writes = 0

    @command
    def write(self) -> int:
        self.writes += 1
        return self.begin


BEGINS = count()


def test_object_when_it_begins_differently_everywhere_then_all_have_what_one_has() -> None:
    async def work(node: unisono.Node, _: int) -> Any:
        dated = await node.replicated("dated", Dated)
        found = await dated.write()
        await dated.until(lambda: dated.writes == 3)
        return found, dated.begin

    one, *others = run_everywhere(work)
    assert others == [one, one]
    assert one[0] == one[1]


def test_class_when_it_cannot_work_then_is_refused_where_it_is_written() -> None:
    with pytest.raises(unisono.UsageError, match="write `def`"):

        @command
        async def wait(_: Stock) -> None: ...

    with pytest.raises(unisono.UsageError, match="keywords only"):

        @command
        def order(_: Stock, **names: int) -> None: ...

    with pytest.raises(unisono.UsageError, match="choose another name"):
        Stock().now = 1  # type: ignore[misc]  # that is the point
    with pytest.raises(unisono.UsageError, match="open it first"):
        Stock().add("apple")


def test_object_when_others_run_another_version_then_the_newcomer_is_refused() -> None:
    class OtherShop(Shop):
        @command
        def add(self, name: str, number: int = 1) -> int:
            self.items[name] = self.items.get(name, 0) - number
            return self.items[name]

    OtherShop.__name__ = "Shop"

    c = Cluster(3)
    results: list[Any] = []

    async def serve(instance: Process) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            shop = await node.replicated("shop", Shop)
            await shop.add("apple")
            await asyncio.sleep(5)
            results.append(await shop.add("pear"))

    async def main() -> None:
        programs = [c.spawn(node, serve) for node in c.nodes]
        await asyncio.sleep(2)
        async with c.connect(1) as node:
            with pytest.raises(unisono.UsageError, match="made of other classes"):
                await node.replicated("shop", OtherShop)
        for program in programs:
            await program.wait()

    c.run(main(), hours=0.1)
    assert sorted(results) == [1, 2, 3]


DEVIATION: ContextVar[int] = ContextVar("deviation", default=0)


def make_release(number: int) -> type[Replicated]:
    """The class `Tickets` of two programs that may work together."""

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


def test_class_when_exchanged_one_by_one_then_keeps_its_state_and_new_commands_come_last() -> None:
    c = Cluster(3)

    async def sell(instance: Process, release: int) -> Any:
        async with unisono.connect(instance) as node:
            tickets = await node.replicated("tickets", make_release(release))
            await cast("Any", tickets).sell()
            await asyncio.sleep(3600)

    async def main() -> None:
        programs = [c.spawn(node, sell, 1) for node in c.nodes]
        for node, program in enumerate(programs, 1):
            await asyncio.sleep(1)
            program.kill()
            c.spawn(node, sell, 2)
            await asyncio.sleep(1)
            async with c.connect(1) as here:
                tickets = cast("Any", await here.replicated("tickets", make_release(2)))
                if node < 3:
                    with pytest.raises(UsageError, match="give_back: not all programs have this"):
                        await tickets.give_back(7)
                else:
                    assert await tickets.give_back(7) == [7]
                assert tickets.sold == 3 + node

    c.run(main(), hours=0.1)


class Careless(Replicated):
    """It depends on the process."""

    def __init__(self) -> None:
        self.total = 0

    @command
    def add(self, number: int) -> int:
        self.total += number + (number == 7) * DEVIATION.get()
        return self.total


def test_copy_when_it_comes_to_something_else_then_ends_and_names_the_command() -> None:
    c = Cluster(3)
    ends: dict[int, Any] = {}

    async def serve(instance: Process) -> None:
        DEVIATION.set(instance.node == 2)
        async with unisono.connect(instance, reconnect=True) as node:
            careless = await node.replicated("careless", Careless)
            try:
                for number in range(10):
                    await careless.add(number)
                    await asyncio.sleep(0.1)
                ends[instance.node] = (await careless.latest()).total
            except Diverged as error:
                ends[instance.node] = str(error)

    async def main() -> None:
        for program in [c.spawn(node, serve) for node in c.nodes]:
            await program.wait()

    c.run(main(), hours=0.1)
    assert "this copy of Careless differs from the others' since the command add(7)" in ends[2]
    assert ends[1] == ends[3] >= 2 * sum(range(10))


def test_partitions_when_writes_are_always_possible_then_their_changes_are_merged() -> None:
    c = Cluster(3)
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
        for node in c.nodes:
            c.spawn(node, serve)
        await asyncio.sleep(1)
        await write(1)
        c.partition([1], [2, 3])
        await asyncio.sleep(5)
        await asyncio.gather(*map(write, c.nodes))
        c.heal()
        await asyncio.sleep(5)
        for carts, visits, tags in copies.values():
            assert {*(await carts.latest())} == {"by 1", "by 2", "by 3", "common"}
            assert visits.value == 1 + 1 + 2 + 3
            assert {*tags} == {1, 2, 3}
        assert len({carts["common"] for carts, _, _ in copies.values()}) == 1

    c.run(main(), hours=0.1)


def test_writes_when_always_possible_but_not_to_be_merged_then_the_class_is_refused() -> None:
    async def work(node: unisono.Node, _: int) -> None:
        with pytest.raises(unisono.UsageError, match="Stock needs a method merge"):
            await node.replicated("stock", Stock, writes="always")

    run_everywhere(work, nodes=1)


def test_writes_when_the_others_treat_them_otherwise_then_the_newcomer_is_refused() -> None:
    async def work(node: unisono.Node, number: int) -> None:
        opening = node.replicated("visits", Counter, writes="always")
        await (await opening).add()
        if number == 2:
            await opening.close()
            with pytest.raises(unisono.UsageError, match="the others open it with writes='always'"):
                await node.replicated("visits", Counter)

    run_everywhere(work, nodes=2)


def test_object_when_opened_in_a_wrong_way_then_the_error_says_what_to_write() -> None:
    async def work(node: unisono.Node, _: int) -> None:
        opening = node.replicated("carts", Dict)
        with pytest.raises(AttributeError, match="write `await node"):
            opening.set("a", 1)  # type: ignore[attr-defined]  # that is the point
        carts = await opening
        with pytest.raises(unisono.UsageError, match="carts is open already"):
            await node.replicated("carts", Dict)
        with pytest.raises(unisono.UsageError, match="write a class"):
            node.replicated("tags", "Set")  # type: ignore[arg-type]  # that is the point
        with pytest.raises(unisono.UsageError, match="nodes=0: write a number from 1"):
            node.replicated("tags", Set, nodes=0)
        with pytest.raises(unisono.UsageError, match="a tuple in an object holds no list"):
            await carts.set("a", ("tea", ["cake"]))
        with pytest.raises(unisono.UsageError, match=r"write `set\(key, value\)`"):
            carts["a"] = "tea"  # type: ignore[index]  # that is the point
        with pytest.raises(unisono.UsageError, match=r"write `delete\(key\)`"):
            del carts["a"]  # type: ignore[attr-defined]  # that is the point
        await carts.set("a", {"seen": 1})
        with pytest.raises(unisono.UsageError, match="such as `set` of a Dict"):
            carts["a"]["seen"] = 2

    run_everywhere(work, nodes=1)


def test_changes_when_some_were_not_read_in_time_then_the_reader_hears_of_the_gap(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(objects, "CHANGES_UNREAD_MAX", 2)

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


def test_changes_when_read_then_are_the_commands_that_ran() -> None:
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


def test_queue_when_several_take_then_each_item_comes_once() -> None:
    async def work(node: unisono.Node, number: int) -> list[Any]:
        queue = await node.replicated("queue", Queue)
        if number == 1:
            for item in range(30):
                await queue.put([item])
            for _ in range(2):
                await queue.put(None)
            return []
        taken = []
        while (item := await queue.get()) is not None:
            taken += item
        return taken

    _, one, two = run_everywhere(work)
    assert sorted(one + two) == [*range(30)]
    assert one == sorted(one)
    assert two == sorted(two)


def test_queue_when_a_get_ends_before_it_has_its_item_then_the_next_one_gets_it() -> None:
    c = Cluster(2)

    async def take_late(instance: Process) -> None:
        """It dies when its item is on the way."""
        async with unisono.connect(instance) as node:
            queue = await node.replicated("queue", Queue)
            await queue.until(lambda: len(queue) == 3)
            queue._reserve(1)
            await asyncio.sleep(1_000)

    async def main() -> None:
        program = c.spawn(2, take_late)
        async with c.connect(1) as node:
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

    c.run(main(), hours=0.1)


def test_queue_when_somebody_is_cut_off_before_the_work_is_done_then_another_one_does_it() -> None:
    c = Cluster(3)

    async def main() -> None:
        async with c.connect(1, reconnect=True) as one, c.connect(2) as two, c.connect(3) as three:
            queues = await asyncio.gather(
                *(node.replicated("queue", Queue) for node in (one, two, three))
            )
            await asyncio.gather(*map(queues[0].put, "ab"))
            tickets = [await queues[0].reserve() for _ in range(2)]
            assert [item for _, item in tickets] == ["a", "b"]
            assert await queues[0].finish(tickets[0][0])
            c.partition([1], [2, 3])
            ticket, item = await queues[1].reserve()
            assert item == "b"
            c.heal()
            assert not await queues[0].finish(tickets[1][0])
            await queues[1].release(ticket)
            assert [*await queues[2].latest()] == ["b"]

    c.run(main(), hours=0.05)


def test_queue_when_a_get_is_cancelled_as_the_object_ends_then_is_still_cancelled() -> None:
    async def work(node: unisono.Node, _: int) -> None:
        async with node.replicated("queue", Queue) as queue:
            getting = asyncio.ensure_future(queue.get())
            await asyncio.sleep(0)
            getting.cancel()
            cast(ObjectDriver[Queue], queue._link.driver).end(unisono.UsageError("closed"))
            await asyncio.wait([getting])
            assert getting.cancelled()

    run_everywhere(work, nodes=1)


@pytest.mark.long
def test_newcomer_when_the_object_is_large_then_others_write_meanwhile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshot, "SNAPSHOT_PIECE_BYTES", 20_000)
    c = Cluster(3)
    copies: dict[str, Dict] = {}
    heard: list[Any] = []
    written = count()

    async def serve(instance: Process, watch: Any = None) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            carts = await node.replicated("carts", Dict, watch=watch)
            copies[str(instance)] = carts
            while True:
                number = next(written) % 500
                await asyncio.gather(*(carts.set(f"{number} {each}", "x" * 20) for each in "abcd"))

    async def main() -> None:
        programs = [c.spawn(node, serve) for node in c.nodes]
        await asyncio.sleep(0.4)
        programs[0].kill()
        await asyncio.sleep(0.1)
        before = next(written)
        c.spawn(1, serve, heard.append)
        while "1:1002" not in copies:
            await asyncio.sleep(0.001)
        during = next(written) - before
        synced = next(event for event in heard if isinstance(event, unisono.Synced))
        assert synced.received_bytes > 20_000
        assert during > 10
        for program in programs[1:]:
            program.kill()
        assert len(copies["1:1002"]) > 500

    c.run(main(), hours=0.1)


def test_object_when_closed_then_says_so() -> None:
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
        async with node.replicated("carts", Dict, nodes=1) as again:
            assert isinstance(again, Dict)
            assert Change("set") != Change("delete")

    run_everywhere(work, nodes=1)


def test_object_when_others_are_missing_then_the_log_says_for_what_it_waits(
    caplog: pytest.LogCaptureFixture,
) -> None:
    c = Cluster(3)

    async def main() -> None:
        async with c.connect(1) as one, c.connect(2) as two:
            opening = [asyncio.ensure_future(open_dict(each)) for each in (one, two)]
            await asyncio.sleep(6)
            async with c.connect(3) as three:
                await open_dict(three)
                await asyncio.gather(*opening)

    c.run(main(), hours=0.1)
    texts = {record.getMessage() for record in caplog.records}
    assert "Waiting for carts: a new object begins when it is open on 1 more nodes" in texts


async def open_dict(node: unisono.Node) -> Dict:
    return await node.replicated("carts", Dict)


@pytest.mark.parametrize("has_worth", [True, False])
def test_program_when_it_hangs_then_the_others_go_on_and_it_comes_back(
    monkeypatch: pytest.MonkeyPatch, has_worth: bool
) -> None:
    set_worth(monkeypatch, has_worth=has_worth)
    c = Cluster(3)
    hangs: set[int] = set()
    take, take_operations = ReplicaCore.take, ReplicaCore.take_operations

    def take_late(core: ReplicaCore, *, gives: bool = True) -> bytes | None:
        return None if core._me[0] in hangs else take(core, gives=gives)

    def take_operations_late(core: ReplicaCore) -> tuple[list[bytes], int]:
        return ([], 0) if core._me[0] in hangs else take_operations(core)

    monkeypatch.setattr(ReplicaCore, "take", take_late)
    monkeypatch.setattr(ReplicaCore, "take_operations", take_operations_late)

    async def main() -> None:
        async with c.connect(1) as one, c.connect(2) as two, c.connect(3) as three:
            carts = await asyncio.gather(*map(open_dict, (one, two, three)))
            hangs.add(3)
            begin = c.now
            await carts[0].set("a", 1)
            assert (c.now - begin < 1) if has_worth else (5 < c.now - begin < 30)
            await asyncio.gather(*(carts[1].set(number, 1) for number in range(100)))
            assert c.now - begin < 31
            async with c.connect(1) as four:
                assert len(await open_dict(four)) == 101
                assert c.now - begin < 60
            await carts[1].set("d", 1)
            hangs.add(2)  # without it, too few are left
            waiting = asyncio.ensure_future(carts[0].set("b", 1))
            await asyncio.sleep(60)
            assert waiting.done() == has_worth
            hangs.clear()
            await waiting
            await asyncio.gather(*(each.set("c", 1) for each in carts))
            assert [len(await each.latest()) for each in carts] == [104] * 3

    c.run(main(), hours=0.1)


async def test_object_when_used_from_another_thread_then_says_so_and_goes_on() -> None:
    async with unisono.embedded("shop", listen=places(1)[0]) as node:
        carts = await node.replicated("carts", Dict)

        async def write() -> None:
            await carts.set("a", 1)

        async def read() -> None:
            await carts.latest()

        for work in (write(), read()):
            with pytest.raises(unisono.UsageError, match="another event loop"):
                await asyncio.to_thread(asyncio.run, work)
        await carts.set("a", 2)
        assert carts["a"] == 2
