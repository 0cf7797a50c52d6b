"""Proxies and mirrors of an application's class, in clients of simulated members."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.client.remote.simulation import Members
from tests.replicated.aio.test_releases import release
from tests.replicated.classes.seats import DEVIATION, Guest, Seats, SoldOut
from unisono import Diverged, LeaseLost, Unavailable, UsageError
from unisono.replicated._client.remote.channel import Target
from unisono.replicated._client.remote.mirror import MirrorSession
from unisono.replicated._server.gateway import hosted_results
from unisono.replicated._state import class_feed, object_state, results
from unisono.testing import Cluster, Process

both_ways = pytest.mark.parametrize("is_hosted", [True, False])


def run(sim: Cluster, scenario: Callable[..., Awaitable[None]], **options: Any) -> None:
    """Start the members, and pass two clients to `scenario`."""

    async def main() -> None:
        sim.start_members(**options)
        async with unisono.connect(sim.url) as one, unisono.connect(sim.url) as two:
            await scenario(one, two)

    sim.run(main(), hours=0.1)


async def reach(cluster: unisono.Cluster, is_hosted: bool) -> Seats:
    return await (cluster.open("seats", Seats) if is_hosted else cluster.mirror("seats", Seats))


@pytest.fixture
def downloads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record the position of each image that a mirror loads."""
    positions: list[int] = []
    download = MirrorSession._download

    async def record(session: MirrorSession, lineage: int, image: bytes, position: int) -> None:
        positions.append(position)
        await download(session, lineage, image, position)

    monkeypatch.setattr(MirrorSession, "_download", record)
    return positions


@both_ways
def test_results_and_exceptions_reach_the_caller(is_hosted: bool) -> None:
    async def scenario(*clients: unisono.Cluster) -> None:
        one, two = await asyncio.gather(*(reach(each, is_hosted) for each in clients))
        assert await asyncio.gather(*(one.book() for _ in range(200))) == [*range(1, 201)]
        assert await two.count() == 200
        with pytest.raises(SoldOut, match=r"^wanted 9999, but") as caught:
            await one.book(count=9_999)
        assert caught.value.free == 9_800
        assert await one.note(Guest("ann"), "x" * 400_000) == "x" * 1_200_000
        assert len(await two.find_note(guest=Guest("ann"))) == 400_000
        with pytest.raises(KeyError, match="bob"):
            await two.find_note(Guest("bob"))
        with pytest.raises(UsageError, match="outside a command"):
            await two.cheat()

    run(Cluster(1), scenario, classes=[Seats] * is_hosted)


def test_proxy_offers_only_what_the_member_hosts() -> None:
    async def scenario(one: unisono.Cluster, _: object) -> None:
        seats = await one.open("seats", Seats)
        with pytest.raises(AttributeError, match="@query"):
            seats.describe()
        for name in ("describe", "book", "__init__"):
            with pytest.raises(UsageError, match="has no query"):
                await one._session.read("class", "seats", "query", ("Seats", None, name))
        with pytest.raises(UsageError, match="does not host 'account'"):
            await one.open("account", release())
        with pytest.raises(UsageError, match="used for a Seats, not a Account"):
            await one.open("seats", release())
        await (await one.open("hits", unisono.Counter)).add()
        for open_object in (one.open, one.mirror):
            with pytest.raises(UsageError, match="built-in Counter"):
                await open_object("hits", Seats)

    run(Cluster(1), scenario, classes=[Seats])


@both_ways
def test_write_is_fenced_and_never_sent_after_its_caller_gave_up(is_hosted: bool) -> None:
    sim = Cluster(2)

    async def scenario(one: unisono.Cluster, _: object) -> None:
        seats = await reach(one, is_hosted)
        with one.fenced(7), pytest.raises(LeaseLost):
            await seats.book()
        sim.partition([1], [2])
        await asyncio.sleep(10)
        with unisono.timeout(1), pytest.raises(Unavailable):
            await seats.book()
        with unisono.timeout(1), pytest.raises(Unavailable):
            await seats.count()
        asyncio.ensure_future(seats.book()).cancel()
        sim.heal()
        assert await seats.book() == 1

    run(sim, scenario, classes=[Seats] * is_hosted)


