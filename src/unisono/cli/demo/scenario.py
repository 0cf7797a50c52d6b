"""What the demos share: narration, checks, child processes and clean-up."""

import json
import logging
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._os.command import EXIT_FAILED
from unisono.cli.demo.local_cluster import (
    POLL_INTERVAL_SECONDS,
    START_SECONDS_MAX,
    ChildProcess,
    private_directory,
    require_program,
    stop_all,
)

WAIT_SECONDS_MAX: Final = 30.0
PAUSE_SECONDS: Final = 0.7
"""The pause before each step on a terminal, so that a person can follow."""
WATCH_SECONDS: Final = 1.5
"""How long a workload runs undisturbed between two steps."""
PROGRESS_MIN: Final = 5
"""How many operations show progress after a failure. This exceeds those that were in flight."""
_BOLD, _RED, _GREEN, _HEADING = "1", "31", "32", "1;36"
_ERASE_REST: Final = "\x1b[K"


class CheckFailed(UnisonoError):
    """The outcome of a demo is not the promised one."""


class Scenario:
    """One run of a demo, with a private `directory`. Its processes are stopped when it ends."""

    def __init__(self, directory: Path, stack: ExitStack, *, is_quiet: bool) -> None:
        self.directory = directory
        self.events: list[dict[str, object]] = []
        self._stack = stack
        self._is_quiet = is_quiet
        is_terminal = sys.stdout.isatty() and os.environ.get("TERM", "dumb") != "dumb"
        self._is_live = is_terminal and not is_quiet

    def part(self, text: str) -> None:
        """Announce the next part of a demo that has several."""
        self._announce("part", _HEADING, text)

    def step(self, text: str) -> None:
        """Announce the next step."""
        self._announce("step", _BOLD, text)

    def show(self, text: str) -> None:
        """Show output that belongs to the current step."""
        for line in text.splitlines():
            self.events.append({"type": "output", "text": line})
            self._print(f"  {line}")

    def watch(self, describe: Callable[[], str]) -> None:
        """Let a workload run for a moment, and show its progress; live, on a terminal."""
        deadline = time.monotonic() + WATCH_SECONDS
        while time.monotonic() < deadline:
            if self._is_live:
                print(f"  {describe()}{_ERASE_REST}", end="\r", flush=True)
            time.sleep(POLL_INTERVAL_SECONDS)
        self.show(describe())

    def check(self, claim: str, holds: object) -> None:
        """Report whether a claim holds. Raises CheckFailed if it does not."""
        self.events.append({"type": "check", "text": claim, "ok": bool(holds)})
        verdict = self._style(_GREEN, "ok") if holds else self._style(_RED, "FAILED")
        self._print(f"  {verdict}: {claim}")
        if not holds:
            raise CheckFailed(f"check failed: {claim}")

    def eventually(self, claim: str, holds: Callable[[], object]) -> None:
        """Wait until a claim holds, and report it. Raises CheckFailed after a timeout."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while not (result := holds()) and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_SECONDS)
        self.check(claim, result)

    def start(self, *processes: ChildProcess) -> None:
        """Start processes. At the end, they are stopped before those that were started earlier."""
        self._stack.callback(stop_all, processes)
        for process in processes:
            process.start()

    def execute(self, program: str, *arguments: str | Path) -> "subprocess.CompletedProcess[str]":
        """Run a program to completion and return its exit status and output."""
        command = [require_program(program), *map(str, arguments)]
        try:
            return subprocess.run(
                command, capture_output=True, text=True, timeout=START_SECONDS_MAX, check=False
            )
        except subprocess.TimeoutExpired:
            raise UnisonoError(f"{program} did not exit within {START_SECONDS_MAX:g} s") from None

    def _announce(self, kind: str, style: str, text: str) -> None:
        if self.events:
            time.sleep(PAUSE_SECONDS if self._is_live else 0)
            self._print("")
        self.events.append({"type": kind, "text": text})
        self._print(self._style(style, text))

    def _style(self, code: str, text: str) -> str:
        is_coloured = self._is_live and not os.environ.get("NO_COLOR")
        return f"\x1b[{code}m{text}\x1b[0m" if is_coloured else text

    def _print(self, line: str) -> None:
        if not self._is_quiet:
            print(line, flush=True)


def play(name: str | None, script: Callable[[Scenario], None], *, as_json: bool) -> int:
    """Run a demo, clean up, print the verdict and return the exit status."""
    # On a slow host, clients warn of the very outages that a demo causes and describes.
    logging.getLogger("unisono").addHandler(logging.NullHandler())
    started, error = time.monotonic(), None
    with private_directory("unisono-demo-") as directory, ExitStack() as stack:
        scenario = Scenario(directory, stack, is_quiet=as_json)
        try:
            script(scenario)
        except UnisonoError as failure:
            error = str(failure)
    seconds = round(time.monotonic() - started, 1)
    if as_json:
        result = {"demo": name, "ok": error is None, "error": error, "seconds": seconds}
        print(json.dumps({**result, "events": scenario.events}, indent=2))
    elif error is None:
        print(f"\nAll checks passed in {seconds} s. The demo's processes and files are gone.")
    if error is not None:
        command = f"unisono dev demo {name}" if name else "unisono dev demo"
        print(f"{command}: {error}", file=sys.stderr)
        return EXIT_FAILED
    return 0
