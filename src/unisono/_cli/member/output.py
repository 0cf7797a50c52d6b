"""What `unisono member` prints: how to connect on stdout, and its log on stderr."""

import json
import logging
import os
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from unisono._runtime.printable import printable


class _Formatter(logging.Formatter):
    def __init__(self, *, as_json: bool) -> None:
        super().__init__()
        self._as_json = as_json

    def format(self, record: logging.LogRecord) -> str:
        time, level = self.formatTime(record, "%Y-%m-%dT%H:%M:%S%z"), record.levelname.lower()
        message = super().format(record)
        if self._as_json:
            return json.dumps({"time": time, "level": level, "message": message})
        return "\n".join(map(printable, f"{time} {level}: {message}".splitlines()))


def start_logging(*, as_json: bool) -> None:
    """Send all log records of level INFO and above to stderr."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_Formatter(as_json=as_json))
    logging.basicConfig(level=logging.INFO, handlers=[handler], force=True)


def announce(
    addresses: Sequence[str], call: str, store: Path | None, probe: str, *, as_json: bool
) -> None:
    """Print how to reach the member. `call` is the Python expression that connects to it."""
    if as_json:
        fields = {"addresses": addresses, "store": store and str(store), "probe": probe or None}
        lines = [json.dumps({"event": "serving", "pid": os.getpid(), **fields})]
    else:
        lines = [f"Serving clients on {', '.join(addresses)}", f"  Python:  {call}"]
        if store is not None:
            lines.append(f"  Inspect: unisono store status {shlex.quote(str(store))}")
        if probe:
            lines.append(f"  Probes:  {probe}/readyz and {probe}/livez")
    with suppress(OSError):  # the process that started the member may have exited
        print("\n".join(lines), flush=True)
