"""Tests of the summary that `systemctl status` shows."""

from unisono._base.log_events import Log, LogEvent
from unisono.engine.daemon.node import StatusLine


def test_status_follows_members_and_quorum_until_the_node_stops():
    line, shown = StatusLine(has_quorum_provider=True), []
    line.on_change = line.on_stopping = shown.append
    for entry in (
        Log(LogEvent.MEMBERS_AGREED, text="Members[1]: 1"),
        Log(LogEvent.MEMBERS_AGREED, text="Members[1]: 1"),
        Log(LogEvent.MEMBERS_AGREED, text="Members[2]: 1 2"),
        Log(LogEvent.QUORUM_CHANGED, 1),
        Log(LogEvent.STOPPING, text="killed"),
        Log(LogEvent.QUORUM_CHANGED, 0),
    ):
        line.on_log(entry)
    assert shown == [
        "Members[1]: 1; not quorate",
        "Members[2]: 1 2; not quorate",
        "Members[2]: 1 2; quorate",
        "killed",
    ]
