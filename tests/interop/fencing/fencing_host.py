"""A host daemon and its agents, as real programs in two network namespaces.

The daemon runs on host 1 by default, and the agents on host 2. All exit with the test process.
"""

import os
import re
import select
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Self

from tests.rigs.namespaces.network import Network

SECONDS_MAX: Final = 60
KEY: Final = b"unisono-throwaway-test-key-0032!"
OURS: Final = (sys.executable, "-m", "unisono.fencing.daemon")
THEIRS: Final = ("stdbuf", "-oL", "fence_virtd")
"""fence_virtd with line-buffered output, so that its log can be followed."""
_READY: Final = re.compile(r"Serving \d+ VMs|recv_sk: success|Success; fd =|Registered \S+ on \d")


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
        with self.log.open("ab") as log:
            before = log.tell()
            self.process = subprocess.Popen(
                self.network.host(self._number).command(*argv),
                stdout=log,
                stderr=log,
                cwd=self.directory,
            )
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

    def wait_for(self, pattern: "re.Pattern[str] | str", start: int = 0) -> str:
        """Wait until the log matches `pattern` after byte offset `start`, and return the match."""
        end = time.monotonic() + SECONDS_MAX
        while True:
            text = self.log.read_bytes()[start:].decode(errors="replace")
            if found := re.search(pattern, text):
                return found[0]
            assert self.process is not None
            if self.process.poll() is not None or time.monotonic() > end:
                raise AssertionError(f"no {pattern} in the log:\n{text}")
            time.sleep(0.01)

    def agent(
        self, *argv: str, text: str = "", seconds_max: float = SECONDS_MAX
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on the agents' host, replacing `{key}` in its arguments."""
        arguments = [word.replace("{key}", str(self.key)) for word in argv]
        return subprocess.run(
            self.network.host(2).command(*arguments),
            input=text, capture_output=True, text=True, timeout=seconds_max, check=False,
        )  # fmt: skip


def wait_for_exit(descriptor: int) -> bool:
    """Wait for a pidfd's process to exit and close the pidfd; return False on timeout."""
    try:
        return bool(select.select([descriptor], [], [], SECONDS_MAX)[0])
    finally:
        os.close(descriptor)
