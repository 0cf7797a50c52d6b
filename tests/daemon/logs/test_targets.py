"""Tests for failing targets: full disks and pipes, and an absent, restarted or stalled syslog."""

import errno
import fcntl
import os
import re
import resource
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.daemon.logs.conftest import SECONDS_MAX
from unisono._base.config.log_settings import LoggingSettings
from unisono._base.limits import LOG_FLUSH_SECONDS_MAX, LOG_QUEUE_LINES_MAX
from unisono._base.log_events import Level
from unisono._daemon.logs import DaemonLog, LineStream

RING_SECONDS_MAX = 20.0
"""Generous time limit for logging thousands of lines. A blocked logger would hang forever."""
MISSING = re.compile(r"Lost (\d+) log lines")


# -- files -----------------------------------------------------------------------------------------


def test_full_disk_is_reported_to_other_targets(make_log, syslog):
    log = make_log(logfile="/dev/full", to_syslog=True)
    for _ in range(50):
        log.write(Level.NOTICE, "MAIN", "text")
    logged = [syslog.read() for _ in range(51)]
    assert log.flush(SECONDS_MAX)
    assert log.lost_lines()["/dev/full"] == 51  # includes the warning about itself
    [error_text] = [line for line in logged if not line.endswith("[MAIN  ] text")]
    assert error_text.endswith("Log target /dev/full is losing lines: No space left on device")


