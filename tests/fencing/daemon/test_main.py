"""Tests for the command line and start-up of unisono-fenced."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.file_tree import read_tree
from unisono._os.linux.key_file import restrict_key_file
from unisono._os.linux.syscalls import pidfd_open, pidfd_send_signal
from unisono.fencing.core.configuration import load
from unisono.fencing.daemon.main import main

SECONDS_MAX = 60


def test_initial_config_is_valid_and_not_overwritten(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, key = tmp_path / "conf", tmp_path / "keys" / "key"
    write = [
        "-c", "-f", str(file), "--key-file", str(key), "--listener", "tcp", "--port", "5000",
        "--backend", "null", "--uri", "web",
    ]  # fmt: skip
    assert main(write) == 0
    output = capsys.readouterr().out
    assert f"wrote the key {key}" in output and 'set single_host = "yes"' in output
    assert 'single_host = "no";' in file.read_text()
    secret = key.read_bytes()
    assert len(secret) == 4096 and key.stat().st_mode & 0o777 == 0o400
    assert main(["-t", "-f", str(file)]) == 0
    assert capsys.readouterr() == (f"{file}: configuration is valid\n", "")
    assert main(write) == 1
    assert "already exists; use --replace" in capsys.readouterr().err
    assert main([*write, "--replace", "--interface", "br0", "--listener", "multicast"]) == 0
    assert 'interface = "br0";' in file.read_text() and key.read_bytes() == secret
    assert main([*write, "--replace", "--single-host"]) == 0
    assert 'single_host = "yes";' in file.read_text()
    assert main([*write, "--replace", "--address", "nowhere"]) == 1
    assert "listeners.tcp.address: found nowhere" in capsys.readouterr().err


def test_file_of_fence_virtd_gets_a_warning(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, key = tmp_path / "conf", tmp_path / "key"
    main(["-c", "-f", str(file), "--key-file", str(key), "--backend", "null", "--uri", "web"])
    file.write_text(file.read_text().replace('single_host = "no";', ""))
    assert main(["-t", "-f", str(file)]) == 0
    warning = capsys.readouterr().err
    assert "shut off cannot be fenced" in warning and 'set single_host = "yes"' in warning


def test_initial_config_with_cpg_is_in_cluster_mode(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, key = tmp_path / "conf", tmp_path / "key"
    assert main(["-c", "--backend", "cpg", "-f", str(file), "--key-file", str(key)]) == 0
    assert "single_host" not in capsys.readouterr().out
    assert load(file.read_text(), str(file)).settings.cluster


def test_missing_config_suggests_creating_one(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["-F", "-f", str(tmp_path / "absent")]) == 1
    assert "run `unisono-fenced -c` to create it" in capsys.readouterr().err


@pytest.mark.long
def test_daemon_detaches_and_stops_on_sigterm(tmp_path: Path, port: int) -> None:
    (tmp_path / "key").write_bytes(b"x" * 4096)
    (tmp_path / "key").chmod(0o600)
    (tmp_path / "conf").write_text(
        'fence_virtd { listener = "tcp"; backend = "null"; }'
        f'listeners {{ tcp {{ key_file = "key"; port = "{port}"; }} }}'
        'logging { to_stderr = "no"; to_syslog = "no"; to_logfile = "yes"; logfile = "log"; }'
    )
    program = [sys.executable, "-m", "unisono.fencing.daemon", "-f", "conf", "--instance", "i"]
    started = subprocess.run(
        program, cwd=tmp_path, capture_output=True, text=True, timeout=SECONDS_MAX
    )
    assert started.returncode == 0, started.stderr
    watch = pidfd_open(int((tmp_path / "i" / "unisono-fenced.pid").read_text()))
    try:
        pidfd_send_signal(watch, signal.SIGTERM)
        assert select.select([watch], [], [], SECONDS_MAX)[0]
    finally:
        os.close(watch)
    assert started.stderr == ""
    assert "Serving 0 VMs on tcp" in (tmp_path / "i" / "log").read_text()


@pytest.mark.parametrize(
    ("directory_mode", "mode"), [(0o755, 0o600), (0o777, 0o644), (0o1777, 0o644)]
)
def test_link_to_key_is_followed_only_in_a_protected_directory(
    tmp_path: Path, directory_mode: int, mode: int
) -> None:
    target, link = tmp_path / "target", tmp_path / "link"
    target.touch()
    target.chmod(0o644)
    link.symlink_to(target)
    tmp_path.chmod(directory_mode)
    restrict_key_file(link)
    assert target.stat().st_mode & 0o777 == mode


def test_readable_key_is_made_private(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file, key = tmp_path / "conf", tmp_path / "key"
    file.write_text(
        'fence_virtd { listener = "tcp"; backend = "null"; foreground = "no"; }'
        f'listeners {{ tcp {{ key_file = "{key}"; address = "localhost"; }} }}'
    )
    key.write_bytes(bytes(4096))
    key.chmod(0o644)
    for option, mode in (("-t", 0o644), ("--protect-keys", 0o600)):
        assert main([option, "-f", str(file)]) == 0
        assert "(found mode 0644); replace the key" in capsys.readouterr().err
        assert key.stat().st_mode & 0o777 == mode


@pytest.mark.long
@pytest.mark.parametrize(
    ("text", "message"),
    [('{"level": 99, "release": "9.0"}', "version mismatch"), ("?", "cannot read")],
)
def test_refused_state_is_not_repaired_after_a_crash(
    tmp_path: Path, port: int, text: str, message: str
) -> None:
    file, state = str(tmp_path / "conf"), tmp_path / "state"
    options = ["--listener", "tcp", "--port", str(port), "--backend", "null", "--uri", "web"]
    assert main(["-c", "-f", file, "--key-file", str(tmp_path / "key"), *options]) == 0
    state.mkdir(0o700)
    (state / "format.json").write_text(text)
    (state / "served-requests").write_bytes(b"torn")
    before = read_tree(state)
    argv = [
        sys.executable,
        "-m",
        "unisono.fencing.daemon",
        "-f",
        file,
        "--instance",
        str(state),
        "-F",
    ]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=SECONDS_MAX)
    assert done.returncode == 1 and done.stderr.count(message) == 1
    assert read_tree(state) == before
