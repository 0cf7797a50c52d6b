"""What `unisono member` prints: how to connect on stdout, and its log on stderr."""

import json
import logging
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.config.log_settings import LoggingSettings
from unisono._base.log_events import Level
from unisono._daemon.logs import DaemonLog
from unisono._os.command import printable

MESSAGE_CHARS_MAX: Final = 8_192
"""Enough for a traceback."""


class _Formatter(logging.Formatter):
    def __init__(self, *, as_json: bool) -> None:
        super().__init__()
        self._as_json = as_json

    def format(self, record: logging.LogRecord) -> str:
        time, level = self.formatTime(record, "%Y-%m-%dT%H:%M:%S%z"), record.levelname.lower()
        message = super().format(record)
        if self._as_json:
            return json.dumps({"time": time, "level": level, "message": message})
        # An exception may quote a client, whose lines must not pass for entries of the audit log.
        return "\n  ".join(map(printable, f"{time} {level}: {message}".splitlines()))


class _Forwarder(logging.Handler):
    def __init__(self, log: DaemonLog) -> None:
        super().__init__()
        self.setFormatter(logging.Formatter())
        self._log = log

    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = getattr(record, "for_operators", "") or self.format(record)
        except Exception as error:  # noqa: BLE001  # a library may log anything
            text = f"Cannot format a log message of {record.name}: {error!r}"
        level = max((each for each in Level if each <= record.levelno), default=Level.TRACE)
        self._log.write(level, record.name, text)


def start_logging(*, as_json: bool) -> DaemonLog:
    """Send all log records of level INFO and above to stderr, without ever waiting for it."""
    settings = LoggingSettings(
        to_stderr=True, to_syslog=False, to_logfile=False, logfile_priority="info"
    )
    formatter = _Formatter(as_json=as_json)
    log = DaemonLog(settings, stderr_format=formatter, text_chars_max=MESSAGE_CHARS_MAX)
    logging.basicConfig(level=logging.INFO, handlers=[_Forwarder(log)], force=True)
    logging.captureWarnings(capture=True)
    return log


def announce(
    addresses: Sequence[str], call: str, data_dir: Path, probe: str, *, as_json: bool
) -> None:
    """Print how to reach the member. `call` is the Python expression that connects to it."""
    if as_json:
        fields = {"addresses": addresses, "store": str(data_dir), "probe": probe or None}
        lines = [json.dumps({"event": "serving", "pid": os.getpid(), **fields})]
    else:
        lines = [f"Serving clients on {', '.join(addresses)}", f"  Python:  {call}"]
        lines.append(f"  Data:    {data_dir}")
        if probe:
            lines.append(f"  Probes:  {probe}/readyz and {probe}/livez")
    with suppress(OSError):  # the process that started the member may have exited
        print("\n".join(lines), flush=True)
