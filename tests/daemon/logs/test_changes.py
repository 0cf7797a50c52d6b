"""Tests that rotation and reconfiguration of a running log lose no lines."""

import shutil
import threading
from dataclasses import replace

from tests.daemon.logs.conftest import SECONDS_MAX, SILENT
from unisono._base.config.log_settings import LoggingSettings, SubsystemLogging
from unisono._base.log_events import Level, Log, LogEvent
from unisono._daemon import logs
from unisono._daemon.logs import LogFile


def to_file(path, **changes) -> LoggingSettings:
    return replace(SILENT, to_logfile=True, logfile=str(path), timestamp="off", **changes)


def numbers(lines: list[str]) -> list[int]:
    return [int(line.rpartition(" ")[2]) for line in lines]


def write(log, *texts, level=Level.NOTICE, subsystem="MAIN") -> None:
    for text in texts:
        log.write(level, subsystem, str(text))


# -- rotation --------------------------------------------------------------------------------------


def test_reopen_creates_new_file_immediately(make_log, tmp_path):
    log = make_log()
    write(log, 1)
    assert log.flush(SECONDS_MAX)
    log.path.rename(tmp_path / "log.1")
    log.reopen()
    assert log.lines() == []
    write(log, 2)
    assert (numbers(log.lines(tmp_path / "log.1")), numbers(log.lines())) == ([1], [2])


def test_rotation_is_detected_without_reopen(make_log, tmp_path):
    log = make_log()
    write(log, 1)
    assert log.flush(SECONDS_MAX)
    log.path.rename(tmp_path / "log.1")
    write(log, 2)
    assert numbers(log.lines()) == [2]


def test_repeated_rotation_writes_each_line_exactly_once(make_log, tmp_path):
    log = make_log()
    files = [log.path]
    for number in range(500):
        write(log, number)
        if number % 50 == 25:
            files.append(tmp_path / f"log.{number}")
            log.path.rename(files[-1])
            log.reopen()
            assert log.flush(SECONDS_MAX)
    found = [line for path in files for line in log.lines(path)]
    assert sorted(numbers(found)) == list(range(500))


def test_truncated_file_is_written_from_the_start(make_log):
    log = make_log()
    write(log, 1)
    assert numbers(log.lines()) == [1]
    with log.path.open("r+") as stream:
        stream.truncate(0)
    write(log, 2)
    assert numbers(log.lines()) == [2]
    assert b"\0" not in log.path.read_bytes()


def test_failed_reopen_keeps_old_file_and_warns_each_time(make_log, tmp_path):
    (tmp_path / "d" / "e").mkdir(parents=True)
    log = make_log(logfile=str(tmp_path / "d" / "e" / "log"))
    write(log, "first")
    assert log.flush(SECONDS_MAX)
    shutil.move(tmp_path / "d", tmp_path / "old")
    for _ in range(2):
        log.reopen()
        assert log.flush(SECONDS_MAX)
    write(log, "second")
    first, *warnings, second = log.lines(tmp_path / "old" / "e" / "log")
    assert first.endswith("first") and second.endswith("second")
    assert len(warnings) == 2
    assert all(
        line.endswith(
            f"Log target {log.path} cannot be opened: No such file or directory; "
            "still writing to the previous file"
        )
        for line in warnings
    )
    (tmp_path / "d" / "e").mkdir(parents=True)
    write(log, "third")
    assert [line[-5:] for line in log.lines()] == ["third"]


# -- reconfiguration -------------------------------------------------------------------------------


def test_switching_files_preserves_all_lines_in_order(make_log, tmp_path):
    log = make_log()
    write(log, *range(500))
    log.configure(to_file(tmp_path / "other"))
    write(log, *range(500, 1000))
    assert numbers(log.lines()) == list(range(500))
    assert numbers(log.lines(tmp_path / "other")) == list(range(500, 1000))


def test_unusable_new_file_keeps_old_file_and_warns(make_log, tmp_path):
    log = make_log()
    write(log, "one")
    log.configure(to_file("/no/such/directory/log"))
    assert log.flush(SECONDS_MAX)
    write(log, "two")
    one, warnings, two = log.lines()
    assert one.endswith("one") and two.endswith("two")
    assert "/no/such/directory/log cannot be opened: No such file or directory; still" in warnings
    log.configure(to_file(log.path))
    write(log, "three")
    assert log.lines()[-1].endswith("three")


def test_unusable_first_file_is_reported_and_opened_later(make_log, tmp_path, syslog):
    log = make_log(to_logfile=False, to_syslog=True)
    path = tmp_path / "later" / "below" / "log"
    log.configure(to_file(path, to_syslog=True))
    assert syslog.read().endswith(f"{path} cannot be opened: No such file or directory")
    write(log, "lost")
    assert log.flush(SECONDS_MAX)
    path.parent.mkdir(parents=True)
    write(log, "kept")
    gap, kept = log.lines(path)
    assert "Lost 2 log lines" in gap  # includes the warning about the file itself
    assert kept.endswith("kept")


