"""Tests of `unisono lock` with real processes, judged by /proc."""

import fcntl
import json
import os
import signal
import subprocess
import sys
import termios
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from contextvars import copy_context
from pathlib import Path
from typing import Any, TypeAlias

import pytest

import unisono.store.commands.lock.holder
from tests.rigs.processes.members import member
from tests.sam.trees import TIMEOUT_SECONDS, Run, Tree, lines, wait_until
from tests.support import forked
from unisono._base.holds import CLOCK_RATE_RATIO_MAX
from unisono.cli.demo.local_cluster import Daemon, await_members, end_lock_delay, make_daemons
from unisono.cli.main import main
from unisono.store.commands.lock.holder import KILL_MARGIN_SECONDS

Start: TypeAlias = Callable[..., "subprocess.Popen[str]"]
Node: TypeAlias = tuple[str, ...]
QUICK = ("--lease", "1.5", "--grace", "0.1", "--restart", "on-loss")


@pytest.fixture
def start() -> Iterator[Start]:
    """Return a function that starts `unisono lock job ARGUMENTS` in a new session."""
    with ExitStack() as stack:

        def start(*arguments: str | Path, **options: Any) -> "subprocess.Popen[str]":
            command = ("-m", "unisono.cli.main", "lock", "job", *arguments)
            process = forked.start(*command, start_new_session=True, text=True, **options)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


@pytest.fixture(scope="module")
def daemons(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Daemon]]:
    daemons = make_daemons(tmp_path_factory.mktemp("lock"), 3)
    with ExitStack() as stack:
        for daemon in daemons:
            daemon.start()
            stack.callback(daemon.kill)
        await_members(daemons)
        yield daemons


@pytest.fixture
def start_member(daemons: list[Daemon], tmp_path: Path) -> Iterator[Callable[[int], Node]]:
    """Return a function that starts the member of a node, and returns the options for it."""
    await_members(daemons)
    started: set[int] = set()
    with ExitStack() as stack:

        def start_member(index: int) -> Node:
            node = "--instance", str(daemons[index].directory), "--namespace", tmp_path.name
            stack.enter_context(member("--daemon", *node, "--data-dir", tmp_path / f"data{index}"))
            started.add(index)
            if len(started) == len(daemons):
                end_lock_delay(tmp_path / "data0/owner.sock")
            return node

        yield start_member


@pytest.fixture
def nodes(start_member: Callable[[int], Node]) -> list[Node]:
    return [*map(start_member, range(3))]


