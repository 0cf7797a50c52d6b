"""Remote clients under random faults, and the bugs that this test is known to catch."""

import asyncio
from collections.abc import Callable
from itertools import count
from random import Random
from typing import Any

import pytest

import unisono
from tests.client.remote.simulation import Members
from tests.replicated.aio.conftest import small_chunks as small_chunks  # noqa: PLC0414  # a fixture
from tests.replicated.aio.linearizability import History, is_linearizable
from tests.replicated.aio.models import step_counter, step_register
from tests.replicated.aio.workload import KEYS, Sum, call_counter, call_register
from unisono import ConnectionLost
from unisono.replicated import Counter, Dict
from unisono.replicated._client.remote.mirror import Mirror
from unisono.replicated._client.remote.session import RemoteSession
from unisono.replicated._server import orphans
from unisono.replicated._server.gateway.server import Gateway
from unisono.replicated._state.remote_clients import RemoteClients
from unisono.testing import Cluster, Deadlock

pytestmark = pytest.mark.usefixtures("small_chunks")
OBJECTS: dict[str, Any] = {"carts": Dict, "visits": Counter, "hosted": Sum, "own": Sum}
"""The members run the class of "hosted", but not that of "own"."""


class Run:
    """One client on each node and one outside. No call may fail, or be left without a result."""

    def __init__(self, seed: int) -> None:
        self.cluster = Cluster(3, seed=seed)
        self.members = Members(self.cluster, {"hosted": Sum})
        self.random = Random(seed)
        self.histories = {name: History() for name in OBJECTS}
        self.copies: list[dict[str, Any]] = []
        self.values = count(1)
        self.is_over = False
        self.finished = 0

    async def work(self, name: str, opened: Any) -> None:
        call = call_register if name == "carts" else call_counter
        while not self.is_over:
            await call(opened, self.histories[name], self.random, next(self.values))
            await asyncio.sleep(self.random.choice((0, 0.001, 0.02, 0.9)))

    async def run_client(self, process: object = None) -> None:
        """Use the objects. The outside client stays with its member even if that falls behind."""
        addresses = self.random.sample(self.members.addresses, 3) if process else ["node1:7000"]
        while True:
            try:
                await (client := unisono.client(*addresses)).open()
                break
            except ConnectionLost:
                continue
        try:
            opened = {name: await client.replicated(name, cls) for name, cls in OBJECTS.items()}
            self.copies.append(opened)
            await asyncio.gather(*(self.work(*each) for each in [*opened.items()]))
            self.finished += 1
            while self.finished < 4:
                await asyncio.sleep(0.1)
            await asyncio.gather(*(each.latest() for each in opened.values()))
        finally:
            await client.close()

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

    async def compare(self, node: unisono.Node) -> None:
        carts = await (await node.replicated("carts", Dict)).latest()
        visits = await (await node.replicated("visits", Counter)).latest()
        catalog = self.members.gateways[node.node_id].member.catalog
        for copy in self.copies:
            assert [*map(copy["carts"].get, KEYS)] == [*map(carts.get, KEYS)]
            assert copy["visits"].value == visits.value == self.total("visits")
            assert copy["hosted"].value == catalog.export("hosted")["value"] == self.total("hosted")
            assert copy["own"].value == self.total("own")

    def total(self, name: str) -> int:
        return sum(each.arguments[0] for each in self.histories[name].calls if each.name == "add")


def check(seed: int, faults: int = 4) -> int:
    """Run one seed, and return the number of calls."""
    run = Run(seed)
    with pytest.MonkeyPatch.context() as patch:
        if seed % 2:  # let sessions expire during ordinary faults
            patch.setattr(orphans, "REMOTE_GRACE_SECONDS", 0.7)
        run.cluster.run(run.main(faults), hours=0.1)
    for name, history in run.histories.items():
        model, initial = (step_register, None) if name == "carts" else (step_counter, 0)
        for calls in history.by_key().values():
            assert is_linearizable(calls, model, initial), f"{name} is not linearizable"
    return sum(len(each.calls) for each in run.histories.values())


@pytest.mark.long
@pytest.mark.parametrize("seed", [0])
def test_clients_are_linearizable_under_faults(seed: int) -> None:
    assert check(seed) > 50


def forget_executed_requests(patch: pytest.MonkeyPatch) -> None:
    """The client resends what an earlier connection has already committed."""
    attach = RemoteClients.attach

    def forgetful(self: RemoteClients, entry: Any, operation: Any) -> bool:
        is_attached = attach(self, entry, operation)
        session = sessions.get(operation.client)
        if is_attached and session is not None:
            self.rows[operation.client].number = numbers.setdefault(
                entry.index, session._requests._session.number
            )
        return is_attached

    sessions: dict[bytes, RemoteSession] = {}
    numbers: dict[int, int] = {}
    start = RemoteSession.start
    patch.setattr(RemoteClients, "attach", forgetful)
    patch.setattr(
        RemoteSession, "start", lambda self, t: start(sessions.setdefault(self.client, self), t)
    )


def keep_old_mirror(patch: pytest.MonkeyPatch) -> None:
    """The client resumes before its snapshots have arrived."""
    patch.setattr(Mirror, "restart", lambda self: setattr(self, "_incoming", None))


def ignore_state_transfer(patch: pytest.MonkeyPatch) -> None:
    """The member continues a feed that has a gap."""
    patch.setattr(Gateway, "on_replaced", lambda _: None)


def drop_some_entries(patch: pytest.MonkeyPatch) -> None:
    """The member leaves an entry out of the feed."""
    send = Gateway.on_operation
    patch.setattr(
        Gateway, "on_operation", lambda self, n, e: None if e.index == 90 else send(self, n, e)
    )


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.parametrize(
    "plant", [forget_executed_requests, keep_old_mirror, ignore_state_transfer, drop_some_entries]
)
def test_planted_bug_is_caught(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises((AssertionError, Deadlock, ExceptionGroup, unisono.UnisonoError)):
        sum(check(seed, 6) for seed in range(100, 140))