def test_level_change_takes_effect_immediately(make_log):
    log = make_log()
    log.on_log(Log(LogEvent.STATE_ENTERED, text="silent"))
    log.configure(to_file(log.path, debug="on"))
    log.on_log(Log(LogEvent.STATE_ENTERED, text="told"))
    log.configure(to_file(log.path, logfile_priority="error"))
    log.on_log(Log(LogEvent.TOKEN_LOST))
    write(log, "warning", level=Level.WARNING)
    write(log, "error", level=Level.ERROR)
    assert [line.split()[-1] for line in log.lines()] == ["told", "error"]


def test_enabled_events_are_updated_in_place(make_log):
    log = make_log()
    enabled_events = log.enabled_events
    assert LogEvent.STATE_ENTERED not in enabled_events and LogEvent.TOKEN_LOST in enabled_events
    log.configure(to_file(log.path, debug="on"))
    assert LogEvent.STATE_ENTERED in enabled_events
    log.configure(to_file(log.path, logfile_priority="error"))
    assert LogEvent.TOKEN_LOST not in enabled_events
    log.close()
    assert not enabled_events


def test_format_change_applies_only_to_later_lines(make_log):
    log = make_log(timestamp="off")
    write(log, "one")
    log.configure(to_file(log.path, format="json"))
    write(log, "two")
    first, second = log.lines()
    assert first.endswith("[MAIN  ] one") and second.startswith('{"time": ')


def test_subsystem_file_can_be_added_and_removed(make_log, tmp_path):
    own = SubsystemLogging(False, False, True, str(tmp_path / "own"), subsystem="TOTEM")
    log = make_log()
    write(log, 1, subsystem="TOTEM")
    log.configure(to_file(log.path, subsystems=(own,)))
    write(log, 2, subsystem="TOTEM")
    assert numbers(log.lines(tmp_path / "own")) == [2]
    log.configure(to_file(log.path))
    write(log, 3, subsystem="TOTEM")
    assert numbers(log.lines()) == [1, 3]


def test_only_configured_targets_receive_lines(make_log, syslog, capfd):
    log = make_log(to_stderr=True)
    write(log, 1)
    log.configure(to_file(log.path, to_syslog=True, syslog_facility="local0"))
    write(log, 2)
    log.configure(to_file(log.path, to_stderr=True))
    write(log, 3)
    assert numbers(log.lines()) == [1, 2, 3]
    assert syslog.read().startswith("<133>")
    log.close()
    assert numbers(capfd.readouterr().err.splitlines()) == [1, 3]


def test_switching_to_stderr_creates_no_stray_file(make_log, tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    log = make_log()
    write(log, 1)
    log.configure(replace(SILENT, to_stderr=True, to_syslog=True))
    write(log, 2)
    log.close()
    assert numbers(capfd.readouterr().err.splitlines()) == [2]
    assert [path.name for path in tmp_path.iterdir()] == ["log"]


def test_repeated_reconfiguration_leaks_no_threads_or_lines(make_log, tmp_path):
    times = 50
    threads_before = threading.active_count()
    log = make_log()
    for number in range(times):
        write(log, number)
        log.configure(to_file(tmp_path / f"log{number % 3}", to_stderr=number % 2 == 0))
    assert log.flush(SECONDS_MAX)
    assert set(log.lost_lines().values()) == {0}
    assert threading.active_count() <= threads_before + 4
    log.close()
    found = [line for path in tmp_path.glob("log*") for line in log.lines(path)]
    assert sorted(numbers(found)) == list(range(times))


def test_hanging_target_is_reported_once(make_log, monkeypatch):
    entered, released = threading.Event(), threading.Event()
    log = make_log()
    assert log.flush()
    stalls: list[Log] = []
    log.on_stall = stalls.append
    monkeypatch.setattr(LogFile, "emit", lambda *_: entered.set() or released.wait(30))
    write(log, "hangs")
    assert entered.wait(30)
    monkeypatch.setattr(logs, "SLOW_SECONDS", 0)
    log.on_log(Log(LogEvent.TOKEN_LOST))
    log.on_log(Log(LogEvent.CONSENSUS_TIMEOUT))
    released.set()
    assert [(each.event, each.text) for each in stalls] == [
        (LogEvent.DISK_WRITE_PENDING, str(log.path))
    ]


def test_end_of_a_stall_is_reported_without_further_events(make_log, monkeypatch):
    log = make_log()
    stalls: list[Log] = []
    timers = []
    log.on_stall = stalls.append
    log.call_later = lambda _seconds, callback: timers.append(callback)
    write_status = {"path": "log", "pending_ms": 1_000}
    monkeypatch.setattr(logs.DaemonLog, "disk_writes", lambda _: [write_status])
    log.on_log(Log(LogEvent.TOKEN_LOST))
    for write_status["pending_ms"] in (2_000, 0):
        timers.pop()()
    assert [(each.event, each.b) for each in stalls] == [
        (LogEvent.DISK_WRITE_PENDING, 1_000),
        (LogEvent.DISK_WRITE_SLOW, 2_000),
    ]
    assert timers == []
