"""Single `unisonod` processes, in forks of the test.

For a whole ring, with or without AIS daemons and members, use `unisono.cli.demo.local_cluster`.
"""

import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import unisono.engine.daemon.main  # noqa: F401  # saves each fork the imports
from tests.rigs.processes.programs import Process, read_until, running, wait_until
from tests.rigs.processes.usage import list_children
from tests.support import forked
from unisono import ClusterError, blocking
from unisono._os.linux.syscalls import pidfd_open, pidfd_send_signal
from unisono.cli.demo.local_cluster import free_network

SECONDS_MAX = 60
READY = "ready to provide service"
UNISONOD = "-m", "unisono.engine.daemon"
ONE_NODE = Path(__file__).with_name("one-node.conf")


class DaemonInstance(ExitStack):
    """The configuration file and the instance directory of node 1, and the daemons that use them.

    Leaving the `with` block kills the daemons. It also waits for their crash dumpers, which would
    otherwise write into a directory that is being removed.
    """

    def __init__(self, directory: Path, configuration: str) -> None:
        super().__init__()
        self.config = directory / "corosync.conf"
        self.config.write_text(configuration)
        self.instance = directory / "instance"
        self.pid_file = self.instance / "unisonod.pid"

    def command(self, *options: str) -> list[str]:
        paths = "-c", str(self.config), "--instance", str(self.instance)
        return [sys.executable, *UNISONOD, *paths, "--node-id", "1", *options]

    def run(self, *options: str) -> "subprocess.CompletedProcess[str]":
        """Run `unisonod` until it exits or detaches."""
        return forked.run(*self.command(*options)[1:], timeout=SECONDS_MAX)

    def spawn(self, *options: str, **popen_options: Any) -> Process:
        """Start `unisonod` with its standard error on a pipe."""
        popen_options = {"stderr": subprocess.PIPE, "text": True, **popen_options}
        program = running(*self.command(*options)[1:], fork=True, **popen_options)
        process = self.enter_context(program)
        self.adopt(process.pid)
        return process

    def start(self, *options: str) -> Process:
        """Start a daemon in the foreground, and wait until it is ready."""
        process = self.spawn("-f", *options)
        read_until(process.stderr, READY)
        dumpers = [*map(pidfd_open, list_children(process.pid))]
        self.callback(wait_for_exits, dumpers)
        self.callback(process.kill)
        return process

    def adopt(self, pid: int | None = None) -> int:
        """Kill a daemon, by default that of the pid file, after the test. Return its pid."""
        pid = pid or int(self.pid_file.read_text())
        self.callback(_kill_daemon, pid)
        return pid


class RunningDaemon(NamedTuple):
    process: Process
    instance: Path


@contextmanager
def run_one_node(directory: Path, sections: str = "") -> Iterator[RunningDaemon]:
    """Run the daemon of a single node, with further sections in its configuration file."""
    config, instance, log = directory / "one.conf", directory / "one", directory / "log"
    config.write_text(ONE_NODE.read_text().replace("127.0.0.", free_network(1)) + sections)

    def is_serving() -> bool:
        with suppress(ClusterError), blocking.connect(instance, timeout=SECONDS_MAX) as node:
            node.admin.status()
            return True
        return False

    with running(
        *UNISONOD, "-f", "-c", config, "--instance", instance, fork=True, log=log
    ) as child:
        try:
            wait_until(is_serving, process=child, log=log)
            yield RunningDaemon(child, instance)
        finally:
            child.terminate()  # SIGKILL would leave shared memory and a dump behind
            child.wait(SECONDS_MAX)


def wait_for_exits(pidfds: list[int]) -> None:
    """Wait until processes have exited, and close their descriptors."""
    for pidfd in pidfds:
        assert select.select([pidfd], [], [], SECONDS_MAX)[0]
        os.close(pidfd)


def _kill_daemon(pid: int) -> None:
    try:
        pidfds = [pidfd_open(pid)]
    except ProcessLookupError:
        return
    with suppress(OSError):  # the daemon has just exited
        pidfds.extend(map(pidfd_open, list_children(pid)))
    with suppress(ProcessLookupError):
        pidfd_send_signal(pidfds[0], signal.SIGKILL)
    wait_for_exits(pidfds)
