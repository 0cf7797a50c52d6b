"""A cluster of daemons on the loopback interface, for `unisono dev run`, the demos and tests.

Each node is a `Daemon` with its own instance directory, to which an `AisDaemon` and a `StoreMember`
can be added. Each is a `ChildProcess`, and their files belong in a `private_directory`, so that a
run leaves nothing behind. If a daemon fails to start or rejects the current user, the error
includes the end of its log.
"""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Final, cast

import unisono._os.linux
from unisono import blocking
from unisono._base.errors import ClusterError, CsError, UnisonoError
from unisono._os.command import find_program
from unisono.ais.paths import ais_status_endpoint
from unisono.engine.client.daemon_status import read_status
from unisono.engine.client.sync.node import connect
from unisono.store.client.member_options import DEFAULT_NAMESPACE
from unisono.store.client.url import format_url, member_socket

if TYPE_CHECKING:
    from unisono.engine.status import Status

PORT: Final = 5405
KEY_BYTES: Final = 256
NETWORK_ATTEMPTS_MAX: Final = 100
TOKEN_MILLISECONDS: Final = 1_000
"""Token timeout. This was Corosync's default before 3.1; it detects a failure within seconds."""
START_SECONDS_MAX: Final = 60.0
STOP_SECONDS_MAX: Final = 5.0
STATUS_TIMEOUT_SECONDS: Final = 5.0
POLL_INTERVAL_SECONDS: Final = 0.05
LOG_LINES_SHOWN: Final = 12
TEMPORARY_BYTES_MAX: Final = 50
"""Maximum length of the temporary directory, so that socket paths below it fit into 107 bytes."""
_LOGGING: Final = "logging {\n    to_syslog: no\n    to_stderr: yes\n}\n"
SCHEDULING: Final = "system {\n    sched_rr: no\n    priority: -15\n}\n"
"""Several real-time daemons on one machine could leave no processor to its user."""
_LAUNCHER: Final = Path(unisono._os.linux.__file__).with_name("bound_process.py")
_INTERRUPTS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class ChildProcess:
    """A program that can be killed and restarted. It dies with the thread that started it.

    Args:
        name: What to call the process in messages.
        command: The program and its arguments.
        log: The file that receives its output.
    """

    def __init__(self, name: str, command: Sequence[str | Path], log: Path) -> None:
        self.name = name
        self.log = log
        self._command = [str(argument) for argument in command]
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The process ID, or 0 if the process is not running."""
        running = self._process is not None and self._process.poll() is None
        return self._process.pid if running and self._process is not None else 0

    @property
    def exit_status(self) -> int | None:
        """The return code if the process exited unexpectedly, otherwise None."""
        return None if self._process is None else self._process.poll()

    def describe_exit(self) -> str:
        """Return how the process ended, as the predicate of a sentence."""
        status = self.exit_status or 0
        if status >= 0:
            return f"exited with status {status}"
        return f"was killed by {signal.Signals(-status).name}"

    def start(self) -> None:
        """Start the process. Raises UnisonoError if the program is not installed."""
        program, *arguments = self._command
        launcher = [sys.executable, "-I", "-S", "-B", str(_LAUNCHER), str(os.getpid())]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*launcher, require_program(program), *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def check(self) -> None:
        """Raise UnisonoError, with the end of the log, if the process has exited unexpectedly."""
        if self.exit_status is not None:
            raise UnisonoError(f"{self.name} {self.describe_exit()}:\n{self.log_tail()}")

    def wait_until(self, is_ready: Callable[[], object], goal: str) -> None:
        """Poll `is_ready` until it is true. `goal` completes the error "... did not".

        Raises:
            UnisonoError: If the process exits first, or after `START_SECONDS_MAX`.
        """
        deadline = time.monotonic() + START_SECONDS_MAX
        while not is_ready():
            self.check()
            if time.monotonic() > deadline:
                raise UnisonoError(
                    f"{self.name} did not {goal} within {START_SECONDS_MAX:g} s; its log ends "
                    f"with:\n{self.log_tail()}"
                )
            time.sleep(POLL_INTERVAL_SECONDS)

    def log_tail(self) -> str:
        """Return the last lines of the process's output."""
        if not self.log.exists():
            return ""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:])

    def send_signal(self, number: int) -> None:
        """Send a signal to the process, if it is running."""
        if self._process is not None:
            self._process.send_signal(number)

    def kill(self) -> None:
        """Kill the process with SIGKILL and wait for it to exit."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def stop(self) -> None:
        """Shut the process down gracefully, and kill it if that takes too long."""
        stop_all([self])

    def wait(self, seconds: float) -> None:
        """Wait for the process to exit, for at most `seconds`."""
        if self._process is not None:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(seconds)


def stop_all(processes: Sequence[ChildProcess]) -> None:
    """Send SIGTERM to all processes, and kill the remaining ones after a timeout or a Ctrl-C."""
    deadline = time.monotonic() + STOP_SECONDS_MAX
    try:
        for process in processes:
            process.send_signal(signal.SIGTERM)
            process.send_signal(signal.SIGCONT)  # in case it is frozen
        for process in processes:
            process.wait(max(0.0, deadline - time.monotonic()))
    finally:
        for process in processes:
            process.kill()


def require_program(name: str) -> str:
    """Return the path of a program. Raises UnisonoError if it is not installed."""
    program = find_program(name)
    if program is None:
        raise UnisonoError(f"{name} is not installed")
    return program


# -- the daemons -----------------------------------------------------------------------------------


class Daemon(ChildProcess):
    """The `unisonod` of one node. `directory` is the node's instance directory."""

    def __init__(self, directory: Path, index: int, text: str) -> None:
        self.node_id = index + 1
        self.directory = directory
        directory.mkdir(mode=0o700)
        file = directory / "corosync.conf"
        file.write_text(text)
        super().__init__(
            f"node {self.node_id}",
            ["unisonod", "-f", "-c", file, "--instance", directory, "--node-id", str(self.node_id)],
            directory / "log",
        )


