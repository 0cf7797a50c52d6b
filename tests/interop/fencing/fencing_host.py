"""A host daemon and its agents, as real programs in two network namespaces.

The daemon runs on host 1 by default, and the agents on host 2. All exit with the test process.
"""

import os
import select
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Self

from tests.rigs.namespaces.network import SECONDS_MAX, Network
from tests.rigs.processes.programs import wait_for_log

KEY: Final = b"unisono-throwaway-test-key-0032!"
OURS: Final = (sys.executable, "-m", "unisono.fencing.daemon")
THEIRS: Final = ("stdbuf", "-oL", "fence_virtd")
"""fence_virtd with line-buffered output, so that its log can be followed."""
_READY: Final = r"Serving \d+ VMs|recv_sk: success|Success; fd =|Registered \S+ on \d"


class FencingHost:
    """Runs our host daemon or Debian's with a given configuration.

    `{key}` in the configuration is replaced by the path of a generated key file, which is `key`.
    """

    def __init__(
        self,
        directory: Path,
        configuration: str,
        program: Sequence[str] = OURS,
        network: Network | None = None,
        number: int = 1,
    ) -> None:
        self._number = number
        self.directory = directory
        self.key = directory / "key"
        self.key.write_bytes(KEY)
        self.key.chmod(0o600)
        self.file = directory / "fence_virt.conf"
        self.configure(configuration)
        self.log = directory / "log"
        self._own_network = network is None
        self.network = network or Network(2)
        self._program = program
        self.process: subprocess.Popen[bytes] | None = None

    def configure(self, configuration: str) -> None:
        """Replace the configuration file."""
        self.file.write_text(configuration.replace("{key}", str(self.key)))
        self.file.chmod(0o600)

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        if self._own_network:
            self.network.close()

    def start(self) -> None:
        """Start the daemon and wait until it accepts requests."""
        argv = [*self._program, "-F", "-f", str(self.file), "-p", str(self.directory / "pid")]
        if self._program is OURS:
            argv += ["--instance", str(self.directory / "instance")]
        else:
            argv.append("-d9")
        before = self.log.stat().st_size if self.log.exists() else 0
        self.process = self.network.host(self._number).start(*argv, log=self.log)
        self.wait_for(_READY, before)

    def stop(self) -> int:
        """Stop the daemon and return its exit status."""
        process, self.process = self.process, None
        if process is None:
            return 0
        process.send_signal(signal.SIGTERM)
        try:
            return process.wait(SECONDS_MAX)
        except subprocess.TimeoutExpired:
            process.kill()
            return process.wait(SECONDS_MAX)

    def wait_for(self, pattern: str, start: int = 0) -> None:
        """Wait until the log matches a regular expression after byte offset `start`."""
        assert self.process is not None
        wait_for_log(self.process, self.log, pattern, start)

    def agent(
        self, *argv: str, text: str = "", seconds_max: float = SECONDS_MAX
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on the agents' host, replacing `{key}` in its arguments."""
        arguments = [word.replace("{key}", str(self.key)) for word in argv]
        return self.network.host(2).run(*arguments, text=text, timeout=seconds_max)


def wait_for_exit(descriptor: int) -> bool:
    """Wait for a pidfd's process to exit and close the pidfd; return False on timeout."""
    try:
        return bool(select.select([descriptor], [], [], SECONDS_MAX)[0])
    finally:
        os.close(descriptor)
