"""Controls votequorum_program.py, which documents the commands, from a test."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

from tests.rigs.namespaces.ring import RingLab

_PROGRAM: Final = Path(__file__).with_name("votequorum_program.py")


class Program:
    """A libvotequorum client process on host `n`."""

    def __init__(self, lab: RingLab, n: int) -> None:
        self.process = subprocess.Popen(
            lab.network.host(n).command(sys.executable, str(_PROGRAM)),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd="/",
        )

    def do(self, *words: object) -> Any:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        print(*words, file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())
