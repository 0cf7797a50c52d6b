"""How the built-in types merge under `writes="always"`."""

import asyncio
from itertools import permutations
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import unisono
from unisono._base.errors import UsageError
from unisono.replicated._state.collection_types import CounterState, SetState
from unisono.replicated._state.key_encoding import encode_key
from unisono.replicated._state.keys.dictionary import DictState
from unisono.replicated._state.plain_values import copy_plain, decode, encode, pack
from unisono.replicated._state.program import find_commands
from unisono.replicated._state.replicated_object import CommandContext
from unisono.testing import Cluster

KEYS = ["a", (1, b"b")]
SITES = st.integers(0, 2)
STEPS = st.lists(
    st.tuples(
        SITES,
        st.sampled_from(["write", "write", "delete", "clear", "merge", "merge", "restart"]),
        st.sampled_from(KEYS),
        SITES,
    ),
    min_size=8,
    max_size=25,
)


def create(kind: Any) -> Any:
    replica = kind()
    replica._enable_merging()
    return replica


def run(replica: Any, writer: str, number: int, name: str, *arguments: Any, time: int = 0) -> Any:
    """Execute a command as request `number` of `writer`."""
    replica._link.context = CommandContext((0, 0), writer, time, 0, 0, 0, number)
    if arguments and name != "update" and not isinstance(replica, CounterState):
        arguments = encode_key(arguments[0]), *arguments[1:]
    if isinstance(replica, DictState):
        name, arguments = f"_{name}", (*arguments[:1], *map(encode, arguments[1:]))
        if name == "_update":
            arguments = ({key: encode(value) for key, value in arguments[0].items()},)
    elif isinstance(replica, SetState) and name != "clear":
        name = f"_{name}"
    return find_commands(type(replica))[name](replica, *arguments)


def merged(first: Any, *others: Any) -> Any:
    """Merge replicas into a copy of the first, made as a snapshot would make it."""
    result = type(first)()
    for name, value in vars(first).items():
        setattr(result, name, decode(encode(pack(value))))
    if isinstance(result, DictState):
        result._indexes.load("_items", [*result._items], [])
    elif isinstance(result, SetState):
        result._link.indexes.load("_items", [*result._items], [])
    for other in others:
        result.merge(other)
    return result


def state(replica: Any) -> Any:
    return copy_plain(vars(replica))


class Site:
    """A replica with one writer, beside a model that keeps every write and every tombstone."""

    def __init__(self, kind: Any, writer: str) -> None:
        self.replica, self.writer, self.number = create(kind), writer, 0
        self.writes: set[tuple[Any, int]] = set()
        self.tombstones: set[tuple[Any, int]] = set()

    def call(self, name: str, *arguments: Any, time: int = 0) -> None:
        self.number += 1
        run(self.replica, self.writer, self.number, name, *arguments, time=time)

    def change(self, action: str, key: Any, value: int) -> None:
        self.tombstones |= {each for each in self.writes if action == "clear" or each[0] == key}
        is_dict = isinstance(self.replica, DictState)
        if action == "write":
            self.writes.add((key, value))
        if isinstance(self.replica, CounterState):
            if action == "write":
                self.call("add", value - 50)
        elif action == "write":
            self.call(*(("put", key, value) if is_dict else ("add", key)), time=value)
        elif action == "delete":
            self.call("delete" if is_dict else "discard", key)
        else:
            self.call("clear")

    def merge(self, other: "Site") -> None:
        self.replica.merge(merged(other.replica))
        self.writes |= other.writes
        self.tombstones |= other.tombstones

    def check(self) -> None:
        live = dict(sorted(self.writes - self.tombstones, key=lambda write: write[1]))
        if isinstance(self.replica, CounterState):
            assert self.replica._value == sum(value - 50 for _, value in self.writes)
        elif isinstance(self.replica, DictState):
            assert self.replica._export() == live
        else:
            assert set(self.replica._export()) == set(live)


@given(st.sampled_from([DictState, SetState, CounterState]), STEPS)
def test_merge_matches_the_model_and_is_a_semilattice_join(kind: Any, steps: list[Any]) -> None:
    sites = [Site(kind, f"site {index}") for index in range(3)]
    for step, (index, action, key, other) in enumerate(steps):
        if action == "merge":
            sites[index].merge(sites[other])
        elif action == "restart":
            sites[index] = Site(kind, f"restart {step}")
        else:
            sites[index].change(action, key, step * 37 % 101)  # unique, and not monotonic
        sites[index].check()
    a, b, c = (site.replica for site in sites)
    assert state(merged(a, a)) == state(a)
    assert state(merged(a, b)) == state(merged(b, a)) == state(merged(a, b, a, b))
    assert state(merged(a, b, c)) == state(merged(a, merged(b, c))) == state(merged(c, a, b))
    sites[0].merge(sites[1])
    sites[0].merge(sites[2])
    sites[0].check()


def test_only_effective_changes_override_the_other_side() -> None:
    left = create(DictState)
    run(left, "a", 1, "update", dict.fromkeys(["kept", "failed", "replaced", "popped"], 0))
    right = merged(left)
    run(left, "a", 2, "delete", "kept")
    run(left, "a", 3, "delete", "failed")
    run(right, "b", 1, "put", "replaced", 1)
    run(right, "b", 1, "pop", "popped")
    for key in ("kept", "failed", "new"):  # only if it is missing
        find_commands(DictState)["_put"](right, encode_key(key), encode(1), None, None, 0)
    right._put_all(["bulk"], [encode(1)])
    assert merged(left, right)._export() == {"replaced": 1, "new": 1, "bulk": 1}


