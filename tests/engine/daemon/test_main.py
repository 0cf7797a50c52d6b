"""Tests of the `unisonod` process: options, exit statuses, signals and daemonising."""

import os
import re
import select
import signal
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.rigs.processes.daemons import READY
from tests.rigs.processes.programs import read_until, running, wait_until
from tests.support import forked
from tests.support.cases import one_in
from tests.support.file_tree import read_tree
from tests.support.loopback import LOOP
from unisono._os.linux.syscalls import pidfd_open
from unisono.engine.daemon.node import Node

SECONDS_MAX = 60
TERMINATIONS = [signal.SIGTERM, signal.SIGINT, signal.SIGQUIT]


def finish(process):
    output = process.communicate(timeout=SECONDS_MAX)[1]
    return process.returncode, output


def test_version_option_has_no_side_effects(host):
    result = host.run("-v")
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout.startswith("unisonod ")
    assert not host.instance.exists()


@pytest.mark.long
def test_daemon_does_not_import_unneeded_heavy_modules():
    """`cryptography` bundles its own OpenSSL, and shutil loads three compression libraries."""
    load = "import sys; from unisono.engine.daemon.__main__ import run; sys.argv[1:] = ['-v']"
    show = "print('loaded', *(name for name in sys.modules if sys.modules[name]))"
    code = f"{load}; run(); {show}; import unisono.engine.driver.secure_network; {show}"
    result = subprocess.run(
        [sys.executable, "-c", code], check=True, capture_output=True, text=True
    )
    _, plain, secure = (part.split() for part in result.stdout.split("loaded "))
    assert "cryptography" not in plain
    assert "cryptography" in secure
    assert not {"_ssl", "_hashlib", "shutil"}.intersection(secure)


def test_config_check_succeeds_without_creating_files(host):
    result = host.run("-t")
    assert result.returncode == 0
    assert (
        result.stdout == f"{host.config}: configuration is valid\ntransport udpu: totem.transport\n"
    )
    assert not host.instance.exists()


def test_config_check_prints_one_line_per_error(host):
    text = host.config.read_text().replace("token: 1000", "token: soon\n    join: 1")
    host.config.write_text(text)
    result = host.run("-t")
    assert result.returncode == 1
    errors = [line for line in result.stderr.splitlines() if "found" in line]
    assert [line.split(": ")[1] for line in errors] == ["totem.token", "totem.join"]
    assert all(line.startswith(f"{host.config}:") for line in errors)
    assert "Traceback" not in result.stderr


def test_unknown_option_exits_1(host):
    result = host.run("--no-such-option")
    assert result.returncode == 1
    assert "--no-such-option" in result.stderr


@pytest.mark.long
def test_deleted_working_directory_exits_1(host, tmp_path):
    script = 'mkdir "$0" && cd "$0" && rmdir "$0" && exec "$@"'
    command = ["sh", "-c", script, str(tmp_path / "deleted"), *host.command("-f")]
    result = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX)
    assert result.returncode == 1
    assert result.stderr.startswith("unisonod: the working directory was deleted")
    assert result.stderr.count("\n") == 1


def test_missing_configuration_exits_1(host):
    host.config.unlink()
    result = host.run("-f")
    assert result.returncode == 1
    assert result.stderr == f"unisonod: cannot read {host.config}: No such file or directory\n"


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("nodeid: 2", "nodeid: 1", "nodeid"),
        (f"{LOOP}.1.1", "localhost.1.2", "cannot resolve localhost.1.2"),
    ],
    ids=["node id twice", "no address"],
)
def test_invalid_configuration_exits_1(host, before, after, expected):
    host.config.write_text(host.config.read_text().replace(before, after))
    result = host.run("-f")
    assert result.returncode == 1
    assert len(result.stderr.splitlines()) == 1
    assert expected in result.stderr


def test_address_in_use_exits_with_tempfail(host):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind((f"{LOOP}.1.1", 26415))
        result = host.run("-f")
    assert result.returncode == os.EX_TEMPFAIL
    last = result.stderr.splitlines()[-1]
    assert last.startswith(f"unisonod: cannot bind to {LOOP}.1.1:26415: Address already in use")
    assert not host.pid_file.exists()


def test_startup_log_matches_corosync_and_warns_once_about_udpu(host):
    process = host.spawn("-f")
    text = read_until(process.stderr, READY)
    process.terminate()
    status, rest = finish(process)
    assert status == 0
    assert (text + rest).count("has no authentication") == 1
    stamp = r"[A-Z][a-z]{2} [0-9]{2} [0-9]{2}:[0-9]{2}:[0-9]{2}\.[0-9]{3} "
    for line in (
        r"notice  \[TOTEM \] Initializing transport \(UDP/IP Unicast\)\.",
        r"notice  \[TOTEM \] A new membership \(1\.5\) was formed\. Members joined: 1",
        r"notice  \[QUORUM\] Members\[1\]: 1",
        r"notice  \[MAIN  \] Completed service synchronization, ready to provide service\.",
    ):
        assert re.search(f"^{stamp}{line}$", text, re.MULTILINE), line


