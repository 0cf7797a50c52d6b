"""Tests for log filtering, rate limiting and line content."""

import os
import re
import socket

import pytest

from unisono._base.config.log_settings import LoggingSettings, SubsystemLogging
from unisono._base.limits import (
    LOG_LINES_PER_EVENT,
    LOG_SUBJECTS_MAX,
    LOG_TEXT_CHARACTERS_MAX,
    LOG_WINDOW_SECONDS,
)
from unisono._base.log_events import LOG_MESSAGES, Level, Log, LogEvent
from unisono._daemon.logs import DaemonLog

LEVELS = ["emerg", "alert", "crit", "error", "warning", "notice", "info", "debug", "trace"]


def test_stderr_line_has_corosync_format(capfd):
    log = DaemonLog(LoggingSettings(to_syslog=False))
    log.write(Level.NOTICE, "TOTEM", "A new membership (1.c) was formed. Members joined: 2 3")
    assert log.flush(30)
    log.close()
    assert re.fullmatch(
        r"[A-Z][a-z]{2} \d\d \d\d:\d\d:\d\d\.\d{3} notice  \[TOTEM \] A new membership \(1\.c\) "
        r"was formed\. Members joined: 2 3\n",
        capfd.readouterr().err,
    )


@pytest.mark.parametrize(
    ("timestamp", "expected"), [("off", ""), ("on", r"\w{3} \d\d [\d:]{8} ")], ids=["off", "on"]
)
def test_file_line_includes_pid_and_host(make_log, timestamp, expected):
    log = make_log(timestamp=timestamp)
    log.write(Level.WARNING, "QUORUM", "text")
    assert re.fullmatch(
        rf"{expected}\[{os.getpid()}\] {re.escape(socket.gethostname())} unisonod warning "
        r"\[QUORUM\] text",
        log.lines()[0],
    )


def test_frequent_event_is_rate_limited(make_log, clock):
    log = make_log()
    for _ in range(100):
        log.on_log(Log(LogEvent.DATAGRAM_UNLISTED_SOURCE, text="192.0.2.9"))
    log.on_log(Log(LogEvent.SEND_FAILED, text="another log event is not affected"))
    assert len(log.lines()) == LOG_LINES_PER_EVENT + 1
    clock.now += LOG_WINDOW_SECONDS
    log.on_log(Log(LogEvent.DATAGRAM_UNLISTED_SOURCE, text="x" * 2 * LOG_TEXT_CHARACTERS_MAX))
    suppressed = 100 - LOG_LINES_PER_EVENT
    counted, last = log.lines()[-2:]
    assert counted.endswith(f"Suppressed {suppressed} messages similar to the next one")
    assert last.endswith("xxx")


def test_rate_limit_is_per_link_or_setting(make_log, clock):
    """Lines about other links must not suppress the one about a link that is still down."""
    log = make_log()
    for event in (LogEvent.LINK_DOWN, LogEvent.LINK_UP):
        for _ in range(LOG_LINES_PER_EVENT + 1):
            for node in range(2, 12):
                log.on_log(Log(event, node, 0))
    assert len(log.lines()) == 2 * 10 * LOG_LINES_PER_EVENT
    for number in range(3 * LOG_SUBJECTS_MAX):
        log.on_log(Log(LogEvent.SETTING_CHANGED, text=f"setting {number}"))
    logged = [line for line in log.lines() if "] setting" in line]
    assert len(logged) == LOG_SUBJECTS_MAX - 2 * 10 + LOG_LINES_PER_EVENT
    clock.now += LOG_WINDOW_SECONDS
    log.flush_suppressed()
    assert log.lines()[-1].endswith("Link 0 to node 11 is up")
    log.on_log(Log(LogEvent.SETTING_CHANGED, text="another"))
    assert log.lines()[-1].endswith("another")


def test_last_suppressed_event_is_logged_when_window_ends(make_log, clock):
    """Otherwise the last membership line in the log could be out of date."""
    log = make_log()
    timers = []
    log.call_later = lambda seconds, what: timers.append((seconds, what))
    for size in range(1, LOG_LINES_PER_EVENT + 4):
        log.on_log(Log(LogEvent.MEMBERS_AGREED, text=f"Members[{size}]"))
    [(seconds, flush_suppressed)] = timers
    assert seconds == LOG_WINDOW_SECONDS
    flush_suppressed()  # too early, so it has no effect
    assert len(log.lines()) == LOG_LINES_PER_EVENT
    clock.now += seconds
    flush_suppressed()
    assert log.lines()[-2].endswith("[QUORUM] Suppressed 2 messages similar to the next one")
    assert log.lines()[-1].endswith(f"[QUORUM] Members[{LOG_LINES_PER_EVENT + 3}]")
    flush_suppressed()
    assert len(log.lines()) == LOG_LINES_PER_EVENT + 2


def test_last_suppressed_event_is_logged_on_close(make_log):
    log = make_log()
    for _ in range(LOG_LINES_PER_EVENT + 7):
        log.on_log(Log(LogEvent.INVALID_DIGEST, text="from 192.0.2.9"))
    log.close()
    counted, last = log.path.read_text().splitlines()[-2:]
    assert last.endswith("from 192.0.2.9")
    assert counted.endswith("Suppressed 6 messages similar to the next one")


