"""Tests of the file that stores the highest expected votes."""

import asyncio
import struct

import pytest

from unisono._base.errors import StorageError
from unisono._base.log_events import Log
from unisono.engine.daemon.state_files import ExpectedVotesFile
from unisono.engine.ipc_interface import ExpectedVotesStored, StoreExpectedVotes


class Observed(ExpectedVotesFile):
    def __init__(self, directory) -> None:
        self.logged: list[Log] = []
        self.stored: asyncio.Queue[ExpectedVotesStored] = asyncio.Queue()
        super().__init__(str(directory), 1, self.stored.put_nowait, self.logged.append)

    async def store_and_wait(self, votes: int) -> None:
        self.store(StoreExpectedVotes(votes))
        assert await self.stored.get() == ExpectedVotesStored(votes)


async def test_votes_round_trip_in_corosync_format(tmp_path):
    file = Observed(tmp_path)
    assert file.load() == 0
    for votes in (5, 7):
        await file.store_and_wait(votes)
        assert file.load() == votes
    assert [path.name for path in tmp_path.iterdir()] == ["ev_tracking"]
    assert file.path.read_bytes() == struct.pack("=I", 7)
    assert file.path.stat().st_mode & 0o777 == 0o600
    assert file.logged == []


@pytest.mark.parametrize("content", [b"", b"abc", bytes(5)])
async def test_corrupt_file_is_an_error(tmp_path, content):
    file = Observed(tmp_path)
    file.path.write_bytes(content)
    with pytest.raises(StorageError, match=rf"ev_tracking is damaged: it has {len(content)} bytes"):
        file.load()
    assert file.path.read_bytes() == content


async def test_unreadable_file_is_an_error(tmp_path):
    file = Observed(tmp_path)
    file.path.mkdir()
    with pytest.raises(StorageError, match=r"cannot read .*ev_tracking"):
        file.load()


async def test_write_failure_is_logged_and_does_not_withhold_quorum(tmp_path):
    file = Observed(tmp_path / "absent")
    await file.store_and_wait(5)
    await file.store_and_wait(7)
    file.writer.close()
    assert "Cannot store the expected votes" in file.logged[0].text
