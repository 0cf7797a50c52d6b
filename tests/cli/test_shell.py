"""Tests for `unisono group send`, `unisono group listen` and `unisono dev run`."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.engine.client.fake_daemon import daemon_in_thread
from tests.rigs.processes.programs import running
from tests.support.cases import in_one_test
from tests.support.interrupts import interrupt_when_idle
from unisono import ais
from unisono.cli.demo import local_cluster, run

SECONDS_MAX = 40.0


@pytest.fixture
def instance(tmp_path: Path) -> Iterator[Path]:
    """Run a single-node daemon in a thread and yield its instance directory."""
    with daemon_in_thread(tmp_path):
        yield tmp_path


@contextmanager
def _command(*arguments: str | Path) -> Iterator["subprocess.Popen[str]"]:
    """Start a `unisono` command, and kill it when the block exits."""
    with running(
        *("-m", "unisono.cli.main", *arguments),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        fork=True,
    ) as process:
        yield process


def _expect(process: "subprocess.Popen[str]", expected: str) -> str:
    assert process.stdout is not None
    for line in process.stdout:
        if expected in line:
            return line
    raise AssertionError(f"output never contained {expected!r}: {process.communicate()}")


@pytest.mark.long
def test_listen_prints_messages_in_order(instance: Path) -> None:
    with _command("group", "listen", "chat", "--instance", instance, "--count", "4") as listener:
        _expect(listener, "* members: ")
        with _command("group", "send", "chat", "hello", "world", "--instance", instance) as sender:
            assert sender.communicate(timeout=SECONDS_MAX) == ("", "")
            assert sender.returncode == 0
        assert _expect(listener, "hello") == f"1:{sender.pid}  hello world\n"
        _expect(listener, f"* 1:{sender.pid} left (leave)")
        with _command("group", "send", "chat", "--instance", instance) as sender:
            assert sender.communicate("one\ntwo\x1b[2J\nthree", timeout=SECONDS_MAX) == ("", "")
            assert sender.returncode == 0
        output, errors = listener.communicate(timeout=SECONDS_MAX)
        assert output.splitlines()[-3:] == [
            f"1:{sender.pid}  {text}" for text in ("one", r"two\x1b[2J", "three")
        ]
        assert (listener.returncode, errors) == (0, "")


@pytest.mark.long
def test_listen_prints_one_json_object_per_event(instance: Path) -> None:
    group = "chat\udcff"  # a Latin-1 argument, as Python decodes it
    with _command("group", "listen", group, "--instance", instance, "--json") as listener:
        seen = json.loads(_expect(listener, "members"))
        assert seen["members"] == seen["joined"] == [f"1:{listener.pid}"]
        for typed, content in (("grüße", {"text": "grüße"}), ("gr\udcfc", {"base64": "Z3L8"})):
            with _command("group", "send", group, typed, "--instance", instance) as sender:
                assert sender.communicate(timeout=SECONDS_MAX) == ("", "")
            message = json.loads(_expect(listener, "message"))
            assert message == {"event": "message", "sender": f"1:{sender.pid}", **content}


@pytest.mark.long
@in_one_test("name", ["listen", "send"])
def test_interrupted_command_exits_quietly(name: str, instance: Path) -> None:
    with _command("group", "listen", "chat", "--instance", instance) as listener:
        _expect(listener, "* members: ")
        with _command("group", name, "chat", "--instance", instance) as process:
            _expect(listener, f"* 1:{process.pid} joined")
            interrupt_when_idle(process)
            _, errors = process.communicate(timeout=SECONDS_MAX)
            assert (process.returncode, errors) == (130, "")
            _expect(listener, f"* 1:{process.pid} left")


def test_listen_exits_quietly_on_broken_pipe(instance: Path) -> None:
    with _command("group", "listen", "chat", "--instance", instance) as listener:
        _expect(listener, "* members: ")
        assert listener.stdout is not None
        listener.stdout.close()
        with _command("group", "send", "chat", "hello", "--instance", instance) as sender:
            sender.communicate(timeout=SECONDS_MAX)
        listener.wait(SECONDS_MAX)
        assert listener.stderr is not None
        assert (listener.returncode, listener.stderr.read()) == (141, "")


@pytest.mark.parametrize("name", ["listen", "send"])
def test_missing_daemon_prints_one_line_error(name: str, tmp_path: Path) -> None:
    with _command("group", name, "chat", "--instance", tmp_path) as process:
        output, errors = process.communicate("", timeout=SECONDS_MAX)
        assert (process.returncode, output) == (1, "")
        assert errors.startswith(f"unisono group {name}: ")
        assert errors.count("\n") == 1


@pytest.mark.slow
def test_run_restarts_killed_daemon_and_cleans_up() -> None:
    with _command("dev", "run", "2") as cluster:
        directory = Path(_expect(cluster, "starting 2 nodes in").split()[-1])
        pid = int(_expect(cluster, "kill -KILL").split()[-1])
        _expect(cluster, "members: 1 2")
        os.kill(pid, signal.SIGKILL)
        _expect(cluster, "node 2 was killed by SIGKILL")
        _expect(cluster, "members: 1  (no quorum)")
        _expect(cluster, "members: 1 2")
        cluster.send_signal(signal.SIGINT)
        _, errors = cluster.communicate(timeout=SECONDS_MAX)
        assert (cluster.returncode, errors) == (130, "")
        assert not directory.exists()


@pytest.mark.long
def test_run_passes_instance_to_command_and_returns_its_status() -> None:
    script = 'test -S "$UNISONO_INSTANCE/unisono.sock" && echo "$UNISONO_INSTANCE" && exit 3'
    with _command("dev", "run", "1", "sh", "-c", script) as cluster:
        output, errors = cluster.communicate(timeout=SECONDS_MAX)
    assert (cluster.returncode, errors.count("\n")) == (3, 1)
    assert not Path(output.strip()).exists()


@pytest.mark.slow
def test_run_serves_ais_and_restarts_its_killed_daemon() -> None:
    with _command("dev", "run", "1") as cluster:
        instance = Path(_expect(cluster, "export UNISONO_INSTANCE=").partition("=")[2].strip())
        with (
            ais.blocking.connect(instance, timeout=SECONDS_MAX) as session,
            session.checkpoint("table") as table,
        ):
            table.set("key", b"value")
            pid_file = instance / "unisono-aisd.pid"
            os.kill(int(pid_file.read_text()), signal.SIGKILL)
            _expect(cluster, "the AIS daemon of node 1 was killed by SIGKILL")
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
