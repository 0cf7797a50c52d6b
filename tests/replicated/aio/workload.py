"""Workload: clients on every node of a simulated cluster, and the faults of a fault profile."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any, cast

import pytest

import unisono
from tests.replicated.aio.linearizability import History
from unisono._base.ids import SECOND, NodeId
from unisono.replicated import Counter, Dict, Replicated
from unisono.replicated._aio import objects
from unisono.replicated._aio.objects import ObjectDriver, Opening
from unisono.replicated._core.coordination import Coordination
from unisono.replicated._core.replica import ReplicaCore
from unisono.testing import Cluster, Process
from unisono.testing._simulator.fault import Fault, FaultWindow
from unisono.testing._simulator.fault_profiles import FaultProfile, load_fault_profiles
from unisono.testing._simulator.faults import apply, is_byzantine, plan_faults
from unisono.testing.cluster import QUIET

NODES = 3
CLIENTS_PER_NODE = 2
KEYS = "ab"
WINDOW_NS = 15 * SECOND
"""The majority goes on seven seconds after a partition."""
LAST_SECONDS = 1
"""Calls that are made when all is well again."""
PROFILES = [
    profile
    for profile in load_fault_profiles()
    if not profile.stack and profile.name not in ("byzantine", "assault", "large")
]
"""Those under which members tell the truth; a cluster of many nodes shows nothing more here."""


ENDS = {"kill", "kill_within", "kill_in_send", "kill_in_state", "leave"}
"""What a daemon does not survive, and with it what it has not yet handed over."""


def set_worth(monkeypatch: pytest.MonkeyPatch, *, has_worth: bool) -> None:
    """Our daemon tells which messages all have; with Corosync's, the programs must."""

    def make_core(*arguments: Any, **named: Any) -> ReplicaCore:
        return ReplicaCore(*arguments, **(named | {"has_worth": has_worth}))

    monkeypatch.setattr(objects, "ReplicaCore", make_core)


def draw_faults(c: Cluster, profile: FaultProfile, random: Random) -> list[Fault]:
    """Faults of this profile, without lies; only a minority of the daemons ever dies.

    Who would lose most of the daemons at the same moment has no majority that remembers.
    """
    nodes = [NodeId(node) for node in c.nodes]
    settings = c._world.settings
    window = FaultWindow(nodes, WINDOW_NS, settings.token_timeout_ns, settings.consensus_ns, QUIET)
    mortal = random.sample(nodes, (len(nodes) - 1) // 2)
    faults = []
    for fault in plan_faults(random, window, profile):
        if fault.verb == "configure":  # the nodes of a cluster are the same everywhere
            fault = replace(fault, arguments=(*fault.arguments[:2], ()))
        is_end = fault.verb in ENDS and fault.arguments[0] not in mortal
        if fault.time < WINDOW_NS and not is_end and not is_byzantine([fault]):
            faults.append(fault)
    return faults


async def disturb(c: Cluster, faults: list[Fault]) -> None:
    """Let them happen, and end them all."""
    world = c._world
    begin = world.now
    for fault in faults:
        await asyncio.sleep(max(0, begin + fault.time - world.now) / SECOND)
        apply(fault, world)
    await asyncio.sleep(max(0, begin + WINDOW_NS - world.now) / SECOND)
    world.calm(QUIET)


async def call_register(carts: Dict, history: History, random: Random, value: int) -> None:
    """One call on a key."""
    key = random.choice(KEYS)
    name = random.choice(("get", "get", "set", "set", "replace", "pop"))
    if name == "get":
        call = history.begin(key, "get")
        found = (await carts.latest()).get(key)
        history.end(call, found)
    elif name == "set":
        call = history.begin(key, "set", value)
        history.end(call, await carts.set(key, value))
    elif name == "replace":
        old = carts.get(key)
        call = history.begin(key, "replace", old, value)
        history.end(call, await carts.replace(key, old, value))
    else:
        call = history.begin(key, "pop")
        history.end(call, await carts.pop(key))


async def call_counter(counter: Counter, history: History, random: Random, _value: int) -> None:
    """One call on the counter."""
    if random.random() < 0.5:
        call = history.begin("", "value")
        found = (await counter.latest()).value
        history.end(call, found)
    else:
        amount = random.randint(-3, 9)
        call = history.begin("", "add", amount)
        history.end(call, await counter.add(amount))


async def call_lock(table: Coordination, history: History, random: Random, ticket: int) -> None:
    """Try to get a lock, hold it for a while if it is free, and give it back."""
    call = history.begin("", "enter")
    token = await table.enter("lock", ticket, None, False)
    history.end(call, token)
    if not token:
        return
    expulsion = history.begin("", "expel", token)
    expulsion.begin = call.begin  # who is cut off can lose it before hearing that it had it
    await asyncio.sleep(random.random() * 0.3)
    writer = cast(ObjectDriver[Coordination], table._link.driver).writer_name
    call = history.begin("", "has", token)
    has_it = (await table.latest()).find_token("lock", ticket, writer) == token
    history.end(call, has_it)
    if has_it:
        history.forget(expulsion)
        call = history.begin("", "leave", token)
        history.end(call, await table.leave("lock", ticket))


CallSomething = Callable[[Any, History, Random, int], Awaitable[None]]


async def run_clients(
    instance: Process,
    kind: type[Replicated],
    call: CallSomething,
    history: History,
    copies: dict[int, Any],
    random: Random,
    directory: Path | None,
) -> None:
    """A program with a copy of the object and several clients."""
    async with unisono.connect(instance, reconnect=True) as node:
        file = None if directory is None else directory / str(instance.node)
        opening = Opening(
            node, "object", kind, writes="majority", nodes=None, file=file, watch=None
        )
        copy = copies[instance.node] = await opening  # without the locks, which cost as much again

        async def work(client: int) -> None:
            number = 0
            while not history.is_over:
                number += 1
                value = instance.pid * 1_000_000 + client * 100_000 + number
                await call(copy, history, random, value)
                await asyncio.sleep(random.random() ** 3)

        await asyncio.gather(*(work(client) for client in range(CLIENTS_PER_NODE)))
        await copy.latest()
        await asyncio.sleep(1)  # others may not have finished


def run(
    seed: int, kind: type[Replicated], call: CallSomething, directory: Path | None = None
) -> tuple[History, list[Any]]:
    """All calls of a run, and the copies at its end: every client has got its answers."""
    random = Random(f"{seed}/objects")
    c = Cluster(NODES, seed=seed)
    faults = draw_faults(c, random.choice(PROFILES), random)
    history = History()
    copies: dict[int, Any] = {}

    async def main() -> None:
        programs = [
            c.spawn(
                node, run_clients, kind, call, history, copies, Random(f"{seed}/{node}"), directory
            )
            for node in c.nodes
        ]
        await asyncio.sleep(1)
        await disturb(c, faults)
        await asyncio.gather(*(copy.latest() for copy in copies.values()))
        await asyncio.sleep(LAST_SECONDS)
        history.is_over = True
        for program in programs:
            await program.wait()

    c.run(main())
    assert len(copies) == NODES
    return history, [*copies.values()]
