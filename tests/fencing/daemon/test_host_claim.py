"""Tests for several daemons on one host."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from unisono._daemon.daemon import STATUS_RUNNING, StartupError
from unisono._daemon.instance import Instance
from unisono.fencing import paths as fenced_paths
from unisono.fencing.core.configuration import load
from unisono.fencing.daemon import main, report_exchange
from unisono.fencing.daemon.main import choose_name, claim
from unisono.fencing.paths import find_fenced_instances

CONFIGURATION = 'fence_virtd { listener = "tcp"; backend = "null"; } cluster { }'
CLUSTER = load(CONFIGURATION, "").settings.cluster
HOLD_LOCK = """
import fcntl, sys
fcntl.lockf(file := open(sys.argv[1], "w"), fcntl.LOCK_EX)
print(flush=True)
sys.stdin.read()
"""


@pytest.fixture(autouse=True)
def private_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (fenced_paths, main):
        monkeypatch.setattr(module, "FENCED_RUN_DIR", tmp_path / "run")
    monkeypatch.setattr(fenced_paths, "FENCED_STATE_DIR", tmp_path / "state")
    for name in ("run", "state", "db", "state-web"):
        (tmp_path / name).mkdir()


@pytest.mark.parametrize(
    ("file", "directory", "pid_file", "group"),
    [
        ("db.conf", None, "/run/db.pid", "unisono-fenced-db"),
        ("db.conf", "/var/lib/b", None, "unisono-fenced-db"),
        ("fence_virt.db", None, "/run/db.pid", "unisono-fenced-fence_virt.db"),
        ("db.conf", None, None, "unisono-fenced"),
        ("db.conf", None, "/run/unisono-fenced/pid", "unisono-fenced"),
        ("fence_virt.conf", "/var/lib/b", "/run/db.pid", "unisono-fenced"),
    ],
)
def test_further_daemon_is_named_after_its_file(
    file: str, directory: str | None, pid_file: str | None, group: str
) -> None:
    paths = [Path(each) if each else None for each in (directory, pid_file)]
    name = choose_name(Path("/etc", file), Instance(paths[0], "unisono-fenced", paths[1]))
    settings = load(CONFIGURATION, file, name=name).settings
    assert settings.cluster is not None
    assert (settings.cluster.group, settings.state_dir) == (group, f"/var/lib/{group}")


@pytest.mark.parametrize(
    ("lock", "subject"),
    [
        ("run/fenced.lock", "the directory .*/run "),
        ("state/fenced.lock", "the state directory .*/state "),
        ("run/fenced-group-unisono-fenced.lock", "the cluster.group unisono-fenced "),
    ],
)
def test_second_daemon_refuses_to_share(tmp_path: Path, lock: str, subject: str) -> None:
    argv = [sys.executable, "-I", "-S", "-c", HOLD_LOCK, str(tmp_path / lock)]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first:
        assert first.stdout is not None and first.stdout.readline()
        with (
            pytest.raises(StartupError, match=f"another daemon uses {subject}") as error,
            claim(None, tmp_path / "state", CLUSTER),
        ):
            pass
    assert error.value.status == STATUS_RUNNING
    assert [*tmp_path.glob("*/*")] == [tmp_path / lock]


def test_further_daemons_are_found_until_their_directory_is_deleted(tmp_path: Path) -> None:
    directory = tmp_path / "db"
    for _ in range(2):
        with claim(directory, directory, CLUSTER):
            pass
    assert find_fenced_instances() == [directory, tmp_path / "state-web"]
    directory.rmdir()
    assert find_fenced_instances() == [tmp_path / "state-web"]


def test_daemon_on_the_same_host_is_not_taken_for_another_host(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    own = [
        SimpleNamespace(address=address, interface_index=2, is_loopback=False)
        for address in ("192.0.2.1", "fe80::1")
    ]
    monkeypatch.setattr(report_exchange, "local_addresses", lambda: own)
    channel = report_exchange.ReportChannel()
    channel.receiver = receiver = Mock()
    channel.refresh()
    for source in ("192.0.2.1", "fe80::1%eth0", "192.0.2.2"):
        channel.received(b"report", source)
    receiver.assert_called_once_with(b"report", "192.0.2.2")
