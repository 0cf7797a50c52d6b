"""Tests of the daemon's log file in foreground and background mode."""

import os
import re
import signal
import time
from pathlib import Path

import pytest

from tests.engine.daemon.conftest import SECONDS_MAX
from tests.rigs.processes.daemons import READY, DaemonInstance
from tests.rigs.processes.programs import read_until


def await_gone(pid: int) -> None:
    end = time.monotonic() + SECONDS_MAX
    while Path(f"/proc/{pid}").exists() and time.monotonic() < end:
        time.sleep(0.01)


@pytest.mark.parametrize("mode", ["foreground", "background"])
@pytest.mark.long
def test_log_lines_carry_the_pid_from_the_pid_file(
    host: DaemonInstance, tmp_path: Path, mode: str
) -> None:
    """This covers requirement BB16."""
    log = tmp_path / "log"
    text = host.config.read_text()
    targets = f"to_logfile: yes\n    logfile: {log}\n    to_syslog: no"
    host.config.write_text(text.replace("to_syslog: no", targets))
    options = ["-f"] if mode == "foreground" else []
    starter = host.spawn(*options)
    assert starter.stderr is not None
    if mode == "background":
        first = starter.communicate(timeout=SECONDS_MAX)[1]
    else:
        first = starter.stderr.readline()
        read_until(starter.stderr, READY)
    assert "starting up" in first.splitlines()[0]
    pid = host.adopt()
    os.kill(pid, signal.SIGTERM)
    if mode == "foreground":
        starter.communicate(timeout=SECONDS_MAX)
    await_gone(pid)
    pids = set(re.findall(r"\[(\d+)\] \S+ unisonod ", log.read_text()))
    assert pids == {str(pid)}
    assert "Node was shut down by a signal" in log.read_text()
