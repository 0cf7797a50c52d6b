"""Upgrades and rollbacks under load, with a next release that also supports format level 4."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

import unisono
from tests.store.server.admin.fleet import Fleet, simulate
from tests.store.support.simulated_members import Members
from unisono import ClusterError, Counter, CsError, Dict, Queue, StorageError, UsageError, admin
from unisono._base.levels import Levels
from unisono.replication.admin import propose
from unisono.replication.protocol.configuration import Reconfiguration
from unisono.replication.protocol.settings import ReplicaSettings
from unisono.replication.storage import records
from unisono.store.client.remote import channel
from unisono.store.server import member
from unisono.store.server.admin import offline
from unisono.store.wire.calls import QueryType
from unisono.testing import Cluster

OLD, NEXT, LATER = "1.0", "2.0", "3.0"
LEVELS = {OLD: Levels(3, 3), NEXT: Levels(3, 4), LATER: Levels(4, 5)}
PAUSE = 0.1

Install = Callable[[str], None]


class NextDictCalls:
    kind = "Dict"
    later = QueryType()


@pytest.fixture
def install(monkeypatch: pytest.MonkeyPatch) -> Install:
    """Return a function that sets the release of the members and clients that start next."""

    def set_release(release: str) -> None:
        for module in (offline, records, member, channel):
            monkeypatch.setattr(module, "LEVELS", LEVELS[release])
        monkeypatch.setattr(channel, "VERSION", release)
        monkeypatch.setattr(member, "ReplicaSettings", partial(ReplicaSettings, release=release))

    set_release(OLD)
    return set_release


async def restart(fleet: Fleet, *numbers: int) -> None:
    for number in numbers:
        await fleet.stop(number)
        await fleet.start(number)
    await fleet.check()


async def versions(fleet: Fleet, number: int) -> tuple[int, list[str]]:
    status = await fleet[number].store_status()
    return status.level, [each.release for each in status.members]


def read_files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


async def expect_refusal(cluster: Cluster, number: int, data_dir: Path | None, text: str) -> None:
    with pytest.raises(StorageError, match=text):
        async with cluster.member(number, data_dir=data_dir, voters=3) as node:
            await node.ready()


@pytest.mark.long
@pytest.mark.parametrize("is_durable", [pytest.param(False, marks=pytest.mark.slow), True])
def test_members_roll_back_until_the_level_is_raised(
    install: Install, tmp_path: Path, is_durable: bool
) -> None:
    async def scenario(_: Cluster, fleet: Fleet) -> None:
        await fleet.start(1, 2, 3)
        for release in (NEXT, OLD, NEXT):
            install(release)
            await restart(fleet, 1, 2, 3)
            assert await versions(fleet, 1) == (3, [release] * 3)
        assert (await fleet[2].raise_level()).level == 4
        assert (await fleet[3].raise_level()).level == 4
        await restart(fleet, 3)
        assert await versions(fleet, 3) == (4, [NEXT] * 3)

    simulate(3, scenario, data_dir=lambda n: tmp_path / str(n) if is_durable else None, pause=PAUSE)


@pytest.mark.long
def test_level_waits_for_old_and_absent_voters(install: Install) -> None:
    async def scenario(_: Cluster, fleet: Fleet) -> None:
        await fleet.start(1, 2, 3)
        install(NEXT)
        await restart(fleet, 1, 2)
        with pytest.raises(UsageError, match=r"from 3 to 4: node3 runs release 1\.0"):
            await fleet[1].raise_level()
        await fleet.stop(3)
        await fleet.wait_for_writes()
        with pytest.raises(UsageError, match="node3 is not running"):
            await fleet[1].raise_level()
        assert await versions(fleet, 1) == (3, [NEXT, NEXT, ""])
        await fleet[1].remove_member("node3")
        assert (await fleet[1].raise_level()).level == 4
        await fleet.check()

    simulate(3, scenario, pause=PAUSE)


@pytest.mark.long
def test_old_release_is_refused_while_the_others_keep_writing(
    install: Install, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(cluster: Cluster, fleet: Fleet) -> None:
        install(NEXT)
        await fleet.start(1, 2, 3)
        assert await versions(fleet, 1) == (4, [NEXT] * 3)
        await fleet[1].backup(tmp_path / "backup")
        await fleet.stop(3)
        install(OLD)
        files = read_files(tmp_path / "3")
        by_file = r"\(release [\w.]+\) uses format level 4, but this process .* supports level 3"
        await expect_refusal(cluster, 3, tmp_path / "3", by_file)
        with pytest.raises(StorageError, match=by_file):
            admin.force_new_cluster(tmp_path / "3")
        with pytest.raises(StorageError, match=by_file):
            admin.restore_backup(tmp_path / "backup", tmp_path / "restored")
        assert read_files(tmp_path / "3") == files
        assert not (tmp_path / "restored").exists()
        by_peers = r"node3 \(release 1.0\) supports format level 3, .* \(release 2.0\) uses level 4"
        await expect_refusal(cluster, 3, tmp_path / "empty", by_peers)
        assert admin.inspect_store(tmp_path / "empty").status.last_index == 0
        await fleet.check()
        assert "Ignoring another replica: version mismatch: member node3" in caplog.text

    simulate(3, scenario, data_dir=lambda number: tmp_path / str(number), pause=PAUSE)


@pytest.mark.long
def test_release_cannot_be_skipped(install: Install, tmp_path: Path) -> None:
    async def scenario(cluster: Cluster, fleet: Fleet) -> None:
        await fleet.start(1, 2, 3)
        await fleet.stop(3)
        admin.backup_store(tmp_path / "3", tmp_path / "backup")
        install(LATER)
        files = read_files(tmp_path / "3")
        text = r"\(release 1.0\) uses format level 3, .* level 4 to 5. .* Run the previous release"
        await expect_refusal(cluster, 3, tmp_path / "3", text)
        with pytest.raises(StorageError, match=text):
            admin.force_new_cluster(tmp_path / "3")
        with pytest.raises(StorageError, match=text):
            admin.restore_backup(tmp_path / "backup", tmp_path / "restored")
        assert read_files(tmp_path / "3") == files
        assert not (tmp_path / "restored").exists()
        await expect_refusal(cluster, 3, None, "supports format level 4 to 5, .* uses level 3")
        await fleet.check()

    simulate(3, scenario, data_dir=lambda number: tmp_path / str(number), pause=PAUSE)


@pytest.mark.long
def test_clients_of_both_releases_work_until_the_level_is_raised(install: Install) -> None:
    cluster = Cluster(3)
    members = Members(cluster)

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        async with unisono.connect(members.url) as old:
            visits = await old.open("visits", Counter)
            install(NEXT)
            async with unisono.connect(members.url) as new:
                same = await new.open("visits", Counter)
                for number in cluster.nodes:
                    calls = visits.add(), same.add()
                    members.kill(number)
                    members.start(number)
                    await asyncio.gather(*calls)
                    await members.wait_until_synced()
                assert await visits.add() == 7
                store = members.nodes[1].admin
                with pytest.raises(UsageError, match=r"clients that lack it \(1\), .* release 1.0"):
                    await store.raise_level()
                await old.close()
                assert (await store.raise_level()).level == 4
                assert await same.add() == 8
        install(OLD)
        with pytest.raises(ClusterError, match=r"level 4, .* \(release 1.0\) supports level 3"):
            await unisono.connect(members.url).__aenter__()

    cluster.run(main())


def test_calls_with_a_key_wait_for_level_5(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(1)
    members = Members(cluster)

    async def main() -> None:
        with monkeypatch.context() as patch:
            patch.setattr(member, "LEVELS", Levels(4, 4))
            members.start()
            await members.wait_until_synced()
        async with unisono.connect(members.url) as client:
            jobs, items = await client.open("jobs", Queue), await client.open("items", Dict)
            events = await items.watch(key=1)
            await items.set(1, "one")
            with pytest.raises(UsageError, match=r"put_with_key .* raise-level"):
                await jobs.put("job", key=1)
            with pytest.raises(UsageError, match=r"needs format level 5, .* 4: .* raise-level"):
                await anext(events)
            with pytest.raises(UsageError, match=r"no query Dict.later: check its release"):
                await client._session.read(NextDictCalls.later, "items", ())
            driver = members.gateways[1].member.driver
            driver.core.settings = replace(driver.core.settings, levels=Levels(4, 5))
            driver.core.state._settings = driver.core.settings
            await members.nodes[1].admin.raise_level()
            assert (await jobs.put("job", key=1)).is_new
            assert (await anext(events)).value == "one"

    cluster.run(main())


def test_client_that_is_overtaken_by_a_raise_stops_with_the_reason(install: Install) -> None:
    """It has connected between the check for old clients and the view change."""
    cluster = Cluster(1)
    members = Members(cluster)

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        async with unisono.connect(members.url) as old:
            visits = await old.open("visits", Counter)
            driver = members.gateways[1].member.driver
            driver.core.settings = replace(driver.core.settings, levels=LEVELS[NEXT])
            driver.core.state._settings = driver.core.settings
            await propose(driver, Reconfiguration(level=4))
            with pytest.raises(ClusterError, match="uses format level 4") as refusal:
                await visits.get()
            assert refusal.value.code is CsError.VERSION

    cluster.run(main())