def test_request_executed_on_both_sides_counts_once() -> None:
    left, right = create(CounterState), create(CounterState)
    for side in (left, right):
        run(side, "a", 1, "add", 5)
    assert merged(left, right)._value == 5

    left, right = create(DictState), create(DictState)
    run(left, "a", 1, "update", {"deleted": 0, "conditional": 1})
    run(right, "a", 1, "update", {"deleted": 0, "conditional": 2})
    run(right, "a", 2, "delete", "deleted")
    assert (
        [*merged(left, right)._export().items()]
        == [*merged(right, left)._export().items()]
        == [("conditional", 2)]
    )


def start_view(replica: Any, number: int) -> Any:
    replica._link.context = CommandContext((0, 0), "", 0, 0, 0, 0)
    replica._on_view(0, SimpleNamespace(number=number))
    return replica


@pytest.mark.parametrize("kind", [SetState, DictState])
@pytest.mark.parametrize("deletes_first", [False, True])
@pytest.mark.parametrize("first_view", [0, 255])
def test_writes_retried_in_the_opposite_order_keep_their_key(
    kind: Any, deletes_first: bool, first_view: int
) -> None:
    write, delete = (("add", "k"), "discard") if kind is SetState else (("put", "k", 1), "delete")
    one, two = start_view(create(kind), first_view), start_view(create(kind), first_view + 1)
    for replica, writers in (one, "ab"), (two, "ba"):
        for writer in writers:
            if deletes_first:
                run(replica, writer, 1, delete, "k")
            run(replica, writer, 2, *write)
    third = create(kind)
    for left, right in permutations([one, two]):
        assert [*merged(left, right)._export()] == ["k"]
        assert [*merged(merged(left, third), merged(right, third))._export()] == ["k"]
    run(two, "a", 3, delete, "k")
    assert not merged(two, one)._items


@given(st.data())
def test_retries_and_merges_never_lose_a_key_that_nobody_deletes(data: st.DataObject) -> None:
    replicas = [create(SetState) for _ in range(3)]
    executed: list[set[str]] = [set() for _ in replicas]
    for view in range(1, 10):
        site, other = data.draw(SITES), data.draw(st.none() | SITES)
        if other is not None:
            replicas[site] = merged(replicas[site], replicas[other])
            executed[site] |= executed[other]
        start_view(replicas[site], view)
        for writer in data.draw(st.permutations("abc"))[: data.draw(st.integers(0, 3))]:
            if writer not in executed[site]:  # as the client table ensures
                executed[site].add(writer)
                run(replicas[site], writer, 1, "add", "k")
        assert bool(replicas[site]._items) == bool(executed[site])
    a, b, c = replicas
    assert state(merged(a, b, c)) == state(merged(c, merged(b, a)))
    assert bool(merged(a, b, c)._items) == any(executed)


def test_concurrent_writes_that_were_deleted_separately_stay_deleted() -> None:
    one, two = create(SetState), create(SetState)
    run(one, "a", 1, "add", "k")
    run(two, "b", 1, "add", "k")
    run(without_one := merged(one), "c", 1, "discard", "k")
    run(without_two := merged(two), "d", 1, "discard", "k")
    assert not merged(merged(one, without_two), merged(without_one, two))._items


def test_deleted_keys_take_no_space() -> None:
    replica = create(DictState)
    for key in range(50):
        run(replica, "a", key + 1, "put", key, 0)
        run(replica, "a", key + 1, "delete", key)
    assert sum(len(each) for each in vars(replica).values() if isinstance(each, dict)) == 1


def test_majority_objects_store_no_versions() -> None:
    items, counter = DictState(), CounterState()
    run(items, "a", 1, "put", 1, 2)
    run(counter, "a", 1, "add", 2)
    assert "_versions" not in state(items)
    assert state(counter) == {"_value": 2, "_by_writer": None}


def test_nan_keys_are_rejected() -> None:
    """After a snapshot, such a key could not be matched with its version."""
    for key in (float("nan"), (1, float("nan"))):
        with pytest.raises(UsageError, match="NaN"):
            run(create(SetState), "a", 1, "add", key)


def test_changes_to_different_keys_survive_a_partition() -> None:
    peers = [f"10.0.0.{number}:7000" for number in (1, 2, 3)]
    cluster = Cluster(3, daemons=False)
    replicas: dict[int, Any] = {}

    async def member(_: object, number: int) -> None:
        listen = peers[number - 1]
        async with unisono.embedded(
            "shop", listen=listen, peers=peers, key_file="unused", in_memory=True
        ) as node:
            with pytest.raises(UsageError, match="Queue"):
                await node.mirror("jobs", unisono.Queue, writes="always")
            replicas[number] = await node.mirror("items", unisono.Dict, writes="always")
            await asyncio.sleep(3600)

    async def main() -> list[dict[str, str]]:
        for number in cluster.nodes:
            cluster.spawn(number, member, number)
        await asyncio.sleep(10)
        await replicas[1].update({"a": "old", "b": "old", "session": "valid"})
        cluster.partition([1, 2], [3])
        await asyncio.sleep(20)
        await replicas[1].set("a", "new")
        await replicas[1].delete("session")
        await replicas[3].set("b", "new")
        cluster.heal()
        await asyncio.sleep(20)
        return [dict((await each.latest()).items()) for each in replicas.values()]

    assert cluster.run(main()) == [{"a": "new", "b": "new"}] * 3
