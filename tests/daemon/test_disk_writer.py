"""Tests of the background writer for state files."""

import asyncio
import threading
from pathlib import Path

from unisono._base.log_events import Log, LogEvent
from unisono._daemon import disk_writer
from unisono._daemon.disk_writer import DiskWriter


class Disk:
    """A disk that hangs until `is_working` is set, and a writer for it."""

    def __init__(self) -> None:
        self.is_working = threading.Event()
        self.written: list[int] = []
        self.logged: list[Log] = []
        self.results: asyncio.Queue[int] = asyncio.Queue()
        self.writer = DiskWriter[int](
            Path("/state"),
            self._write,
            lambda value, _error: self.results.put_nowait(value),
            node_id=7,
            on_log=self._on_log,
        )
        self.recovers_when_reported = False

    def _write(self, value: int) -> None:
        self.is_working.wait(30)
        self.written.append(value)

    def _on_log(self, entry: Log) -> None:
        self.logged.append(entry)
        if self.recovers_when_reported:
            self.is_working.set()


async def test_only_the_latest_queued_value_is_written():
    disk = Disk()
    for value in (1, 2, 3):
        disk.writer.submit(value)
    disk.is_working.set()
    assert [await disk.results.get(), await disk.results.get()] == disk.written == [1, 3]


async def test_flush_stores_the_queued_value():
    disk = Disk()
    disk.writer.submit(1)
    disk.writer.submit(2)
    disk.is_working.set()
    assert disk.writer.flush()
    assert disk.written == [1, 2]


async def test_flush_gives_up_on_a_hung_disk(monkeypatch):
    monkeypatch.setattr(disk_writer, "CLOSE_SECONDS_MAX", 0.01)
    disk = Disk()
    disk.writer.submit(1)
    assert not disk.writer.flush()
    assert [entry.event for entry in disk.logged] == [LogEvent.DISK_WRITE_PENDING]
    disk.is_working.set()


async def test_slow_write_at_start_up_is_reported_while_it_hangs(monkeypatch):
    monkeypatch.setattr(disk_writer, "SLOW_SECONDS", 0.01)
    disk = Disk()
    disk.recovers_when_reported = True
    assert disk.writer.write_blocking(1) == ""
    first, *_, last = disk.logged
    assert (first.event, first.a, first.text) == (LogEvent.DISK_WRITE_PENDING, 7, "/state")
    assert (last.event, last.b >= 10) == (LogEvent.DISK_WRITE_SLOW, True)
