"""`unisono member` processes, alone or as a cluster on loopback."""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import cached_property
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

import unisono.engine.driver.secure_network
import unisono.store.commands.member.service
import unisono.store.embedded.api  # noqa: F401  # saves each forked process the imports
from tests.rigs.processes.programs import Process, running
from tests.support import forked
from tests.support.empty_backup import restore_empty
from unisono import blocking
from unisono.cli.demo.local_cluster import end_lock_delay, free_network, make_key

SECONDS_MAX = 60
PEER_PORT, CLIENT_PORT = 17_800, 17_801
UNISONO = sys.executable, "-m", "unisono"


class Member:
    """A process of `unisono member --json`. The constructor waits until it accepts clients."""

    def __init__(self, process: Process) -> None:
        assert process.stdout is not None
        self.process = process
        line = process.stdout.readline()
        assert line, process.communicate(timeout=SECONDS_MAX)[1]
        self.info = json.loads(line)
        self.address = self.info["addresses"][0]

    def probe(self, path: str, **headers: str) -> tuple[int, str]:
        connection = HTTPConnection(urlsplit(self.info["probe"]).netloc, timeout=SECONDS_MAX)
        with closing(connection):
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def wait(self) -> tuple[int, str]:
        """Wait for the process to exit, and return its status and log."""
        _, log = self.process.communicate(timeout=SECONDS_MAX)
        return self.process.returncode, log

    def stop(self) -> tuple[int, str]:
        self.process.terminate()
        return self.wait()


class MemberCluster(ExitStack):
    """Durable members, numbered from 0, which serve clients on Unix sockets and over TLS.

    They log to this process's standard error. Leaving the `with` block kills them.

    Args:
        directory: The parent of the key, the credentials, the sockets and the data.
        size: The number of members. None of them runs until `start` is called.
        *options: Further options of `unisono member`.
        fork: Run the members in forks of this process, which must not have busy threads.
    """

    def __init__(self, directory: Path, size: int, *options: str, fork: bool = False) -> None:
        super().__init__()
        network = free_network(size)
        self.directory, self.numbers = directory, range(size)
        self.peers = [f"{network}{number + 1}:{PEER_PORT}" for number in self.numbers]
        self.tls = [f"{network}{number + 1}:{CLIENT_PORT}" for number in self.numbers]
        self.sockets = [f"unix:{directory}/{number}.sock" for number in self.numbers]
        self.url = "tls://" + ",".join(self.tls)
        self.key_file = make_key(directory, "cluster.key")
        self.members: dict[int, Member] = {}
        self._options, self._fork = options, fork
        self._awaits_founding = size > 1

    @cached_property
    def credentials(self) -> Path:
        """The credentials of an administrator."""
        return self.issue("test", "--admin")

    def issue(self, name: str, *options: str) -> Path:
        """Create the credentials of a client, and return their file."""
        file = self.directory / f"{name}.pem"
        arguments = name, *options, "--key-file", self.key_file, "--output", file
        with self._run("auth", "credentials", *arguments) as process:
            process.communicate(timeout=SECONDS_MAX)
        assert process.returncode == 0
        return file

    def start(self, *numbers: int) -> None:
        """Start some members together, and wait until they accept clients.

        The first time that all of them run, this also ends the new cluster's lock delay.
        """
        processes = {}
        for number in numbers:
            arguments = ["--listen", self.peers[number], "--peers", *self.peers, *self._options]
            arguments += ["--serve", self.sockets[number], self.tls[number]]
            arguments += [f"--key-file={self.key_file}", f"--data-dir={self.directory}/{number}"]
            processes[number] = self.enter_context(self._run("member", "--json", *arguments))
        self.members |= {number: Member(process) for number, process in processes.items()}
        if self._awaits_founding and len(self.members) == len(self.numbers):
            self._awaits_founding = False
            end_lock_delay(self.directory / "0.sock")

    def kill(self, *numbers: int) -> None:
        processes = [self.members.pop(number).process for number in numbers]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()

    def wipe(self, number: int) -> None:
        """Kill a member, and delete its data and the record of its socket."""
        self.kill(number)
        shutil.rmtree(self.directory / str(number))
        (self.directory / f"{number}.sock.store").unlink()

    def restore_empty(self, number: int) -> None:
        """Kill a member and restore a backup without any objects."""
        self.kill(number)
        restore_empty(self.directory / str(number))

    def _run(self, *arguments: object) -> AbstractContextManager[Process]:
        program = UNISONO[1:] if self._fork else UNISONO
        return running(*program, *arguments, fork=self._fork, stdout=subprocess.PIPE, text=True)


@contextmanager
def members(size: int) -> Iterator[MemberCluster]:
    """Run a cluster that tolerates stalls of 3 s, and wait until every member can write."""
    with (
        TemporaryDirectory() as directory,  # short enough for the path of a socket
        MemberCluster(Path(directory), size, "--failover-timeout", "3") as cluster,
    ):
        for number in cluster.numbers:
            cluster.start(number)
        for address in cluster.sockets:
            with blocking.connect(address) as client, blocking.timeout(90):
                client.open("ready", blocking.Counter).add()
        yield cluster


@contextmanager
def member(*arguments: str | Path, **options: Any) -> Iterator[Member]:
    """Run one member in a fork, with only the given arguments. `Member.wait` returns its log."""
    options |= {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with running("-m", "unisono", "member", "--json", *arguments, fork=True, **options) as process:
        yield Member(process)


def command(*arguments: str | Path, **options: Any) -> "subprocess.CompletedProcess[str]":
    """Run `unisono` in a fork, and return its status and output."""
    return forked.run("-m", "unisono", *arguments, timeout=SECONDS_MAX, **options)