@pytest.mark.long
@pytest.mark.parametrize(("is_hosted", "seed"), [(True, 1), (False, 2)])
def test_each_call_runs_once_while_members_crash(
    is_hosted: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Images replace the history so often that mirrors get some results with an image."""
    monkeypatch.setattr(object_state, "HISTORY_BYTES_MIN", 3_000)
    monkeypatch.setattr(class_feed, "PAGE_BYTES", 100)
    sim = Cluster(3, seed=seed)

    async def scenario(*clients: unisono.Cluster) -> None:
        objects = [await reach(each, is_hosted) for each in clients]
        numbers: list[int] = []
        for node in sim.nodes:
            calls = asyncio.gather(*(each.book() for each in objects for _ in range(150)))
            await asyncio.sleep(0.0005 * (seed % 8 + node))
            sim.start_members(node)[node].kill()
            numbers += await calls
            sim.start_members(node)
            await asyncio.sleep(1)
        assert sorted(numbers) == [*range(1, 901)]
        assert [await each.count() for each in objects] == [900, 900]

    run(sim, scenario, classes=[Seats] * is_hosted, data_dir=tmp_path)


@pytest.mark.parametrize("classes", [[Seats], []])
def test_diverged_host_does_not_answer_until_it_is_rebuilt(classes: list[Any]) -> None:
    sim = Cluster(3)

    async def serve(instance: Process) -> None:
        DEVIATION.set(instance.node == 1)
        async with instance.member(classes=classes, serve=["0.0.0.0:7000"]) as member:
            if not classes:
                await member.open("seats", Seats)
            await asyncio.sleep(60)

    async def main() -> None:
        for node in sim.nodes:
            sim.spawn(node, serve)
        async with unisono.connect("tls://node1:7000") as cluster:
            seats = await cluster.open("seats", Seats)
            await asyncio.sleep(1)
            await seats.book()
            assert await seats.book(0) == 1
            assert await seats.count() == 1
            assert 'event="object_failures"} 1' in await cluster.admin.metrics()
            mirror = await cluster.mirror("seats", Seats)  # its commands await no ballot
            await asyncio.sleep(1)
            await mirror.book()
            await asyncio.sleep(0.02)  # the next regular ballot is not due yet
            await mirror.book(0)
            with pytest.raises(Diverged):
                await seats.count()
            assert await seats.count() == 2

    sim.run(main(), hours=0.1)


@pytest.mark.long
def test_isolated_mirror_raises_and_then_resumes_without_an_image(downloads: list[int]) -> None:
    sim = Cluster(2)
    url = "tls://node1:7000"

    async def follow(_: Process) -> None:
        async with unisono.connect(url) as cluster:
            seats = await cluster.mirror("seats", Seats, max_staleness=2)
            lenient = await cluster.mirror("seats", Seats, max_staleness=None)
            describe, changes = seats.describe, seats.changes()
            await asyncio.sleep(5)
            assert describe() == "0 sold"
            sim.partition([1], [2])
            downloads.clear()
            await asyncio.sleep(2.01)
            for read in (describe, lambda: seats.sold, lambda: len(seats)):
                with pytest.raises(Unavailable, match="more than 2 s out of date"):
                    read()
            assert lenient.sold == 0
            assert await seats.until(lambda: seats.sold) == 3
            assert (await anext(changes)).arguments == (3,)
            assert await seats.book() == 4
            assert await seats.count() == 4
            assert not downloads

    async def main() -> None:
        sim.start_members(1, voters=1)
        async with unisono.connect(url) as cluster:
            seats = await cluster.mirror("seats", Seats)
            follower = sim.spawn(2, follow)
            await asyncio.sleep(35)  # the follower's session ends
            await seats.book(3)
            sim.heal()
            await follower.wait()

    sim.run(main(), hours=0.1)


def test_mirror_has_to_catch_up_inside_a_lock(tmp_path: Path) -> None:
    async def scenario(one: unisono.Cluster, two: unisono.Cluster) -> None:
        ours, theirs = await reach(one, False), await reach(two, False)
        for sold in (1, 2):
            await theirs.book()
            async with one.lock("seats"):
                with pytest.raises(UsageError, match="latest"):
                    ours.describe()
                assert (await ours.latest()).sold == sold

    run(Cluster(1), scenario, data_dir=tmp_path)


@both_ways
def test_object_starts_again_after_the_cluster_has_lost_it(is_hosted: bool) -> None:
    sim = Cluster(1)

    async def scenario(one: unisono.Cluster, _: object) -> None:
        seats = await reach(one, is_hosted)
        await seats.book(5)
        await sim.stop_member(1)
        sim.start_members()
        assert await seats.count() == 0
        assert await asyncio.gather(*(seats.book() for _ in range(70))) == [*range(1, 71)]

    run(sim, scenario, classes=[Seats] * is_hosted)


def test_dead_mirror_holds_back_a_new_command_only_until_its_lease_ends() -> None:
    sim = Cluster(2)
    url = "tls://node1:7000"

    async def follow(_: Process) -> None:
        async with unisono.connect(url) as cluster:
            await cluster.mirror("account", release())
            await asyncio.sleep(600)

    async def main() -> None:
        sim.start_members(1, voters=1)
        sim.spawn(2, follow)
        await asyncio.sleep(1)
        async with unisono.connect(url) as cluster:
            account = await cluster.mirror("account", release(can_withdraw=True))
            with pytest.raises(UsageError, match="not available in all"):
                await account.withdraw(1)
            sim.partition([1], [2])
            await asyncio.sleep(25)
            await account.withdraw(1)

    sim.run(main(), hours=0.1)


def test_closed_mirror_leaves_an_image_for_the_next_version() -> None:
    async def scenario(one: unisono.Cluster, two: unisono.Cluster) -> None:
        new = release(version=2, has_memo=True)
        async with await one.mirror("account", release(version=1)) as account:
            await account.deposit(5)
            with pytest.raises(UsageError, match="uses version 1"):
                await two.mirror("account", new)
        assert (await two.mirror("account", new)).balance == 5

    run(Cluster(1), scenario)


def test_diverged_mirror_fails_alone_and_is_repaired_by_reopening() -> None:
    async def scenario(one: unisono.Cluster, two: unisono.Cluster) -> None:
        odd = await one.mirror("account", release(fee=1))
        account = await two.open("account", release())
        await account.deposit(5)
        with pytest.raises(Diverged, match=r"deposit\(5\)"):
            await odd.latest()
        assert (await one.mirror("account", release(fee=1))).balance == 5

    run(Cluster(1), scenario, classes=[release()])


@pytest.mark.parametrize("has_other_host", [True, False])
def test_proxy_command_is_logged_only_by_a_host(has_other_host: bool) -> None:
    sim = Cluster(3)
    members = Members(sim)

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        for node in (1, 3) if has_other_host else (1,):
            await members.nodes[node].open("seats", Seats)
        client = unisono.connect(members.url)
        client._session.core.roster.addresses.sort()
        client._session.core.channel.target = Target(members.addresses[0])
        async with client:
            seats = await client.open("seats", Seats)
            members.kill(1)
            await asyncio.sleep(20)
            while client._session.address != members.addresses[1]:
                client._session.step(client._session.core.channel.on_failure, OSError())
            if has_other_host:
                assert await asyncio.gather(seats.book(), seats.book()) == [1, 2]
            else:
                with pytest.raises(Unavailable, match="does not host"):
                    await seats.book()
                assert await (await client.mirror("seats", Seats)).book() == 1

    sim.run(main(), hours=0.1)


class Blobs(unisono.Replicated):
    @unisono.command
    def create(self, size: int) -> bytes:
        return bytes(size)


@both_ways
@pytest.mark.parametrize("is_embedded", [True, False])
def test_concurrent_calls_get_their_large_results(
    is_hosted: bool, is_embedded: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each batch exceeds a reply, and makes the object discard the results of the one before."""
    for module in (results, hosted_results):
        monkeypatch.setattr(module, "RESULT_BYTES_MAX", 20_000)
    monkeypatch.setattr(hosted_results, "PART_BYTES", 9_000)
    sim, sizes = Cluster(1), range(1_000, 1_600)

    async def scenario(one: unisono.Cluster, _: object = None) -> None:
        blobs = await (one.open("blobs", Blobs) if is_hosted else one.mirror("blobs", Blobs))
        assert [*map(len, await asyncio.gather(*map(blobs.create, sizes)))] == [*sizes]
        assert not one._session.core.writer.retained
        if is_hosted:
            with pytest.raises(unisono.UnisonoError, match="has been executed") as caught:
                await blobs.create(20_001)
            assert not isinstance(caught.value, unisono.CommitUnknown)

    async def embed() -> None:
        async with sim.member(1) as member:
            await scenario(member)

    if is_embedded:
        sim.run(embed(), hours=0.1)
    else:
        run(sim, scenario, classes=[Blobs] * is_hosted)


@pytest.mark.parametrize("restarts", [True, False])
def test_partly_answered_write_continues_on_a_new_connection(
    restarts: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hosted_results, "PART_BYTES", 1)
    sim = Cluster(1)

    async def scenario(one: unisono.Cluster, _: object) -> None:
        blobs = await one.open("blobs", Blobs)
        calls = [asyncio.ensure_future(blobs.create(size)) for size in range(20)]
        await calls[5]
        assert not calls[-1].done()
        if restarts:
            sim.start_members(1)[1].kill()
            sim.start_members(1)
        else:
            sim.break_client_connections()
        assert [*map(len, await asyncio.gather(*calls))] == [*range(20)]

    run(sim, scenario, classes=[Blobs], data_dir=tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_results_that_await_a_ballot_survive_restarts_and_deletion(
    seed: int, tmp_path: Path
) -> None:
    sim = Cluster(3, seed=seed)

    async def scenario(client: unisono.Cluster, _other: unisono.Cluster) -> None:
        seats = await client.open("seats", Seats)
        numbers: list[int] = []

        async def book() -> None:
            numbers.extend([await seats.book() for _ in range(10)])

        for node in sim.nodes:
            calls = asyncio.gather(book(), book())
            await asyncio.sleep(0.003 * (seed + node))
            await sim.stop_member(node)
            await calls
            sim.start_members(node)
            await asyncio.sleep(1)
        assert sorted(numbers) == [*range(1, 61)]
        assert [*await asyncio.gather(seats.book(), client.delete("seats"))] == [61, True]

    run(sim, scenario, classes=[Seats], data_dir=tmp_path)
