"""Tests of start-up preconditions: those the daemon waits for, and those that `-t` reports."""

import os
import signal
import socket
import time
from pathlib import Path

import pytest

from tests.engine.daemon.conftest import SECONDS_MAX
from tests.rigs.processes.daemons import DaemonInstance
from tests.rigs.processes.programs import read_until, wait_until
from tests.support import forked
from tests.support.loopback import LOOP


def without_address(host: DaemonInstance) -> None:
    """Configure node 1 with an address that this host lacks (RFC 5737)."""
    host.config.write_text(host.config.read_text().replace(f"{LOOP}.1.1", "203.0.113.5"))


def with_address(host: DaemonInstance) -> None:
    """Restore node 1's address atomically, since the daemon may be reading the file."""
    new = host.config.with_suffix(".new")
    new.write_text(host.config.read_text().replace("203.0.113.5", f"{LOOP}.1.1"))
    new.rename(host.config)


@pytest.mark.long
def test_daemon_waits_for_its_address_and_logs_once(host: DaemonInstance) -> None:
    without_address(host)
    process = host.spawn("-f")
    first = process.stderr.readline()
    assert first.startswith("unisonod: Waiting until this host is ready: ")
    assert "203.0.113.5 is not local" in first
    time.sleep(2.5)  # long enough for silent retries
    with_address(host)
    rest = read_until(process.stderr, "ready to provide service")
    assert rest.splitlines()[0].endswith("starting up")
    assert "warning [MAIN  ] Waited" in rest
    process.terminate()
    process.communicate(timeout=SECONDS_MAX)
    assert process.returncode == 0


def test_config_check_reports_a_missing_address(
    host: DaemonInstance,
) -> None:
    without_address(host)
    result = host.run("-t")
    assert result.returncode == 1
    assert (
        result.stderr.splitlines()[-1] == "unisonod: the daemon would wait for this to be resolved"
    )


@pytest.mark.long
def test_parent_waits_until_the_address_appears(host: DaemonInstance) -> None:
    without_address(host)
    starter = host.spawn()
    read_until(starter.stderr, "Waiting until this host is ready")
    with_address(host)
    starter.communicate(timeout=SECONDS_MAX)
    assert starter.returncode == 0
    pid = host.adopt()
    assert os.readlink(f"/proc/{pid}/cwd") == str(host.instance)


def test_stopping_a_waiting_daemon_exits_0(host: DaemonInstance) -> None:
    without_address(host)
    process = host.spawn("-f")
    read_until(process.stderr, "Waiting")
    wait_until(lambda: host.pid_file.exists() and host.pid_file.read_text())
    assert int(host.pid_file.read_text()) == process.pid
    assert host.run("-f").returncode == 18
    process.send_signal(signal.SIGTERM)
    assert (
        process.communicate(timeout=SECONDS_MAX)[1]
        == "unisonod: stopped while waiting for the host to become ready\n"
    )
    assert process.returncode == 0
    assert not host.pid_file.exists()


def test_parent_fails_if_the_waiting_daemon_is_stopped(host: DaemonInstance) -> None:
    without_address(host)
    with host.spawn() as starter:
        wait_until(lambda: host.pid_file.exists() and host.pid_file.read_text())
        os.kill(int(host.pid_file.read_text()), signal.SIGTERM)
        assert starter.wait(SECONDS_MAX) == 1
        assert starter.stderr.read().endswith(
            "unisonod: stopped while waiting for the host to become ready\n"
        )
    assert not host.pid_file.exists()


# -- problems found by -t --------------------------------------------------------------------------


def add(host: DaemonInstance, text: str) -> None:
    host.config.write_text(host.config.read_text().replace("logging {\n", text))


@pytest.mark.long
def test_config_check_reports_a_port_used_by_another_program(host: DaemonInstance) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind((f"{LOOP}.1.1", 26415))
        result = host.run("-t")
    assert result.returncode == 1
    assert f"port 26415 of {LOOP}.1.1 is in use by another program" in result.stderr
    assert host.run().returncode == 0
    host.adopt()
    assert host.run("-t").returncode == 0


def log_file(host: DaemonInstance, path: Path) -> str:
    return f"logging {{\n    to_logfile: yes\n    logfile: {path}\n"


@pytest.mark.long
def test_startup_creates_a_missing_log_directory(host: DaemonInstance, tmp_path: Path) -> None:
    log = tmp_path / "corosync" / "corosync.log"
    add(host, log_file(host, log))
    assert host.run("-t").returncode == 0
    assert not log.parent.exists()
    assert host.run().returncode == 0
    host.adopt()
    assert "Members[1]: 1" in log.read_text()


@pytest.mark.long
def test_unusable_log_file_fails_startup_but_not_reload(
    host: DaemonInstance, tmp_path: Path
) -> None:
    good = host.config.read_text()
    add(host, log_file(host, tmp_path / "none" / "below" / "log"))
    bad = host.config.read_text()
    result = host.run("-t")
    assert (result.returncode, result.stdout) == (1, "")
    assert result.stderr.splitlines()[-1] == (
        f"unisonod: log file {tmp_path}/none/below/log: directory {tmp_path}/none/below: "
        f"does not exist; run `mkdir -p {tmp_path}/none/below`"
    )
    assert host.run("-f").returncode == 1
    host.config.write_text(good)
    process = host.start()
    host.config.write_text(bad)
    process.send_signal(signal.SIGHUP)
    assert f"run `mkdir -p {tmp_path}/none/below`" in read_until(
        process.stderr, "Config reload: done"
    )
    process.terminate()
    process.communicate(timeout=SECONDS_MAX)
    assert process.returncode == 0


def test_config_check_accepts_one_missing_state_directory_level(
    host: DaemonInstance, tmp_path: Path
) -> None:
    """Only `-t` is run, because starting the default instance would take the system's pid file."""
    command = [one for one in host.command("-t") if one not in ("--instance", str(host.instance))]
    for directory, expected in ((tmp_path / "state", ""), (tmp_path / "a" / "b", "mkdir -p")):
        add(host, f"system {{\n    state_dir: {directory}\n}}\nlogging {{\n")
        result = forked.run(*command[1:], timeout=SECONDS_MAX)
        lines = [line for line in result.stderr.splitlines() if "state directory" in line]
        assert bool(lines) is bool(expected)
        assert expected in "".join(lines)
        assert not directory.exists()
