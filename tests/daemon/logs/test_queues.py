"""Tests for target queues: size limits, gap reports and the life cycle of writer threads."""

import logging
import threading
import time

import pytest

from tests.daemon.logs.conftest import SECONDS_MAX, SILENT
from unisono._base.limits import LOG_COMMANDS_MAX, LOG_QUEUE_LINES_MAX
from unisono._base.log_events import Level
from unisono._daemon.logs import DaemonLog, Target, TargetHandler


class BlockingHandler(logging.Handler):
    """A handler that blocks until released, and that fails while `error_text` is set."""

    def __init__(self, hanging=True):
        super().__init__()
        self.released = threading.Event()
        self.entered = threading.Event()
        self.lines = []
        self.error_text = ""
        if not hanging:
            self.released.set()

    def emit(self, record):
        self.entered.set()
        assert self.released.wait(SECONDS_MAX)
        if self.error_text:
            raise OSError(0, self.error_text)
        self.lines.append(record.getMessage())


class Writer:
    """A target that writes unformatted messages and collects its error reports."""

    def __init__(self, handler):
        self.errors = []
        self.target = Target("stuck", handler, self.errors.append)
        self._handler = TargetHandler(self.target, Level.TRACE)

    def put(self, text):
        self._handler.handle(logging.makeLogRecord({"msg": text}))

    def drain(self):
        assert self.target.wait_idle(SECONDS_MAX)


@pytest.fixture
def make_writer():
    created = []

    def make_log(handler):
        created.append(Writer(handler))
        return created[-1]

    yield make_log
    for writer in created:
        writer.target.stop()


def gap(count):
    return f"Lost {count} log lines here: the queue was full or a write failed"


def test_hung_target_drops_lines_without_blocking(make_writer):
    target = BlockingHandler()
    writer = make_writer(target)
    writer.put("first")
    assert target.entered.wait(SECONDS_MAX)
    for number in range(LOG_QUEUE_LINES_MAX + 300):
        writer.put(f"line {number}")
    assert writer.target.lost_lines == 300
    target.released.set()
    writer.drain()
    writer.put("last")
    writer.drain()
    kept = [f"line {number}" for number in range(LOG_QUEUE_LINES_MAX)]
    assert target.lines == ["first", *kept, gap(300), "last"]


def test_gap_is_reported_before_the_following_line(make_writer):
    target = BlockingHandler()
    writer = make_writer(target)
    writer.put("first")
    assert target.entered.wait(SECONDS_MAX)
    for number in range(LOG_QUEUE_LINES_MAX + 7):
        writer.put(f"line {number}")
    target.released.set()
    while writer.target.lines.qsize() >= LOG_QUEUE_LINES_MAX:
        time.sleep(0.0001)
    writer.put("last")
    writer.drain()
    assert target.lines[-2:] == [gap(7), "last"]


def test_trailing_gap_is_reported_on_shutdown(make_writer):
    target = BlockingHandler()
    writer = make_writer(target)
    writer.put("first")
    assert target.entered.wait(SECONDS_MAX)
    for number in range(LOG_QUEUE_LINES_MAX + 7):
        writer.put(f"line {number}")
    writer.target.shutdown()
    target.released.set()
    writer.drain()
    assert target.lines[-1] == gap(7)


def test_write_failures_are_reported_as_a_gap(
    make_writer,
):
    target = BlockingHandler(hanging=False)
    writer = make_writer(target)
    writer.put("before")
    writer.drain()
    target.error_text = "x"
    for number in range(32):
        writer.put(f"line {number}")
    writer.drain()
    target.error_text = ""
    writer.put("after")
    writer.drain()
    assert target.lines == ["before", gap(32), "after"]
    assert writer.target.lost_lines == 32
    assert writer.errors == ["Log target stuck is losing lines: x"]


def test_commands_beyond_queue_limit_are_dropped(make_writer):
    target = BlockingHandler()
    writer = make_writer(target)
    writer.put("first")
    assert target.entered.wait(SECONDS_MAX)
    done = []
    for number in range(LOG_QUEUE_LINES_MAX + LOG_COMMANDS_MAX + 9):
        writer.target.submit(lambda number=number: done.append(number))
    target.released.set()
    writer.drain()
    assert done == list(range(LOG_QUEUE_LINES_MAX + LOG_COMMANDS_MAX))


def test_close_stops_writer_threads(make_log):
    before = set(threading.enumerate())
    log = make_log(to_stderr=True)
    log.write(Level.NOTICE, "MAIN", "text")
    assert len(set(threading.enumerate()) - before) == 2
    log.close()
    assert set(threading.enumerate()) <= before


def test_failed_thread_start_is_retried_on_next_line(make_log, monkeypatch):
    with monkeypatch.context() as context:
        context.setattr(threading.Thread, "start", _refuse)
        log = make_log()
        log.write(Level.NOTICE, "MAIN", "one")
    log.write(Level.NOTICE, "MAIN", "two")
    assert [line[-3:] for line in log.lines()] == ["one", "two"]


def _refuse(_thread):
    raise RuntimeError("can't start new thread")


def test_log_without_targets_discards_everything(capfd):
    log = DaemonLog(SILENT)
    log.write(Level.EMERG, "MAIN", "text")
    assert log.flush()
    assert log.lost_lines() == {}
    log.close()
    assert capfd.readouterr().err == ""
