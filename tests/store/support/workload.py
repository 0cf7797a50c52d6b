"""A workload of concurrent clients on a simulated cluster with injected faults."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.simulation.campaign_cluster import CampaignCluster
from tests.simulation.fault import Fault, FaultWindow
from tests.simulation.fault_profiles import FaultProfile, load_fault_profiles
from tests.simulation.faults import apply, is_byzantine, plan_faults
from tests.store.support.linearizability import History
from unisono import Counter, Dict, Group
from unisono._base.ids import SECOND, NodeId
from unisono.engine.config.settings import Failover
from unisono.testing import Cluster, Process
from unisono.testing.cluster import QUIET

NODES = 3
CLIENTS_PER_NODE = 2
KEYS = "ab"
WINDOW_NS = 15 * SECOND
"""Duration of the faults. A majority needs seven seconds to resume after a partition."""
LAST_SECONDS = 1
"""How long clients continue after the faults have ended."""
PROFILES = [
    profile
    for profile in load_fault_profiles()
    if not profile.stack and profile.name not in ("byzantine", "assault", "large")
]
"""The non-Byzantine profiles, without large clusters, which add no coverage here."""


FATAL_FAULTS = {"kill", "kill_within", "kill_in_send", "kill_in_state", "leave"}
"""Faults that terminate a daemon and lose its undelivered messages."""


class _FaultyCluster(Cluster):
    """A cluster that supports the faults of the ring's campaigns."""

    @staticmethod
    def _choose_world(failover: Failover) -> type[CampaignCluster]:
        assert not failover.timeout_ns, "fast failover needs a cluster with links"
        return CampaignCluster


