"""The data that a release of format level 1 has recorded is carried over to level 2."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from msgspec import convert, msgpack

import unisono
from tests.replicated.core.test_catalog import Replica
from tests.replicated.formats.recorder import CONTENTS, apply_entry, read_samples
from tests.replicated.protocol.builders import report
from tests.replicated.protocol.test_view_change import THREE, decide, start
from unisono import admin
from unisono._base.levels import Levels
from unisono.replicated._log.protocol.configuration import Configuration
from unisono.replicated._log.protocol.log import Entry, ViewRecord
from unisono.replicated._log.protocol.planning import Blocked
from unisono.replicated._log.storage.maintenance import read_logs
from unisono.replicated._state.catalog import Catalog
from unisono.replicated._state.level1.clients import Level1Clients
from unisono.testing import Cluster


@pytest.fixture(scope="module")
def samples() -> dict[str, Any]:
    return read_samples(1)


def carry_over(catalog: Catalog, index: int) -> list[bytes]:
    configuration = Configuration(b"c", (), 1, 1, False, catalog.token_base, level=2)
    catalog.start_view(index, ViewRecord(index, configuration, (), (), is_forced=False))
    return [*catalog.snapshot()]


def test_log_and_snapshot_are_converted_to_the_same_state(samples: dict[str, Any]) -> None:
    """Members have checkpointed at different positions. The quota must agree along the way."""
    for entries, digests, snapshot in samples["histories"]:
        sizes = {int(each.split(":")[0]): int(each.split()[2]) for each in digests}
        log, replayed, restored = convert(entries, list[Entry]), Replica(), Replica()
        for entry in log:
            apply_entry(replayed.catalog, entry)
            if entry.index in sizes:
                assert replayed.catalog.used_bytes == sizes[entry.index]
            if entry.index == len(log) // 2:
                replayed.restore([*replayed.catalog.snapshot()])
        restored.restore(snapshot)
        token, index = restored.catalog._level1._token, log[-1].index + 1
        assert carry_over(replayed.catalog, index) == carry_over(restored.catalog, index)
        assert replayed.catalog.bequest is not None
        assert replayed.catalog.bequest.token >= token > 0


def test_backup_is_restored(samples: dict[str, Any], tmp_path: Path) -> None:
    (tmp_path / "backup").write_bytes(samples["files"]["backup"])
    admin.restore_backup(tmp_path / "backup", tmp_path / "data")
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.member(1, data_dir=tmp_path / "data") as member:
            assert await (await member.open("counter", unisono.Counter)).add() == 6
            async with (await member.open("queue", unisono.Queue)).reserve() as job:
                assert [job.value] == CONTENTS["queue"]
            assert (await member.admin.store_status()).level == 2
            assert not await member.lock("lock").acquire(wait=False)
        async with cluster.member(1, data_dir=tmp_path / "data") as member, member.lock("lock"):
            keys = await member.open("keys", unisono.Dict)
            assert (await keys.get("count"), await keys.get("new")) == (4, 4)
            assert await keys.revision() < (await keys.set("count", 5) or 0)
            await asyncio.sleep(215)  # a restore lets each timer run once more
            assert await keys.get("new") is None

    cluster.run(main())


def test_member_without_a_majority_leaves_the_log_as_it_is(
    samples: dict[str, Any], tmp_path: Path
) -> None:
    """Its own snapshot would lack the lock table, which the previous release needs."""
    for name, data in samples["files"].items():
        (tmp_path / name).write_bytes(data)
    cluster = Cluster(3)

    def read_log() -> list[object]:
        return [(each.snapshot, [*each.entries]) for each in read_logs(tmp_path).values()]

    async def main() -> None:
        async with cluster.member(1, data_dir=tmp_path):
            await asyncio.sleep(0.5)

    before = read_log()
    cluster.run(main())
    assert read_log() == before


def test_level_rises_once_no_member_of_level_1_is_running() -> None:
    a, b = (report(name, THREE, levels=Levels(2, 2)) for name in "ab")
    assert start(a, b).record.configuration.level == 2
    assert isinstance(decide(a), Blocked)
    assert isinstance(blocked := decide(a, b, report("c", THREE)), Blocked)
    assert "Stop and upgrade the other members" in blocked.reason
    assert start(a, report("b", THREE), report("c", THREE)).record.configuration.level == 1


def test_subclasses_of_built_in_types_are_exported_but_not_opened(tmp_path: Path) -> None:
    """The backup has an image of `stock`. Everything else is in the objects' histories."""
    admin.restore_backup(Path(__file__).with_name("subclasses-1.backup"), tmp_path / "data")
    cluster = Cluster(1)

    class Jobs(unisono.Queue[str]):
        pass

    async def main() -> None:
        stock = type("Stock", (unisono.Dict,), {"label": unisono.command(lambda self: None)})
        async with cluster.member(1, data_dir=tmp_path / "data") as member:
            with pytest.raises(unisono.UsageError, match=r"own Jobs.*admin show"):
                await (await member.open("jobs", Jobs)).put("c")
            with pytest.raises(unisono.UsageError, match="cannot add commands"):
                await member.open("stock", stock)

    cluster.run(main())
    expected = {
        "stock": {
            "<contents>": {"apples": [3], 7: "seven"},
            "note": "first",
            "<pending commands>": [["label", ["second"]]],
        },
        "jobs": {"<contents>": ["a", "b"]},
        "tags": {"<contents>": [("x", 1)]},
        "hits": {"_value": 0, "_by_writer": None, "<pending commands>": [["add", [5]]]},
    }
    assert {name: admin.read_object(tmp_path / "data", name) for name in expected} == expected


def test_only_leases_in_use_are_bequeathed() -> None:
    clients = Level1Clients({})
    session, counters = (2, b"b", 1, 1, (), 20.0, 5), (3, b"", 7, 0, 0, 280.0, 0.0)
    clients.load_locks(msgpack.encode([counters, session]))
    clients._observe([[1, 1, "migration", 1, 290.0]], b"a")
    assert clients.bequeath(0).seconds == 290
    clients._observe([[3, 1]], b"a")
    copy = Level1Clients({})
    copy.load_locks(*clients.snapshot_locks(0))
    assert clients.bequeath(0).seconds == copy.bequeath(0).seconds == 20
