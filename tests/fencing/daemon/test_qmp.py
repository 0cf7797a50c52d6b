"""QEMU's sockets, with a process in QEMU's place: what counts is that it has ended."""

import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from unisono._fencing.core.backend import Outcome, Result
from unisono._fencing.daemon import local_backend
from unisono._fencing.daemon.hypervisors import qmp, qmp_hypervisor
from unisono._fencing.daemon.hypervisors.qmp_hypervisor import QmpHypervisor
from unisono._fencing.daemon.local_backend import MOVED, LocalBackend
from unisono._fencing.wire.protocol import DEVSTATUS, OFF, ON, REBOOT, STATUS

UUID = "11111111-1111-4111-8111-111111111111"
MONITOR = """
import json, os, signal, socket, sys
path, kind = sys.argv[1:3]
listening = socket.socket(socket.AF_UNIX)
listening.bind(path)
listening.listen()
print("ready", flush=True)
if kind == "left" and os.fork():
    os._exit(0)
signal.alarm(60)
while True:
    stream, _ = listening.accept()
    if kind == "silent":
        continue
    lines = stream.makefile("rw")
    def say(**what):
        print(json.dumps(what), file=lines, flush=True)
    say(QMP={})
    for line in lines:
        command = json.loads(line)["execute"]
        if command == "quit" and kind == "stubborn":
            continue
        say(event="POWERDOWN")
        answers = {"query-name": {"name": "web"}, "query-uuid": {"UUID": sys.argv[3]},
                   "query-status": {"running": False, "status": kind}}
        say(**{"return": answers.get(command, {})})
        if command == "quit":
            os.unlink(path)
            sys.exit()
        if command == "system_reset":
            say(event="RESET")
    if kind == "left":
        sys.exit()
"""
Start = Callable[..., "subprocess.Popen[bytes]"]


@pytest.fixture
def start(tmp_path: Path) -> object:
    """Starts processes that are called like QEMU's."""
    started: list[subprocess.Popen[bytes]] = []

    def make(name: str, kind: str = "", *more: str, program: str = "qemu-system-test") -> object:
        argv = [program, "-c", MONITOR, str(tmp_path / name), kind, UUID, *more]
        process = subprocess.Popen(argv, executable=sys.executable, stdout=subprocess.PIPE)
        started.append(process)
        assert process.stdout is not None and process.stdout.readline() == b"ready\n"
        return process

    yield make
    for process in started:
        process.kill()
        process.wait()
        assert process.stdout is not None
        process.stdout.close()


@pytest.fixture
async def backend(tmp_path: Path) -> AsyncIterator[LocalBackend]:
    made = LocalBackend([QmpHypervisor(str(tmp_path))])
    yield made
    await made.close()


async def test_machine_when_switched_off_then_its_process_has_ended(
    start: Start, backend: LocalBackend
) -> None:
    process = start("web.sock")
    assert (await backend.act(STATUS, "web")).outcome is Outcome.DONE
    assert (await backend.act(REBOOT, UUID)).outcome is Outcome.DONE
    assert process.poll() is None, "it was reset, not ended"
    assert (await backend.act(OFF, "web")).outcome is Outcome.DONE
    assert process.wait(5) == 0
    assert (await backend.act(STATUS, UUID)).outcome is Outcome.IS_OFF
    failed = await backend.act(ON, "web")
    assert failed.outcome is Outcome.FAILED and "cannot be started here" in failed.reason
    start("web.sock")
    assert (await backend.act(STATUS, "web")).outcome is Outcome.DONE


async def test_machine_when_it_does_not_quit_then_killed(
    start: Start, backend: LocalBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(qmp, "ANSWER_SECONDS_MAX", 0.3)
    monkeypatch.setattr(qmp_hypervisor, "QUIT_SECONDS_MAX", 0.05)
    process = start("web.sock", "stubborn")
    assert (await backend.act(OFF, "web")).outcome is Outcome.DONE
    assert process.wait(5) == -signal.SIGKILL


async def test_machine_when_it_hangs_and_the_daemon_has_not_met_it_then_known_and_killed(
    start: Start, backend: LocalBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(qmp, "ANSWER_SECONDS_MAX", 0.2)
    monkeypatch.setattr(qmp_hypervisor, "QUIT_SECONDS_MAX", 0.05)
    process = start("h.sock", "silent", "-name", "guest=hung,debug-threads=on", "-uuid", UUID)
    assert (await backend.act(STATUS, UUID)).outcome is Outcome.DONE
    assert (await backend.act(OFF, "hung")).outcome is Outcome.DONE
    assert process.wait(5) == -signal.SIGKILL


async def test_machine_when_its_process_cannot_be_seen_then_not_called_absent(
    start: Start, backend: LocalBackend
) -> None:
    process = start("web.sock", "left")  # a child has inherited the socket
    assert process.wait(5) == 0
    result = await backend.act(STATUS, "web")
    assert result.outcome is Outcome.FAILED
    assert f"process {process.pid}: No such file" in result.reason


@pytest.mark.parametrize("state", ["postmigrate", "inmigrate"])
async def test_machine_when_it_runs_elsewhere_then_neither_reset_nor_called_off(
    start: Start, backend: LocalBackend, state: str
) -> None:
    for action in (REBOOT, OFF):
        process = start("web.sock", state)
        result = await backend.act(action, "web")
        assert result == Result(Outcome.UNKNOWN, MOVED)
        assert process.wait(5) == 0


async def test_machine_when_another_one_has_its_socket_then_only_it_is_ended(
    start: Start, backend: LocalBackend, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(qmp_hypervisor, "QUIT_SECONDS_MAX", 0.05)
    monkeypatch.setattr(local_backend, "FENCING_OFF_SECONDS_MAX", 0.3)
    process = start("web.sock")
    assert (await backend.act(STATUS, "web")).outcome is Outcome.DONE
    (tmp_path / "web.sock").unlink()
    other = start("web.sock")
    assert (await backend.act(REBOOT, "web")).outcome is not Outcome.DONE
    assert process.wait(5) == -signal.SIGKILL
    assert other.poll() is None


async def test_sockets_when_silent_or_not_qemus_then_told_and_the_others_serve(
    start: Start, backend: LocalBackend, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(qmp, "ANSWER_SECONDS_MAX", 0.3)
    start("a.sock", "silent")
    proxy = start("b.sock", program="proxy")
    start("web.sock")
    result = await backend.act(DEVSTATUS, "")
    assert result.outcome is Outcome.FAILED
    assert "a.sock: no answer; another program may be connected" in result.reason
    assert f"b.sock was made by proxy (pid {proxy.pid}), not by QEMU itself" in result.reason
    assert (await backend.act(OFF, "web")).outcome is Outcome.DONE


async def test_socket_when_left_by_a_dead_process_then_no_machine(
    start: Start, backend: LocalBackend
) -> None:
    process = start("web.sock")
    process.kill()
    process.wait()
    assert (await backend.act(STATUS, "web")).outcome is Outcome.UNKNOWN
    assert (await backend.inventory()).gaps == ()
