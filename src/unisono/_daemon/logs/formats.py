"""Log formatters for standard error, files, syslog and JSON lines.

The text formats match Corosync's (exec/logsys.c and libqb's format strings). A record always
produces exactly one line, because control characters are replaced.
"""

import json
import socket
import time
from logging import Formatter, LogRecord
from typing import Final

from unisono._base.config.log_settings import LoggingSettings
from unisono._base.log_events import Level

LEVEL_NAMES: Final[dict[int, str]] = {level: level.name.lower() for level in Level}
_LINE_BREAKS: Final = (0x2028, 0x2029)
_BIDI_CONTROLS: Final = (0x061C, 0x200E, 0x200F, *range(0x202A, 0x202F), *range(0x2066, 0x206A))
"""Bidirectional control characters, which could make a line display misleading text."""
_UNPRINTABLE: Final = dict.fromkeys(
    (*range(32), *range(127, 160), *_LINE_BREAKS, *_BIDI_CONTROLS, *range(0xD800, 0xE000)), "?"
)
_TIME_FORMATS: Final = {"off": "", "on": "%(asctime)s ", "hires": "%(asctime)s.%(msecs)03d "}


def stream_formatter(settings: LoggingSettings, node_id: int) -> Formatter:
    """Return the formatter for standard error."""
    if settings.format == "json":
        return _JsonFormatter(settings, node_id)
    return _TextFormatter(f"{_TIME_FORMATS[settings.timestamp]}%(levelname)-7s ", settings)


def file_formatter(settings: LoggingSettings, node_id: int, daemon: str) -> Formatter:
    """Return the formatter for log files, whose lines include the PID, host and daemon name."""
    if settings.format == "json":
        return _JsonFormatter(settings, node_id)
    origin = f"[%(process)d] {socket.gethostname().replace('%', '%%')} {daemon} "
    return _TextFormatter(f"{_TIME_FORMATS[settings.timestamp]}{origin}%(levelname)-7s ", settings)


def syslog_formatter(settings: LoggingSettings, daemon: str) -> Formatter:
    """Return the formatter for syslog, which adds the time and host name itself."""
    return _TextFormatter(f"{daemon}[%(process)d]:   ", settings)


class _TextFormatter(Formatter):
    """Formats lines like `Nov 21 01:23:31.114 notice  [TOTEM ] text`, with a custom prefix."""

    def __init__(self, prefix: str, settings: LoggingSettings) -> None:
        shown = {
            "%(filename)s": settings.fileline,
            "%(funcName)s": settings.function_name,
            "%(lineno)d": settings.fileline,
        }
        location = ":".join(field for field, is_shown in shown.items() if is_shown)
        body = f"{location} %(message)s" if location else "%(message)s"
        super().__init__(f"{prefix}[%(name)-6.6s] {body}", "%b %d %H:%M:%S")

    def format(self, record: LogRecord) -> str:
        record.levelname = LEVEL_NAMES[record.levelno]
        return super().format(record).translate(_UNPRINTABLE)


class _JsonFormatter(Formatter):
    def __init__(self, settings: LoggingSettings, node_id: int) -> None:
        super().__init__()
        self._node_id = node_id
        self._has_location = settings.fileline or settings.function_name

    def format(self, record: LogRecord) -> str:
        entry = getattr(record, "entry", None)
        seconds, microseconds = divmod(round(record.created * 1e6), 1_000_000)
        timestamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))
        fields: dict[str, object] = {
            "time": f"{timestamp}.{microseconds:06}+00:00",
            "level": LEVEL_NAMES[record.levelno],
            "subsystem": record.name,
            "event": entry.event.name.lower() if entry else None,
            "a": entry.a if entry else None,
            "b": entry.b if entry else None,
            "text": record.getMessage().translate(_UNPRINTABLE),
            "pid": record.process,
            "node": self._node_id,
        }
        if self._has_location:
            fields |= {
                "file": record.filename, "function": record.funcName, "line": record.lineno,
            }  # fmt: skip
        return json.dumps(fields)
