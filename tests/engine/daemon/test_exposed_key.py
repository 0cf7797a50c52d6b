"""Tests of a cluster key that other users can read, which Proxmox VE gives to every new node."""

import errno
import os
import stat
from pathlib import Path

import pytest

from tests.engine.config.texts import conf, node
from tests.support import forked
from unisono._base.config.grammar import ConfigErrors
from unisono._daemon.instance import Instance
from unisono.engine.config.changes import ReadConfiguration
from unisono.engine.driver.config_reloader import make_config_loader

KEY = "k" * 128
NOBODY = 65534
EXPOSED = "the cluster key is exposed"


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def snapshot(directory: Path) -> dict[Path, tuple[int, int]]:
    """Return the mode and the time of the last change of everything in a directory."""
    return {path: (mode(path), path.stat().st_ctime_ns) for path in directory.rglob("*")}


class Files:
    """A configuration, and the file with its key, which has mode 0644."""

    def __init__(self, directory: Path, transport: str, place: str) -> None:
        self.directory, self.config = directory, directory / "corosync.conf"
        self.key = self.config if place == "inline" else directory / "authkey"
        if place == "link":
            self.key.symlink_to("target")
        self.key.write_text(KEY)
        source = f"key: {KEY}" if place == "inline" else f"keyfile: {self.key}"
        self.config.write_text(conf(f"secauth: on\n{source}", node("127.0.0.1", 1), "", transport))
        self.key.chmod(0o644)

    def reload(self, *, as_corosync: bool = True, is_check: bool = False) -> str:
        """Read the files as a reload does, and return the warnings."""
        instance = Instance(self.directory / "state")
        read = make_config_loader(self.config, 1, self.directory, instance, as_corosync=as_corosync)
        return "\n".join(read(ReadConfiguration(1, is_check=is_check)).warnings)


@pytest.fixture(params=["knet file", "knet inline", "knet link", "ust file"])
def files(request, tmp_path):
    return Files(tmp_path, *request.param.split())


def test_reload_makes_the_key_private_but_a_check_does_not(files):
    assert EXPOSED in files.reload(is_check=True)
    assert mode(files.key) == 0o644
    assert f"made {files.key} private (found mode 0644)" in files.reload()
    assert mode(files.key) == 0o600
    assert files.reload() == ""


def test_native_daemon_refuses_the_key(files):
    with pytest.raises(ConfigErrors, match="mode 0644"):
        files.reload(as_corosync=False)
    assert mode(files.key) == 0o644


def test_key_that_others_can_write_is_refused_and_left_alone(files):
    files.key.chmod(0o666)
    with pytest.raises(ConfigErrors, match="writable by other users"):
        files.reload()
    assert mode(files.key) == 0o666


@pytest.mark.parametrize("error", [errno.EROFS, 0], ids=["fails", "ignored"])
def test_key_is_used_with_a_warning_if_chmod_has_no_effect(files, monkeypatch, error):
    def fchmod(_descriptor, _mode):
        if error:
            raise OSError(error, os.strerror(error))

    monkeypatch.setattr(os, "fchmod", fchmod)
    assert files.reload().startswith(EXPOSED)


@pytest.mark.root
def test_key_of_another_user_is_used_with_a_warning(files):
    os.chown(files.key, NOBODY, NOBODY)
    assert EXPOSED in files.reload()
    assert mode(files.key) == 0o644


@pytest.fixture
def key(host, tmp_path):
    """Give `host` a log file, and a key with mode 0644, which is returned."""
    key = tmp_path / "authkey"
    key.write_text(KEY)
    key.chmod(0o644)
    text = host.config.read_text().replace("udpu", f"knet\nsecauth: on\nkeyfile: {key}")
    log = f"to_syslog: no\nto_logfile: yes\nlogfile: {tmp_path}/log"
    host.config.write_text(text.replace("to_syslog: no", log))
    return key


def test_config_check_passes_and_changes_no_file(host, key, tmp_path):
    before = snapshot(tmp_path)
    result = host.run("-t", "--corosync")
    assert (result.returncode, snapshot(tmp_path)) == (0, before)
    assert f"{EXPOSED}: {key} is accessible to other users (mode 0644)" in result.stderr
    assert host.run("-t").returncode == 1


@pytest.mark.long
def test_start_makes_the_key_private_and_doctor_reports_a_new_exposure(host, key, tmp_path):
    pid_file = tmp_path / "pid"
    assert host.run("--corosync", "-l", str(pid_file)).returncode == 0
    host.adopt(int(pid_file.read_text()))
    assert mode(key) == 0o600
    key.chmod(0o644)
    doctor = forked.run(
        "-m", "unisono.cli.main", "doctor", "--json", "--instance", str(host.instance)
    )
    assert EXPOSED in doctor.stdout
    assert mode(key) == 0o644
