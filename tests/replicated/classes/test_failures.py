"""A class that fails takes only its own object with it."""

import asyncio
import signal
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from itertools import count
from typing import Any

import pytest

import unisono
from unisono import Counter, Replicated, Unavailable, UsageError, command, query
from unisono.replicated._client.class_calls import Caller, create_proxy
from unisono.replicated._client.handle import Handle
from unisono.replicated._server.hosts import RETRY_SECONDS_MAX
from unisono.replicated._state.user_errors import contain
from unisono.testing import Cluster

FAULTS: set[str] = set()
UNIQUE = count()


class Orders(Replicated):
    def __init__(self) -> None:
        if "constructor" in FAULTS:
            sys.exit("no settings")
        self.ids: list[int] = []

    @command
    def place(self) -> int:
        self.ids.append(next(UNIQUE) if "random" in FAULTS else -1)
        if "exit" in FAULTS or f"exit in {id(self)}" in FAULTS:
            sys.exit(3)
        return len(self.ids)

    @query
    def size(self) -> int:
        if "exit" in FAULTS:
            raise asyncio.CancelledError
        if "cache" in FAULTS:
            vars(self)["cached"] = object()  # as `functools.cached_property` would
        return len(self.ids)


def run(size: int, scenario: Callable[..., Awaitable[None]]) -> None:
    """Pass a proxy and embedded members to `scenario`. All must still vote afterwards."""
    sim = Cluster(size)
    FAULTS.clear()

    async def main() -> None:
        async with AsyncExitStack() as stack:
            nodes = [await stack.enter_async_context(sim.member(each)) for each in sim.nodes]
            await asyncio.gather(*(node.ready() for node in nodes))
            caller = Caller(nodes[0]._session, "orders", Orders)
            await scenario(create_proxy("orders", Orders, caller), *nodes)
            for node in nodes:
                assert await (await node.open("other", Counter)).add()
                assert [*node._member.catalog.snapshot()]

    sim.run(main(), hours=0.1)


async def pin(*nodes: unisono.Cluster, **options: Any) -> None:
    await asyncio.gather(*(each._member.hosts.pin(b"orders", Orders, **options) for each in nodes))


def test_diverged_replicas_fail_and_are_rebuilt() -> None:
    async def scenario(orders: Orders, *nodes: unisono.Cluster) -> None:
        await pin(*nodes)
        hosts: list[Any] = [node._member.hosts for node in nodes]
        FAULTS.add("random")
        assert await orders.place() == 1
        await asyncio.sleep(0.5)
        assert sum(each.failure_count for each in hosts) == 2
        assert any("diverged" in each.failures.get(b"orders", "") for each in hosts)
        await asyncio.sleep(3)
        assert not any(each.failures for each in hosts)
        assert len({tuple(each.find(b"orders").machine.object.ids) for each in hosts}) == 1

    run(3, scenario)


@pytest.mark.parametrize(("size", "broken"), [(2, [0]), (2, [1]), (3, [0]), (3, [1]), (3, [1, 2])])
def test_callers_learn_the_true_outcome_of_a_command_that_fails_on_some_members(
    size: int, broken: list[int]
) -> None:
    async def scenario(orders: Orders, *nodes: unisono.Cluster) -> None:
        await pin(*nodes)
        placed = 0
        for _ in range(3):
            replicas = [await nodes[each]._member.hosts.require(b"orders", "") for each in broken]
            FAULTS.update(f"exit in {id(each.machine.object)}" for each in replicas)
            with suppress(RuntimeError):
                assert await orders.place() == placed + 1
                placed += 1
            await asyncio.sleep(RETRY_SECONDS_MAX)
            FAULTS.clear()
            assert await orders.size() == placed
        assert await orders.place() == placed + 1

    run(size, scenario)