@pytest.fixture
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Run one member, and name it in the environment."""
    with member("--serve", f"unix:{tmp_path}/member.sock") as running:
        monkeypatch.setenv("UNISONO_URL", running.address)
        yield running.address


def finish(process: "subprocess.Popen[str]") -> int:
    return process.wait(TIMEOUT_SECONDS)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["job", "true"], "then -- and the command"),
        (["job", "--"], "then -- and the command"),
        (["job", "--url", "unix:", "--instance", "a", "--", "true"], "either --url or"),
    ],
)
def test_invalid_arguments_are_explained(
    arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["lock", *arguments])
    assert message in capsys.readouterr().err


@pytest.mark.long
def test_missing_command_or_member_has_its_own_status(start: Start, tmp_path: Path) -> None:
    assert main(["lock", "job", "--", "/no/such/program"]) == 127
    assert main(["lock", "job", "--", "/dev/null"]) == 126
    assert finish(start("--instance", tmp_path, "--timeout=0.1", "--", "true")) == 69


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_command_gets_stdin_arguments_and_token(start: Start) -> None:
    script = 'read line; echo "$line $1 $UNISONO_LOCK_NAME $UNISONO_LOCK_TOKEN"; exit 7'
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    process = start("--json", "--", "sh", "-c", script, "sh", "--", **pipes)
    output, errors = process.communicate("hello\n", TIMEOUT_SECONDS)
    events = {event["event"]: event for event in map(json.loads, errors.splitlines())}
    assert output == f"hello -- job {events['acquired']['token']}\n"
    assert process.returncode == events["exited"]["status"] == 7


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_signals_are_forwarded(start: Start, tmp_path: Path) -> None:
    log = tmp_path / "log"
    traps = f"trap 'echo usr1 >>{log}' USR1; trap 'exit 9' HUP"
    script = f"{traps}; echo ready >{log}; while :; do sleep 100 & wait; done"
    process = start("--restart", "always", "--", "sh", "-c", script)
    wait_until(lambda: lines(log))
    process.send_signal(signal.SIGUSR1)
    wait_until(lambda: lines(log) == ["ready", "usr1"])
    process.send_signal(signal.SIGHUP)
    assert finish(process) == 9


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_terminated_holder_dies_from_the_signal(start: Start, tmp_path: Path) -> None:
    """For systemd, death by SIGTERM is a clean stop, whereas exit status 143 is a failure."""
    log = tmp_path / "log"
    process = start("--", "sh", "-c", f"echo ready >{log}; exec sleep 100")
    wait_until(lambda: lines(log))
    process.terminate()
    assert finish(process) == -signal.SIGTERM


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_missed_heartbeat_stops_the_command(start: Start) -> None:
    script = "echo >&$UNISONO_SAM_FD; sleep 100"
    assert finish(start("--heartbeat", "0.05", "--", "sh", "-c", script)) == 124


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_failed_command_queues_again_with_a_new_token(start: Start, tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    command = tree.command("[ $(wc -l <runs) = 2 ]")
    assert finish(start("--grace", "0", "--restart", "on-failure", "--", *command)) == 0
    first, second = tree.runs()
    assert first.token < second.token
    assert (tree.overlaps(), tree.processes()) == ([], [])


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_command_reads_the_terminal_and_handles_ctrl_c_itself(tmp_path: Path) -> None:
    log = tmp_path / "log"
    script = f"""exec >{log}; trap 'echo interrupted' INT; echo ready
        until read line; do :; done; echo $line; trap - INT; echo waiting; read line"""
    command = ["-m", "unisono.cli.main", "lock", "job", "--grace", "0"]
    command += ["--restart", "always", "--", "sh", "-c", script]

    def take_terminal() -> None:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)

    keyboard, terminal = os.openpty()
    with ExitStack() as stack:
        stack.callback(os.close, keyboard)
        stack.callback(os.close, terminal)
        process = subprocess.Popen(
            [sys.executable, *command],
            stdin=terminal,
            start_new_session=True,
            preexec_fn=take_terminal,  # noqa: PLW1509  # takes no locks
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        for last_line, keys in (("ready", b"\x03"), ("interrupted", b"hi\n"), ("waiting", b"\x03")):
            wait_until(lambda: lines(log)[-1:] == [last_line])  # noqa: B023  # called immediately
            os.write(keyboard, keys)
        assert process.wait(TIMEOUT_SECONDS) == -signal.SIGINT
    assert lines(log) == ["ready", "interrupted", "hi", "waiting"]


def kill_guardians(run: Run) -> None:
    guardians = (run.inner_guardian, run.outer_guardian)
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in reversed(guardians):
            os.kill(pid, number)


FAULTS: dict[str, Callable[[Run], None]] = {
    "exit": lambda run: os.kill(run.pid, signal.SIGKILL),
    "term": lambda run: os.kill(run.supervisor, signal.SIGTERM),
    "stop": lambda run: os.kill(run.supervisor, signal.SIGSTOP),
    "kill-group": lambda run: os.killpg(run.supervisor, signal.SIGKILL),
    "kill-guardians": kill_guardians,
}


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.usefixtures("url")
def test_tree_ends_before_the_lock_moves(start: Start, tmp_path: Path, fault: str) -> None:
    tree = Tree(tmp_path)
    for _ in range(2):
        start(*QUICK, "--", *tree.command())
    first = tree.wait_for_runs(1)
    assert tree.processes()
    FAULTS[fault](first)
    assert tree.wait_for_runs(2).token > first.token
    assert not tree.overlaps()


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_death_of_the_holder_does_not_shorten_its_lease(start: Start, tmp_path: Path) -> None:
    """A member on the same host can see that the holder has exited, but not that its tree has."""
    tree = Tree(tmp_path)
    for _ in range(2):
        start(*QUICK, "--", *tree.command())
    holder = tree.wait_for_runs(1).supervisor
    killed_at = time.monotonic()
    os.kill(holder, signal.SIGKILL)
    tree.wait_for_runs(2)
    assert time.monotonic() - killed_at > KILL_MARGIN_SECONDS
    assert not tree.overlaps()


@pytest.mark.long
def test_job_started_once_on_each_node_runs_three_times(
    start: Start, nodes: list[Node], tmp_path: Path
) -> None:
    tree = Tree(tmp_path)
    processes = [start(*node, "--grace", "0", "--", *tree.command("true")) for node in nodes]
    assert [finish(each) for each in processes] == [0, 0, 0]
    assert (len(tree.runs()), tree.overlaps()) == (3, [])


@pytest.mark.long
def test_conflict_and_missing_majority_have_different_statuses(
    start: Start, start_member: Callable[[int], Node], tmp_path: Path
) -> None:
    nodes = [start_member(0)]
    lonely = start(*nodes[0], "--timeout", "0.5", "--", "true", stderr=subprocess.PIPE)
    assert "cannot acquire lock 'job'" in lonely.communicate(timeout=TIMEOUT_SECONDS)[1]
    assert lonely.returncode == 69
    nodes += map(start_member, (1, 2))
    tree = Tree(tmp_path)
    for node in nodes:
        start(*node, "--", *tree.command())
    tree.wait_for_runs(1)
    assert finish(start(*nodes[0], "--no-wait", "-E", "42", "--", "true")) == 42
    assert finish(start(*nodes[0], "--timeout", "2", "-E", "43", "--", "true")) == 43


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_refusal_is_a_conflict_even_if_the_view_then_changes(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Members may join and leave while the refusal is being reported."""
    monkeypatch.setattr(unisono.store.commands.lock.holder, "_explain", lambda *_: "a view change")
    tree = Tree(tmp_path)
    start("--", *tree.command())
    tree.wait_for_runs(1)
    assert finish(start("--no-wait", "--", "true")) == 1


