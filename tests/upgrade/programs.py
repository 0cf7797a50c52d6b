"""One node on loopback, on which the recordings are made and later started again. It needs no root.

The programs are forks of the caller, so they inherit its patches.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from tests.fencing.agent.daemon import reserve_port
from tests.rigs.processes.daemons import UNISONOD
from tests.rigs.processes.members import Member, command, member
from tests.rigs.processes.programs import Process, running, wait_for_log
from unisono import blocking
from unisono.cli.demo.local_cluster import configuration, free_network

SECONDS_MAX: Final = 60
KEY: Final = b"This key is public, and for tests only. " * 4
KEY_FILE: Final = "test-only.key"
LEASE_SECONDS: Final = 300
"""The longest that a client may ask for. A recorded lease starts anew with its member."""
AIS: Final = """
ais {{
    admit: everybody
    key_file: {key}
    instance: {directory}
}}
"""
FENCING: Final = """
fence_virtd {{ listener = "tcp"; backend = "qmp"; }}
listeners {{ tcp {{ key_file = "{key}"; address = "127.0.0.1"; port = "{port}"; }} }}
backends {{ qmp {{ path = "{directory}/machines"; }} }}
"""
CLUSTER_MODE: Final = """
cluster {{ pacemaker = "no"; key_file = "{key}.hosts"; instance = "{directory}"; }}
"""


def query(*arguments: str | Path) -> Any:
    """Run `unisono ... --json`, which must succeed, and return its output."""
    done = command(*arguments, "--json")
    assert done.returncode == 0, done
    return json.loads(done.stdout)


def write_private(path: Path, data: bytes) -> Path:
    path.touch(0o600)
    path.write_bytes(data)
    return path


class Node:
    """The programs of a node whose instance directory is `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        directory.mkdir(0o700, exist_ok=True)
        self.key = directory / KEY_FILE
        if not self.key.exists():
            write_private(self.key, KEY)
        self.store = directory / "store"
        self._network = free_network(1)
        self._fencing_port = 0

    def member(self) -> AbstractContextManager[Member]:
        address = f"{self._network}1:17801"
        return member("--data-dir", self.store, "--key-file", self.key, "--serve", address)

    def connect(self, name: str) -> blocking.Cluster:
        """Connect to the member with the credentials of `name`."""
        url, credentials = f"tls://{self._network}1:17801", self.directory / f"{name}.pem"
        return blocking.connect(
            url, credentials=credentials, timeout=SECONDS_MAX, lease=LEASE_SECONDS
        )

    @contextmanager
    def _daemon(
        self, name: str, ready: str, *arguments: object, status: int = 0
    ) -> Iterator[Process]:
        log = self.directory / f"{name}.log"
        log.write_bytes(b"")
        with running(*arguments, "--instance", self.directory, fork=True, log=log) as process:
            try:
                wait_for_log(process, log, ready)
                yield process
            finally:
                process.terminate()
                process.wait(SECONDS_MAX)
            assert process.returncode == status, log.read_text()

    def unisonod(self, status: int = 0) -> AbstractContextManager[Process]:
        file = self.directory / "corosync.conf"
        file.write_text(configuration(1, self._network, self.key))
        arguments = *UNISONOD, "-f", "-c", file, "--node-id", 1
        return self._daemon("unisonod", "ready to provide service", *arguments, status=status)

    def aisd(self) -> AbstractContextManager[Process]:
        text = AIS.format(key=self.key, directory=self.directory)
        file = write_private(self.directory / "aisd.conf", text.encode())
        arguments = "-m", "unisono.ais.daemon", "-f", "-c", file
        return self._daemon("aisd", "Serving client requests", *arguments)

    @contextmanager
    def fenced(self, *, is_cluster: bool = True) -> Iterator[Process]:
        """Run unisono-fenced for the QEMU monitors in `machines`."""
        (self.directory / "machines").mkdir(exist_ok=True)
        write_private(Path(f"{self.key}.hosts"), KEY[::-1])
        with ExitStack() as stack:
            self._fencing_port = port = reserve_port(stack)
            text = (FENCING + CLUSTER_MODE * is_cluster).format(
                key=self.key, directory=self.directory, port=port
            )
            file = write_private(self.directory / "fence_virt.conf", text.encode())
            arguments = "-m", "unisono.fencing.daemon", "-F", "-f", file
            yield stack.enter_context(self._daemon("fenced", "Serving", *arguments))

    def ask_agent(
        self, action: str, machine: str, seconds: int = SECONDS_MAX // 2
    ) -> "subprocess.CompletedProcess[bytes]":
        agent = Path(sys.executable).with_name("unisono-fence-virt")
        options = f"-T 127.0.0.1 -p {self._fencing_port} -t {seconds} -o {action} -n {machine}"
        return subprocess.run([agent, "-k", self.key, *options.split()], capture_output=True)

    def fence(
        self, action: str, machine: str, seconds: int = SECONDS_MAX // 2
    ) -> "subprocess.CompletedProcess[str]":
        address = "-T", "127.0.0.1", "-p", str(self._fencing_port)
        return command("fence", action, machine, *address, "-k", self.key, "-t", str(seconds))
