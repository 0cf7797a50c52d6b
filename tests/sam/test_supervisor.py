"""Real processes under a supervisor, and a real daemon where quorum counts."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Thread
from typing import NamedTuple

import pytest

from tests.sam import programs
from tests.support import forked
from unisono import ClusterError, ConnectionLost, UsageError
from unisono._base.wire.ipc.cmap import ValueType
from unisono._cli.demo.daemons import free_network
from unisono._client.key_map import KeyMap, Value
from unisono.sam import Outcome, Reason, Supervisor, attach
from unisono.sam.cluster import QuorumWatch

PATIENCE = 60.0
CONFIGURATION = Path(__file__).parents[1] / "cli" / "one-node.conf"
QUORUM = "quorum {\n    provider: corosync_votequorum\n}\n"


def await_that(is_so: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not is_so():
        assert time.monotonic() < end
        time.sleep(0.02)


def lines(file: Path) -> list[str]:
    return file.read_text().splitlines() if file.exists() else []


@contextmanager
def running(supervisor: Supervisor) -> Iterator[list[Outcome]]:
    """In a thread; afterwards it has been stopped, and its outcome is in the list."""
    outcomes: list[Outcome] = []
    thread = Thread(target=lambda: outcomes.append(supervisor.run()))
    thread.start()
    try:
        yield outcomes
    finally:
        supervisor.stop()
        thread.join(PATIENCE)


def test_function_when_it_fails_then_it_runs_again_with_its_data() -> None:
    supervisor = Supervisor(programs.count, data=b"1")
    assert supervisor.run() == Outcome(Reason.EXITED, 0, 2)
    assert supervisor.data == b"-1"


async def test_program_when_its_task_is_cancelled_then_it_has_ended(tmp_path: Path) -> None:
    assert await Supervisor(programs.count, data=b"1").run_async() == Outcome(Reason.EXITED, 0, 2)
    file = tmp_path / "pid"
    supervisor = Supervisor(["sh", "-c", f"echo $$ >{file}; exec sleep 60"])
    running = asyncio.ensure_future(supervisor.run_async())
    while not lines(file):
        await asyncio.sleep(0.01)
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    with pytest.raises(ProcessLookupError):
        os.kill(int(lines(file)[0]), 0)


def test_function_when_restart_is_never_then_its_status_is_told() -> None:
    assert Supervisor(programs.count, restart="never").run() == Outcome(Reason.EXITED, 3, 1)


def test_program_when_a_signal_kills_it_then_the_status_says_so() -> None:
    supervisor = Supervisor(["sh", "-c", "kill -SEGV $$"], restart="never")
    assert supervisor.run() == Outcome(Reason.EXITED, -signal.SIGSEGV, 1)


def test_program_when_it_is_silent_then_it_is_warned_and_started_again() -> None:
    supervisor = Supervisor(programs.fall_silent, interval=0.1)
    assert supervisor.run() == Outcome(Reason.EXITED, 0, 2)
    assert supervisor.data == b"warned"


def test_shell_program_when_it_reports_once_then_the_next_report_is_due() -> None:
    script = "echo alive >&$UNISONO_SAM_FD; sleep 60"
    supervisor = Supervisor(["sh", "-c", script], restart="never", interval=0.1)
    assert supervisor.run() == Outcome(Reason.SILENT, -signal.SIGTERM, 1)


def test_check_when_it_is_no_longer_well_then_the_program_ends() -> None:
    supervisor = Supervisor(programs.check, restart="never", interval=0.1)
    assert supervisor.run() == Outcome(Reason.SILENT, -signal.SIGTERM, 1)


def test_program_when_it_gives_up_then_it_is_not_started_again() -> None:
    supervisor = Supervisor(programs.give_up, restart="always")
    assert supervisor.run() == Outcome(Reason.GAVE_UP, -signal.SIGKILL, 1)


def test_program_when_supervision_stops_then_nothing_is_left_of_it(tmp_path: Path) -> None:
    pids = tmp_path / "pids"
    script = f"sleep 60 & echo $! > {pids}; wait"
    with running(Supervisor(["sh", "-c", script])) as outcomes:
        await_that(lambda: lines(pids))
    assert outcomes == [Outcome(Reason.STOPPED, -signal.SIGTERM, 1)]
    await_that(lambda: has_ended(int(lines(pids)[0])))


def has_ended(pid: int) -> bool:
    try:
        return "State:\tZ" in Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return True


def test_program_when_its_supervisor_is_killed_then_it_ends_as_well(tmp_path: Path) -> None:
    pids = tmp_path / "pids"
    script = f"""