def disable_direct_channel(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the replicas send everything through their group, as they do on Corosync."""
    monkeypatch.setattr(Group, "_open_direct", lambda *_: None)


def sample_faults(cluster: Cluster, profile: FaultProfile, random: Random) -> list[Fault]:
    """Sample non-Byzantine faults from `profile`, killing at most a minority of the daemons.

    If a majority died at once, no surviving majority would remember the state.
    """
    nodes = [NodeId(node) for node in cluster.nodes]
    settings = cluster._world.settings
    window = FaultWindow(nodes, WINDOW_NS, settings.token_timeout_ns, settings.consensus_ns, QUIET)
    killable = random.sample(nodes, (len(nodes) - 1) // 2)
    faults = []
    for fault in plan_faults(random, window, profile):
        if fault.verb == "configure":  # keep the node list identical everywhere
            fault = replace(fault, arguments=(*fault.arguments[:2], ()))
        is_fatal = fault.verb in FATAL_FAULTS and fault.arguments[0] not in killable
        if fault.time < WINDOW_NS and not is_fatal and not is_byzantine([fault]):
            faults.append(fault)
    return faults


async def inject_faults(cluster: Cluster, faults: list[Fault]) -> None:
    """Inject the faults on schedule, then clear them all."""
    world = cluster._world
    begin = world.now
    for fault in faults:
        await asyncio.sleep(max(0, begin + fault.time - world.now) / SECOND)
        apply(fault, world)
    await asyncio.sleep(max(0, begin + WINDOW_NS - world.now) / SECOND)
    world.clear_faults(QUIET)


async def call_register(carts: Dict, history: History, random: Random, value: int) -> None:
    """Make one random call on a random key."""
    key = random.choice(KEYS)
    name = random.choice(("get", "get", "set", "set", "replace", "pop"))
    if name == "get":
        call = history.begin(key, "get")
        found = await carts.get(key)
        history.end(call, found)
    elif name == "set":
        call = history.begin(key, "set", value)
        await carts.set(key, value)
        history.end(call, None)
    elif name == "replace":
        entry = await carts.entry(key)  # values are unique, so they stand for revisions
        old, revision = (entry.value, entry.revision) if entry else (None, 0)
        await asyncio.sleep(random.random() / 10)
        call = history.begin(key, "replace", old, value)
        history.end(call, bool(await carts.set(key, value, if_revision=revision)))
    else:
        call = history.begin(key, "pop")
        history.end(call, await carts.pop(key))


async def call_accounts(items: Dict, history: History, random: Random, _value: int) -> None:
    """Read the keys 0 and 1, or write them on the condition that a stale read is still current."""
    if random.random() < 0.3:
        call = history.begin("", "read")
        found = await items.get_many([0, 1])
        history.end(call, (found.get(0), found.get(1)))
        return
    value = random.getrandbits(63)  # unique, so that it stands for a revision
    entries = {key: await items.entry(key) for key in random.choice([(0,), (1,), (0, 1)])}
    seen = {key: entry and entry.value for key, entry in entries.items()}
    revisions = {key: entry.revision if entry else 0 for key, entry in entries.items()}
    written = {key: random.choice((value, value, None)) for key in random.sample((0, 1), len(seen))}
    await asyncio.sleep(random.random() / 5)
    call = history.begin("", "transact", seen, written)
    put = {key: each for key, each in written.items() if each is not None}
    if len(put) == 1 and put.keys() == written.keys() == seen.keys():
        (key,) = put
        revision = await items.set(key, value, if_revision=revisions[key])
    else:
        deleted = written.keys() - put.keys()
        revision = await items.transaction(require=revisions, put=put, delete=deleted)
    history.end(call, revision is not None)


async def call_counter(counter: Counter, history: History, random: Random, _value: int) -> None:
    """Make one random call on the counter."""
    if random.random() < 0.5:
        call = history.begin("", "value")
        found = await counter.get()
        history.end(call, found)
    else:
        amount = random.randint(-3, 9)
        call = history.begin("", "add", amount)
        history.end(call, await counter.add(amount))


ClientCall = Callable[[Any, History, Random, int], Awaitable[None]]


async def read_contents(target: Any) -> object:
    if isinstance(target, Dict):
        return [entry async for entry in target.entries()]
    return await target.get()


async def run_clients(
    instance: Process,
    cls: type[Any],
    call: ClientCall,
    history: History,
    replicas: dict[int, Any],
    random: Random,
    directory: Path | None,
    pause_seconds: float,
) -> None:
    """Run clients on a member. `replicas` gets its object, and in the end its contents."""
    data_dir = None if directory is None else directory / str(instance.node)
    async with instance.member(reconnect=True, data_dir=data_dir, timeout=300) as cluster:
        copy = await cluster.open("object", cls)
        replicas[instance.node] = copy

        async def work(client: int) -> None:
            number = 0
            while not history.stopped:
                number += 1
                value = instance.node * 1_000_000 + client * 100_000 + number
                await call(copy, history, random, value)
                await asyncio.sleep(pause_seconds * random.random() ** 3)

        await asyncio.gather(*(work(client) for client in range(CLIENTS_PER_NODE)))
        history.finished += 1
        while history.finished < NODES:  # the others need a majority
            await asyncio.sleep(0.1)
        replicas[instance.node] = await read_contents(copy)
        await asyncio.sleep(1)


def run(
    seed: int,
    cls: type[Any],
    call: ClientCall,
    directory: Path | None = None,
    *,
    pause_seconds: float = 1.0,
) -> tuple[History, list[Any]]:
    """Run the workload until every call has returned; return the history and members' contents.

    `pause_seconds` is a client's longest pause between two calls.
    """
    random = Random(f"{seed}/objects")
    cluster = _FaultyCluster(NODES, seed=seed)
    faults = sample_faults(cluster, random.choice(PROFILES), random)
    history = History()
    replicas: dict[int, Any] = {}

    async def main() -> None:
        programs = [
            cluster.spawn(
                node,
                run_clients,
                cls,
                call,
                history,
                replicas,
                Random(f"{seed}/{node}"),
                directory,
                pause_seconds,
            )
            for node in cluster.nodes
        ]
        await asyncio.sleep(1)
        await inject_faults(cluster, faults)
        await asyncio.gather(*map(read_contents, replicas.values()))
        await asyncio.sleep(LAST_SECONDS)
        history.stopped = True
        for program in programs:
            await program.wait()

    cluster.run(main(), hours=0.1)
    assert len(replicas) == NODES
    return history, [*replicas.values()]
