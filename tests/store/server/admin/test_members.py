"""Listing and changing the voters, on simulated nodes under continuous load."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

import unisono
from tests.store.server.admin.fleet import Fleet, grow_and_shrink, simulate
from unisono import Admin, Unavailable, UsageError
from unisono.replication.admin import _check_candidate
from unisono.testing import Cluster, Process


async def roles(admin: Admin) -> list[str]:
    members = (await admin.store_status()).members
    return [f"{each.name} {each.role} {each.state}" for each in members]


@pytest.mark.long
@pytest.mark.parametrize("has_files", [False, True])
def test_three_to_five_to_three_loses_no_write(tmp_path: Path, has_files: bool) -> None:
    simulate(
        5,
        lambda _, fleet: grow_and_shrink(fleet, "node{}".format),
        data_dir=lambda number: tmp_path / str(number) if has_files else None,
        pause=0.05,
    )


def test_status_explains_why_there_is_no_majority() -> None:
    async def scenario(_: Cluster, fleet: Fleet) -> None:
        await fleet.start(1, wait=False)
        status = await fleet[1].store_status()
        assert (status.cluster, status.is_available, status.voters) == ("", False, ())
        assert "needs all 3 members" in status.reason
        await fleet.start(2, 3)
        before = await fleet[1].store_status()
        assert (before.is_available, before.reason, len(before.cluster)) == (True, "", 32)
        await fleet.stop(2, 3)
        await asyncio.sleep(1)
        status = await fleet[1].store_status()
        assert (status.cluster, status.is_available) == (before.cluster, False)
        assert "missing: node2, node3" in status.reason
        expected = ["node1 voter present", "node2 voter absent", "node3 voter absent"]
        assert await roles(fleet[1]) == expected
        with pytest.raises(
            unisono.CommitUnknown, match="change the voters within 1 s: no majority"
        ):
            await fleet[1].remove_member("node3", timeout=1)
        with pytest.raises(Unavailable, match="no majority"):
            await fleet[1].objects(timeout=1)

    simulate(3, scenario)


@pytest.mark.long
def test_member_with_a_full_disk_is_reported_as_lagging(tmp_path: Path) -> None:
    async def scenario(cluster: Cluster, fleet: Fleet) -> None:
        third = asyncio.get_running_loop().create_future()

        async def serve(instance: Process) -> None:
            async with instance.member(data_dir=tmp_path / "3") as node:
                third.set_result(node.admin)
                await asyncio.Future()

        cluster.spawn(3, serve)
        await fleet.start(1, 2)
        cluster.fill_disk(3)
        await fleet.wait_for_writes()
        assert (await roles(fleet[1]))[2] == "node3 voter lagging"
        assert (await roles(await third))[2] == "node3 voter lagging"
        assert "No space left" in (await third.result().store_status()).reason
        with pytest.raises(UsageError, match="no working majority"):
            await fleet[1].remove_member("node2")

    simulate(3, scenario, data_dir=lambda number: tmp_path / str(number))


def test_removal_survives_an_immediate_power_cut(tmp_path: Path) -> None:
    cluster = Cluster(2)

    async def serve(instance: Process, number: int, started: asyncio.Queue[Admin]) -> None:
        async with instance.member(data_dir=tmp_path / str(number), timeout=None) as node:
            started.put_nowait(node.admin)
            await asyncio.Future()

    async def scenario() -> None:
        started = asyncio.Queue[Admin]()
        cluster.spawn(1, serve, 1, started)
        cluster.spawn(2, serve, 2, asyncio.Queue[Admin]())
        await (await started.get()).remove_member("node2")
        cluster.power_off(1)
        cluster.power_off(2)
        cluster.start(1)
        cluster.spawn(1, serve, 1, started)
        await asyncio.sleep(10)
        status = await started.get_nowait().store_status()
        assert (status.voters, status.reason) == (("node1",), "")

    cluster.run(scenario())


@pytest.mark.long
def test_removed_member_is_promoted_only_on_request() -> None:
    async def scenario(_: Cluster, fleet: Fleet) -> None:
        await fleet.start(1, 2, 3)
        await fleet.start(4)
        status = await fleet[1].replace_member("node3", "node4")
        assert (status.voters, status.removed) == (("node1", "node2", "node4"), ("node3",))
        await fleet.stop(2, 3)
        await fleet.start(3)  # with a new ID
        assert await roles(fleet[1]) == [
            "node1 voter present",
            "node2 voter absent",
            "node4 voter present",
            "node3 removed present",
        ]
        status = await fleet[1].replace_member("node2", "node3")
        assert (status.voters, status.removed) == (("node1", "node3", "node4"), ("node2",))
        await fleet.check()

    simulate(4, scenario)


def test_removal_outlasts_a_change_of_the_configured_size() -> None:
    """Once member 1 is removed, all remaining voters are configured with the larger size."""

    async def scenario(_: Cluster, fleet: Fleet) -> None:
        await fleet.start(1)
        await fleet.start(2)
        await fleet[1].replace_member("node1", "node2")
        await fleet.start(3)
        status = await fleet[2].store_status()
        assert (status.size, status.voters) == (3, ("node2", "node3"))

    simulate(3, scenario, voters=lambda number: 1 if number == 1 else 3)


@pytest.mark.long
def test_replacement_that_happened_automatically_succeeds() -> None:
    async def scenario(_: Cluster, fleet: Fleet) -> None:
        await fleet.start(1, 2, 3)
        await fleet.stop(3)
        await fleet.start(4)
        assert (await fleet[1].store_status()).voters == ("node1", "node2", "node4")
        assert (await fleet[1].replace_member("node3", "node4")).removed == ("node3",)

    simulate(4, scenario)


@pytest.mark.long
def test_invalid_changes_are_refused() -> None:
    async def scenario(_: Cluster, fleet: Fleet) -> None:
        await fleet.start(1, 2, 3)
        await fleet.stop(3)
        await fleet.wait_for_writes()
        admin = fleet[1]
        before = await admin.store_status()
        for call, message in [
            (lambda: admin.add_member("node9"), r"no member named node9 .*: none\)"),
            (lambda: admin.add_member("node9", timeout=2), "no member named node9"),
            (lambda: admin.add_member("node1", timeout=0), "timeout must be positive"),
            (lambda: admin.remove_member("node9"), "node9 is not a member; the members are node1"),
            (lambda: admin.remove_member("node2"), "no working majority: 1 of 2 .* node3$"),
            (lambda: admin.replace_member("node3", "node3"), "with itself"),
            (lambda: admin.replace_member("node3", "node2"), "node2 is already a voter"),
        ]:
            with pytest.raises(UsageError, match=message):
                await call()
        # Only an AIS daemon can be a spare without a disk.
        spare = replace(before.members[0], name="node4", role="spare", is_durable=False)
        with pytest.raises(UsageError, match="restart it with its state on disk"):
            _check_candidate("node4", replace(before, members=(*before.members, spare)))
        after = await admin.store_status()
        assert (after.view, after.members) == (before.view, before.members)
        await admin.remove_member("node3")
        await admin.remove_member("node2")
        with pytest.raises(UsageError, match="the only voter"):
            await admin.remove_member("node1")

    simulate(3, scenario)


@pytest.mark.long
def test_cancelled_change_is_not_proposed_again() -> None:
    async def scenario(cluster: Cluster, fleet: Fleet) -> None:
        await fleet.start(1, 2, 3)
        core = fleet.nodes[1]._route.member.driver.core
        change = asyncio.create_task(fleet[1].remove_member("node3"))
        while core.reconfiguration is None:
            await asyncio.sleep(0)
        cluster.partition([1], [2, 3])
        change.cancel()
        await asyncio.sleep(10)
        cluster.heal()
        await fleet.check()
        core.propose_view()
        await fleet.check()
        assert len((await fleet[1].store_status()).voters) == 3

    simulate(3, scenario)


@pytest.mark.long
def test_new_machine_and_stale_member_wait_for_the_committed_write(tmp_path: Path) -> None:
    """Member 3 misses writes and member 1 dies, so only member 2 has them."""

    async def scenario(_: Cluster, fleet: Fleet) -> None:
        await fleet.start(1, 2, 3)
        await fleet.stop(3)
        await fleet.wait_for_writes()
        await fleet.stop(1, 2)
        acknowledged = len(fleet.acknowledged)
        await fleet.start(3, 4, wait=False)
        await asyncio.sleep(15)
        assert "no majority" in (await fleet[4].store_status()).reason
        assert len(fleet.acknowledged) == acknowledged
        await fleet.start(2)
        await fleet.check()
        assert (await fleet[4].store_status()).voters == ("node2", "node3", "node4")

    simulate(4, scenario, data_dir=lambda number: tmp_path / str(number))
