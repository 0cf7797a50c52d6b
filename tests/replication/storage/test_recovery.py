"""Tests of recovery from damaged, copied and restored data directories, with real replicas."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.replication.storage.model import replace_in
from unisono._base.errors import StorageError
from unisono.replication.driver import ReplicaDriver
from unisono.replication.host import Host
from unisono.replication.protocol.configuration import Configuration
from unisono.replication.replica import create_driver
from unisono.replication.storage import maintenance
from unisono.replication.storage.backup_file import encode_backup, save_backup
from unisono.replication.store import open_store
from unisono.replication.user_state import CheckedState
from unisono.testing import Cluster

NAME = b"words"
PATIENCE_SECONDS = 30


class Words(list[bytes]):
    def apply(self, operation: bytes) -> None:
        self.append(operation)

    def snapshot(self) -> Iterable[bytes]:
        return self

    def restore(self, records: Iterator[bytes]) -> None:
        self[:] = records


class Members:
    """Durable replicas on a simulated cluster, each in the directory named after its node."""

    def __init__(self, root: Path) -> None:
        self.cluster = Cluster(3)
        self.root = root
        self.drivers: dict[int, ReplicaDriver] = {}
        self.states: dict[int, Words] = {}

    def run(self, main: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self.cluster.run(main())

    def directory(self, number: int) -> Path:
        return self.root / str(number)

    @asynccontextmanager
    async def running(self, *numbers: int, size: int = 3) -> AsyncIterator[None]:
        async with AsyncExitStack() as stack:
            for number in numbers:
                node = await stack.enter_async_context(self.cluster.process(number)._node())
                host, self.states[number] = Host(node), Words()
                machine = CheckedState(self.states[number], None)
                store = open_store(self.directory(number), NAME)
                self.drivers[number] = await create_driver(host, machine, voters=size, store=store)
                await stack.enter_async_context(self.drivers[number].run(host, host.group(NAME)))
            yield

    async def write(self, number: int, *words: bytes) -> list[bytes]:
        """Commit words, or just a barrier, and return the state."""
        async with asyncio.timeout(PATIENCE_SECONDS):
            await self.drivers[number].commit(*words)
        return [*self.states[number]]

    async def read_all(self) -> list[list[bytes]]:
        return [await self.write(number) for number in (1, 2, 3)]

    async def populate(self, *words: bytes) -> Configuration:
        async with self.running(1, 2, 3):
            await self.write(1, *words)
            await self.read_all()
        return self.configuration(1)

    def configuration(self, number: int) -> Configuration:
        return self.drivers[number].core.state.configurations[-1]


@pytest.fixture
def members(tmp_path: Path) -> Members:
    return Members(tmp_path)


def flip_value(directory: Path) -> None:
    replace_in(directory / "main.db", b"balance=1000", b"balance=9000")


FAULTS: dict[str, Callable[[Path], object]] = {
    "flipped bit": flip_value,
    "truncated database": lambda directory: (directory / "main.db").write_bytes(b""),
    "missing database": lambda directory: (directory / "main.db").unlink(),
    "missing witness": lambda directory: (directory / "main.witness").unlink(),
}


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
def test_damaged_member_is_repaired_and_votes_again(
    members: Members, fault: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        await members.populate(b"balance=1000")
        FAULTS[fault](members.directory(3))
        async with members.running(3, 2, 1):
            assert await members.read_all() == [[b"balance=1000"]] * 3
        assert maintenance.find_problem(maintenance.read_log(members.directory(3))) == ""
        shutil.rmtree(members.directory(1))
        async with members.running(3, 2):
            assert await members.write(3, b"next") == [b"balance=1000", b"next"]

    members.run(main)
    assert "it will be repaired from the other members" in caplog.text


@pytest.mark.long
def test_damaged_member_cannot_help_a_stale_one_to_a_majority(members: Members) -> None:
    async def main() -> None:
        await members.populate(b"old")
        async with members.running(1, 3):
            await members.write(1, b"balance=1000")
        flip_value(members.directory(3))
        async with members.running(2, 3):
            with pytest.raises(TimeoutError):
                await members.write(2)
            async with members.running(1):
                assert await members.read_all() == [[b"old", b"balance=1000"]] * 3

    members.run(main)


@pytest.mark.long
def test_stale_member_cannot_run_alone(members: Members) -> None:
    async def main() -> None:
        await members.populate(b"first")
        async with members.running(2, 3):
            await members.write(2, b"second")
        with pytest.raises(StorageError, match="cannot be opened by one member alone"):
            async with members.running(1, size=1):
                pass
        async with members.running(1, 2, 3):
            assert await members.read_all() == [[b"first", b"second"]] * 3

    members.run(main)


def test_sole_member_accepts_only_a_complete_copy(members: Members) -> None:
    async def main() -> None:
        async with members.running(1, size=1):
            await members.write(1, b"word")
            shutil.copytree(members.directory(1), members.directory(2))
            members.directory(3).mkdir()
            shutil.copy(members.directory(1) / "main.db", members.directory(3))
        async with members.running(2, size=1):
            assert await members.write(2) == [b"word"]
        with pytest.raises(StorageError, match="has lost recent writes"):
            async with members.running(3, size=1):
                pass

    members.run(main)


@pytest.mark.long
@pytest.mark.parametrize(("source", "restored"), [("files", (3,)), ("snapshot", (1, 2, 3))])
def test_restore_starts_a_new_cluster(
    members: Members, source: str, restored: tuple[int, ...]
) -> None:
    async def main() -> None:
        file = members.root / "backup"
        old = await members.populate(b"in the snapshot")
        async with members.running(1, 2, 3):
            words = await members.write(1, b"in the log")
            if source == "files":
                maintenance.backup(members.directory(1), file)
            else:
                snapshot = members.drivers[1].core.state.executor.snapshot()
                save_backup(file, encode_backup(maintenance.collect_snapshot(NAME, snapshot)))
            await members.write(1, b"too late")
        inspected = Words()
        maintenance.replay(maintenance.read_log(file).contents, CheckedState(inspected, None))
        assert inspected == words
        for number in (1, 2, 3):
            shutil.rmtree(members.directory(number))
        for number in restored:
            maintenance.restore(file, members.directory(number))
        new = await members.populate(b"new")
        assert members.states == dict.fromkeys((1, 2, 3), Words([*words, b"new"]))
        assert new.predecessor == old.cluster != new.cluster
        assert new.token_base > old.token_base + len(words)

    members.run(main)


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
def test_forced_cluster_continues_from_the_survivor(members: Members, size: int) -> None:
    async def main() -> None:
        await members.populate(b"kept")
        for number in (1, 2):
            shutil.rmtree(members.directory(number))
        maintenance.force_new_cluster(members.directory(3))
        for expected in ([b"kept", b"new"], [b"kept", b"new", b"new"]):
            async with members.running(*(3, 2, 1)[:size], size=size):
                assert await members.write(4 - size, b"new") == expected

    members.run(main)


def test_compaction_discards_more_entries_than_one_trim(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono.replication.protocol.log.TRIM_ENTRIES_MAX", 1)

    async def main() -> None:
        async with members.running(1, size=1):
            await members.write(1, b"a", b"b", b"c")
            driver = members.drivers[1]
            driver.compact()
            assert driver.core.state.log.base == driver.position
        async with members.running(1, size=1):
            assert await members.write(1) == [b"a", b"b", b"c"]

    members.run(main)