from tests.sam import programs
from unisono.sam import Supervisor
Supervisor(programs.work, data=b"{pids}").run()
"""
    root = Path(__file__).parents[2]
    with subprocess.Popen([sys.executable, "-c", script], cwd=root) as supervisor:
        await_that(lambda: lines(pids))
        supervisor.kill()
    await_that(lambda: has_ended(int(lines(pids)[0])))


def test_target_when_it_cannot_run_then_the_error_says_what_to_do() -> None:
    with pytest.raises(UsageError, match="top of a module"):
        Supervisor(lambda _: None)
    with pytest.raises(UsageError, match="No such program"):
        Supervisor(["/no/such/program"])
    with pytest.raises(UsageError, match="'on-failure'"):
        Supervisor(["true"], restart="sometimes")  # type: ignore[arg-type]  # that is the test
    with pytest.raises(UsageError, match="Supervisor"):
        attach()


def test_quorum_when_there_is_no_daemon_then_it_says_so(tmp_path: Path) -> None:
    with pytest.raises(ConnectionLost, match="is it running"):
        Supervisor(["true"], quorum=True, instance=tmp_path).run()


def answers(instance: Path) -> bool:
    try:
        KeyMap(str(instance)).close()
    except ClusterError:
        return False
    return True


class Daemon(NamedTuple):
    process: "subprocess.Popen[bytes]"
    instance: Path


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[Daemon]:
    """Alone on its ring, and quorate."""
    text, instance = tmp_path / "one.conf", tmp_path / "one"
    text.write_text(CONFIGURATION.read_text().replace("127.0.0.", free_network(1)) + QUORUM)
    command = ("-m", "unisono._engine.daemon", "-f", "-c", text, "--instance", instance)
    with (tmp_path / "log").open("wb") as log, forked.start(*command, stderr=log) as process:
        try:
            await_that(lambda: answers(instance))
            yield Daemon(process, instance)
        finally:
            process.terminate()


def test_program_when_quorum_is_lost_then_it_ends_until_it_is_back(
    daemon: Daemon, tmp_path: Path
) -> None:
    """The key map tells each state. A daemon that is lost counts as no quorum."""
    pids = tmp_path / "pids"
    supervisor = Supervisor(
        programs.work,
        interval=PATIENCE,
        quorum=True,
        publish=True,
        data=str(pids).encode(),
        instance=daemon.instance,
    )

    def state() -> str | None:
        return keys.text(f"resources.process.{os.getpid()}.state")

    def expect(votes: int) -> None:
        keys.set("quorum.expected_votes", Value(ValueType.UINT32, votes.to_bytes(4, "little")))

    watch = QuorumWatch(str(daemon.instance))
    assert watch.open()
    with running(supervisor) as outcomes:
        with KeyMap(str(daemon.instance)) as keys:
            await_that(lambda: len(lines(pids)) == 1)
            await_that(lambda: state() == "running")
            expect(3)
            await_that(lambda: state() == "waiting for quorum")
            assert has_ended(int(lines(pids)[0]))
            expect(1)
            await_that(lambda: len(lines(pids)) == 2)
            await_that(lambda: state() == "running")
        # Whoever reads late hears of the loss all the same.
        assert watch.read() == [False, True]
        watch.close()
        daemon.process.terminate()
        await_that(lambda: has_ended(int(lines(pids)[1])))
    assert outcomes == [Outcome(Reason.STOPPED, -signal.SIGTERM, 2)]
