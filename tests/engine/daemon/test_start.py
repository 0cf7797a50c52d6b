"""What a start needs: waited for when it comes by itself, found by `-t` and a reload when not."""

import os
import signal
import socket
import subprocess
import time
from pathlib import Path

import pytest

from tests.engine.daemon.conftest import SECONDS_MAX, Host
from tests.engine.daemon.places import LOOP
from tests.support import forked


def read_until(process: subprocess.Popen, text: str) -> str:
    """Everything up to the line that has `text`."""
    seen = []
    for line in process.stderr:
        seen.append(line)
        if text in line:
            return "".join(seen)
    pytest.fail(f"ended without {text!r}: {seen}")


def without_address(host: Host) -> None:
    """Node 1's address is one that this machine does not have (documentation, RFC 5737)."""
    host.config.write_text(host.config.read_text().replace(f"{LOOP}.1.1", "203.0.113.5"))


def with_address(host: Host) -> None:
    """In one step, as a daemon that reads meanwhile must not see half a file."""
    new = host.config.with_suffix(".new")
    new.write_text(host.config.read_text().replace("203.0.113.5", f"{LOOP}.1.1"))
    new.rename(host.config)


@pytest.mark.long
def test_daemon_when_its_address_comes_late_then_one_line_says_so_and_it_joins(host: Host) -> None:
    without_address(host)
    process = forked.start(*host.command("-f")[1:], stderr=subprocess.PIPE, text=True)
    host.started.append(process.pid)
    first = process.stderr.readline()
    assert first.startswith("unisonod: Waiting until this host is ready: ")
    assert "203.0.113.5 is not local" in first
    time.sleep(2.5)  # it looks again, and says nothing
    with_address(host)
    rest = read_until(process, "ready to provide service")
    assert rest.splitlines()[0].endswith("starting up")
    assert "warning [MAIN  ] Waited" in rest
    process.terminate()
    process.communicate(timeout=SECONDS_MAX)
    assert process.returncode == 0


def test_test_when_the_address_is_not_there_then_it_says_that_a_start_would_wait(
    host: Host,
) -> None:
    without_address(host)
    ran = host.run("-t")
    assert ran.returncode == 1
    assert ran.stderr.splitlines()[-1] == "unisonod: a start would wait for this"


@pytest.mark.long
def test_starter_when_the_address_comes_late_then_it_hears_the_end_as_ever(host: Host) -> None:
    without_address(host)
    starter = forked.start(*host.command()[1:], stderr=subprocess.PIPE, text=True)
    read_until(starter, "Waiting until this host is ready")
    with_address(host)
    starter.communicate(timeout=SECONDS_MAX)
    assert starter.returncode == 0
    pid = int((host.instance / "unisonod.pid").read_text())
    host.started.append(pid)
    assert os.readlink(f"/proc/{pid}/cwd") == str(host.instance)


def test_daemon_when_stopped_while_it_waits_then_that_is_no_failure(host: Host) -> None:
    without_address(host)
    process = forked.start(*host.command("-f")[1:], stderr=subprocess.PIPE, text=True)
    host.started.append(process.pid)
    read_until(process, "Waiting")
    pid_file = host.instance / "unisonod.pid"
    while not (pid_file.exists() and pid_file.read_text()):
        time.sleep(0.01)
    assert int(pid_file.read_text()) == process.pid
    assert host.run("-f").returncode == 18
    process.send_signal(signal.SIGTERM)
    assert process.communicate(timeout=SECONDS_MAX)[1] == "unisonod: stopped while it waited\n"
    assert process.returncode == 0
    assert not pid_file.exists()


def test_starter_when_the_waiting_daemon_is_stopped_then_it_fails(host: Host) -> None:
    without_address(host)
    with forked.start(*host.command()[1:], stderr=subprocess.PIPE, text=True) as starter:
        pid_file = host.instance / "unisonod.pid"
        while not (pid_file.exists() and pid_file.read_text()):
            time.sleep(0.01)
        os.kill(int(pid_file.read_text()), signal.SIGTERM)
        assert starter.wait(SECONDS_MAX) == 1
        assert starter.stderr.read().endswith("unisonod: stopped while it waited\n")
    assert not pid_file.exists()


# -- what -t finds ---------------------------------------------------------------------------------


def add(host: Host, text: str) -> None:
    host.config.write_text(host.config.read_text().replace("logging {\n", text))


@pytest.mark.long
def test_test_when_the_port_is_in_use_then_it_says_so_unless_by_this_daemon(host: Host) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind((f"{LOOP}.1.1", 26415))
        ran = host.run("-t")
    assert ran.returncode == 1
    assert f"port 26415 of {LOOP}.1.1 is in use by another program" in ran.stderr
    assert host.run().returncode == 0
    host.started.append(int((host.instance / "unisonod.pid").read_text()))
    assert host.run("-t").returncode == 0


def log_file(host: Host, path: Path) -> str:
    return f"logging {{\n    to_logfile: yes\n    logfile: {path}\n"


@pytest.mark.long
def test_log_file_when_only_its_directory_is_missing_then_the_start_makes_it(
    host: Host, tmp_path: Path
) -> None:
    log = tmp_path / "corosync" / "corosync.log"
    add(host, log_file(host, log))
    assert host.run("-t").returncode == 0
    assert not log.parent.exists()
    assert host.run().returncode == 0
    host.started.append(int((host.instance / "unisonod.pid").read_text()))
    assert "Members[1]: 1" in log.read_text()


@pytest.mark.long
def test_log_file_when_it_cannot_be_then_test_start_and_reload_say_no(
    host: Host, tmp_path: Path
) -> None:
    good = host.config.read_text()
    add(host, log_file(host, tmp_path / "none" / "below" / "log"))
    bad = host.config.read_text()
    ran = host.run("-t")
    assert (ran.returncode, ran.stdout) == (1, "")
    assert ran.stderr.splitlines()[-1] == (
        f"unisonod: log file {tmp_path}/none/below/log: directory {tmp_path}/none/below: "
        f"it is missing; run `mkdir -p {tmp_path}/none/below`"
    )
    assert host.run("-f").returncode == 1
    host.config.write_text(good)
    process = forked.start(*host.command("-f")[1:], stderr=subprocess.PIPE, text=True)
    host.started.append(process.pid)
    read_until(process, "ready to provide service")
    host.config.write_text(bad)
    process.send_signal(signal.SIGHUP)
    assert f"run `mkdir -p {tmp_path}/none/below`" in read_until(process, "Config reload: failed")
    process.terminate()
    process.communicate(timeout=SECONDS_MAX)
    assert process.returncode == 0


def test_state_directory_when_only_it_is_missing_then_the_start_makes_it(
    host: Host, tmp_path: Path
) -> None:
    """A default instance would take the machine's pid file: only `-t` is asked here."""
    command = [one for one in host.command("-t") if one not in ("--instance", str(host.instance))]
    for directory, expected in ((tmp_path / "state", ""), (tmp_path / "a" / "b", "mkdir -p")):
        add(host, f"system {{\n    state_dir: {directory}\n}}\nlogging {{\n")
        ran = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX)
        lines = [line for line in ran.stderr.splitlines() if "state directory" in line]
        assert bool(lines) is bool(expected)
        assert expected in "".join(lines)
        assert not directory.exists()
