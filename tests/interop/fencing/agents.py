"""Runs our agent and Debian's against the same host.

Ours is called through the links that `unisono corosync link-tools` creates.
"""

import os
import subprocess
from pathlib import Path
from typing import Final

from tests.interop.fencing.fencing_host import FencingHost
from tests.rigs.namespaces.network import SECONDS_MAX
from tests.rigs.namespaces.ring import BIN

AGENT_TOOLS: Final = (
    "fence_virtd",
    "fence_xvm",
    "fence_virt",
    "ip",
    "nsenter",
    "setpriv",
    "unshare",
)


class Agents:
    """Runs agents on the VM side of a host. The links are created in `directory`."""

    def __init__(self, host: FencingHost, directory: Path) -> None:
        self._host = host
        self.links = directory / "links"
        self.links.mkdir()
        self.is_outside = False
        """Whether agents run in the test's own network namespace, where a VM channel ends."""
        program = BIN / "unisono"
        subprocess.run(
            [program, "corosync", "link-tools", self.links], check=True, capture_output=True
        )

    def ask(self, name: str, *arguments: str, text: str = "") -> tuple[int, str, str]:
        """Run an agent (ours unless `name` is a path) and return (status, stdout, stderr)."""
        argv = [str(self.links / name), *arguments]
        done = subprocess.run(
            argv if self.is_outside else self._host.network.host(2).command(*argv),
            check=False,
            capture_output=True,
            text=True,
            input=text,
            timeout=SECONDS_MAX,
            env={**os.environ, "LC_ALL": "C"},
        )
        return done.returncode, done.stdout, done.stderr

    def compare(self, name: str, action: str, *arguments: str) -> int:
        """Assert that both agents agree, apart from the error stream; return the status."""
        arguments = ("-k", str(self._host.key), "-o", action, *arguments)
        theirs = self.ask(f"/usr/sbin/{name}", *arguments)
        ours = self.ask(name, *arguments)
        is_error = theirs[0] not in (0, 2)
        expected = (theirs[0], "", theirs[1]) if is_error else (theirs[0], theirs[1], "")
        assert ours == expected, (name, *arguments)
        return theirs[0]
