"""Helpers that run `unisonod` in a sandbox, either by exec or in a fork of the test process.

A fork runs the real `main` with the given arguments and user, and exits with its status. This
avoids the 100 to 250 ms that Python needs to start, which makes thousands of runs affordable. Tests
use exec where the difference matters.
"""

import os
import select
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

import unisono.blocking
from tests.rigs.processes.usage import list_children
from unisono._os.linux.syscalls import pidfd_open, pidfd_send_signal
from unisono.cli.main import main as cli_main
from unisono.engine.daemon.main import main as unisonod

SECONDS_MAX = 30.0
STATUS_BROKEN = 70
CONFIG = """\
totem {{
    version: 2
    transport: udpu
    token: {token}
    interface {{
        linknumber: 0
        mcastport: {port}
    }}
}}
nodelist {{
{nodes}}}
logging {{
    to_stderr: {to_stderr}
    to_syslog: no
    to_logfile: yes
    logfile: {log}
}}
system {{
    sched_rr: {sched_rr}
    priority: -15
}}
{more}"""
NODE = "    node {{\n        nodeid: {number}\n        ring0_addr: 127.0.0.{number}\n    }}\n"
DAEMON_COMMAND = [sys.executable, "-B", "-m", "unisono.engine.daemon"]
CLI_COMMAND = [sys.executable, "-B", "-m", "unisono.cli.main"]


class CommandResult(NamedTuple):
    """The outcome of a finished command."""

    status: int
    output: str
    pid: int


def forked(arguments: Sequence[str], *, uid: int = 0, tool: bool = False) -> CommandResult:
    """Run `unisonod` (or `unisono`, if `tool` is set) in a fork and wait for it to exit."""
    read_end, write_end = os.pipe()
    sys.stdout.flush()
    pid = os.fork()
    if pid == 0:
        os.close(read_end)
        _redirect_and_setuid(write_end, uid)
        run_and_exit(partial(cli_main if tool else unisonod, list(arguments)))
    os.close(write_end)
    output = bytearray()
    while chunk := os.read(read_end, 65_536):
        output += chunk
    os.close(read_end)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    return CommandResult(status, output.decode(errors="replace"), pid)


def fork_daemon(arguments: Sequence[str], stream: int) -> int:
    """Fork `unisonod` into a new process group with its output on `stream`, and return its PID."""
    sys.stdout.flush()
    # Like the real entry point, block SIGINT until the daemon is ready to handle it.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    pid = os.fork()
    if pid == 0:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        os.setpgid(0, 0)
        _redirect_and_setuid(os.dup(stream), 0)
        run_and_exit(partial(unisonod, list(arguments)))
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    with suppress(OSError):  # The child may have done this and exited already.
        os.setpgid(pid, pid)
    return pid


def _redirect_and_setuid(stream: int, uid: int) -> None:
    null = os.open(os.devnull, os.O_RDONLY)
    for source, target in ((null, 0), (stream, 1), (stream, 2)):
        os.dup2(source, target)
    os.close(null)
    os.close(stream)
    if uid:
        os.setgroups([])
        os.setresgid(uid, uid, uid)
        os.setresuid(uid, uid, uid)


def run_and_exit(program: Callable[[], int]) -> NoReturn:
    """Run `program` in a forked child and exit with its status, skipping the parent's cleanup."""
    status = STATUS_BROKEN
    try:
        status = program()
    except SystemExit as exit_request:
        status = exit_request.code if isinstance(exit_request.code, int) else 1
    except BaseException:  # noqa: BLE001  # the test reports the traceback
        traceback.print_exc()
    finally:
        for stream in (sys.stdout, sys.stderr):
            with suppress(OSError):
                stream.flush()
        os._exit(status)