@pytest.mark.long
def test_command_explains_its_wait_for_the_members_of_other_nodes(
    start: Start, start_member: Callable[[int], Node]
) -> None:
    process = start(*start_member(0), "--", "true", stderr=subprocess.PIPE)
    assert process.stderr is not None
    assert any("not by the daemons" in line for line in process.stderr)


@pytest.mark.long
def test_holder_with_frozen_daemon_stops_before_the_lock_moves(
    start: Start, daemons: list[Daemon], nodes: list[Node], tmp_path: Path
) -> None:
    """The ring pauses for longer than the lease, so any of the others may be the next holder."""
    tree = Tree(tmp_path)
    options = ("--lease", "3", "--grace", "0.1", "--", *tree.command())
    processes = [start(*node, *options) for node in nodes]
    index = [each.pid for each in processes].index(tree.wait_for_runs(1).supervisor)
    daemons[index].send_signal(signal.SIGSTOP)
    try:
        tree.wait_for_runs(2)
        assert finish(processes[index]) == 75
    finally:
        daemons[index].send_signal(signal.SIGCONT)
    assert not tree.overlaps()


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_default_lease_lets_a_killed_holders_lock_move_in_ten_seconds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    holder, leases = unisono.store.commands.lock.holder, []
    connect = holder.connect

    def record(*arguments: Any, **options: Any) -> Any:
        if lease := options.get("lease"):
            leases.append(lease)
            raise unisono.Unavailable("the lease has been chosen")
        return connect(*arguments, **options)

    monkeypatch.setattr(holder, "connect", record)
    monkeypatch.setattr(holder, "watch_signals", lambda *_: None)
    copy_context().run(main, ["lock", "job", "--", "true"])
    assert 9 < leases[0] * holder.LEASE_SHARE * CLOCK_RATE_RATIO_MAX < 10
