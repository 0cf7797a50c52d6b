"""Remote clients under random faults, and the bugs that this test is known to catch."""

import asyncio
from collections.abc import Callable
from itertools import count
from random import Random
from typing import Any

import pytest

import unisono
from tests.store.conftest import small_chunks as small_chunks  # noqa: PLC0414  # a fixture
from tests.store.support.linearizability import History, is_linearizable
from tests.store.support.models import step_counter, step_register
from tests.store.support.simulated_members import Members
from tests.store.support.workload import KEYS, call_counter, call_register
from unisono import CommitUnknown, Counter, Dict, Unavailable
from unisono.store.client.remote import core
from unisono.store.client.remote.writer import CommandWriter
from unisono.testing import Cluster, Deadlock

pytestmark = pytest.mark.usefixtures("small_chunks")


async def call_mirrored(
    pair: tuple[Dict, Any], history: History, random: Random, value: int
) -> None:
    """Write a key, or read it from a mirror that has just caught up."""
    items, mirror = pair
    if random.random() < 0.5:
        call = history.begin("a", "get")
        history.end(call, (await mirror.latest()).get("a"))
    else:
        call = history.begin("a", "set", value)
        await items.set("a", value)
        history.end(call, None)


OBJECTS: dict[str, Any] = {"carts": Dict, "visits": Counter, "mirrored": Dict}
CALLS: dict[str, Any] = {"carts": call_register, "visits": call_counter, "mirrored": call_mirrored}


class Run:
    """One client on each node and one outside, whose calls must all return.

    Each has an impatient companion, whose calls time out and whose sessions expire.
    """

    def __init__(self, seed: int) -> None:
        self.cluster = Cluster(3, seed=seed)
        self.members = Members(self.cluster)
        self.random = Random(seed)
        self.histories = {name: History() for name in OBJECTS}
        self.copies: list[dict[str, Any]] = []
        self.values = count(1)
        self.is_over = False
        self.finished = 0

    async def work(self, name: str, opened: Any) -> None:
        call = CALLS[name]
        while not self.is_over:
            await call(opened, self.histories[name], self.random, next(self.values))
            await asyncio.sleep(self.random.choice((0, 0.001, 0.02, 0.9)))

    async def run_client(self, process: object = None) -> None:
        """Use the objects. The outside client stays with its member even if that falls behind."""
        addresses = self.random.sample(self.members.addresses, 3) if process else ["node1:7000"]
        url = "tls://" + ",".join(addresses)
        async with unisono.connect(url, timeout=None, lease=120) as client:
            opened = {name: await client.open(name, kind) for name, kind in OBJECTS.items()}
            opened["mirrored"] = opened["mirrored"], await opened["mirrored"].mirror()
            await asyncio.gather(self.hurry(url), *(self.work(*each) for each in opened.items()))
            self.finished += 1
            while self.finished < 4:
                await asyncio.sleep(0.1)
            self.copies.append(await opened["carts"].get_many([*KEYS]))
            assert await opened["visits"].get() == self.total("visits")

    async def hurry(self, url: str) -> None:
        """Check what each error promises, on a counter that no other client writes."""
        async with unisono.connect(url, timeout=None, lease=1) as client:
            counter, possible = await client.open(f"own {next(self.values)}", Counter), {0}
            while not self.is_over:
                amount = self.random.choice((0, 1, 1000))
                try:
                    with unisono.timeout(self.random.choice((0.0005, 0.002, 0.3, 20))):
                        value = await (counter.add(amount) if amount else counter.get())
                    assert value - amount in possible
                    possible = {value}
                except CommitUnknown:
                    possible |= {each + amount for each in possible}
                except Unavailable:
                    pass
                await asyncio.sleep(self.random.choice((0, 0, 0.02, 0.9)))

    async def inject(self, fault: str, node: int) -> None:
        cluster, seconds = self.cluster, self.random.choice((0.1, 1.5, 12))
        match fault:
            case "break":
                for _ in range(8):
                    cluster.break_client_connections()
                    await asyncio.sleep(self.random.choice((0.001, 0.03, 0.2)))
            case "kill":
                self.members.kill(node)
                await asyncio.sleep(seconds / 4)
                self.members.start(node)
            case "partition":
                cluster.partition([node], [each for each in cluster.nodes if each != node])
                await asyncio.sleep(seconds)
                cluster.heal()
            case "pause":
                cluster.pause(node)
                await asyncio.sleep(seconds)
                cluster.resume(node)
        await self.members.wait_until_synced()

    async def main(self, faults: int) -> None:
        self.members.start()
        await self.members.wait_until_synced()
        processes = [self.cluster.spawn(node, self.run_client) for node in self.cluster.nodes]
        async with asyncio.TaskGroup() as tasks:
            for job in (self.run_client(), *(each.wait() for each in processes)):
                tasks.create_task(job)
            for _ in range(faults):
                fault = self.random.choice(("break", "break", "kill", "partition", "pause"))
                await self.inject(fault, self.random.choice((1, 1, 2, 3)))
                await asyncio.sleep(self.random.random() / 2)
            self.is_over = True
        for node in self.members.nodes.values():
            await self.compare(node)

    async def compare(self, node: unisono.Cluster) -> None:
        with unisono.timeout(None):
            assert self.copies == [await (await node.open("carts", Dict)).get_many([*KEYS])] * 4
            assert await (await node.open("visits", Counter)).get() == self.total("visits")

    def total(self, name: str) -> int:
        return sum(each.arguments[0] for each in self.histories[name].calls if each.name == "add")


def check(seed: int, faults: int = 4) -> int:
    """Run one seed, and return the number of calls."""
    run = Run(seed)
    run.cluster.run(run.main(faults), hours=0.1)
    for name, history in run.histories.items():
        model, initial = (step_counter, 0) if name == "visits" else (step_register, None)
        for calls in history.by_key().values():
            assert is_linearizable(calls, model, initial), f"{name} is not linearizable"
    return sum(len(each.calls) for each in run.histories.values())


@pytest.mark.long
@pytest.mark.parametrize("seed", [0])
def test_clients_are_linearizable_under_faults(seed: int) -> None:
    assert check(seed) > 50


def renumber_unanswered_writes(patch: pytest.MonkeyPatch) -> None:
    """The client resends what an earlier connection has already committed, as new writes."""
    resend = CommandWriter._resend

    def renumber(self: CommandWriter, executed: int) -> None:
        for number, batch in enumerate(self.sent.values(), executed + 1):
            batch.number = number
        resend(self, executed)

    patch.setattr(CommandWriter, "_resend", renumber)


def deny_doubt(patch: pytest.MonkeyPatch) -> None:
    """A write that times out in flight is reported as not applied."""
    patch.setattr(core, "describe_doubt", Unavailable)


def forget_reads(patch: pytest.MonkeyPatch) -> None:
    """The reads of a broken connection are not sent again."""
    patch.setattr(core.ClientCore, "_repeat", lambda self, queries: None)


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.parametrize("plant", [renumber_unanswered_writes, deny_doubt, forget_reads])
def test_planted_bug_is_caught(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises((AssertionError, Deadlock, ExceptionGroup, unisono.UnisonoError)):
        sum(check(seed, 6) for seed in range(100, 140))