class DaemonSetup:
    """The configuration file, instance directory and log file of one daemon."""

    def __init__(
        self,
        directory: str,
        *,
        node: int = 1,
        nodes: int = 1,
        port: int = 26_500,
        token_ms: int = 10_000,
        real_time: bool = False,
        extra: str = "",
    ) -> None:
        self.directory = Path(directory)
        self.directory.mkdir(parents=True, exist_ok=True)
        self.directory.chmod(0o755)
        self.instance = self.directory / "instance"
        self.log = self.directory / "log"
        self.config = self.directory / "corosync.conf"
        self.node = node
        nodelist = "".join(NODE.format(number=number) for number in range(1, nodes + 1))
        values = {
            "port": port,
            "nodes": nodelist,
            "token": token_ms,
            "log": self.log,
            "sched_rr": "yes" if real_time else "no",
            "more": extra,
        }
        self.config.write_text(CONFIG.format(to_stderr="no", **values))

    def options(self, *extra: str) -> list[str]:
        paths = ["-c", str(self.config), "--instance", str(self.instance)]
        return [*paths, "--node-id", str(self.node), *extra]

    def execute(self, *options: str, uid: int = 0) -> CommandResult:
        """Run `unisonod` by exec and wait for it to exit."""
        setpriv = ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups"] if uid else []
        with subprocess.Popen(
            [*setpriv, *DAEMON_COMMAND, *self.options(*options)],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        ) as process:  # fmt: skip
            output = process.communicate(timeout=SECONDS_MAX)[0]
        return CommandResult(process.returncode, output, process.pid)

    def probe(self, *options: str, uid: int = 0) -> CommandResult:
        """Run `unisonod` in a fork and wait for it to exit."""
        return forked(self.options(*options), uid=uid)

    @property
    def pid_file(self) -> Path:
        return self.instance / "unisonod.pid"

    def start(self, *, by_exec: bool = False) -> "Daemon":
        """Start a background daemon with a fresh log and wait until it is ready."""
        self.log.unlink(missing_ok=True)
        outcome = self.execute() if by_exec else self.probe()
        assert outcome.status == 0, (outcome, self.log.read_text() if self.log.exists() else "")
        return Daemon(int(self.pid_file.read_text()))

    def start_foreground(self, *options: str) -> "Daemon":
        """Start a foreground daemon as a child process, by exec, and wait until it is ready."""
        self.log.unlink(missing_ok=True)
        quiet = subprocess.DEVNULL
        process = subprocess.Popen(
            [*DAEMON_COMMAND, *self.options("-f", *options)],
            stdin=quiet,
            stdout=quiet,
            stderr=quiet,
        )
        process.returncode = 0  # Daemon reaps the process, so Popen must not.
        self.await_line("ready to provide service", pid=process.pid)
        return Daemon(process.pid)

    def await_line(self, text: str, *, pid: int = 0, count: int = 1) -> None:
        """Wait until the log contains `text` at least `count` times, or process `pid` exits."""
        deadline = time.monotonic() + SECONDS_MAX
        while not self.log.exists() or self.log.read_text().count(text) < count:
            assert time.monotonic() < deadline, (
                self.log.read_text() if self.log.exists() else "no log"
            )
            if pid and os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                break
            time.sleep(0.005)
        assert text in self.log.read_text(), self.log.read_text()

    def status(self) -> dict[str, Any]:
        """Return the daemon's status report."""
        with unisono.blocking.connect(self.instance, protocol="stream") as node:
            return node.admin.status()


class Daemon:
    """A running daemon that is a child of this process, directly or by reparenting."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._pidfd = pidfd_open(pid)

    @property
    def is_alive(self) -> bool:
        return not select.select([self._pidfd], [], [], 0)[0]

    @property
    def children(self) -> list[int]:
        return list_children(self.pid)

    def send(self, number: int) -> None:
        pidfd_send_signal(self._pidfd, number)

    def wait(self, seconds: float = SECONDS_MAX) -> int:
        """Reap the daemon and return its exit status, or the negated signal number."""
        ended = select.select([self._pidfd], [], [], seconds)[0]
        assert ended, f"process {self.pid} still runs after {seconds} s"
        os.close(self._pidfd)
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])

    def stop(self, number: int = signal.SIGTERM) -> int:
        self.send(number)
        return self.wait()
