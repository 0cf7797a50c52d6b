"""Tests of a real daemon's blackbox: when dumps are written, and who may read them."""

import asyncio
import contextlib
import json
import os
import select
import signal
import tempfile
from pathlib import Path

import pytest

import unisono.blocking
from tests.engine.daemon.conftest import CONFIG
from tests.engine.daemon.other_user import NOBODY, as_nobody
from tests.rigs.processes.daemons import DaemonInstance, wait_for_exits
from tests.rigs.processes.programs import read_until, wait_until
from tests.rigs.processes.usage import list_children
from tests.support import forked
from unisono._base.config.log_settings import LoggingSettings
from unisono._base.log_events import Log, LogEvent
from unisono._os.linux.syscalls import pidfd_open
from unisono.blackbox.control import BlackboxControl
from unisono.blackbox.dump_directory import SUBDIRECTORY
from unisono.blackbox.recorder import Blackbox
from unisono.cli.blackbox import run

SECONDS_MAX = 60
COMMAND = ["-m", "unisono.cli.main", "blackbox"]
FATAL_SIGNALS = ["SIGKILL", "SIGSEGV", "SIGBUS", "SIGFPE", "SIGILL", "SIGABRT"]


@pytest.fixture
def host(tmp_path):
    """Provide a host with the blackbox enabled."""
    with DaemonInstance(tmp_path, CONFIG) as host:
        yield host


@pytest.fixture
def shared_host():
    """Create a host whose daemon `NOBODY` can reach and is allowed to connect to."""
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o711)  # noqa: S103  others must get to the socket in it
        with DaemonInstance(
            Path(directory), CONFIG + f"uidgid {{\n    uid: {NOBODY}\n}}\n"
        ) as host:
            yield host


def dumps(host):
    return sorted(name for name in os.listdir(host.instance) if name.endswith(".dump"))


def blackbox(host, *options, **popen_options):
    command = [*COMMAND, "--instance", str(host.instance), *options]
    return forked.run(*command, timeout=SECONDS_MAX, **popen_options)


@pytest.mark.long
@pytest.mark.parametrize("name", FATAL_SIGNALS)
def test_bb7_bb8_fatal_signal_leaves_a_readable_dump(host, name):
    process = host.start()
    process.send_signal(getattr(signal, name))
    process.wait(SECONDS_MAX)
    wait_until(lambda: dumps(host))
    result = blackbox(host)
    assert result.returncode == 0, result.stderr
    assert "A new membership (1.5) was formed" in result.stdout
    if name == "SIGKILL":
        assert "terminated without a recorded signal" in result.stderr
    else:
        assert f"terminated by {name}" in result.stderr
        assert "most recent call first" in result.stdout


@pytest.mark.long
def test_bb8_dump_of_background_daemon_ends_with_the_fatal_record(host):
    assert host.run().returncode == 0
    pid = host.adopt()
    dumpers = [pidfd_open(child) for child in list_children(pid)]
    os.kill(pid, signal.SIGSEGV)
    wait_for_exits(dumpers)
    result = blackbox(host)
    assert result.returncode == 0, result.stderr
    assert "terminated by SIGSEGV" in result.stderr
    assert "fatal_signal(0):0:   File " in result.stdout
    assert result.stdout.splitlines()[-1].startswith("crit ")


@pytest.mark.long
def test_clean_exit_leaves_no_dump_or_dumper(host):
    process = host.start()
    dumpers = list_children(process.pid)
    assert len(dumpers) == 1
    pidfd = pidfd_open(dumpers[0])
    process.terminate()
    assert process.wait(SECONDS_MAX) == 0
    assert select.select([pidfd], [], [], SECONDS_MAX)[0]
    os.close(pidfd)
    assert os.listdir(host.instance) == ["ringid_1"]


@pytest.mark.long
def test_disabled_blackbox_starts_no_dumper(host):
    text = host.config.read_text()
    host.config.write_text(text + "logging {\n    to_stderr: yes\n    blackbox: off\n}\n")
    process = host.start()
    assert list_children(process.pid) == []
    result = blackbox(host, "--request")
    assert result.returncode == 1
    assert "logging.blackbox" in result.stderr
    process.terminate()
    assert process.wait(SECONDS_MAX) == 0


@pytest.mark.long
def test_requested_dump_leaves_the_daemon_running(host):
    process = host.start()
    result = blackbox(host, "--request")
    assert result.returncode == 0, result.stderr
    assert "still running" in result.stderr
    assert "Members[1]: 1" in result.stdout
    assert len(dumps(host)) == 1
    assert process.poll() is None
    process.terminate()
    assert process.wait(SECONDS_MAX) == 0


@pytest.mark.root
def test_bb12_other_users_cannot_request_or_read_dumps(shared_host, capsys):
    host = shared_host
    host.start()
    with as_nobody():
        assert run(["--instance", str(host.instance), "--request"]) == 1
    assert "only root and the daemon's own user" in capsys.readouterr().err
    assert dumps(host) == []
    assert blackbox(host, "--request").returncode == 0
    with as_nobody():
        assert run(["--instance", str(host.instance)]) == 1
    assert "Permission denied" in capsys.readouterr().err