@pytest.mark.parametrize("number", one_in(3, TERMINATIONS), ids=lambda number: number.name)
def test_termination_signal_shuts_down_cleanly(host, number):
    process = host.start()
    assert host.pid_file.read_text() == f"{process.pid}\n"
    process.send_signal(number)
    status, output = finish(process)
    assert status == 0
    assert "Node was shut down by a signal" in output
    assert sorted(os.listdir(host.instance)) == ["ringid_1"]
    assert struct.unpack("=Q", (host.instance / "ringid_1").read_bytes()) == (0x4001,)


def test_other_signals_do_not_kill_the_daemon(host):
    process = host.start()
    for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGPIPE):
        process.send_signal(number)
    process.send_signal(signal.SIGTERM)
    assert finish(process)[0] == 0


@pytest.mark.parametrize(
    ("tool", "waits"), [("cmapctl -T my.", "to finish"), ("notifyd -f -o", "is now quorate")]
)
def test_tracking_tool_on_datagram_ipc_exits_with_the_daemon(host, tool, waits):
    host.config.write_text(host.config.read_text() + "system {\n    qb_ipc_type: socket\n}\n")
    daemon = host.start()
    command = [
        "-m",
        "unisono.cli.main",
        "corosync",
        *tool.split(),
        "--instance",
        str(host.instance),
    ]
    pipe = subprocess.PIPE
    with running(*command, fork=True, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        read_until(process.stdout, waits)
        daemon.terminate()
        finish(daemon)
        assert process.wait(SECONDS_MAX) == 1


@pytest.mark.long
def test_second_daemon_of_an_instance_exits_18(host):
    process = host.start()
    result = host.run("-f")
    assert result.returncode == 18
    assert f"another instance is running (pid {process.pid})" in result.stderr
    process.terminate()
    assert finish(process)[0] == 0


@pytest.mark.long
def test_stale_pid_file_does_not_prevent_startup(host):
    process = host.start()
    process.kill()
    finish(process)
    assert host.pid_file.exists()
    process = host.spawn("-f")
    text = read_until(process.stderr, READY)
    assert "Members joined: 1" in text
    process.terminate()
    assert finish(process)[0] == 0


def test_missing_state_directory_parent_exits_16(host):
    directory = f"{host.config.parent}/none/below"
    host.config.write_text(host.config.read_text() + f"system {{\n    state_dir: {directory}\n}}\n")
    command = [
        word for word in host.command("-f") if word not in ("--instance", str(host.instance))
    ]
    result = forked.run(*command[1:], timeout=SECONDS_MAX)
    assert result.returncode == 16
    assert f"run `mkdir -p {directory}` as root" in result.stderr


def test_unwritable_ring_id_file_exits_21(host):
    host.instance.mkdir(mode=0o755)
    (host.instance / "ringid_1").mkdir()
    result = host.run("-f")
    assert result.returncode == 21
    assert "ringid_1" in result.stderr.splitlines()[-1]
    assert result.stderr.splitlines()[-2].endswith("Cluster Engine exiting with status 21.")


@pytest.mark.parametrize("method", ["start", "_on_formed"], ids=["in start-up", "in a callback"])
def test_log_gives_the_exit_status_after_an_internal_error(host, monkeypatch, method):
    monkeypatch.setattr(Node, method, lambda *_: 1 / 0)
    result = host.run("-f")
    assert "ZeroDivisionError" in result.stderr
    (status,) = re.findall(r"Corosync Cluster Engine exiting (.*)", result.stderr)
    assert status == f"with status {result.returncode}."


def test_background_daemon_detaches_and_parent_exits_0(host):
    result = host.run()
    assert result.returncode == 0
    pid = host.adopt()
    status = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    assert int(status[1]) != os.getpid()
    assert int(status[3]) not in (pid, os.getsid(0))  # in a new session, but not its leader
    assert status[4] == "0"  # no controlling terminal
    assert os.readlink(f"/proc/{pid}/cwd") == str(host.instance)
    assert {os.readlink(f"/proc/{pid}/fd/{number}") for number in (0, 1, 2)} == {os.devnull}
    watch = pidfd_open(pid)
    try:
        os.kill(pid, signal.SIGTERM)
        assert select.select([watch], [], [], SECONDS_MAX)[0]
    finally:
        os.close(watch)
    assert not host.pid_file.exists()


@pytest.mark.long
def test_closed_standard_streams_are_reopened_on_dev_null(host):
    command = ["sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh", *host.command()]
    assert subprocess.run(command, timeout=SECONDS_MAX).returncode == 0
    pid = host.adopt()
    assert {os.readlink(f"/proc/{pid}/fd/{stream}") for stream in range(3)} == {os.devnull}


def test_background_startup_error_reaches_the_parent(host):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind((f"{LOOP}.1.1", 26415))
        result = host.run()
    assert result.returncode == os.EX_TEMPFAIL
    assert f"cannot bind to {LOOP}.1.1:26415" in result.stderr


@pytest.mark.long
def test_module_and_script_print_the_same_version(host):
    command = Path(sys.executable).with_name("unisonod")
    script = subprocess.run([command, "-v"], capture_output=True, text=True, timeout=SECONDS_MAX)
    assert script.stdout == host.run("-v").stdout


@pytest.mark.parametrize("delay_ms", [0, 5, 20, 60, 150])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=lambda number: number.name)
@pytest.mark.long
def test_signal_during_startup_exits_cleanly(host, number, delay_ms):
    process = subprocess.Popen(host.command("-f"), stderr=subprocess.PIPE, text=True)
    host.adopt(process.pid)
    output = process.stderr.readline()
    time.sleep(delay_ms / 1000)
    process.send_signal(number)
    status, rest = finish(process)
    assert status in (0, 1)
    assert "Traceback" not in output + rest
    assert "unisonod.pid" not in os.listdir(host.instance)


