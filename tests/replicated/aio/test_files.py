"""Tests of object persistence: restarts, upgrades, file locking and full disks."""

import asyncio
import shutil
import signal
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.engine.embedded.cluster import unique_addresses
from tests.support import forked
from unisono.replicated import Dict, Replicated, command
from unisono.replicated._aio import object_file
from unisono.replicated._aio.object_file import LogWriter, ObjectFile
from unisono.replicated._core.command_machine import CommandMachine, encode_writer
from unisono.replicated._core.replica import ReplicaCore
from unisono.replicated._core.state import Recorded
from unisono.testing import Cluster, Process


class Stock(Replicated):
    """The old version of the class."""

    def __init__(self) -> None:
        self.items: dict[str, int] = {}

    @command
    def add(self, name: str) -> None:
        self.items[name] = self.items.get(name, 0) + 1


class NewStock(Replicated):
    """The new version of the class."""

    def __init__(self) -> None:
        self.items: dict[str, int] = {}
        self.total = 5

    @command
    def add(self, name: str) -> None:
        self.items[name] = self.items.get(name, 0) + 2
        self.total += 2


NewStock.__name__ = "Stock"


async def add_apples(instance: Process, file: Path, events: bool) -> None:
    async with unisono.connect(instance) as node:
        stock = await node.replicated("stock", Stock, file=file)
        for _ in range(3):
            await stock.add("apple")
        if not events:
            await asyncio.sleep(1_000)


def test_new_code_reads_file_after_clean_shutdown(tmp_path: Path) -> None:
    cluster = Cluster(1)

    async def main() -> None:
        await cluster.spawn(1, add_apples, tmp_path / "stock", True).wait()
        async with cluster.connect(1) as node:
            stock = await node.replicated("stock", NewStock, file=tmp_path / "stock")
            await stock.add("apple")
            assert (stock.items, stock.total) == ({"apple": 5}, 7)

    cluster.run(main())


def test_only_same_code_reads_file_after_crash(
    tmp_path: Path,
) -> None:
    cluster = Cluster(1)

    async def main() -> None:
        program = cluster.spawn(1, add_apples, tmp_path / "stock", False)
        await asyncio.sleep(1)
        program.kill()
        await asyncio.sleep(1)
        async with cluster.connect(1) as node:
            with pytest.raises(unisono.UsageError, match="shut it down cleanly"):
                await node.replicated("stock", NewStock, file=tmp_path / "stock")
            stock = await node.replicated("stock", Stock, file=tmp_path / "stock")
            assert stock.items == {"apple": 3}

    cluster.run(main())


def test_file_of_another_object_or_class_is_rejected(tmp_path: Path) -> None:
    cluster = Cluster(1)
    file = tmp_path / "stock"

    async def main() -> None:
        await cluster.spawn(1, add_apples, file, True).wait()
        async with cluster.connect(1) as node:
            with pytest.raises(unisono.UsageError, match="class 'Stock', expected 'Dict'"):
                await node.replicated("stock", Dict, file=file)
            with pytest.raises(unisono.UsageError, match="object 'stock', expected 'shop'"):
                await node.replicated("shop", Stock, file=file)
            stock = await node.replicated("stock", Stock, file=file)
            assert stock.items == {"apple": 3}

    cluster.run(main())


def test_locked_or_unreachable_file_is_reported(tmp_path: Path) -> None:
    cluster = Cluster(2)

    async def main() -> None:
        async with cluster.connect(1) as one, cluster.connect(2) as two:
            opening = asyncio.ensure_future(open_dict(one, tmp_path / "carts"))
            await asyncio.sleep(0.1)
            with pytest.raises(unisono.UsageError, match="is another process using it"):
                await open_dict(two, tmp_path / "carts")
            with pytest.raises(unisono.UsageError, match="unable to open"):
                await open_dict(two, tmp_path / "missing" / "carts")
            await open_dict(two, tmp_path / "other carts")
            await opening

    cluster.run(main())


async def open_dict(node: unisono.Node, file: Path | None) -> Any:
    return await node.replicated("carts", Dict, file=file)