@pytest.mark.parametrize(("debug", "lines"), [("off", 0), ("on", 1), ("trace", 1)])
def test_debug_lines_require_debug_setting(make_log, debug, lines):
    log = make_log(debug=debug)
    log.on_log(Log(LogEvent.STATE_ENTERED, text="gather"))
    assert [line.endswith("debug   [TOTEM ] Entering gather") for line in log.lines()] == (
        [True] * lines
    )


@pytest.mark.parametrize("min_level", LEVELS)
def test_priority_filters_lower_levels(make_log, min_level):
    log = make_log(logfile_priority=min_level, timestamp="off")
    for level in LEVELS:
        log.write(Level[level.upper()], "MAIN", level)
    assert [line.split()[-1] for line in log.lines()] == LEVELS[: LEVELS.index(min_level) + 1]


def test_stderr_follows_logfile_priority(make_log, capfd):
    log = make_log(to_stderr=True, to_logfile=False, logfile_priority="error")
    log.write(Level.WARNING, "MAIN", "left out")
    log.write(Level.ERROR, "MAIN", "told")
    assert log.flush()
    assert [line.endswith("told") for line in capfd.readouterr().err.splitlines()] == [True]


def test_debug_overrides_both_priorities(make_log, syslog):
    log = make_log(debug="on", logfile_priority="crit", syslog_priority="crit", to_syslog=True)
    log.write(Level.DEBUG, "MAIN", "text")
    log.write(Level.TRACE, "MAIN", "not this")
    assert len(log.lines()) == 1
    assert syslog.read().endswith("text")


def test_subsystem_debug_affects_only_that_subsystem(make_log, tmp_path):
    own = SubsystemLogging(False, False, True, str(tmp_path / "log"), debug="on", subsystem="CPG")
    log = make_log(subsystems=(own,))
    for subsystem in ("CPG", "TOTEM"):
        log.write(Level.DEBUG, subsystem, "text")
    log.on_log(Log(LogEvent.GHOST_REMOVED, 5))
    log.on_log(Log(LogEvent.STATE_ENTERED, text="gather"))
    assert [line.partition("debug   ")[2] for line in log.lines()] == [
        "[CPG   ] text",
        "[CPG   ] Removed stale group member on node 5",
    ]


def test_subsystem_can_log_to_its_own_file(make_log, tmp_path):
    own = SubsystemLogging(False, False, True, str(tmp_path / "own"), subsystem="TOTEM")
    log = make_log(subsystems=(own,))
    log.write(Level.NOTICE, "TOTEM", "one")
    log.write(Level.NOTICE, "MAIN", "two")
    assert [line[-3:] for line in log.lines(tmp_path / "own")] == ["one"]
    assert [line[-3:] for line in log.lines()] == ["two"]


def test_subsystem_without_targets_is_silent(make_log):
    log = make_log(subsystems=(SubsystemLogging(False, False, subsystem="TOTEM"),))
    log.write(Level.EMERG, "TOTEM", "text")
    log.on_log(Log(LogEvent.TOKEN_LOST))
    assert log.lines() == []


def test_fileline_shows_caller_location(make_log):
    log = make_log(fileline=True, function_name=True)

    def wrapper():
        log.write(Level.NOTICE, "MAIN", "wrapped", stacklevel=2)

    log.write(Level.NOTICE, "MAIN", "plain")
    wrapper()
    log.log_exception("MAIN", ValueError("x"))
    name = "test_fileline_shows_caller_location"
    for line in log.lines():
        assert re.search(rf"\[MAIN  \] test_logs\.py:{name}:\d+ ", line)


def test_fileline_shows_event_name_and_number(make_log):
    log = make_log(fileline=True, function_name=True)
    log.on_log(Log(LogEvent.TOKEN_LOST))
    assert (
        f"[TOTEM ] log_events.py:token_lost:{LogEvent.TOKEN_LOST:d} A processor failed"
        in log.lines()[0]
    )


def test_exception_is_logged_with_traceback(make_log):
    log = make_log()
    try:
        raise OSError("broken\nline")
    except OSError as error:
        log.log_exception("MAIN", error)
    first, second = log.lines()
    assert first.endswith("crit    [MAIN  ] OSError: broken?line")
    assert "test_logs.py:" in second


def test_every_message_template_can_be_formatted(make_log):
    log = make_log(debug="trace")
    for number, event in enumerate(LOG_MESSAGES, 1):
        log.on_log(Log(event, 12, 34, "words"))
        lines = log.lines()
        assert len(lines) == number, event.name
        assert "{" not in lines[-1]


def test_journal_gets_each_line_once(capfd, monkeypatch, tmp_path):
    stream = os.fstat(2)
    ours = f"{stream.st_dev}:{stream.st_ino}"
    for journal, to_syslog, lines in [(ours, True, 0), (ours, False, 1), ("0:0", True, 1)]:
        monkeypatch.setenv("JOURNAL_STREAM", journal)
        log = DaemonLog(LoggingSettings(to_syslog=to_syslog), syslog_socket=str(tmp_path / "log"))
        log.write(Level.NOTICE, "MAIN", "starting up")
        assert log.flush(30)
        log.close()
        assert capfd.readouterr().err.count("starting up") == lines
