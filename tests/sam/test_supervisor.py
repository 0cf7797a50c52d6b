"""Tests of `Supervisor` with real processes and, for quorum, a real daemon."""

import asyncio
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.rigs.processes.daemons import RunningDaemon, run_one_node
from tests.sam import programs
from tests.sam.trees import TIMEOUT_SECONDS, Tree, lines, running, wait_until
from unisono import ClusterError, ConnectionLost, UsageError
from unisono._base.config.value_type import ValueType
from unisono._base.ids import SECOND
from unisono.engine.client.cmap_client import CmapClient, Value
from unisono.engine.client.qb_client import CONNECT_SECONDS
from unisono.engine.client.quorum_watch import QuorumWatch
from unisono.sam import Outcome, Reason, Supervisor, attach

QUORUM = "quorum {\n    provider: corosync_votequorum\n}\n"


@pytest.fixture(autouse=True)
def short_restart_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("unisono.sam.machine.SAM_RESTART_DELAY_NS_MIN", 1)


@pytest.mark.long
def test_failed_function_restarts_with_stored_data() -> None:
    supervisor = Supervisor(programs.count, data=b"1")
    assert supervisor.run() == Outcome(Reason.EXITED, 0, 2)
    assert supervisor.data == b"-1"


async def test_cancelling_run_async_stops_the_program(tmp_path: Path) -> None:
    assert await Supervisor(["true"]).run_async() == Outcome(Reason.EXITED, 0, 1)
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


def test_restart_never_returns_the_exit_status() -> None:
    assert Supervisor(["sh", "-c", "exit 3"], restart="never").run() == Outcome(Reason.EXITED, 3, 1)


def test_fatal_signal_gives_negative_status() -> None:
    supervisor = Supervisor(["sh", "-c", "kill -SEGV $$"], restart="never")
    assert supervisor.run() == Outcome(Reason.EXITED, -signal.SIGSEGV, 1)


def test_silent_program_is_warned_and_restarted() -> None:
    supervisor = Supervisor(programs.hang_once, interval=0.01)
    assert supervisor.run() == Outcome(Reason.EXITED, 0, 2)
    assert supervisor.data == b"warned"


def test_shell_heartbeat_starts_the_interval_timer() -> None:
    script = "echo alive >&$UNISONO_SAM_FD; sleep 60"
    supervisor = Supervisor(["sh", "-c", script], restart="never", interval=0.01)
    assert supervisor.run() == Outcome(Reason.SILENT, -signal.SIGTERM, 1)


def test_failed_health_check_terminates_the_program() -> None:
    supervisor = Supervisor(programs.check, restart="never", interval=0.01)
    assert supervisor.run() == Outcome(Reason.SILENT, -signal.SIGTERM, 1)


def test_program_that_gives_up_is_not_restarted() -> None:
    supervisor = Supervisor(programs.give_up, restart="always")
    assert supervisor.run() == Outcome(Reason.GAVE_UP, -signal.SIGKILL, 1)


def has_ended(pid: int) -> bool:
    try:
        return "State:\tZ" in Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return True


def test_invalid_arguments_raise_helpful_errors() -> None:
    with pytest.raises(UsageError, match="top level of a module"):
        Supervisor(lambda _: None)
    with pytest.raises(UsageError, match="program not found"):
        Supervisor(["/no/such/program"])
    with pytest.raises(UsageError, match="'on-failure'"):
        Supervisor(["true"], restart="sometimes")  # type: ignore[arg-type]  # deliberately invalid
    with pytest.raises(UsageError, match="needs quorum=True"):
        Supervisor(["true"], quorum_timeout=5)
    with pytest.raises(UsageError, match="Supervisor"):
        attach()


def test_quorum_without_daemon_raises_connection_lost(tmp_path: Path) -> None:
    with pytest.raises(ConnectionLost, match="is it running"):
        Supervisor(["true"], quorum=True, instance=tmp_path).run()


