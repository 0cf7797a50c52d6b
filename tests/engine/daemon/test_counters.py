"""Tests for the log event counters."""

from unisono._base.log_events import Log, LogEvent
from unisono.engine.daemon.client_statistics import Counters


def test_snapshot_lists_only_events_that_occurred():
    counters = Counters()
    for _ in range(3):
        counters.count(Log(LogEvent.TOKEN_LOST))
    counters.count(Log(LogEvent.DATAGRAM_MALFORMED))
    assert counters.counts[LogEvent.TOKEN_LOST] == 3
    assert counters.counts[LogEvent.SYNC_STARTED] == 0
    assert list(counters.snapshot().items()) == [("datagram_malformed", 1), ("token_lost", 3)]
