"""Queues: they are bounded, gaps are told in their place, threads come and go."""

import logging
import threading
import time

import pytest

from tests.runtime.logs.conftest import SECONDS_MAX, SILENT
from unisono._runtime.limits import LOG_ORDERS_MAX, LOG_QUEUE_LINES_MAX
from unisono._runtime.logs.daemon_log import DaemonLog
from unisono._runtime.logs.log_messages import Level
from unisono._runtime.logs.targets import Target, ToTarget


class Stuck(logging.Handler):
    """Hangs until it is let go, and may refuse lines."""

    def __init__(self, hanging=True):
        super().__init__()
        self.free = threading.Event()
        self.entered = threading.Event()
        self.lines = []
        self.trouble = ""
        if not hanging:
            self.free.set()

    def emit(self, record):
        self.entered.set()
        assert self.free.wait(SECONDS_MAX)
        if self.trouble:
            raise OSError(0, self.trouble)
        self.lines.append(record.getMessage())


class Writer:
    """A target whose lines are the bare texts."""

    def __init__(self, handler):
        self.told = []
        self.target = Target("stuck", handler, self.told.append)
        self._handler = ToTarget(self.target, Level.TRACE)

    def put(self, text):
        self._handler.handle(logging.makeLogRecord({"msg": text}))

    def drain(self):
        assert self.target.is_idle_within(SECONDS_MAX)


@pytest.fixture
def write_to():
    made = []

    def make(handler):
        made.append(Writer(handler))
        return made[-1]

    yield make
    for writer in made:
        writer.target.stop()


def gap(count):
    return f"Lines missing here: {count} that came too fast or could not be written"


def test_put_when_the_target_hangs_then_it_never_waits_and_the_gap_is_told_where_it_is(write_to):
    target = Stuck()
    writer = write_to(target)
    writer.put("first")
    assert target.entered.wait(SECONDS_MAX)
    for number in range(LOG_QUEUE_LINES_MAX + 300):
        writer.put(f"line {number}")
    assert writer.target.lost_lines == 300
    target.free.set()
    writer.drain()
    writer.put("last")
    writer.drain()
    kept = [f"line {number}" for number in range(LOG_QUEUE_LINES_MAX)]
    assert target.lines == ["first", *kept, gap(300), "last"]


def test_gap_when_lines_follow_at_once_then_it_is_told_between_them(write_to):
    target = Stuck()
    writer = write_to(target)
    writer.put("first")
    assert target.entered.wait(SECONDS_MAX)
    for number in range(LOG_QUEUE_LINES_MAX + 7):
        writer.put(f"line {number}")
    target.free.set()
    while writer.target.lines.qsize() >= LOG_QUEUE_LINES_MAX:
        time.sleep(0.0001)
    writer.put("last")
    writer.drain()
    assert target.lines[-2:] == [gap(7), "last"]


def test_gap_when_the_log_ends_then_it_is_told_last(write_to):
    target = Stuck()
    writer = write_to(target)
    writer.put("first")
    assert target.entered.wait(SECONDS_MAX)
    for number in range(LOG_QUEUE_LINES_MAX + 7):
        writer.put(f"line {number}")
    writer.target.end()
    target.free.set()
    writer.drain()
    assert target.lines[-1] == gap(7)


def test_write_when_it_failed_for_a_while_then_the_count_stands_where_the_lines_are_missing(
    write_to,
):
    target = Stuck(hanging=False)
    writer = write_to(target)
    writer.put("before")
    writer.drain()
    target.trouble = "x"
    for number in range(32):
        writer.put(f"line {number}")
    writer.drain()
    target.trouble = ""
    writer.put("after")
    writer.drain()
    assert target.lines == ["before", gap(32), "after"]
    assert writer.target.lost_lines == 32
    assert writer.told == ["Log target stuck loses lines: x"]


def test_order_when_too_many_wait_then_it_is_left_out(write_to):
    target = Stuck()
    writer = write_to(target)
    writer.put("first")
    assert target.entered.wait(SECONDS_MAX)
    done = []
    for number in range(LOG_QUEUE_LINES_MAX + LOG_ORDERS_MAX + 9):
        writer.target.order(lambda number=number: done.append(number))
    target.free.set()
    writer.drain()
    assert done == list(range(LOG_QUEUE_LINES_MAX + LOG_ORDERS_MAX))


def test_threads_when_the_log_is_closed_then_they_have_ended(make):
    before = threading.active_count()
    log = make(to_stderr=True)
    log.write(Level.NOTICE, "MAIN", "text")
    assert threading.active_count() == before + 2
    log.close()
    assert threading.active_count() == before


def test_thread_when_it_cannot_start_then_lines_wait_for_the_next_attempt(make, monkeypatch):
    with monkeypatch.context() as context:
        context.setattr(threading.Thread, "start", _refuse)
        log = make()
        log.write(Level.NOTICE, "MAIN", "one")
    log.write(Level.NOTICE, "MAIN", "two")
    assert [line[-3:] for line in log.lines()] == ["one", "two"]


def _refuse(_thread):
    raise RuntimeError("can't start new thread")


def test_log_when_it_has_no_target_then_it_takes_everything_in_silence(capfd):
    log = DaemonLog(SILENT)
    log.write(Level.EMERG, "MAIN", "text")
    assert log.flush()
    assert log.lost_lines() == {}
    log.close()
    assert capfd.readouterr().err == ""