def is_listening(instance: Path) -> bool:
    try:
        CmapClient(str(instance)).close()
    except ClusterError:
        return False
    return True


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[RunningDaemon]:
    """Run a quorate single-node daemon."""
    with run_one_node(tmp_path, QUORUM) as daemon:
        wait_until(lambda: is_listening(daemon.instance))
        yield daemon


@pytest.mark.long
def test_program_runs_only_while_quorate(daemon: RunningDaemon, tmp_path: Path) -> None:
    """Each state is published in CMAP, and losing the daemon counts as losing quorum."""
    pids = tmp_path / "pids"
    supervisor = Supervisor(
        programs.work,
        interval=TIMEOUT_SECONDS,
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
        with CmapClient(str(daemon.instance)) as keys:
            wait_until(lambda: len(lines(pids)) == 1)
            wait_until(lambda: state() == "running")
            expect(3)
            wait_until(lambda: state() == "waiting for quorum")
            assert has_ended(int(lines(pids)[0]))
            expect(1)
            wait_until(lambda: len(lines(pids)) == 2)
            wait_until(lambda: state() == "running")
        # A slow reader still sees the intermediate loss of quorum.
        assert watch.read() == [False, True]
        watch.close()
        daemon.process.terminate()
        wait_until(lambda: has_ended(int(lines(pids)[1])))
    assert outcomes == [Outcome(Reason.STOPPED, -signal.SIGTERM, 2)]


@pytest.mark.long
def test_frozen_daemon_counts_as_lost_quorum(daemon: RunningDaemon, tmp_path: Path) -> None:
    """The daemon is frozen first while the supervisor connects, and then while the program runs."""
    tree = Tree(tmp_path)
    supervisor = Supervisor(
        tree.command(), quorum=True, quorum_timeout=1, grace=0.1, instance=daemon.instance
    )
    daemon.process.send_signal(signal.SIGSTOP)
    with running(supervisor) as outcomes:
        try:
            time.sleep(CONNECT_SECONDS + 0.5)
            assert (tree.runs(), outcomes) == ([], [])
            daemon.process.send_signal(signal.SIGCONT)
            tree.wait_for_runs(1)
            daemon.process.send_signal(signal.SIGSTOP)
            wait_until(lambda: not tree.processes())
            count = len(tree.runs())
        finally:
            daemon.process.send_signal(signal.SIGCONT)
        tree.wait_for_runs(count + 1)
    assert outcomes[0].reason is Reason.STOPPED
    assert not tree.overlaps()


@pytest.mark.long
def test_frozen_supervisor_cannot_keep_its_program_running(
    daemon: RunningDaemon, tmp_path: Path
) -> None:
    tree = Tree(tmp_path)
    arguments = f"quorum=True, quorum_timeout=0.5, grace=0, instance={str(daemon.instance)!r}"
    with tree.supervise(arguments) as supervisor:
        tree.wait_for_runs(1)
        supervisor.send_signal(signal.SIGSTOP)
        wait_until(lambda: not tree.processes())
        count = len(tree.runs())
        supervisor.send_signal(signal.SIGCONT)
        tree.wait_for_runs(count + 1)


@pytest.mark.long
def test_state_is_published_once_a_frozen_daemon_resumes(
    daemon: RunningDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The program sends no heartbeats, so only the retry can write the keys."""
    monkeypatch.setattr("unisono.sam.cluster.WRITE_RETRY_NS", 2 * SECOND)
    tree, key = Tree(tmp_path), f"resources.process.{os.getpid()}.state"
    daemon.process.send_signal(signal.SIGSTOP)
    with running(Supervisor(tree.command(), publish=True, grace=0, instance=daemon.instance)):
        try:
            tree.wait_for_runs(1)
        finally:
            daemon.process.send_signal(signal.SIGCONT)
        with CmapClient(str(daemon.instance)) as keys:
            wait_until(lambda: keys.text(key) == "running")