class AisDaemon(ChildProcess):
    """The `unisono-aisd` of one node. It admits only the current user."""

    def __init__(self, node: Daemon, key_file: Path) -> None:
        self.directory = node.directory
        file = self.directory / "unisono-aisd.conf"
        file.write_text(
            f"ais {{\n    admit: uid={os.geteuid()}\n    key_file: {key_file}\n"
            f"    instance: {self.directory}\n}}\n{_LOGGING}"
        )
        super().__init__(
            f"the AIS daemon of {node.name}",
            ["unisono-aisd", "-f", "-c", file, "--instance", self.directory],
            self.directory / "aisd.log",
        )

    def is_serving(self) -> bool:
        """Return True if the daemon is running and can serve requests."""
        try:
            return bool(read_status(ais_status_endpoint(self.directory))["ais"]["serves"])
        except UnisonoError:
            return False


class StoreMember(ChildProcess):
    """The `unisono member` of one node."""

    def __init__(self, node: Daemon) -> None:
        self.socket = member_socket(node.directory, DEFAULT_NAMESPACE)
        options = "--instance", node.directory, "--data-dir", node.directory / "store"
        super().__init__(
            f"the member of {node.name}",
            ["unisono", "member", "--daemon", *options],
            node.directory / "member.log",
        )


def make_daemons(directory: Path, count: int, failover_ms: int = 0) -> list[Daemon]:
    """Configure `count` daemons below `directory` and return them without starting them."""
    text = configuration(count, free_network(count), make_key(directory), failover_ms)
    return [Daemon(directory / f"node{index + 1}", index, text) for index in range(count)]


def make_ais_daemons(directory: Path, nodes: Sequence[Daemon]) -> list[AisDaemon]:
    """Configure an AIS daemon for each node, with a common key in `directory`."""
    key_file = make_key(directory, "unisono-aisd.key")
    return [AisDaemon(node, key_file) for node in nodes]


def await_members(daemons: Sequence[Daemon]) -> None:
    """Wait until all daemons have joined one ring.

    Raises:
        UnisonoError: If a daemon exits, denies access or does not join in time.
    """

    def has_joined(daemon: Daemon) -> bool:
        return len((member_status(daemon) or {}).get("members", ())) >= len(daemons)

    for daemon in daemons:
        daemon.wait_until(partial(has_joined, daemon), "join the cluster")


def member_status(daemon: Daemon) -> Status | None:
    """Return the status of a daemon, or None if it is not responding yet.

    Raises:
        UnisonoError: If the daemon denies access to the current user.
    """
    try:
        with connect(daemon.directory, protocol="stream", timeout=STATUS_TIMEOUT_SECONDS) as node:
            return cast("Status", node.status())
    except ClusterError as error:
        if error.code in (CsError.ACCESS, CsError.SECURITY):
            raise UnisonoError(
                f"the daemon of node {daemon.node_id} refused the connection: {error}\n"
                + daemon.log_tail()
            ) from error
        return None


