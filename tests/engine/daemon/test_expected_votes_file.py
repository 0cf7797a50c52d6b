"""Tests of the file that stores the highest expected votes."""

import struct

import pytest

from unisono._base.ipc_interface import StoreExpectedVotes
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.daemon.expected_votes_file import ExpectedVotesFile


def test_votes_round_trip_in_corosync_format(tmp_path):
    logged: list[Log] = []
    file = ExpectedVotesFile(str(tmp_path), logged.append)
    assert file.load() == 0
    for votes in (5, 7):
        file.store(StoreExpectedVotes(votes))
        assert file.load() == votes
    assert [path.name for path in tmp_path.iterdir()] == ["ev_tracking"]
    assert file.path.read_bytes() == struct.pack("=I", 7)
    assert file.path.stat().st_mode & 0o777 == 0o600
    assert logged == []


@pytest.mark.parametrize("content", [b"", b"abc", bytes(5)])
def test_corrupt_file_is_logged_and_ignored(tmp_path, content):
    logged: list[Log] = []
    file = ExpectedVotesFile(str(tmp_path), logged.append)
    file.path.write_bytes(content)
    assert file.load() == 0
    assert [log.event for log in logged] == [LogEvent.EXPECTED_VOTES_FILE]


def test_write_failure_is_logged(tmp_path):
    logged: list[Log] = []
    file = ExpectedVotesFile(str(tmp_path / "absent"), logged.append)
    file.store(StoreExpectedVotes(5))
    [log] = logged
    assert "Cannot store the expected votes" in log.text
