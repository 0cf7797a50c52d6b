"""Objects that are kept in files: other programs, later versions, full disks."""

import asyncio
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.engine.embedded.cluster import places
from unisono.replicated import Dict, Replicated, command
from unisono.replicated._aio import object_file
from unisono.replicated._aio.object_file import LogWriter, ObjectFile
from unisono.replicated._core.command_machine import CommandMachine, encode_writer
from unisono.replicated._core.replica import ReplicaCore
from unisono.replicated._core.state import Recorded
from unisono.testing import Cluster, Process


class Stock(Replicated):
    """As it was."""

    def __init__(self) -> None:
        self.items: dict[str, int] = {}

    @command
    def add(self, name: str) -> None:
        self.items[name] = self.items.get(name, 0) + 1


class NewStock(Replicated):
    """As it is now."""

    def __init__(self) -> None:
        self.items: dict[str, int] = {}
        self.total = 5

    @command
    def add(self, name: str) -> None:
        self.items[name] = self.items.get(name, 0) + 2
        self.total += 2


NewStock.__name__ = "Stock"


async def add_apples(instance: Process, file: Path, ends: bool) -> None:
    async with unisono.connect(instance) as node:
        stock = await node.replicated("stock", Stock, file=file)
        for _ in range(3):
            await stock.add("apple")
        if not ends:
            await asyncio.sleep(1_000)


def test_object_when_its_program_has_ended_then_a_later_version_reads_it(tmp_path: Path) -> None:
    c = Cluster(1)

    async def main() -> None:
        await c.spawn(1, add_apples, tmp_path / "stock", True).wait()
        async with c.connect(1) as node:
            stock = await node.replicated("stock", NewStock, file=tmp_path / "stock")
            await stock.add("apple")
            assert (stock.items, stock.total) == ({"apple": 5}, 7)

    c.run(main())


def test_object_when_its_program_was_killed_then_only_the_same_version_reads_it(
    tmp_path: Path,
) -> None:
    c = Cluster(1)

    async def main() -> None:
        program = c.spawn(1, add_apples, tmp_path / "stock", False)
        await asyncio.sleep(1)
        program.kill()
        await asyncio.sleep(1)
        async with c.connect(1) as node:
            with pytest.raises(unisono.UsageError, match="let it end by itself"):
                await node.replicated("stock", NewStock, file=tmp_path / "stock")
            stock = await node.replicated("stock", Stock, file=tmp_path / "stock")
            assert stock.items == {"apple": 3}

    c.run(main())


def test_file_when_it_has_another_object_then_refused_with_both_names(tmp_path: Path) -> None:
    c = Cluster(1)
    file = tmp_path / "stock"

    async def main() -> None:
        await c.spawn(1, add_apples, file, True).wait()
        async with c.connect(1) as node:
            with pytest.raises(unisono.UsageError, match="of the class Stock, not Dict: open it"):
                await node.replicated("stock", Dict, file=file)
            with pytest.raises(unisono.UsageError, match="called stock, not shop: open it as"):
                await node.replicated("shop", Stock, file=file)
            stock = await node.replicated("stock", Stock, file=file)
            assert stock.items == {"apple": 3}

    c.run(main())


def test_file_when_another_program_uses_it_then_says_so(tmp_path: Path) -> None:
    c = Cluster(2)

    async def main() -> None:
        async with c.connect(1) as one, c.connect(2) as two:
            opening = asyncio.ensure_future(open_dict(one, tmp_path / "carts"))
            await asyncio.sleep(0.1)
            with pytest.raises(unisono.UsageError, match="does another program use it"):
                await open_dict(two, tmp_path / "carts")
            with pytest.raises(unisono.UsageError, match="unable to open"):
                await open_dict(two, tmp_path / "missing" / "carts")
            await open_dict(two, tmp_path / "other carts")
            await opening

    c.run(main())


async def open_dict(node: unisono.Node, file: Path | None) -> Any:
    return await node.replicated("carts", Dict, file=file)


def test_disk_when_full_then_this_copy_ends_and_the_others_go_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    c = Cluster(3)
    tables = object_file._TABLES

    async def main() -> None:
        async with c.connect(1) as one, c.connect(2) as two, c.connect(3) as three:
            monkeypatch.setattr(object_file, "_TABLES", f"{tables} PRAGMA max_page_count = 30;")
            full = asyncio.ensure_future(open_dict(one, tmp_path / "1"))
            await asyncio.sleep(0.1)
            monkeypatch.setattr(object_file, "_TABLES", tables)
            others = await asyncio.gather(
                open_dict(two, tmp_path / "2"), open_dict(three, tmp_path / "3")
            )
            carts = await full
            for number in range(50):
                await others[0].set(number, "x" * 10_000)
            with pytest.raises(unisono.UsageError, match="full: this copy of the object has ended"):
                await carts.set("a", 1)
            await others[1].set("a", 1)
            assert len(await others[0].latest()) == 51

    c.run(main())


def test_command_when_the_others_have_no_files_then_the_log_says_for_what_it_waits(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    c = Cluster(3)

    async def main() -> None:
        async with c.connect(1) as one, c.connect(2) as two, c.connect(3) as three:
            files = {one: tmp_path / "carts", two: None, three: None}
            carts, *_ = await asyncio.gather(*(open_dict(*each) for each in files.items()))
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(20):
                    await carts.set("a", 1)

    c.run(main())
    texts = [record.getMessage() for record in caplog.records]
    assert len(texts) == 1
    assert "Waiting for carts: too few nodes have it on disk" in texts[0]


FORKING = """
import asyncio, os, signal, sys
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

asyncio.run(main(*sys.argv[1:]))
"""


def test_file_when_its_program_forked_and_was_killed_then_has_what_was_confirmed_after_the_fork(
    tmp_path: Path,
) -> None:
    """SQLite deletes the log of a database that is closed, also when a copy of the process does."""
    program = [sys.executable, "-c", FORKING, *places(1), str(tmp_path / "carts")]
    killed, again = (
        subprocess.run(program, capture_output=True, text=True, timeout=50, check=False)
        for _ in range(2)
    )
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    assert again.stdout.split() == ["ann", "bob"], again.stderr


NAME = b"writer 1"


async def open_keeper(path: Path) -> tuple[LogWriter, ReplicaCore, ObjectFile]:
    """What writes a new object, which is in its file already."""
    file = ObjectFile(path, b"stock")
    machine = CommandMachine(Stock, encode_writer(NAME, 1, 1))
    core = ReplicaCore((1, 1), NAME, machine, live=machine, keeps_log=True)
    log_writer = LogWriter(file, core, machine)
    await log_writer.restore()
    assert await log_writer._step()
    return log_writer, core, file


async def test_file_when_the_object_is_replaced_meanwhile_then_the_old_one_does_not_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log_writer, core, file = await open_keeper(tmp_path / "stock")
    monkeypatch.setattr(file, "sync", lambda: setattr(core, "is_replaced", True))
    assert not await log_writer._step()
    log_writer.close()


async def test_file_when_its_program_ends_while_the_disk_is_busy_then_needs_no_commands(
    tmp_path: Path,
) -> None:
    log_writer, core, _ = await open_keeper(tmp_path / "stock")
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


async def test_file_when_its_log_is_used_again_then_short_and_nothing_is_lost_without_power(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_file, "CHECKPOINT_BYTES", 100_000)
    log_writer, core, file = await open_keeper(tmp_path / "stock")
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
