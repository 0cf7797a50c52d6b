"""Tests that a run includes every descendant of the program."""

import os
import signal
import sys
from pathlib import Path

import pytest

from tests.sam.trees import Tree, lines, running, wait_until
from unisono import UnisonoError
from unisono.sam import Outcome, Reason, Supervisor
from unisono.sam.driver import Driver, Program
from unisono.sam.machine import Policy, Restart


def test_descendants_end_before_run_returns(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    outcome = Supervisor(tree.command("exit 3"), restart="never", grace=0.05).run()
    assert outcome == Outcome(Reason.EXITED, 3, 1)
    assert not tree.processes()


def test_orphans_are_warned_before_they_are_killed(tmp_path: Path) -> None:
    orphan = "trap 'echo warned >log; exit' TERM; touch ready; sleep 100 & wait"
    script = f'cd {tmp_path}; setsid sh -c "{orphan}" & until [ -e ready ]; do sleep 0.01; done'
    assert Supervisor(["sh", "-c", script], grace=1).run().status == 0
    assert lines(tmp_path / "log") == ["warned"]


@pytest.mark.long
@pytest.mark.parametrize("victim", ["pid", "inner_guardian", "outer_guardian"])
def test_tree_ends_before_restart_if_a_process_is_killed(tmp_path: Path, victim: str) -> None:
    tree = Tree(tmp_path)
    with running(Supervisor(tree.command(), grace=0.05)) as outcomes:
        run = tree.wait_for_runs(1)
        assert tree.processes()
        os.kill(getattr(run, victim), signal.SIGKILL)
        tree.wait_for_runs(2)
    assert outcomes == [Outcome(Reason.STOPPED, -signal.SIGKILL, 2)]
    assert (tree.overlaps(), tree.processes()) == ([], [])


@pytest.mark.parametrize("victim", ["inner_guardian", "outer_guardian"])
def test_stopped_guardian_does_not_protect_the_tree(tmp_path: Path, victim: str) -> None:
    tree = Tree(tmp_path)
    with running(Supervisor(tree.command(), grace=0.05)) as outcomes:
        os.kill(getattr(tree.wait_for_runs(1), victim), signal.SIGSTOP)
    assert outcomes == [Outcome(Reason.STOPPED, -signal.SIGKILL, 1)]
    assert not tree.processes()


def test_exit_is_noticed_although_a_guardian_was_stopped() -> None:
    supervisor = Supervisor(["sh", "-c", "kill -STOP $PPID; exit 3"], restart="never")
    assert supervisor.run() == Outcome(Reason.EXITED, 3, 1)


def test_tree_dies_with_the_supervisors_process_group(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    with tree.supervise() as supervisor:
        tree.wait_for_runs(1)
        assert tree.processes()
        os.killpg(supervisor.pid, signal.SIGKILL)
        wait_until(lambda: not tree.processes())


@pytest.mark.parametrize("pattern", ["python", "unisono", "setsid"])
def test_tree_ends_when_processes_are_killed_by_name(tmp_path: Path, pattern: str) -> None:
    """Like `pkill -9 -f PATTERN`, where the pattern is also meant to match the supervisor."""
    tree = Tree(tmp_path)
    with tree.supervise() as supervisor:
        run = tree.wait_for_runs(1)
        victims = [supervisor.pid]
        for pid in (run.outer_guardian, run.inner_guardian, run.pid):
            if any(pattern in Path(f"/proc/{pid}/{x}").read_text() for x in ("comm", "cmdline")):
                victims.append(pid)
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for pid in victims:
                os.kill(pid, number)
        wait_until(lambda: not tree.processes())


def test_losing_both_guardians_is_an_error() -> None:
    script = "set -- $(cat /proc/$PPID/stat); kill -STOP $4 $PPID; kill -KILL $4 $PPID"
    with pytest.raises(UnisonoError, match="may still be running"):
        Supervisor(["sh", "-c", script]).run()


def test_program_starts_with_default_signal_handling(tmp_path: Path) -> None:
    file = tmp_path / "status"
    Supervisor(["cp", "/proc/self/status", file]).run()
    fields = dict(line.split(":", 1) for line in lines(file))
    assert int(fields["SigBlk"], 16) == 0
    assert not int(fields["SigIgn"], 16) >> (signal.SIGPIPE - 1) & 1


def test_ctrl_c_is_not_lost_while_the_program_starts() -> None:
    driver = Driver(Program(["true"]), Policy(Restart.NEVER))
    driver.interrupt(signal.SIGINT)
    assert driver.run() == Outcome(Reason.STOPPED, None, 0)


STORM = """
import os, signal, sys, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
end = time.monotonic() + 20
os.fork(), os.fork()
while time.monotonic() < end:
    if os.fork():
        os._exit(0)
    os.setsid()
open(sys.argv[1], "w").close()
"""
"""Four chains of processes, each of which forks and exits as fast as it can."""


@pytest.mark.long
def test_fork_storm_is_killed(tmp_path: Path) -> None:
    survived = tmp_path / "survived"
    assert Supervisor([sys.executable, "-S", "-c", STORM, survived], grace=0.2).run().status == 0
    assert not survived.exists()