@pytest.mark.long
def test_bb20_dump_contains_no_message_payloads(host):
    process = host.start()
    secret = b"the-marker-that-must-not-be-seen"
    with unisono.blocking.connect(host.instance) as node, node.group("g") as group:
        for _ in range(100):
            group.send(secret)
        taken = 0
        while taken < 100:
            taken += isinstance(group.next(timeout=SECONDS_MAX), unisono.Message)
    process.kill()
    process.wait(SECONDS_MAX)
    wait_until(lambda: dumps(host))
    assert "Token received: sequence" in blackbox(host).stdout
    data = (host.instance / dumps(host)[0]).read_bytes()
    assert secret not in data
    assert b"membership" in data


async def test_events_are_counted_and_logged_with_blackbox_disabled(tmp_path):
    blackbox = BlackboxControl(
        LoggingSettings(blackbox=False),
        1,
        tmp_path,
        on_log=lambda _entry: None,
        report=lambda _report: None,
        loop=asyncio.get_running_loop(),
    )
    counts, logged = dict.fromkeys(LogEvent, 0), []
    handler = blackbox.fast_listener(counts, {LogEvent.TOKEN_LOST}, logged.append)
    log_events = [
        Log(LogEvent.TOKEN_VISITED),
        Log(LogEvent.TOKEN_LOST),
        Log(LogEvent.STARTED, text="t"),
    ]
    for entry in log_events:
        handler(entry)
    assert logged == log_events[1:]
    assert [counts[entry.event] for entry in log_events] == [1, 1, 1]
    blackbox.record(log_events[0])
    assert blackbox.status()["missed"] == 0


def test_daemon_logs_and_survives_a_killed_dumper(host):
    process = host.start()
    os.kill(list_children(process.pid)[0], signal.SIGKILL)
    read_until(process.stderr, "The blackbox cannot be saved")
    process.terminate()
    assert process.wait(SECONDS_MAX) == 0


def is_saved(state_dir, text):
    with contextlib.suppress(FileNotFoundError):  # an update has just been replaced
        return any(text in path.read_bytes() for path in (state_dir / SUBDIRECTORY).glob("*.qb"))
    return False


async def until(condition):
    for _ in range(SECONDS_MAX * 100):
        if condition():
            return
        await asyncio.sleep(0.01)
    pytest.fail("timed out")


def last_minutes(host):
    command = ["-m", "unisono.cli.main", "doctor", "--json", "--instance", str(host.instance)]
    return json.loads(forked.run(*command, timeout=SECONDS_MAX).stdout)["last_minutes"]


@pytest.mark.long
def test_frozen_daemon_and_its_peer_both_save_their_last_minute(host, tmp_path):
    (tmp_path / "peer").mkdir()
    peer = host.enter_context(DaemonInstance(tmp_path / "peer", CONFIG))
    survivor, frozen = host.start(), peer.start("--node-id", "2")
    assert any("Members[2]" in line for line in survivor.stderr)
    assert blackbox(peer, "--request").returncode == 0  # it serves clients on the joint ring
    frozen.send_signal(signal.SIGSTOP)
    asyncio.run(until(lambda: is_saved(host.instance, b"left: 2")))
    asyncio.run(until(lambda: is_saved(peer.instance, b"stopped responding")))
    os.kill(list_children(frozen.pid)[0], signal.SIGKILL)
    frozen.kill()
    survivor.terminate()
    assert (frozen.wait(SECONDS_MAX), survivor.wait(SECONDS_MAX)) == (-signal.SIGKILL, 0)

    [ours], [theirs] = last_minutes(host), last_minutes(peer)
    assert (ours["stopped"], theirs["stopped"]) == (True, False)
    assert "token_lost" in [moment["event"] for moment in ours["events"]]
    assert "stopped responding" in theirs["events"][-1]["text"]


@pytest.mark.long
def test_doctor_shows_the_last_minute_of_a_crash(host):
    process = host.start()
    dumpers = [pidfd_open(child) for child in list_children(process.pid)]
    process.send_signal(signal.SIGSEGV)
    wait_for_exits(dumpers)
    [minute] = last_minutes(host)
    assert any("Segmentation fault" in moment["text"] for moment in minute["events"])


@pytest.mark.long
async def test_hung_save_is_reported_and_completes_later(tmp_path, monkeypatch):
    """The losses are saved although the log level excludes them."""
    monkeypatch.setattr("unisono.blackbox.control.SAVE_SECONDS_MAX", 0)
    logged, loop = [], asyncio.get_running_loop()
    control = BlackboxControl(
        LoggingSettings(), 1, tmp_path, on_log=logged.append, report=pytest.fail, loop=loop
    )
    monkeypatch.setattr(Blackbox, "catch_fatal_signals", lambda _self: None)
    control.open()
    on_log = control.fast_listener(dict.fromkeys(LogEvent, 0), (), control.record)
    try:
        os.kill(control.status()["dumper"], signal.SIGSTOP)
        on_log(Log(LogEvent.TOKEN_LOST))
        await until(lambda: control.disk_writes()[0]["error"])
        on_log(Log(LogEvent.MEMBER_SILENT, 7))
        os.kill(control.status()["dumper"], signal.SIGCONT)
        await until(lambda: not control.disk_writes()[0]["error"])
    finally:
        control.close(clean=True)
    assert is_saved(tmp_path, b"node 7 is unreachable")
    assert [entry.event for entry in logged] == [
        LogEvent.BLACKBOX_NOT_DUMPED,
        LogEvent.BLACKBOX_DUMPED,
    ]
