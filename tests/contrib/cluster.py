"""`unisono member` processes on loopback, which serve clients on Unix sockets and over TLS."""

import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.loopback import LOOP
from unisono import blocking

_ports = count(17_800, 2)
_UNISONO = (sys.executable, "-m", "unisono")


class Cluster:
    def __init__(self, directory: Path, size: int) -> None:
        port = next(_ports)
        hosts = [f"{LOOP}.78.{number + 1}" for number in range(size)]
        self.directory = directory
        self.peers = [f"{host}:{port}" for host in hosts]
        self.tls = [f"{host}:{port + 1}" for host in hosts]
        self.sockets = [f"unix:{directory}/{number}.sock" for number in range(size)]
        self.key_file = directory / "cluster.key"
        self.credentials = directory / "client.pem"
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, number: int) -> None:
        """Start a member, and wait until it accepts clients."""
        command = [*_UNISONO, "member", "--listen", self.peers[number], "--peers", *self.peers]
        command += ["--key-file", str(self.key_file), "--failover-timeout", "3"]
        command += ["--serve", self.sockets[number], self.tls[number]]
        command += ["--data-dir", f"{self.directory}/{number}"]
        self.processes[number] = subprocess.Popen(command)
        with blocking.connect(self.sockets[number], timeout=90):
            pass

    def kill(self, *numbers: int) -> None:
        for number in numbers:
            process = self.processes.pop(number)
            process.kill()
            process.wait()

    def wipe(self, number: int) -> None:
        """Kill a member and delete its data."""
        self.kill(number)
        shutil.rmtree(self.directory / str(number))


@contextmanager
def members(size: int) -> Iterator[Cluster]:
    with TemporaryDirectory() as directory:  # short enough for the path of a socket
        cluster = Cluster(Path(directory), size)
        try:
            for number in range(size):
                cluster.start(number)
            issue = ["auth", "credentials", "test", "--admin", "--key-file", cluster.key_file]
            subprocess.run([*_UNISONO, *issue, "--output", cluster.credentials], check=True)
            for address in cluster.sockets:
                with blocking.connect(address) as client, blocking.timeout(90):
                    client.open("ready", blocking.Counter).add()
            yield cluster
        finally:
            cluster.kill(*cluster.processes)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)
