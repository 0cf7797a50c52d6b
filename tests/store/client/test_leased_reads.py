"""Which reads use the primary's lease, and what that costs a failover."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import unisono
from tests.store.support.simulated_members import Members
from unisono import Counter, Dict, UsageError
from unisono._base.levels import Levels
from unisono.replication.protocol.replica import ReplicaCore
from unisono.store.server import member
from unisono.testing import Cluster

Scenario = Callable[["Site"], Awaitable[None]]


class Site:
    """Three members, of which the clients know only the primary unless they ask for a backup."""

    def __init__(self) -> None:
        self.cluster = Cluster(3)
        self.members = Members(self.cluster)
        self.primary = self.backup = 0

    def core(self, node: int) -> ReplicaCore:
        return self.members.gateways[node].member.driver.core

    def connect(self, node: int = 0, query: str = "?reads=leased", **options: Any) -> Any:
        address = self.members.addresses[(node or self.primary) - 1]
        return unisono.connect(f"tls://{address}{query}", **options)

    async def count_leased(self, read: Callable[[], Awaitable[object]], node: int = 0) -> int:
        """Read five times in a row, and return how many of the reads have used the lease."""
        counters = self.core(node or self.primary).counters
        before = counters["leased_reads"]
        for _ in range(5):
            await read()
        return counters["leased_reads"] - before

    def run(self, scenario: Scenario) -> None:
        async def main() -> None:
            self.members.start()
            await self.members.wait_until_synced()
            self.backup, _, self.primary = sorted((1, 2, 3), key=lambda n: self.core(n).is_primary)
            await scenario(self)

        self.cluster.run(main(), hours=0.1)


def test_reads_and_writes_renew_the_lease_and_idleness_ends_it() -> None:
    async def scenario(site: Site) -> None:
        async with site.connect() as client:
            visits = await client.open("visits", Counter)
            await asyncio.sleep(1)
            assert await site.count_leased(visits.get) == 4
            await asyncio.sleep(1)
            await visits.add()
            assert await site.count_leased(visits.get) == 5
            await asyncio.sleep(0.09)
            assert await site.count_leased(visits.get) == 4

    Site().run(scenario)


@pytest.mark.parametrize(
    ("query", "options", "leased"),
    [
        ("", {}, 0),
        ("", {"reads": "leased"}, 5),
        ("?reads=leased", {"reads": "linearizable"}, 0),
    ],
)
def test_lease_is_an_option(query: str, options: dict[str, str], leased: int) -> None:
    async def scenario(site: Site) -> None:
        async with site.connect(query=query, **options) as client:
            await (visits := await client.open("visits", Counter)).add()
            assert await site.count_leased(visits.get) == leased

    Site().run(scenario)


def test_unknown_mode_is_refused() -> None:
    with pytest.raises(UsageError, match="expected 'linearizable' or 'leased'"):
        unisono.connect("unix:member.sock?reads=stale")


def test_locks_and_their_holders_never_use_the_lease() -> None:
    async def scenario(site: Site) -> None:
        async with site.connect() as client:
            plain, lock = await client.open("visits", Counter), client.lock("job")
            held = await lock.acquire()
            fenced = await held.open("visits", Counter)
            for read in (fenced.get, held.check, lock.holders, client.ready, client.admin.locks):
                assert not await site.count_leased(read)
            assert await site.count_leased(plain.get)
            async with client.lock("other"):
                assert not await site.count_leased(plain.get)

    Site().run(scenario)


def test_ordinary_read_does_not_share_the_lease_of_another() -> None:
    async def scenario(site: Site) -> None:
        async with site.connect() as client:
            await (visits := await client.open("visits", Counter)).add()
            site.cluster.partition([site.primary], [*{1, 2, 3} - {site.primary}])
            leased, ordinary = visits.get(), asyncio.create_task(client.lock("a").holders())
            await asyncio.sleep(1)
            assert (leased.result(), ordinary.done()) == (1, False)
            ordinary.cancel()
            with pytest.raises(unisono.Unavailable), unisono.timeout(1):
                await visits.get()

    Site().run(scenario)


def test_backup_takes_the_ordinary_path() -> None:
    async def scenario(site: Site) -> None:
        async with site.connect(site.backup) as client:
            await (visits := await client.open("visits", Counter)).add()
            assert not await site.count_leased(visits.get, site.backup)

    Site().run(scenario)


def test_nothing_changes_below_the_level(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(site: Site) -> None:
        async with site.connect() as client:
            await (visits := await client.open("visits", Counter)).add()
            assert not await site.count_leased(visits.get)
            assert not site.core(site.primary).read_leased(print)
            assert type(client._session.status).__name__ == "Status", "level 4 has no other"

    monkeypatch.setattr(member, "LEVELS", Levels(4, 4))
    Site().run(scenario)


def test_leased_read_sees_a_write_that_a_backup_has_answered() -> None:
    async def scenario(site: Site) -> None:
        async with site.connect() as reader, site.connect(site.backup) as writer:
            ours, theirs = [await each.open("keys", Dict) for each in (reader, writer)]
            for number in range(20):
                await theirs.set("a", number)
                assert await ours.get("a") == number
            assert site.core(site.primary).counters["leased_reads"] >= 19

    Site().run(scenario)
