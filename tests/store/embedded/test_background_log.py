"""A log handler that hangs does not hold up the thread of an embedded member."""

import logging
import threading
from contextvars import ContextVar

from unisono.store.embedded import member_log
from unisono.store.embedded.member_log import BackgroundLog

request: ContextVar[str] = ContextVar("request", default="")


class HungHandler(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.entered, self.may_return = threading.Event(), threading.Event()
        self.lines: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.entered.set()
        self.may_return.wait(30)
        self.lines.append(request.get() + record.getMessage())


async def test_hung_handler_costs_only_the_records_beyond_the_limit(monkeypatch):
    monkeypatch.setattr(member_log, "RECORDS_MAX", 2)
    monkeypatch.setattr(member_log, "FLUSH_SECONDS_MAX", 30)
    logger, handler = logging.Logger("test"), HungHandler()  # noqa: LOG001  not registered
    logger.addHandler(handler)
    log = BackgroundLog(logger)
    log.acquire()
    request.set("#")
    logger.warning("0")
    assert handler.entered.wait(30)
    for number in range(1, 6):
        logger.warning("%d", number)
    assert handler.lines == []
    handler.may_return.set()
    await log.flush()
    assert handler.lines == ["#0", "#1", "#2", "Lost 3 log records: a log handler is too slow"]
    log.release()
    logger.warning("direct")
    assert handler.lines[-1] == "#direct"
