"""Formats: Corosync's lines byte for byte, syslog, JSON, and texts that are no mere texts."""

import json
import os
import re
import socket
import time
from datetime import datetime
from logging import LogRecord, makeLogRecord
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.base.config.texts import conf, read
from tests.support.cases import in_one_test
from unisono._base.config.settings import LoggingSettings
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._runtime.logs.formats import format_of_file, format_of_stream, format_of_syslog
from unisono._runtime.logs.log_messages import Level

VECTORS = Path(__file__).parents[2] / "vectors" / "logs"
CAPTURED = re.compile(
    r"((?P<time>\w{3} \d\d \d\d:\d\d:\d\d)(\.(?P<millis>\d{3}))? )?"
    r"(\[(?P<pid>\d+)\] (?P<host>\S+) corosync )?"
    r"(?P<level>\w+) +\[(?P<subsystem>\w+) *\] "
    r"(?P<text>.*)"
)
PLACED = {
    (True, True): re.compile(r"(?P<file>\S+):(?P<function>\S+):(?P<line>\d+) (?P<text>.*)"),
    (True, False): re.compile(r"(?P<file>\S+):(?P<line>\d+) (?P<text>.*)"),
    (False, True): re.compile(r"(?P<function>\S+) (?P<text>.*)"),
    (False, False): re.compile(r"(?P<text>.*)"),
}
TIME_2026 = 1_795_000_000.25


def record(seconds: float, level: Level, subsystem: str, text: str, **more: object) -> LogRecord:
    """As the log makes it."""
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
def test_line_when_corosync_wrote_it_then_ours_is_the_same(name: str, line: str) -> None:
    options = (VECTORS / f"{name}.txt").read_text().partition("----\n")[0]
    settings = read(conf(more=f"logging {{\n{options}}}")).settings.logging
    found = CAPTURED.fullmatch(line)
    assert found
    placed = PLACED[settings.fileline, settings.function_name].fullmatch(found["text"])
    assert placed
    parts = placed.groupdict()
    seconds = 0.0
    if found["time"]:
        seconds = time.mktime(time.strptime(f"2026 {found['time']}", "%Y %b %d %H:%M:%S"))
        seconds += (int(found["millis"] or 0) + 0.5) / 1000
    place = {
        "filename": parts.get("file", ""),
        "funcName": parts.get("function", ""),
        "lineno": int(parts.get("line", 0)),
    }
    level = Level[found["level"].upper()]
    told = record(seconds, level, found["subsystem"], parts["text"], **place)
    expected = line
    render = format_of_stream(settings, 1)
    if found["pid"]:
        render = format_of_file(settings, 1, "unisonod")
        ours = f"[{os.getpid()}] {socket.gethostname()} unisonod "
        expected = line.replace(f"[{found['pid']}] {found['host']} corosync ", ours)
    assert render.format(told) == expected


def test_vectors_cover_every_option_of_a_line() -> None:
    assert {name for name, _ in cases()} >= {
        "default", "fileline", "fileline-function", "function", "logfile", "ts-off", "ts-on",
    }  # fmt: skip


# -- syslog ----------------------------------------------------------------------------------------


def test_syslog_when_a_line_is_made_then_it_names_the_process_and_has_no_time() -> None:
    render = format_of_syslog(LoggingSettings(), "unisonod")
    line = render.format(record(0, Level.ERROR, "TOTEM", "text"))
    assert line == f"unisonod[{os.getpid()}]:   [TOTEM ] text"


def test_syslog_when_places_are_shown_then_also_here() -> None:
    render = format_of_syslog(LoggingSettings(fileline=True, timestamp="on"), "unisonod")
    line = render.format(record(0, Level.INFO, "MAIN", "text", filename="main.py", lineno=7))
    assert line.endswith("]:   [MAIN  ] main.py:7 text")


# -- JSON ------------------------------------------------------------------------------------------


def test_json_when_a_mark_is_told_then_its_name_and_numbers_are_fields() -> None:
    entry = Log(LogEvent.CLIENT_REFUSED, 13, 4, "uid 1000")
    told = record(TIME_2026, Level.WARNING, "MAIN", "Denied: uid 1000", entry=entry)
    settings = LoggingSettings(format="json")
    for render in (format_of_stream(settings, 3), format_of_file(settings, 3, "unisonod")):
        line = render.format(told)
        assert "\n" not in line
        fields = json.loads(line)
        assert datetime.fromisoformat(fields["time"]).timestamp() == TIME_2026
        assert re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:]{8}\.\d{6}\+00:00", fields.pop("time"))
        assert fields == {
            "level": "warning", "subsystem": "MAIN", "event": "client_refused", "a": 13, "b": 4,
            "text": "Denied: uid 1000", "pid": os.getpid(), "node": 3,
        }  # fmt: skip


def test_json_when_it_is_a_sentence_then_there_is_no_mark_and_a_place_on_demand() -> None:
    settings = LoggingSettings(format="json", fileline=True)
    place = {"filename": "main.py", "funcName": "main", "lineno": 7}
    told = record(TIME_2026, Level.INFO, "MAIN", "x", **place)
    fields = json.loads(format_of_file(settings, 1, "unisonod").format(told))
    assert (fields["event"], fields["a"], fields["b"]) == (None, None, None)
    assert (fields["file"], fields["function"], fields["line"]) == ("main.py", "main", 7)


# -- texts from outside ----------------------------------------------------------------------------

HOSTILE = 'evil\nNov 21 fake\r\x1b[2J\x9b2J\x7f\0\u2028\u202e\ud800 "quoted\\" ü'


@pytest.mark.parametrize("form", ["text", "json"])
def test_text_when_hostile_then_it_stays_one_printable_line(form: str) -> None:
    settings = LoggingSettings(format=form, timestamp="off")
    line = format_of_stream(settings, 1).format(record(0, Level.ERROR, "MAIN", HOSTILE))
    assert line.encode().decode().isprintable()
    expected = 'evil?Nov 21 fake??[2J?2J????? "quoted\\" ü'
    if form == "json":
        assert json.loads(line)["text"] == expected
    else:
        assert line == f"error   [MAIN  ] {expected}"


@given(st.text(st.characters()))
def test_text_when_anything_then_every_form_is_one_line(text: str) -> None:
    told = record(0, Level.ERROR, "MAIN", text)
    for settings in (LoggingSettings(), LoggingSettings(format="json")):
        for render in (format_of_stream(settings, 1), format_of_file(settings, 1, "unisonod")):
            assert len(render.format(told).splitlines()) == 1
    assert len(format_of_syslog(LoggingSettings(), "unisonod").format(told).splitlines()) == 1
