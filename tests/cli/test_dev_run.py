"""Tests for `unisono dev run`."""

import os
import signal
from pathlib import Path

import pytest

from tests.support.commands import expect_line, start_command
from unisono import ais
from unisono.cli.demo import local_cluster, run

SECONDS_MAX = 40.0


@pytest.mark.slow
def test_run_restarts_killed_daemon_and_cleans_up() -> None:
    with start_command("dev", "run", "2") as cluster:
        directory = Path(expect_line(cluster, "starting 2 nodes in").split()[-1])
        pid = int(expect_line(cluster, "kill -KILL").split()[-1])
        expect_line(cluster, "members: 1 2")
        os.kill(pid, signal.SIGKILL)
        expect_line(cluster, "node 2 was killed by SIGKILL")
        expect_line(cluster, "members: 1  (no quorum)")
        expect_line(cluster, "members: 1 2")
        cluster.send_signal(signal.SIGINT)
        _, errors = cluster.communicate(timeout=SECONDS_MAX)
        assert (cluster.returncode, errors) == (130, "")
        assert not directory.exists()


@pytest.mark.long
def test_run_passes_instance_to_command_and_returns_its_status() -> None:
    script = 'test -S "$UNISONO_INSTANCE/unisono.sock" && echo "$UNISONO_INSTANCE" && exit 3'
    with start_command("dev", "run", "1", "sh", "-c", script) as cluster:
        output, errors = cluster.communicate(timeout=SECONDS_MAX)
    assert (cluster.returncode, errors.count("\n")) == (3, 1)
    assert not Path(output.strip()).exists()


@pytest.mark.slow
def test_run_serves_ais_and_restarts_its_killed_daemon() -> None:
    with start_command("dev", "run", "1") as cluster:
        instance = Path(expect_line(cluster, "export UNISONO_INSTANCE=").partition("=")[2].strip())
        with (
            ais.blocking.connect(instance, timeout=SECONDS_MAX) as session,
            session.checkpoint("table") as table,
        ):
            table.set("key", b"value")
            pid_file = instance / "unisono-aisd.pid"
            os.kill(int(pid_file.read_text()), signal.SIGKILL)
            expect_line(cluster, "the AIS daemon of node 1 was killed by SIGKILL")
            assert table.get("key") == b"value"
        pid = int(pid_file.read_text())
        cluster.terminate()
        cluster.communicate(timeout=SECONDS_MAX)
    assert not instance.exists()
    assert not Path(f"/proc/{pid}").exists()


def test_run_reports_daemon_that_fails_to_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    program = tmp_path / "unisonod"
    program.write_text("#!/bin/sh\necho 'unisonod: this is the reason'\nexit 16\n")
    program.chmod(0o755)
    monkeypatch.setattr(local_cluster, "find_program", lambda _name: str(program))
    monkeypatch.setattr(local_cluster, "POLL_INTERVAL_SECONDS", 0.002)
    assert run.run(["1"]) == 1
    errors = capsys.readouterr().err
    assert "status 16" in errors
    assert "this is the reason" in errors