def test_full_disk_stops_only_that_replica(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(3)
    tables = object_file._TABLES

    async def main() -> None:
        async with (
            cluster.connect(1) as one,
            cluster.connect(2) as two,
            cluster.connect(3) as three,
        ):
            monkeypatch.setattr(object_file, "_TABLES", f"{tables} PRAGMA max_page_count = 12;")
            full = asyncio.ensure_future(open_dict(one, tmp_path / "1"))
            await asyncio.sleep(0.1)
            monkeypatch.setattr(object_file, "_TABLES", tables)
            others = await asyncio.gather(
                open_dict(two, tmp_path / "2"), open_dict(three, tmp_path / "3")
            )
            carts = await full
            for number in range(4):
                await others[0].set(number, "x" * 10_000)
            with pytest.raises(unisono.UsageError, match=r"replica stopped.*disk is full"):
                await carts.set("a", 1)
            await others[1].set("a", 1)
            assert len(await others[0].latest()) == 5

    cluster.run(main())


def test_missing_files_on_other_nodes_are_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with (
            cluster.connect(1) as one,
            cluster.connect(2) as two,
            cluster.connect(3) as three,
        ):
            files = {one: tmp_path / "carts", two: None, three: None}
            carts, *_ = await asyncio.gather(*(open_dict(*each) for each in files.items()))
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(12):
                    await carts.set("a", 1)

    cluster.run(main())
    texts = [record.getMessage() for record in caplog.records]
    assert len(texts) == 1
    assert "Waiting for carts: too few nodes have stored it on disk" in texts[0]


FORKING = """
import asyncio, os, signal, sys
from tests.support.forked import exit_in_child
import unisono
from unisono.replicated import Dict

async def main(listen, file):
    async with unisono.embedded("test", listen=listen) as node:
        carts = await node.replicated("carts", Dict, file=file)
        if not carts:
            await carts.set("ann", 1)
            child = os.fork()
            if not child:
                try:
                    carts.set("child", 1)
                except unisono.UsageError as error:
                    assert "after fork()" in str(error), error
                    sys.exit(7)  # the usual end: `with` blocks are left
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
            await carts.set("bob", 2)
            os.kill(os.getpid(), signal.SIGKILL)
        print(*carts)

asyncio.run(exit_in_child(main(*sys.argv[1:])))
"""


def test_forked_child_does_not_destroy_the_log(
    tmp_path: Path,
) -> None:
    """SQLite deletes its WAL when a database is closed, even by a forked child."""
    script = tmp_path / "forking.py"
    script.write_text(FORKING)
    killed, again = (forked.run(script, *unique_addresses(1), tmp_path / "carts") for _ in range(2))
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    assert again.stdout.split() == ["ann", "bob"], again.stderr


NAME = b"writer 1"


async def open_log_writer(path: Path) -> tuple[LogWriter, ReplicaCore, ObjectFile]:
    """Return a log writer whose initial snapshot has been written."""
    file = ObjectFile(path, b"stock")
    machine = CommandMachine(Stock, encode_writer(NAME, 1, 1))
    core = ReplicaCore((1, 1), NAME, machine, live=machine, keeps_log=True)
    log_writer = LogWriter(file, core, machine)
    await log_writer.restore()
    assert await log_writer._step()
    return log_writer, core, file


async def test_state_replaced_during_sync_is_not_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log_writer, core, file = await open_log_writer(tmp_path / "stock")
    monkeypatch.setattr(file, "sync", lambda: setattr(core, "is_replaced", True))
    assert not await log_writer._step()
    log_writer.close()


async def test_shutdown_during_sync_leaves_a_snapshot(
    tmp_path: Path,
) -> None:
    log_writer, core, _ = await open_log_writer(tmp_path / "stock")
    assert core.log is not None
    core.log.append(Recorded(1, NAME, 1, (1, 1), b""))
    core._history.count = 1
    writing = asyncio.ensure_future(log_writer._step())
    await asyncio.sleep(0)
    assert not core.log
    writing.cancel()
    await asyncio.wait([writing])
    await log_writer.finish()
    log_writer.close()
    file = ObjectFile(tmp_path / "stock", b"stock")
    found = file.load("Stock")
    file.close()
    assert found is not None
    assert (found.saved.position, found.log) == (1, [])


async def test_reused_wal_stays_small_and_survives_power_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_file, "CHECKPOINT_BYTES", 100_000)
    log_writer, core, file = await open_log_writer(tmp_path / "stock")
    assert core.log is not None
    for position in range(1, 61):
        core.log.append(Recorded(position, NAME, position, (1, 1), b"%03d" % position * 3_000))
        assert await log_writer._step()
        if position % 20 == 17:
            place = tmp_path / str(position)
            place.mkdir()
            for name in ("stock", "stock-wal"):
                shutil.copy(tmp_path / name, place)
            copied = ObjectFile(place / "stock", b"stock")
            found = copied.load("Stock")
            copied.close()
            assert found is not None
            assert [each.position for each in found.log] == [*range(1, position + 1)]
    assert (tmp_path / "stock-wal").stat().st_size < 200_000
    file.close()
    log_writer._thread.shutdown()
