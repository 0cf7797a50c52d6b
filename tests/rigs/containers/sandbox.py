"""A set of namespaces and cgroups in which a container runtime cannot affect the host."""

import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any, Final

from tests.rigs.containers.programs import conda_programs, debian_programs
from tests.rigs.debian import ROOT
from tests.rigs.processes.programs import Process, running, wait_until

SCRIPT: Final = Path(__file__).with_name("sandbox.sh")
LOGS: Final = ROOT / "build" / "containers"
SECONDS_MAX: Final = 600


class Sandbox:
    """Runs commands in the namespaces. They see the host's files, except /run and parts of /var.

    Attributes:
        directory: A scratch directory, which is also the commands' home and default directory.
        logs: The directory of the servers' logs, which remains after the test.
        variables: The commands' environment. PATH starts with this Python's programs.
    """

    def __init__(self, pid: int, directory: Path, logs: Path, servers: ExitStack) -> None:
        self._pid = pid
        self._servers = servers
        self.directory = directory
        self.logs = logs
        path = f"{Path(sys.executable).parent}:{conda_programs()}:/usr/sbin:/usr/bin"
        # The caller's KUBECONFIG or DOCKER_HOST must not lead a test to a real cluster.
        self.variables = {k: v for k, v in os.environ.items() if k.startswith("PYTHON")}
        self.variables |= {"PATH": path, "HOME": str(directory), "LANG": "C.UTF-8"}

    def start(
        self,
        *command: object,
        cwd: Path | None = None,
        variables: Mapping[str, str] | None = None,
        **options: Any,
    ) -> AbstractContextManager[Process]:
        """Run a command during a `with` block. The options are `log` and those of `Popen`."""
        enter = "bash", SCRIPT, "enter", self._pid, cwd or self.directory
        options = {"stdin": DEVNULL, "env": {**self.variables, **(variables or {})}, **options}
        return running(*enter, *command, process_group=0, **options)

    def run(
        self,
        *command: object,
        stdin: bytes = b"",
        check: bool = True,
        seconds: float = SECONDS_MAX,
        **options: Any,
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a command to its end, and return its status and output. It takes `start`'s options.

        Raises:
            AssertionError: With the output, if the command fails and `check` is true.
            subprocess.TimeoutExpired: After `seconds`.
        """
        words = [*map(str, command)]
        with self.start(*words, stdin=PIPE, stdout=PIPE, stderr=PIPE, **options) as process:
            stdout, stderr = process.communicate(stdin, seconds)
        assert not (check and process.returncode), (
            f"{shlex.join(words)} exited with {process.returncode}:\n"
            + (stdout[-4000:] + stderr).decode(errors="replace")
        )
        return subprocess.CompletedProcess(words, process.returncode, stdout, stderr)

    def wait_for(self, *command: object, seconds: float = SECONDS_MAX, **options: Any) -> bytes:
        """Repeat a command until it succeeds, and return its output."""
        last: subprocess.CompletedProcess[bytes]

        def succeeds() -> bool:
            nonlocal last
            last = self.run(*command, check=False, **options)
            return last.returncode == 0

        wait_until(succeeds, seconds, pause=0.5, describe=lambda: f"{last}\nsee {self.logs}")
        return last.stdout

    def serve(self, name: str, *command: object) -> None:
        """Run a server until the sandbox ends, with its output in `logs`."""
        log = self.logs / f"{name}.log"
        log.unlink(missing_ok=True)
        self._servers.enter_context(self.start(*command, log=log))


@contextmanager
def sandbox(name: str) -> Iterator[Sandbox]:
    """Provide an empty sandbox without a route out, whose logs go to build/containers/`name`.

    Its processes, mounts, cgroups and files are removed after the block, or if this process dies.
    """
    usr, logs = debian_programs(), LOGS / name
    logs.mkdir(parents=True, exist_ok=True)
    # Images and volumes are too large for a /tmp in memory.
    directory = Path(tempfile.mkdtemp(prefix="unisono-containers-", dir="/var/tmp"))
    hold = ["bash", SCRIPT, "hold", directory, usr]
    # In its own session, the script survives a Ctrl-C and can clean up.
    with (
        subprocess.Popen(hold, stdin=PIPE, stdout=PIPE, start_new_session=True) as holder,
        ExitStack() as servers,
    ):
        assert holder.stdout
        pid = holder.stdout.readline()
        assert pid, "cannot create the sandbox, which needs root and cgroup v1"
        yield Sandbox(int(pid), directory, logs, servers)
    assert holder.returncode == 0, f"the sandbox in {directory} ended with {holder.returncode}"
