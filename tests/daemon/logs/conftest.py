"""Fixtures for log tests: logs that close automatically, a fake clock and a fake syslog."""

import socket
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from unisono._base.config.log_settings import LoggingSettings
from unisono._daemon.logs import DaemonLog

SILENT = LoggingSettings(to_stderr=False, to_syslog=False)
SECONDS_MAX = 30
"""Timeout that only ends hung tests; the awaited events take milliseconds."""


class Clock:
    now = 100.0

    def __call__(self) -> float:
        return self.now


class FileLog(DaemonLog):
    """A file log whose lines can be read back at any time."""

    path: Path
    flush_seconds: float = SECONDS_MAX
    """How long `close` waits. The production limit could expire on a busy machine."""

    def flush(self, seconds: float | None = None) -> bool:
        return super().flush(self.flush_seconds if seconds is None else seconds)

    def lines(self, path: Path | None = None) -> list[str]:
        assert self.flush(SECONDS_MAX)
        return (path or self.path).read_text().splitlines()


class FakeSyslog:
    """A datagram socket that stands in for /dev/log."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.start()

    def start(self) -> None:
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(str(self.path))
        self.socket.settimeout(SECONDS_MAX)

    def stop(self) -> None:
        self.socket.close()
        self.path.unlink(missing_ok=True)

    def read(self) -> str:
        return self.socket.recv(4096).decode()


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def close_after_test() -> Iterator[Callable[[DaemonLog], DaemonLog]]:
    """Provide a function that registers a log to be closed after the test."""
    created: list[DaemonLog] = []

    def register(log: DaemonLog) -> DaemonLog:
        created.append(log)
        return log

    yield register
    for log in created:
        log.close()


@pytest.fixture
def make_log(
    tmp_path: Path, clock: Clock, close_after_test: Callable[[DaemonLog], DaemonLog]
) -> Callable[..., FileLog]:
    """Provide a factory for logs, which write to a file by default."""

    def factory(node_id: int = 0, **changes: object) -> FileLog:
        settings = replace(SILENT, to_logfile=True, logfile=str(tmp_path / "log"))
        settings = replace(settings, **changes)
        log = FileLog(
            settings, node_id=node_id, clock=clock, syslog_socket=str(tmp_path / "devlog")
        )
        log.path = Path(settings.logfile)
        close_after_test(log)
        return log

    return factory


@pytest.fixture
def syslog(tmp_path: Path) -> Iterator[FakeSyslog]:
    """Provide a fake syslog at the path that `make_log` uses."""
    created = FakeSyslog(tmp_path / "devlog")
    yield created
    created.stop()
