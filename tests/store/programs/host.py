"""A host with a member, and the processes that a test starts on it."""

import os
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from tests.rigs.processes.programs import Process, running, wait_until

SECONDS_MAX = 120
wait_for = partial(wait_until, seconds=SECONDS_MAX)


class WebHost(ExitStack):
    def __init__(self, directory: Path) -> None:
        super().__init__()
        directory.mkdir(exist_ok=True)
        self.directory = directory
        self.environment = {**os.environ, "UNISONO_URL": f"unix:{directory}/member.sock"}

    def start(self, *arguments: str, program: str = sys.executable, **options: Any) -> Process:
        """Run Python, or another program, in a process group of its own."""
        options |= {"cwd": self.directory, "env": self.environment, "text": True}
        return self.enter_context(running(program, *arguments, process_group=0, **options))

    def start_member(self, *options: str) -> None:
        """Run `unisono member` at the URL that this host's programs use."""
        own = "--data-dir", "data", "--serve", self.environment["UNISONO_URL"]
        self.start("-m", "unisono", "member", *own, *options)
        wait_for((self.directory / "member.sock").exists)