def test_parent_waits_for_the_first_membership(host):
    log = host.config.parent / "unisonod.log"
    text = host.config.read_text()
    host.config.write_text(f"{text}\nlogging {{\n    to_logfile: yes\n    logfile: {log}\n}}\n")
    result = host.run()
    logged = log.read_text()
    host.adopt()
    assert result.returncode == 0
    assert "Members[1]: 1" in logged


def test_parent_exits_1_if_daemon_stops_before_joining(host):
    late = "token: 20000\n    send_join: 4294967295"  # a random delay of up to several weeks
    host.config.write_text(host.config.read_text().replace("token: 1000", late))
    starter = host.spawn()
    wait_until(lambda: host.pid_file.exists() and host.pid_file.read_text())
    os.kill(host.adopt(), signal.SIGTERM)
    status, output = finish(starter)
    assert status == 1
    assert output.splitlines()[-1] in (
        "unisonod: stopped before it was a member of a ring",
        "unisonod: interrupted while starting",
    )


def test_systemd_is_notified_of_readiness_liveness_and_shutdown(host):
    name = str(host.config.parent / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(name)
        manager.settimeout(SECONDS_MAX)
        environ = {**os.environ, "NOTIFY_SOCKET": name, "WATCHDOG_USEC": "10000"}
        process = host.spawn("-f", stderr=subprocess.DEVNULL, env=environ)
        notifications = []
        while "READY=1\nSTATUS=Members[1]: 1" not in notifications:
            notifications.append(manager.recv(4096).decode())
        alive = [manager.recv(4096).decode() for _ in range(5)]
        assert alive == ["WATCHDOG=1"] * 5
        process.terminate()
        while notifications[-1] != "STOPPING=1\nSTATUS=Stopped: Node was shut down by a signal":
            notifications.append(manager.recv(4096).decode())
        assert process.wait(SECONDS_MAX) == 0


def test_daemon_in_corosyncs_place_has_its_process_name(host):
    pid_file = host.config.parent / "other.pid"
    assert host.run("--corosync", "-l", str(pid_file)).returncode == 0
    pid = int(pid_file.read_text())
    host.adopt(pid)
    assert Path(f"/proc/{pid}/comm").read_text() == "corosync\n"
    assert Path(f"/proc/{pid}/cmdline").read_text().startswith("corosync\0-c\0")


def test_daemon_in_corosyncs_place_exits_with_8_for_a_bad_file(host):
    host.config.write_text("totem {\n")
    assert (host.run("-t").returncode, host.run("-t", "--corosync").returncode) == (1, 8)


@pytest.mark.parametrize("name", ["ringid_1", "ev_tracking"])
def test_state_in_an_unknown_format_is_refused_and_kept(host, name):
    quorum = "quorum {\n provider: corosync_votequorum\n expected_votes_tracking: 1\n}\n"
    host.config.write_text(host.config.read_text() + quorum)
    host.instance.mkdir(0o700)
    (host.instance / "ringid_1").write_bytes(struct.pack("=Q", 4))
    (host.instance / ".ringid_1.new").write_bytes(b"left by a crash")
    (host.instance / name).write_bytes(b"a later format")
    before = read_tree(host.instance)
    result = host.run("-f")
    assert result.returncode != 0 and "Traceback" not in result.stderr
    assert str(host.instance / name) in result.stderr.splitlines()[-1]
    assert read_tree(host.instance) == before
