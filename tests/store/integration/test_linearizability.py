"""Check that the built-in types are linearizable under network and daemon faults."""

import asyncio
from pathlib import Path

import pytest

import unisono
from tests.store.support.linearizability import Call, History, is_linearizable
from tests.store.support.models import step_accounts, step_counter, step_register
from tests.store.support.workload import (
    call_accounts,
    call_counter,
    call_register,
    disable_direct_channel,
    run,
)
from unisono import Counter, Dict
from unisono.testing import Cluster, Process

pytestmark = pytest.mark.usefixtures("small_chunks")


def check_dict(seed: int, *, pause_seconds: float = 1.0) -> int:
    history, replicas = run(seed, Dict, call_register, pause_seconds=pause_seconds)
    for key, calls in history.by_key().items():
        assert is_linearizable(calls, step_register, None), (seed, key, calls)
    assert all(copy == replicas[0] for copy in replicas)
    return len(history.calls)


def check_counter(seed: int, directory: Path | None = None, *, pause_seconds: float = 1.0) -> int:
    history, replicas = run(seed, Counter, call_counter, directory, pause_seconds=pause_seconds)
    assert is_linearizable(history.calls, step_counter, 0), (seed, history.calls)
    assert len({*replicas}) == 1
    return len(history.calls)


def check_transactions(seed: int) -> set[bool]:
    """Run one seed, and return the results that the transactions had."""
    history, replicas = run(seed, Dict, call_accounts)
    assert is_linearizable(history.calls, step_accounts, (None, None)), history.calls
    assert all(copy == replicas[0] for copy in replicas)
    return {call.result for call in history.calls if call.name == "transact"}


@pytest.mark.long
def test_dict_is_linearizable_under_faults() -> None:
    assert check_dict(0, pause_seconds=3) > 50


@pytest.mark.long
def test_transactions_are_linearizable_under_faults() -> None:
    assert check_transactions(0) == {False, True}


@pytest.mark.mutant
@pytest.mark.long
def test_checker_detects_ignored_requirements(monkeypatch: pytest.MonkeyPatch) -> None:
    transaction = Dict.transaction
    monkeypatch.setattr(
        Dict, "transaction", lambda self, **options: transaction(self, **options | {"require": {}})
    )
    history, _ = run(0, Dict, call_accounts)
    assert not is_linearizable(history.calls, step_accounts, (None, None))


@pytest.mark.long
@pytest.mark.parametrize("seed", [0])
def test_dict_is_linearizable_through_the_group_alone(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    disable_direct_channel(monkeypatch)
    assert check_dict(seed) > 50


@pytest.mark.long
def test_persistent_counter_is_linearizable(tmp_path: Path) -> None:
    assert check_counter(0, tmp_path) > 50


@pytest.mark.long
def test_checker_detects_local_read_in_partition() -> None:
    """A partitioned mirror serves a stale value, whereas an ordinary read raises."""
    cluster, history, replicas = Cluster(3), History(), dict[int, Dict]()

    async def serve(instance: Process) -> None:
        async with instance.member(reconnect=True, timeout=30) as member:
            replicas[instance.node] = await member.open("carts", Dict)
            await asyncio.sleep(1_000)

    async def write(value: int) -> None:
        call = history.begin("a", "set", value)
        await replicas[2].set("a", value)
        history.end(call, None)

    async def main() -> None:
        for node in cluster.nodes:
            cluster.spawn(node, serve)
        await asyncio.sleep(1)
        await write(1)
        local = await replicas[1].mirror(max_staleness=60)
        cluster.partition([1], [2, 3])
        await write(2)
        call = history.begin("a", "get")
        history.end(call, local.get("a"))
        assert not is_linearizable(history.calls, step_register, None)
        history.discard_call(call)
        with pytest.raises(unisono.Unavailable), unisono.timeout(1):
            await replicas[1].get("a")
        cluster.heal()
        call = history.begin("a", "get")
        history.end(call, (await local.latest()).get("a"))
        assert is_linearizable(history.calls, step_register, None)

    cluster.run(main(), hours=0.1)


def make_calls(*calls: tuple[str, tuple[int, ...], int, int, int | None]) -> list[Call]:
    return [
        Call("a", name, arguments, begin, end, result, True)
        for name, arguments, begin, end, result in calls
    ]


def test_checker_detects_stale_read() -> None:
    fresh = [("set", (1,), 1, 2, None), ("set", (2,), 3, 6, None), ("get", (), 4, 5, 1)]
    assert is_linearizable(make_calls(*fresh), step_register, None)
    assert is_linearizable(make_calls(*fresh, ("get", (), 7, 8, 2)), step_register, None)
    assert not is_linearizable(make_calls(*fresh, ("get", (), 7, 8, 1)), step_register, None)


def test_checker_detects_non_monotonic_reads() -> None:
    calls = [("set", (1,), 1, 2, None), ("set", (2,), 3, 10, None), ("get", (), 4, 5, 2)]
    assert not is_linearizable(make_calls(*calls, ("get", (), 6, 7, 1)), step_register, None)


def test_checker_allows_unanswered_call_to_take_effect() -> None:
    history = History()
    history.begin("a", "set", 5)
    read = history.begin("a", "get")
    history.end(read, 5)
    assert is_linearizable(history.calls, step_register, None)
    read = history.begin("a", "get")
    history.end(read, None)
    assert not is_linearizable(history.calls, step_register, None)
