"""An import beside a member with a slow line or a slow disk, on the simulated ring.

The healthy majority must keep its own pace, every member's client must keep its lock, and the slow
member must catch up afterwards. All times are virtual.
"""

import asyncio
from collections import Counter
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

import pytest
from msgspec import msgpack

import unisono
from tests.mutants.mutant import Mutant
from tests.mutants.slow_members import SLOW_MEMBERS
from tests.store.support.lab import Members, simulate
from tests.store.support.workload import disable_direct_channel
from tests.support.cases import one_in
from unisono._base.ids import NodeId
from unisono._base.limits import KIB, MIB
from unisono.replication.protocol.settings import ReplicaSettings, Tuning
from unisono.store.server import member
from unisono.store.server.lease_expiry import _RenewalRequest

VALUE_BYTES: Final = 50_000
VALUES_PER_ROUND: Final = 40
VIEW_CHANGE_SECONDS: Final = 1.5
"""A view change waits one second for a member whose disk is too slow to report."""
RELAYED_BYTES_S: Final = 2_000_000
"""The line where entries travel through the ring, which backs off more slowly than a link."""
EVENTS: Final = ("none", "view change", "overrun", "fast backup dies", "primary dies", "relayed")


class Scenario(NamedTuple):
    event: str = "none"
    """One of `EVENTS`. An overrun takes the slow member beyond the retained log."""
    line_bytes_s: int = 250_000
    disk_seconds: float = 0.0
    size: int = 3
    seed: int = 0


class Trial:
    def __init__(self, scenario: Scenario, members: Members) -> None:
        self.scenario, self.members, self.cluster = scenario, members, members.cluster
        self.cores: dict[int, Any] = {
            n: x._route.member.driver.core for n, x in members.running.items()
        }
        self.primary = self.cores[1].view.primary[0]
        backups = [node for node in self.cores if node != self.primary]
        self.slow, self.fast = Random(scenario.seed).sample(backups, 2)
        self.holders: dict[int, asyncio.Task[None]] = {}

    async def hold(self, node: int) -> None:
        async with self.members.running[node].lock(f"lock {node}"):
            await asyncio.Event().wait()

    async def load(self, node: int, rounds: int) -> float:
        """Write 2 MB per round through three connections, and return the time that it took."""
        start, url = self.cluster.now, self.cluster.url.removeprefix("tls://").split(",")[node - 1]

        async def write(first: int) -> None:
            async with unisono.connect(f"tls://{url}", timeout=120) as client:
                files = await client.open("files", unisono.Dict)
                keys = [*range(first, VALUES_PER_ROUND, 3)] * rounds
                await asyncio.gather(*(files.set(key, bytes(VALUE_BYTES)) for key in keys))

        await asyncio.gather(*map(write, range(3)))
        return self.cluster.now - start

    def slow_down(self) -> None:
        network, slow = self.cluster._world.network, NodeId(self.slow)
        for link in network.links_of(slow):
            network.change_link(link, capacity_bytes_s=self.scenario.line_bytes_s)
        self.cluster._disks[slow].delay_seconds = self.scenario.disk_seconds

    def kill(self, node: int) -> None:
        self.holders.pop(node).cancel()
        self.members.kill(node)

    async def run(self) -> None:
        self.holders = {node: asyncio.create_task(self.hold(node)) for node in self.cores}
        await asyncio.sleep(2)
        try:
            await self.disturb()
            await asyncio.sleep(10)
            lost = [node for node, task in self.holders.items() if task.done()]
            assert not lost, f"lock lost on nodes {lost}; the slow one is {self.slow}"
            assert self.primary not in self.holders or self.cores[self.primary].is_primary
        finally:
            for task in self.holders.values():
                task.cancel()
            await asyncio.gather(*self.holders.values(), return_exceptions=True)

    async def disturb(self) -> None:
        if (event := self.scenario.event) in ("fast backup dies", "relayed"):
            self.slow_down()  # commits now depend on the slow member, but locks must be kept
            if event == "fast backup dies":
                self.kill(self.fast)
            await self.load(self.primary, 2)
            return
        healthy = await self.load(self.fast, 1)
        await asyncio.sleep(3)
        self.slow_down()
        views = self.cores[self.fast].counters["view_changes"]
        seconds = await self.load(self.fast, 2)
        assert seconds < 2.4 * healthy + 0.3, f"pace: {seconds:.2f} s, not {2 * healthy:.2f} s"
        if event == "view change":
            self.cores[self.slow].propose_view()
        elif event == "primary dies":
            self.kill(self.primary)
        if event == "primary dies" and self.scenario.size == 3:
            for node in [*self.holders]:  # there is no majority until the slow one has the log
                self.holders.pop(node).cancel()
            await self.load(self.fast, 1)
        else:
            may_wait = self.scenario.disk_seconds and event != "none"
            await self.write_until_caught_up(VIEW_CHANGE_SECONDS if may_wait else 0.6)
        views = self.cores[self.fast].counters["view_changes"] - views
        assert views <= (0 if event == "none" else 6), f"{views} view changes"
        snapshots = self.cores[self.slow].counters["received_snapshots"]
        assert bool(snapshots) == (event == "overrun"), f"{snapshots} snapshots"

    async def write_until_caught_up(self, seconds_max: float) -> None:
        slow, index = self.cores[self.slow], self.cores[self.fast].state.commit
        end = self.cluster.now + 120
        while not (slow.is_synced and slow.state.stored_index >= index):
            assert (start := self.cluster.now) < end, "the slow member does not catch up"
            with unisono.timeout(120):
                await (await self.members.running[self.fast].open("items", unisono.Dict)).set(1, 1)
            assert (gap := self.cluster.now - start) < seconds_max, f"pace: a gap of {gap:.2f} s"
            await asyncio.sleep(0.25)


