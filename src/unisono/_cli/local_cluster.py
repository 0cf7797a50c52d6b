"""A cluster of `unisonod` processes on the loopback interface, for `unisono run` and for tests.

Each daemon has its own instance directory. If a daemon fails to start or rejects the current user,
the error includes the end of its log.
"""

import os
import secrets
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Final, cast

from unisono import blocking
from unisono._base.errors import ClusterError, CsError, UnisonoError
from unisono._cli.main import find_program

if TYPE_CHECKING:
    from unisono._base.status import Status

PORT: Final = 5405
KEY_BYTES: Final = 256
NETWORK_ATTEMPTS_MAX: Final = 100
STOP_SECONDS_MAX: Final = 5.0
LOG_LINES_SHOWN: Final = 12
TOKEN_MILLISECONDS: Final = 1_000
"""Token timeout. This was Corosync's default before 3.1; it detects a failure within seconds."""
TEMPORARY_BYTES_MAX: Final = 60
"""Maximum length of the temporary directory, so that socket paths below it fit into 107 bytes."""
START_SECONDS_MAX: Final = 60.0
STATUS_TIMEOUT_SECONDS: Final = 5.0
POLL_INTERVAL_SECONDS: Final = 0.05


def _raise_interrupt(_signal: int, _frame: FrameType | None) -> None:
    raise KeyboardInterrupt


@contextmanager
def private_directory(prefix: str) -> Iterator[Path]:
    """Create a temporary directory for the daemons, and remove it on exit.

    Inside the block, SIGTERM and SIGHUP raise KeyboardInterrupt so that the clean-up runs.
    """
    default = tempfile.gettempdir()
    parent = default if len(os.fsencode(default)) <= TEMPORARY_BYTES_MAX else "/tmp"  # noqa: S108  # mkdtemp creates a private directory
    previous_handlers = {
        number: signal.signal(number, _raise_interrupt)
        for number in (signal.SIGTERM, signal.SIGHUP)
    }
    try:
        with tempfile.TemporaryDirectory(prefix=prefix, dir=parent) as directory:
            yield Path(directory)
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)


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


def make_key(directory: Path) -> Path:
    """Write a random authkey to `directory`, readable only by its owner, and return its path."""
    path = directory / "authkey"
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o400)
    with os.fdopen(descriptor, "wb") as file:
        file.write(secrets.token_bytes(KEY_BYTES))
    return path


def configuration(count: int, network: str, key_file: Path) -> str:
    """Return a corosync.conf for `count` nodes that uses the default transport."""
    nodes = "".join(
        f"    node {{\n        ring0_addr: {network}{index + 1}\n"
        f"        name: node{index + 1}\n        nodeid: {index + 1}\n    }}\n"
        for index in range(count)
    )
    return (
        "totem {\n    version: 2\n    cluster_name: demo\n"
        f"    keyfile: {key_file}\n    token: {TOKEN_MILLISECONDS}\n"
        f"    interface {{\n        linknumber: 0\n        mcastport: {PORT}\n    }}\n}}\n"
        f"nodelist {{\n{nodes}}}\n"
        "quorum {\n    provider: corosync_votequorum\n}\n"
        "logging {\n    to_syslog: no\n    to_stderr: yes\n}\n"
    )


class Daemon:
    """A `unisonod` child process that can be killed and restarted."""

    def __init__(self, directory: Path, index: int, text: str) -> None:
        self.node_id = index + 1
        self.directory = directory
        self._process: subprocess.Popen[bytes] | None = None
        directory.mkdir(mode=0o700)
        self._file = directory / "corosync.conf"
        self._file.write_text(text)
        self._log = directory / "log"

    @property
    def pid(self) -> int:
        """The process ID, or 0 if the daemon is not running."""
        running = self._process is not None and self._process.poll() is None
        return self._process.pid if running and self._process is not None else 0

    @property
    def exit_status(self) -> int | None:
        """The return code if the daemon exited unexpectedly, otherwise None."""
        return None if self._process is None else self._process.poll()

    def start(self) -> None:
        """Start the daemon. Raises UnisonoError if `unisonod` is not installed."""
        program = find_program("unisonod")
        if program is None:
            raise UnisonoError("unisonod is not installed")
        arguments = ["-f", "-c", str(self._file), "--instance", str(self.directory)]
        arguments += ["--node-id", str(self.node_id)]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [program, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def check(self) -> None:
        """Raise UnisonoError, with the end of the log, if the daemon has exited unexpectedly."""
        if self._process is not None and self._process.poll() is not None:
            raise UnisonoError(
                f"the daemon of node {self.node_id} exited with status "
                f"{self._process.returncode}:\n" + self.log_tail()
            )

    def log_tail(self) -> str:
        """Return the last lines of the daemon's log."""
        return read_log_tail(self._log)

    def kill(self) -> None:
        """Kill the daemon with SIGKILL and wait for it to exit."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def stop(self) -> None:
        """Shut the daemon down gracefully, and kill it if that takes too long."""
        if self._process is not None:
            stop_process(self._process)
            self._process = None


def make_daemons(directory: Path, count: int) -> list[Daemon]:
    """Configure `count` daemons below `directory` and return them without starting them."""
    text = configuration(count, free_network(count), make_key(directory))
    return [Daemon(directory / f"node{index + 1}", index, text) for index in range(count)]


def member_status(daemon: Daemon) -> "Status | None":
    """Return the status of a daemon, or None if it is not responding yet.

    Raises:
        UnisonoError: If the daemon denies access to the current user.
    """
    try:
        with blocking.connect(
            daemon.directory, protocol="stream", timeout=STATUS_TIMEOUT_SECONDS
        ) as node:
            return cast("Status", node.status())
    except ClusterError as error:
        if error.code in (CsError.ACCESS, CsError.SECURITY):
            raise UnisonoError(
                f"the daemon of node {daemon.node_id} refused the connection: {error}\n"
                + daemon.log_tail()
            ) from error
        return None


def await_members(daemons: Sequence[Daemon]) -> None:
    """Wait until all daemons have joined one ring.

    Raises:
        UnisonoError: If a daemon exits, denies access or does not join in time.
    """
    deadline = time.monotonic() + START_SECONDS_MAX
    for daemon in daemons:
        while len((member_status(daemon) or {}).get("members", ())) < len(daemons):
            daemon.check()
            if time.monotonic() > deadline:
                raise UnisonoError(
                    f"node {daemon.node_id} did not join the cluster within {START_SECONDS_MAX:g} "
                    f"s; its log ends with:\n{daemon.log_tail()}"
                )
            time.sleep(POLL_INTERVAL_SECONDS)


def read_log_tail(path: Path) -> str:
    """Return the last lines of a log file, or an empty string if it does not exist."""
    if not path.exists():
        return ""
    return "\n".join(path.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:])


def stop_process(process: subprocess.Popen[bytes]) -> None:
    """Send SIGTERM to a child process, and SIGKILL if it does not exit in time."""
    if process.poll() is None:
        os.kill(process.pid, signal.SIGTERM)
        try:
            process.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            process.kill()
    process.wait()