def test_replica_that_is_still_opening_gives_no_unverified_result(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def open_slowly(handle: Handle[Any], *, verify_replay: bool) -> Any:
        monkeypatch.undo()
        replica = await handle.open(verify_replay=verify_replay)
        FAULTS.add(f"exit in {id(replica)}")
        broken.append(replica)
        await asyncio.sleep(1)
        return replica

    async def scenario(orders: Orders, first: unisono.Cluster, *others: unisono.Cluster) -> None:
        await pin(*others)
        monkeypatch.setattr(Handle, "open", open_slowly)
        opening = asyncio.create_task(pin(first))
        await asyncio.sleep(0.5)
        assert broken
        with suppress(unisono.Diverged):
            assert await orders.place() == 1
        await opening
        await asyncio.sleep(3)
        assert await orders.place() == 2

    broken: list[object] = []
    run(3, scenario)


def test_exit_in_a_command_or_query_is_only_its_error() -> None:
    async def scenario(orders: Orders, node: unisono.Cluster) -> None:
        await pin(node)
        FAULTS.add("exit")
        with pytest.raises(RuntimeError, match="SystemExit"):
            await orders.place()
        with pytest.raises(RuntimeError, match="CancelledError"):
            await orders.size()
        FAULTS.clear()
        assert await orders.place() == 1

    run(1, scenario)


def test_exit_in_a_signal_handler_is_not_contained() -> None:
    previous = signal.signal(signal.SIGUSR1, lambda *_: sys.exit(0))
    with pytest.raises(SystemExit) as caught:
        signal.raise_signal(signal.SIGUSR1)
    signal.signal(signal.SIGUSR1, previous)
    with pytest.raises(SystemExit):
        contain(caught.value)


def test_failing_constructor_is_reported_and_tried_again() -> None:
    async def scenario(orders: Orders, node: unisono.Cluster) -> None:
        FAULTS.add("constructor")
        await pin(node)
        for call in (orders.place, orders.size):
            with pytest.raises(Unavailable, match=r"'orders' has failed.*no settings"):
                await call()
        FAULTS.clear()
        await asyncio.sleep(3)
        assert await orders.place() == 1

    run(1, scenario)


@pytest.mark.parametrize("remedy", ["deploy", "delete"])
def test_object_that_cannot_be_replayed_refuses_calls_until_it_is_repaired(remedy: str) -> None:
    async def scenario(orders: Orders, node: unisono.Cluster) -> None:
        await pin(node)
        FAULTS.add("random")
        assert await orders.place() == await orders.size()
        catalog = node._member.catalog
        catalog.objects[b"orders"].fail(UsageError("lost, as in a crash"))
        await asyncio.sleep(5)
        used_bytes = catalog.used_bytes
        with pytest.raises(Unavailable, match=r"'orders' has failed.*diverged"):
            await orders.place()
        await asyncio.sleep(RETRY_SECONDS_MAX)
        assert catalog.used_bytes == used_bytes
        assert "diverged" in (await node.admin.objects())[0].failure
        FAULTS.clear()
        if remedy == "deploy":
            await pin(node, verify_replay=False)
            await asyncio.sleep(RETRY_SECONDS_MAX + 5)
        else:
            await node.delete("orders")
            await asyncio.sleep(0.5)
        assert await orders.place() == (2 if remedy == "deploy" else 1)
        assert not node._member.hosts.failures

    run(1, scenario)


def test_deleting_an_object_of_another_type_makes_room_for_the_class() -> None:
    async def scenario(orders: Orders, node: unisono.Cluster) -> None:
        await (await node.open("orders", Counter)).add()
        await pin(node)
        assert "Counter" in node._member.hosts.failures[b"orders"]
        for _ in range(2):
            await node.delete("orders")
            await asyncio.sleep(0.5)
            assert not node._member.hosts.failures
            assert await orders.place() == 1

    run(1, scenario)


@pytest.mark.parametrize("is_written", [True, False])
def test_state_that_cannot_be_saved_does_not_stop_checkpoints(is_written: bool) -> None:
    async def scenario(orders: Orders, node: unisono.Cluster) -> None:
        opened = await node._member.hosts.acquire(b"orders", Orders)
        if is_written:
            await orders.place()
        FAULTS.add("cache")
        await orders.size()
        await opened.release()
        assert ("cannot be saved" in str(opened.ready.result().error)) == is_written

    run(1, scenario)