@contextmanager
def files_limited_to(size: int) -> Iterator[None]:
    """Limit the size of all files. Keep the block short: pytest's output may be a file too."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    before = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        signal.signal(signal.SIGXFSZ, before)


def test_line_after_partial_write_starts_on_new_line(tmp_path):
    descriptor = os.open(tmp_path / "log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    stream = LineStream(descriptor)
    with files_limited_to(100):
        stream.write("a" * 59 + "\n")
        for line in ("b" * 59 + "\n", "lost\n"):
            with pytest.raises(OSError, match="File too large"):
                stream.write(line)
    stream.write("c\n")
    stream.write("d\n")
    stream.close()
    assert (tmp_path / "log").read_text().split("\n") == ["a" * 59, "b" * 40, "c", "d", ""]


@pytest.mark.parametrize("path", ["/no/such/directory/log", "/tmp"])
def test_unusable_log_file_raises_at_startup(path):
    with pytest.raises(OSError) as caught:
        DaemonLog(LoggingSettings(to_syslog=False, to_logfile=True, logfile=path))
    assert caught.value.filename == path


def test_full_disk_does_not_prevent_startup(make_log, syslog, monkeypatch):
    real = os.open

    def refuse(path, *rest, **more):
        if str(path).endswith("/log"):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
        return real(path, *rest, **more)

    monkeypatch.setattr(os, "open", refuse)
    log = make_log(to_syslog=True)
    log.write(Level.NOTICE, "MAIN", "lost")
    logged = syslog.read() + syslog.read()
    assert f"Log target {log.path} cannot be opened: No space left on device" in logged
    assert log.flush(SECONDS_MAX)
    monkeypatch.undo()
    log.write(Level.NOTICE, "MAIN", "written")
    missing, written = log.lines()
    assert MISSING.search(missing)
    assert written.endswith("written")


def test_opening_fifo_without_reader_does_not_block(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(OSError):
        DaemonLog(LoggingSettings(to_logfile=True, logfile=str(tmp_path / "pipe")))


def test_log_file_is_not_world_readable(make_log):
    log = make_log()
    before = os.umask(0)
    try:
        log.path.unlink()
        log.reopen()
        log.write(Level.NOTICE, "MAIN", "text")
        assert log.lines()
    finally:
        os.umask(before)
    assert log.path.stat().st_mode & 0o777 == 0o640


# -- standard error --------------------------------------------------------------------------------


@contextmanager
def full_pipe() -> Iterator[int]:
    """Redirect standard error to a full pipe, and yield its read end.

    This cannot be a fixture, because pytest restores its own descriptor between set-up and test.
    """
    saved = os.dup(2)
    read_end, write_end = os.pipe()
    os.set_blocking(write_end, False)
    fcntl.fcntl(write_end, fcntl.F_SETPIPE_SZ, 4096)
    assert os.write(write_end, bytes(8192)) == 4096
    os.set_blocking(write_end, True)
    os.dup2(write_end, 2)
    os.close(write_end)
    try:
        yield read_end
    finally:
        os.dup2(saved, 2)
        os.close(saved)
        os.close(read_end)


def join_threads_except(earlier_threads):
    for thread in set(threading.enumerate()) - set(earlier_threads):
        thread.join(SECONDS_MAX)
        assert not thread.is_alive()


@pytest.mark.long
def test_stalled_stderr_blocks_neither_caller_nor_file(make_log):
    earlier_threads = threading.enumerate()
    log = make_log(to_stderr=True)
    log.flush_seconds = LOG_FLUSH_SECONDS_MAX
    with full_pipe() as read_end, open(os.devnull, "w") as null:
        start = time.monotonic()
        for number in range(LOG_QUEUE_LINES_MAX):
            log.write(Level.NOTICE, "MAIN", f"line {number}")
        assert time.monotonic() - start < RING_SECONDS_MAX
        assert not log.flush(0.1)
        start = time.monotonic()
        log.close()
        spent = time.monotonic() - start
        # The writer must finish here, or its backlog would go to the real standard error.
        for descriptor in (2, read_end):
            os.dup2(null.fileno(), descriptor)
        join_threads_except(earlier_threads)
    assert LOG_FLUSH_SECONDS_MAX <= spent < LOG_FLUSH_SECONDS_MAX + RING_SECONDS_MAX
    assert len(log.path.read_text().splitlines()) == LOG_QUEUE_LINES_MAX


def test_logging_continues_after_stderr_breaks(make_log):
    log = make_log(to_stderr=True)
    with full_pipe() as read_end, open(os.devnull) as null:
        os.dup2(null.fileno(), read_end)
        log.write(Level.NOTICE, "MAIN", "text")
        assert log.flush(SECONDS_MAX)
    error_text, text = sorted(log.lines(), key=lambda line: line.endswith("text"))
    assert text.endswith("text")
    assert error_text.endswith("Log target standard error is losing lines: Broken pipe")


def test_close_leaves_stderr_open(make_log):
    log = make_log(to_stderr=True)
    log.write(Level.NOTICE, "MAIN", "text")
    log.close()
    assert fcntl.fcntl(2, fcntl.F_GETFD) >= 0


# -- syslog ----------------------------------------------------------------------------------------


def test_absent_syslog_is_ignored_silently(make_log):
    log = make_log(to_syslog=True)
    log.write(Level.ERROR, "MAIN", "still here")
    assert [line.endswith("still here") for line in log.lines()] == [True]
    assert log.lost_lines()["syslog"] == 1


def test_restarted_syslog_receives_lost_line_count(make_log, syslog):
    log = make_log(to_syslog=True)
    log.write(Level.NOTICE, "TOTEM", "first")
    assert syslog.read().endswith("first")
    syslog.stop()
    log.write(Level.NOTICE, "TOTEM", "missed")
    assert log.flush(SECONDS_MAX)
    syslog.start()
    log.write(Level.NOTICE, "TOTEM", "again")
    assert MISSING.search(syslog.read())[1] == "1"
    assert syslog.read().endswith("again")


def test_stalled_syslog_does_not_block_and_losses_are_counted(make_log, syslog):
    total = 2 * LOG_QUEUE_LINES_MAX
    log = make_log(to_syslog=True, to_logfile=False)
    start = time.monotonic()
    for number in range(total):
        log.write(Level.NOTICE, "TOTEM", f"line {number}")
    assert time.monotonic() - start < RING_SECONDS_MAX
    received = missing = 0
    while received + missing < total:
        line = syslog.read()
        found = MISSING.search(line)
        missing += int(found[1]) if found else 0
        received += not found
    assert missing >= total - LOG_QUEUE_LINES_MAX - 1000  # the socket buffer holds some
    assert received + missing == total


@pytest.mark.long
def test_close_does_not_wait_for_stalled_syslog(make_log, syslog):
    earlier_threads = threading.enumerate()
    log = make_log(to_syslog=True, to_logfile=False)
    log.flush_seconds = LOG_FLUSH_SECONDS_MAX
    for number in range(LOG_QUEUE_LINES_MAX):
        log.write(Level.NOTICE, "TOTEM", f"line {number}")
    start = time.monotonic()
    log.close()
    assert time.monotonic() - start < LOG_FLUSH_SECONDS_MAX + RING_SECONDS_MAX
    syslog.stop()  # the abandoned writer must exit once its write returns
    join_threads_except(earlier_threads)


def test_syslog_line_has_priority_facility_and_ident(make_log, syslog):
    log = make_log(to_syslog=True, debug="on", syslog_facility="local1")
    log.write(Level.NOTICE, "TOTEM", "text")
    log.write(Level.DEBUG, "TOTEM", "text")
    assert re.fullmatch(r"<141>unisonod\[\d+\]:   \[TOTEM \] text", syslog.read())
    assert syslog.read().startswith("<142>")


def test_default_syslog_socket_is_dev_log() -> None:
    from unisono._daemon.logs import SYSLOG_SOCKET

    assert Path("/dev/log") == Path(SYSLOG_SOCKET)