def await_service(daemons: Sequence[AisDaemon]) -> None:
    """Wait until all AIS daemons serve requests.

    Raises:
        UnisonoError: If a daemon exits or does not serve in time.
    """

    def is_serving(daemon: AisDaemon) -> bool:
        for other in daemons:  # a new cluster needs all of them
            other.check()
        return daemon.is_serving()

    for daemon in daemons:
        daemon.wait_until(partial(is_serving, daemon), "start serving")


def end_lock_delay(path: Path) -> None:
    """Wait for a store that has just been founded in new directories, and let it grant locks.

    Raises:
        UnisonoError: If the store does not start in time.
    """
    url = format_url([f"unix:{path}"])
    with blocking.connect(url, timeout=START_SECONDS_MAX) as cluster:
        cluster.admin.end_lock_delay(timeout=START_SECONDS_MAX)


# -- their files and addresses ---------------------------------------------------------------------


def configuration(count: int, network: str, key_file: Path, failover_ms: int = 0) -> str:
    """Return a corosync.conf for `count` nodes that uses the default transport."""
    failover = f"    failover_timeout: {failover_ms}\n" if failover_ms else ""
    nodes = "".join(
        f"    node {{\n        ring0_addr: {network}{index + 1}\n"
        f"        name: node{index + 1}\n        nodeid: {index + 1}\n    }}\n"
        for index in range(count)
    )
    return (
        "totem {\n    version: 2\n    cluster_name: demo\n"
        f"    keyfile: {key_file}\n    token: {TOKEN_MILLISECONDS}\n{failover}"
        f"    interface {{\n        linknumber: 0\n        mcastport: {PORT}\n    }}\n}}\n"
        f"nodelist {{\n{nodes}}}\n"
        "quorum {\n    provider: corosync_votequorum\n}\n" + _LOGGING + SCHEDULING
    )


def free_network(count: int) -> str:
    """Return the prefix of a loopback /24 network whose first `count` addresses are unused.

    The network is chosen at random, which makes it unlikely that another cluster takes the address
    of a daemon while it restarts.
    """
    for _ in range(NETWORK_ATTEMPTS_MAX):
        network = f"127.{64 + secrets.randbelow(64)}.{secrets.randbelow(256)}."
        try:
            for index in range(count):
                with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
                    probe.bind((f"{network}{index + 1}", PORT))
        except OSError:
            continue
        return network
    raise UnisonoError(
        f"found no loopback network with UDP port {PORT} free in {NETWORK_ATTEMPTS_MAX} attempts"
    )


def make_key(directory: Path, name: str = "authkey") -> Path:
    """Write a random key to `directory`, readable only by its owner, and return its path."""
    path = directory / name
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o400)
    with os.fdopen(descriptor, "wb") as file:
        file.write(secrets.token_bytes(KEY_BYTES))
    return path


@contextmanager
def private_directory(prefix: str) -> Iterator[Path]:
    """Create a temporary directory for child processes, and remove it on exit.

    Inside the block, SIGTERM and SIGHUP raise KeyboardInterrupt so that the clean-up runs.
    """
    default = tempfile.gettempdir()
    parent = default if len(os.fsencode(default)) <= TEMPORARY_BYTES_MAX else "/tmp"  # noqa: S108  # mkdtemp creates a private directory
    previous_handlers = {number: signal.getsignal(number) for number in _INTERRUPTS}
    directory = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
    try:
        signal.signal(signal.SIGTERM, _raise_interrupt)
        signal.signal(signal.SIGHUP, _raise_interrupt)
        yield directory
    finally:
        for number in _INTERRUPTS:  # a second Ctrl-C must not abort the removal
            signal.signal(number, signal.SIG_IGN)
        try:
            _remove(directory)
        finally:
            for number, handler in previous_handlers.items():
                signal.signal(number, handler)


def _raise_interrupt(_signal: int, _frame: FrameType | None) -> None:
    raise KeyboardInterrupt


def _remove(directory: Path) -> None:
    """Remove a tree, retrying because the crash dumper of a killed daemon may still add files."""
    for _ in range(3):
        shutil.rmtree(directory, ignore_errors=True)
    if directory.exists():
        shutil.rmtree(directory)
