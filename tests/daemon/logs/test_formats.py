"""Tests for log formats: Corosync's lines byte for byte, syslog, JSON and hostile text."""

import json
import os
import re
import socket
import time
from datetime import datetime
from logging import LogRecord, makeLogRecord
from pathlib import Path

import hypothesis
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.engine.config.texts import conf, read
from tests.support.cases import in_one_test
from unisono._base.config.log_settings import LoggingSettings
from unisono._base.log_events import Level, Log, LogEvent
from unisono._daemon.logs import file_formatter, stream_formatter, syslog_formatter

VECTORS = Path(__file__).parents[2] / "vectors" / "logs"
CAPTURED = re.compile(
    r"((?P<time>\w{3} \d\d \d\d:\d\d:\d\d)(\.(?P<millis>\d{3}))? )?"
    r"(\[(?P<pid>\d+)\] (?P<host>\S+) corosync )?"
    r"(?P<level>\w+) +\[(?P<subsystem>\w+) *\] "
    r"(?P<text>.*)"
)
LOCATION_PATTERNS = {
    (True, True): re.compile(r"(?P<file>\S+):(?P<function>\S+):(?P<line>\d+) (?P<text>.*)"),
    (True, False): re.compile(r"(?P<file>\S+):(?P<line>\d+) (?P<text>.*)"),
    (False, True): re.compile(r"(?P<function>\S+) (?P<text>.*)"),
    (False, False): re.compile(r"(?P<text>.*)"),
}
TIME_2026 = 1_795_000_000.25


def record(seconds: float, level: Level, subsystem: str, text: str, **more: object) -> LogRecord:
    """Build a record like those that `DaemonLog` creates."""
    millis = float(int(seconds % 1 * 1000))
    values = {"created": seconds, "msecs": millis, "levelno": level, "name": subsystem, "msg": text}
    return makeLogRecord({**values, "process": os.getpid(), **more})


def cases() -> list[tuple[str, str]]:
    return [
        (path.stem, line)
        for path in sorted(VECTORS.glob("*.txt"))
        for line in path.read_text().partition("----\n")[2].splitlines()
    ]


@in_one_test("name, line", cases())
def test_lines_match_corosync_output(name: str, line: str) -> None:
    options = (VECTORS / f"{name}.txt").read_text().partition("----\n")[0]
    settings = read(conf(more=f"logging {{\n{options}}}")).settings.logging
    found = CAPTURED.fullmatch(line)
    assert found
    located = LOCATION_PATTERNS[settings.fileline, settings.function_name].fullmatch(found["text"])
    assert located
    parts = located.groupdict()
    seconds = 0.0
    if found["time"]:
        seconds = time.mktime(time.strptime(f"2026 {found['time']}", "%Y %b %d %H:%M:%S"))
        seconds += (int(found["millis"] or 0) + 0.5) / 1000
    location = {
        "filename": parts.get("file", ""),
        "funcName": parts.get("function", ""),
        "lineno": int(parts.get("line", 0)),
    }
    level = Level[found["level"].upper()]
    log_record = record(seconds, level, found["subsystem"], parts["text"], **location)
    expected = line
    formatter = stream_formatter(settings, 1)
    if found["pid"]:
        formatter = file_formatter(settings, 1, "unisonod")
        ours = f"[{os.getpid()}] {socket.gethostname()} unisonod "
        expected = line.replace(f"[{found['pid']}] {found['host']} corosync ", ours)
    assert formatter.format(log_record) == expected


def test_vectors_cover_all_format_options() -> None:
    assert {name for name, _ in cases()} >= {
        "default", "fileline", "fileline-function", "function", "logfile", "ts-off", "ts-on",
    }  # fmt: skip


# -- syslog ----------------------------------------------------------------------------------------


def test_syslog_line_has_pid_and_no_timestamp() -> None:
    formatter = syslog_formatter(LoggingSettings(), "unisonod")
    line = formatter.format(record(0, Level.ERROR, "TOTEM", "text"))
    assert line == f"unisonod[{os.getpid()}]:   [TOTEM ] text"


def test_syslog_line_includes_source_location() -> None:
    formatter = syslog_formatter(LoggingSettings(fileline=True, timestamp="on"), "unisonod")
    line = formatter.format(record(0, Level.INFO, "MAIN", "text", filename="main.py", lineno=7))
    assert line.endswith("]:   [MAIN  ] main.py:7 text")


# -- JSON ------------------------------------------------------------------------------------------


def test_json_includes_event_name_and_fields() -> None:
    entry = Log(LogEvent.CLIENT_REFUSED, 13, 4, "uid 1000")
    log_record = record(TIME_2026, Level.WARNING, "MAIN", "Denied: uid 1000", entry=entry)
    settings = LoggingSettings(format="json")
    for formatter in (stream_formatter(settings, 3), file_formatter(settings, 3, "unisonod")):
        line = formatter.format(log_record)
        assert "\n" not in line
        fields = json.loads(line)
        assert datetime.fromisoformat(fields["time"]).timestamp() == TIME_2026
        assert re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:]{8}\.\d{6}\+00:00", fields.pop("time"))
        assert fields == {
            "level": "warning", "subsystem": "MAIN", "event": "client_refused", "a": 13, "b": 4,
            "text": "Denied: uid 1000", "pid": os.getpid(), "node": 3,
        }  # fmt: skip


def test_json_message_has_null_event_and_source_location() -> None:
    settings = LoggingSettings(format="json", fileline=True)
    location = {"filename": "main.py", "funcName": "main", "lineno": 7}
    log_record = record(TIME_2026, Level.INFO, "MAIN", "x", **location)
    fields = json.loads(file_formatter(settings, 1, "unisonod").format(log_record))
    assert (fields["event"], fields["a"], fields["b"]) == (None, None, None)
    assert (fields["file"], fields["function"], fields["line"]) == ("main.py", "main", 7)


# -- untrusted text --------------------------------------------------------------------------------

HOSTILE = 'evil\nNov 21 fake\r\x1b[2J\x9b2J\x7f\0\u2028\u202e\ud800 "quoted\\" ü'


@pytest.mark.parametrize("form", ["text", "json"])
def test_control_characters_are_replaced(form: str) -> None:
    settings = LoggingSettings(format=form, timestamp="off")
    line = stream_formatter(settings, 1).format(record(0, Level.ERROR, "MAIN", HOSTILE))
    assert line.encode().decode().isprintable()
    expected = 'evil?Nov 21 fake??[2J?2J????? "quoted\\" ü'
    if form == "json":
        assert json.loads(line)["text"] == expected
    else:
        assert line == f"error   [MAIN  ] {expected}"


@hypothesis.settings(max_examples=25)
@given(st.text(st.characters()))
def test_any_text_formats_as_one_line(text: str) -> None:
    log_record = record(0, Level.ERROR, "MAIN", text)
    for settings in (LoggingSettings(), LoggingSettings(format="json")):
        for formatter in (stream_formatter(settings, 1), file_formatter(settings, 1, "unisonod")):
            assert len(formatter.format(log_record).splitlines()) == 1
    assert len(syslog_formatter(LoggingSettings(), "unisonod").format(log_record).splitlines()) == 1