def play(scenario: Scenario, directory: Path) -> None:
    retained_bytes_max = MIB if scenario.event == "overrun" else Tuning().retained_bytes_max
    tuning = Tuning(retained_bytes=512 * KIB, retained_bytes_max=retained_bytes_max)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(member, "ReplicaSettings", partial(ReplicaSettings, tuning=tuning))
        if scenario.event == "relayed":
            disable_direct_channel(patch)
        files = directory if scenario.disk_seconds else None
        simulate(
            lambda members: Trial(scenario, members).run(), scenario.size, files, scenario.seed
        )


def check(seed: int, directory: Path) -> Counter[str]:
    """Play the scenario for a seed."""
    random = Random(seed)
    event, line_bytes_s = random.choice(EVENTS), random.choice((250_000, 500_000, 1_000_000))
    scenario = Scenario(event, line_bytes_s, size=random.choice((3, 3, 5)), seed=seed)
    if event != "overrun" and random.random() < 0.3:
        seconds = random.uniform(0.1, 0.5 if event.endswith("dies") else 3)
        scenario = scenario._replace(line_bytes_s=0, disk_seconds=seconds)
    elif event == "relayed":
        scenario = scenario._replace(line_bytes_s=RELAYED_BYTES_S)
    play(scenario, directory)
    return Counter([event, "disks" if scenario.disk_seconds else "lines"])


@pytest.mark.long
@pytest.mark.parametrize("event", one_in(len(EVENTS), EVENTS[:-1], pytest.mark.slow))
def test_store_serves_beside_a_slow_line(event: str, tmp_path: Path) -> None:
    play(Scenario(event), tmp_path)


@pytest.mark.long
def test_link_makes_room_for_a_view_change_when_its_line_slows_down(tmp_path: Path) -> None:
    play(Scenario("view change", 500_000, seed=827936067), tmp_path)


@pytest.mark.long
def test_transfer_waits_until_the_slow_line_has_drained(tmp_path: Path) -> None:
    play(Scenario("overrun", size=5, seed=3), tmp_path)


@pytest.mark.long
def test_store_serves_beside_a_slow_disk(tmp_path: Path) -> None:
    play(Scenario(line_bytes_s=0, disk_seconds=1.5), tmp_path)


@pytest.mark.slow
def test_congested_link_does_not_move_its_backlog_to_the_ring(tmp_path: Path) -> None:
    """With this seed, the primary takes the full line for a failed path."""
    play(Scenario("view change", size=5, seed=81768908), tmp_path)


@pytest.mark.slow
def test_locks_are_kept_on_a_slow_ring_without_direct_links(tmp_path: Path) -> None:
    play(Scenario("relayed", RELAYED_BYTES_S), tmp_path)


@pytest.mark.long
def test_primary_stays_where_an_operator_has_moved_it() -> None:
    async def main(members: Members) -> None:
        async with members.connect() as client, client.lock("job"):
            assert (await client.admin.move_primary("node3")).primary == "node3"
            members.kill(1)
            await asyncio.sleep(1)
            with pytest.raises(unisono.UsageError, match="choose from node2, node3"):
                await client.admin.move_primary("node1")
            members.start(1)
            await members.wait_until_synced()
            assert (await client.admin.store_status()).primary == "node3"

    simulate(main)


@pytest.mark.long
def test_lagging_member_reports_a_broken_lock_before_it_has_the_entry() -> None:
    async def main(members: Members) -> None:
        trial = Trial(Scenario(), members)
        holder = asyncio.create_task(trial.hold(trial.slow))
        await asyncio.sleep(1)
        trial.slow_down()
        await trial.load(trial.fast, 1)
        index = trial.cores[trial.fast].state.commit
        await members.running[trial.fast].admin.break_lock(f"lock {trial.slow}")
        await asyncio.sleep(2)
        assert holder.cancelling() or holder.done()
        assert trial.cores[trial.slow].state.commit < index
        with pytest.raises(unisono.LeaseLost, match="broken"):
            await holder

    simulate(main)


@pytest.mark.long
def test_primary_renews_leases_only_for_its_own_cluster() -> None:
    async def main(members: Members) -> None:
        trial = Trial(Scenario(), members)
        state, backup = trial.cores[trial.primary].state, members.running[trial.slow]._route.member
        await asyncio.sleep(1)
        for cluster, entries in (b"another", 0), (state.cluster, 1):
            before = state.commit
            backup.driver.send_note(msgpack.encode(_RenewalRequest((b"client", 1), cluster, (1,))))
            await asyncio.sleep(0.5)
            assert state.commit - before == entries

    simulate(main)


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.parametrize("mutant", SLOW_MEMBERS, ids=lambda mutant: mutant.name)
def test_mutant_is_caught(mutant: Mutant, tmp_path: Path) -> None:
    event, symptom = SLOW_MEMBERS[mutant]
    with mutant.applied(), pytest.raises(AssertionError, match=symptom):
        play(Scenario(event), tmp_path)
